"""Cross-certificates, with which a program that trusts only a replaced CA still verifies the members.

Before its key is deleted, the old CA signs the name and the public key of the new one. A member sends these
certificates after its server certificate, so a client finds a path to whichever CA it has::

    server certificate  <-  CA 3, signed by CA 2  <-  CA 2, signed by CA 1  <-  CA 1, in the client's file

Trust goes only in that direction. No member has a cross-certificate among the CAs that it trusts, so the clients of a
replaced CA stay shut out.

A CA with a path length of 0 cannot do this, and earlier releases have created such CAs. RFC 5280 §6.1.4 exempts a
successor with the same name, but Go does not (``crypto/x509/verify.go``, isValid).
"""

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Final

from cryptography import x509

from twistedkv.app.pki.files.signing import is_signed_by

# A CA is no longer used from this long before it expires. The alerts begin at 30 days.
LAST_CALL: Final = timedelta(days=45)
MAX_CHAIN: Final = 5  # The maximum number of cross-certificates that a member sends. By default, Java accepts no more.


@dataclass(frozen=True, slots=True)
class CrossCertificate:
    """One link of the chain: a replaced CA, and the cross-certificate that it has signed for its successor."""

    authority: x509.Certificate
    cross_certificate: x509.Certificate


@dataclass(frozen=True, slots=True)
class TrustExpiry:
    """Until when a program that trusts only a replaced CA can verify the members."""

    link: CrossCertificate
    until: datetime


def allows_below(authority: x509.Certificate, count: int) -> bool:
    """Whether clients accept this many cross-certificates between a CA and a server's certificate."""
    try:
        limit = authority.extensions.get_extension_for_class(x509.BasicConstraints).value.path_length
    except x509.ExtensionNotFound:  # A certificate of version 1 has no extensions.
        return True
    return limit is None or count <= limit


def trust_expiries(
    certificate: x509.Certificate, links: Iterable[CrossCertificate], now: datetime | None = None
) -> list[TrustExpiry]:
    """The replaced CAs to which there is a path from a certificate, the latest one first.

    Args:
        certificate: a server's certificate, or a CA's certificate, which stands for all that the CA signs.
        links: the cross-certificates, the latest one first. Those that are not on the path are left out.
        now: leaves out the CAs whose time is over. A client may fail on an expired certificate that it does not need.
    """
    found: list[TrustExpiry] = []
    for link in links:
        signed = found[-1].link.authority if found else certificate
        if not is_signed_by(signed, link.cross_certificate):
            continue
        until = link.cross_certificate.not_valid_after_utc - LAST_CALL
        if found:
            until = min(until, found[-1].until)
        is_over = now is not None and until <= now
        if is_over or len(found) == MAX_CHAIN or not allows_below(link.authority, len(found) + 1):
            break
        found.append(TrustExpiry(link=link, until=until))
    return found
