"""Makes keys, nonces, tokens and signatures follow from the seed, so that a run can be repeated byte for byte.

The member draws them from the system, as it must. So they are replaced where they come from.
"""

import os
import random
from functools import partialmethod

import bcrypt
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from twisted.python.monkey import MonkeyPatcher


def seeded_chance(seed: int) -> MonkeyPatcher:
    """A context in which the system's random numbers are those of ``seed``."""
    source = random.Random(f"chance {seed}")

    def new_elliptic_key(curve: ec.EllipticCurve) -> ec.EllipticCurvePrivateKey:
        return ec.derive_private_key(source.getrandbits(250) + 1, curve)

    def new_edwards_key() -> ed25519.Ed25519PrivateKey:
        return ed25519.Ed25519PrivateKey.from_private_bytes(source.randbytes(32))

    def new_salt(cost: int, prefix: bytes) -> bytes:
        return b"$%b$%02d$%021d." % (prefix, cost, source.getrandbits(64))

    return MonkeyPatcher(
        (bcrypt, "gensalt", new_salt),
        (os, "urandom", source.randbytes),
        (random, "_urandom", source.randbytes),  # of the module `secrets`
        (ec, "generate_private_key", new_elliptic_key),
        (ed25519.Ed25519PrivateKey, "generate", new_edwards_key),
        (x509.CertificateBuilder, "sign", partialmethod(x509.CertificateBuilder.sign, ecdsa_deterministic=True)),
    )
