"""Reads the SPIFFE ID in a workload's certificate.

Sources: spiffe/spiffe ``standards/SPIFFE-ID.md`` §2, and ``standards/X509-SVID.md`` §2, §3.1 and §5.2.

The command line imports this module, so ``cryptography``, which is slow to import, is imported late.
"""

from __future__ import annotations

import re
from typing import Final

SCHEME: Final = "spiffe://"

# The ID of a workload has a path. No segment of it is empty, "." or "..".
_ID: Final = re.compile(rf"{SCHEME}[a-z0-9._-]+(?:/(?!\.\.?(?:/|$))[A-Za-z0-9._-]+)+")


def check_id(text: str) -> None:
    """Raise a ValueError unless ``text`` is the SPIFFE ID of a workload."""
    if not _ID.fullmatch(text):
        raise ValueError(f"{text!r} is not a SPIFFE ID such as spiffe://example.org/ns/shop/sa/web")


def spiffe_id(der: bytes) -> str:
    """The SPIFFE ID in a certificate. This does not check who has signed it.

    Raises:
        ValueError: it is not a valid leaf certificate of a workload; the message says why.
    """
    from cryptography import x509

    try:
        extensions = [extension.value for extension in x509.load_der_x509_certificate(der).extensions]
    except (x509.DuplicateExtension, x509.InvalidVersion, x509.UnsupportedGeneralNameType) as error:
        raise ValueError(str(error)) from error
    uris: list[str] = []
    for extension in extensions:
        match extension:
            case x509.BasicConstraints(ca=True) | x509.KeyUsage(key_cert_sign=True) | x509.KeyUsage(crl_sign=True):
                raise ValueError("it may sign certificates or revocation lists")
            case x509.SubjectAlternativeName():
                uris = extension.get_values_for_type(x509.UniformResourceIdentifier)
    if len(uris) != 1:
        raise ValueError(f"it has {len(uris)} URI names instead of one SPIFFE ID")
    check_id(uris[0])
    return uris[0]


def has_spiffe_id(der: bytes) -> bool:
    """Whether :func:`spiffe_id` succeeds. Most other certificates are recognized without parsing them."""
    try:
        return SCHEME.encode() in der and bool(spiffe_id(der))
    except ValueError:
        return False
