"""Tracks the certificates with which clients have connected, so that the registry learns which ones are in use."""

from datetime import datetime
from typing import Final

from cryptography import x509

from twistedkv.app.pki.cluster.records import described, for_one_entry
from twistedkv.pb.certificates_pb2 import Issued
from twistedkv.protocols.tls.certificates import common_name
from twistedkv.protocols.tls.issued import CA_NAME
from twistedkv.state.cluster.certificates import CertificateRegistry

# The limit for waiting certificates, and roughly also for settled ones. Our certificates have less than 500 bytes.
MAX_SEEN: Final = 10_000

# The registry forgets certificates, so a settled certificate is compared with it again each hour.
_SETTLED_S: Final = 3600


class SeenClients:
    """The certificates that clients have used. Each *waits* until it is found to need no record; then it is *settled*.

    Args:
        is_enabled: False for a member that will never follow the registry, and so would keep them in vain.
    """

    def __init__(self, *, is_enabled: bool) -> None:
        self._is_enabled = is_enabled
        self._waiting: dict[bytes, None] = {}  # The certificates are in the order of their connections.
        self._settled: set[bytes] = set()  # These are remembered so that not every connection causes work.
        self._settled_in_hour = 0

    def saw(self, certificate: bytes) -> None:
        """Note that a client has connected with this certificate (DER; empty if it has none). Called per connection."""
        if not self._is_enabled or not certificate or certificate in self._settled:
            return
        if len(self._waiting) < MAX_SEEN:  # Otherwise the certificate is noted at a later connection.
            self._waiting[certificate] = None

    @property
    def are_waiting(self) -> bool:
        """Whether :meth:`unrecorded` has certificates to check."""
        return bool(self._waiting)

    def unrecorded(
        self, registry: CertificateRegistry, newest_authority: x509.Certificate, now: datetime
    ) -> list[Issued]:
        """The records that the registry lacks for the first waiting certificates; at most one entry's worth.

        Those certificates keep waiting, because the records may not get written. The others are settled.
        """
        self._unsettle_if_due(now)
        newest_name = common_name(newest_authority)
        found: dict[str, Issued] = {}  # The records by key. One key may have several certificates.
        for certificate in for_one_entry(self._waiting):
            issued = described(x509.load_der_x509_certificate(certificate))
            known = found.get(issued.key) or registry.issued(issued.key)
            if _needs_record(issued, known, newest_name):
                found[issued.key] = issued
            elif issued.key not in found:
                del self._waiting[certificate]
                self._settled.add(certificate)
        return list(found.values())

    def _unsettle_if_due(self, now: datetime) -> None:
        hour = int(now.timestamp() // _SETTLED_S)
        if hour != self._settled_in_hour or len(self._settled) > MAX_SEEN:
            self._settled.clear()
            self._settled_in_hour = hour


def _needs_record(issued: Issued, known: Issued | None, newest_name: str | None) -> bool:
    """Whether a client's certificate is from a CA of twistedkv, and later than the ``known`` one of the same key."""
    if not issued.issuer.startswith(CA_NAME):
        return False
    if known is None:
        return True
    if known.is_revoked or known.member:  # A member records its own certificates.
        return False
    is_from_newest = issued.issuer == newest_name
    was_from_newest = known.issuer == newest_name
    if is_from_newest != was_from_newest:
        return is_from_newest
    return issued.expires > known.expires
