"""TLS in simulated time. The handshakes are real, but OpenSSL would compare the dates with the system's clock."""

import ssl
from contextlib import suppress

from cryptography import x509
from twisted.python.monkey import MonkeyPatcher

from twistedkv.protocols.tls import contexts
from twistedkv.protocols.tls.layer import ClientContext, ServerContext

_NO_CHECK_TIME = 0x200000  # X509_V_FLAG_NO_CHECK_TIME


def without_date_checks() -> MonkeyPatcher:
    """A context in which handshakes ignore dates. The simulation calls :func:`is_valid_at` instead."""
    new_context = contexts._new_context

    def new_timeless_context(*arguments: object) -> ssl.SSLContext:
        context = new_context(*arguments)
        context.verify_flags |= _NO_CHECK_TIME
        return context

    return MonkeyPatcher((contexts, "_new_context", new_timeless_context))


def is_valid_at(der: bytes, wall_s: float) -> bool:
    """Whether a machine with this time of day accepts the dates of a certificate."""
    certificate = x509.load_der_x509_certificate(der)
    return certificate.not_valid_before_utc.timestamp() <= wall_s <= certificate.not_valid_after_utc.timestamp()


def shake_hands(client: ClientContext, server: ServerContext, host: str) -> list[bytes]:
    """Make a handshake in memory. Returns the certificates of both sides, in DER.

    Raises:
        ssl.SSLError: one side refuses the other.
    """
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = [client.wrap_for(host)(to_client, to_server), server.wrap(to_server, to_client)]
    for side in sides * 2:
        with suppress(ssl.SSLWantReadError):
            side.do_handshake()
    return [side.getpeercert(binary_form=True) for side in sides]
