"""Reads the SPIFFE ID in a workload's certificate, the trust domain in a CA's, and the CAs in a SPIFFE bundle.

Sources: spiffe/spiffe ``standards/SPIFFE-ID.md`` §2, ``standards/X509-SVID.md`` §2, §3.1, §5.2 and §6.2, and
``standards/SPIFFE_Trust_Domain_and_Bundle.md`` §4.

The command line imports this module, so ``cryptography``, which is slow to import, is imported late.
"""

import re
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from cryptography import x509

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

    uris: list[str] = []
    for extension in _extensions(der):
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


def domain_of(uri: str) -> str:
    """The trust domain of a SPIFFE ID, such as ``example.org``."""
    return uri.split("/")[2].lower()


def trust_domains(der: bytes) -> frozenset[str]:
    """The trust domains that a CA's certificate names. Raises a ValueError if it may name one, but is invalid."""
    from cryptography import x509

    extensions = _extensions(der) if SCHEME.encode() in der.lower() else []
    names = (extension for extension in extensions if isinstance(extension, x509.SubjectAlternativeName))
    uris = (uri for name in names for uri in name.get_values_for_type(x509.UniformResourceIdentifier))
    return frozenset(domain_of(uri) for uri in uris if uri.lower().startswith(SCHEME))


def bundle_authorities(bundle: dict[str, object]) -> list[str]:
    """The CAs in a bundle, in base64. Keys of other uses or types are ignored, and a bundle may have no CA at all.

    Raises:
        ValueError: the JSON object is not a bundle.
    """
    keys = bundle.get("keys", "")
    if not isinstance(keys, list | None):  # SPIRE writes an empty list as null.
        raise ValueError('it is in JSON format, but lacks the list "keys" of a SPIFFE bundle')
    found = []
    for key in keys or ():
        match key:
            case {"use": "x509-svid", "kty": "EC" | "RSA" | "OKP", "x5c": [str(first), *_]}:
                found.append(first)
    return found


def _extensions(der: bytes) -> list[x509.ExtensionType]:
    from cryptography import x509

    try:
        return [extension.value for extension in x509.load_der_x509_certificate(der).extensions]
    except (x509.DuplicateExtension, x509.InvalidVersion, x509.UnsupportedGeneralNameType) as error:
        raise ValueError(str(error)) from error
