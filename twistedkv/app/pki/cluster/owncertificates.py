"""Makes a member follow the certificate registry: it changes its files, refuses revoked keys, and reports back."""

from collections.abc import Awaitable, Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from enum import Enum, auto
from typing import Any

from cryptography import x509
from twisted.logger import Logger

from twistedkv.app.pki.cluster.clients import SeenClients
from twistedkv.app.pki.cluster.ownfiles import OwnFiles
from twistedkv.app.pki.cluster.peers import CertificatePeers
from twistedkv.app.pki.cluster.records import RegistryWriter, authorities_of, described, for_one_entry, id_of
from twistedkv.app.pki.cluster.rotation import go_programs
from twistedkv.app.pki.cluster.trust import TrustedAuthorities
from twistedkv.app.pki.files.clockrange import ClockRange
from twistedkv.errors import KVError
from twistedkv.pb.certificates_pb2 import CLIENTS, TRUSTING, Authority, Issued, Progress, Record
from twistedkv.protocols.tls.certificates import common_name
from twistedkv.protocols.tls.issued import CA_NAME
from twistedkv.protocols.tls.layer import ReloadingContext
from twistedkv.state.cluster.certificates import CertificateRegistry, RegistryChangedError
from twistedkv.state.cluster.members import Membership

_log = Logger()


class CAKeyStatus(Enum):
    """Whether a member has the keys of the registry's CAs."""

    COMPLETE = auto()
    AWAITED = auto()  # Another member may still send the missing key.
    NEW_ONE_LOST = auto()  # The new CA's key is not worth waiting for, and this member has the old CA's key.


class OwnCertificates:
    """Keeps a member's files, and the TLS contexts that read them, as the registry says.

    Args:
        contexts: all of the member's TLS contexts.
        is_member: false after the member has applied its own removal.
        renew: renews the member's certificates that are due.
        share: copies the CA to the database of a standby, if there is one.
    """

    def __init__(
        self,
        *,
        registry: CertificateRegistry,
        files: OwnFiles,
        trust: TrustedAuthorities,
        certificate_peers: CertificatePeers,
        contexts: Sequence[ReloadingContext[Any]],
        is_member: Callable[[], bool],
        renew: Callable[[], None],
        share: Callable[[], Awaitable[None]],
        clock_range: Callable[[], ClockRange],
    ) -> None:
        self._registry = registry
        self._files = files
        self._trust = trust
        self._certificate_peers = certificate_peers
        self._contexts = contexts
        self._is_member = is_member
        self._renew = renew
        self._share = share
        self._clock_range = clock_range
        self._refused_count = 0  # The number of revoked keys that the TLS contexts have been given.
        self._shared: list[x509.Certificate] = []  # The CAs that the standby's database has.

    def refuse_revoked(self) -> None:
        """Make the TLS contexts refuse all revoked keys, and then save the keys.

        Refusing them needs no wait and no disk.
        """
        revoked = self._registry.revoked
        if len(revoked) == self._refused_count:
            return
        self._refused_count = len(revoked)
        for context in self._contexts:
            context.revoke(revoked)
        try:
            self._files.revoke(revoked)
        except OSError as error:
            _log.warn("cannot save the revoked keys, which only matters after a restore: {error}", error=error)
        with suppress(KVError, OSError, ValueError):  # update() tries again, and its error is logged.
            self._replace_revoked_client_key()

    def _replace_revoked_client_key(self) -> None:
        """Replace a revoked client key of this member, so that the administrator on this machine is not locked out."""
        if not self._trust.is_managed or not self._is_member():  # A removal has to lock the administrator out.
            return
        *_, client = self._files.certificates()
        if id_of(client) in self._registry.revoked:
            self._files.replace_client_key(self._trust.issuer(for_client=True), self._clock_range())
            _log.warn("this member's client.crt was revoked; it has created a new client.crt and client.key")

    async def update(self, authority: Authority) -> CAKeyStatus:
        """Fetch missing keys, trust the record's CAs, and get certificates from those that its stage prescribes.

        Raises:
            RegistryChangedError: the registry's CAs or its stage have changed while the keys were fetched.
        """
        authorities = authorities_of(authority)
        all_answered = await self._certificate_peers.fetch_keys(authorities)
        current = self._registry.authority
        if current.certificates != authority.certificates or current.stage != authority.stage:
            raise RegistryChangedError  # Following the outdated record could delete the key of a newer CA.
        self._files.follow(authority, self._clock_range())
        if self._files.can_renew:
            self._renew()  # The key may have just arrived, and the report that follows should have the new dates.
        for context in self._contexts:
            context.refresh()
        key_status = self._key_status(authorities, all_answered=all_answered)
        if key_status is CAKeyStatus.COMPLETE:
            self._replace_revoked_client_key()
        return key_status

    async def share(self, authority: Authority) -> None:
        """Give a standby the CAs that :meth:`update` has saved, unless it has them. It needs them to take over."""
        authorities = authorities_of(authority)
        if authorities != self._shared:
            await self._share()
            self._shared = authorities

    def _key_status(self, authorities: Sequence[x509.Certificate], *, all_answered: bool) -> CAKeyStatus:
        if self._files.has_keys_of(authorities):
            return CAKeyStatus.COMPLETE
        if self._files.issuer(authorities[0]) is None:
            return CAKeyStatus.AWAITED
        # The new CA's creator is gone, or a restore has lost its key.
        authority = self._registry.authority
        has_signed_nothing = authority.stage == TRUSTING
        is_forced = authority.stage == CLIENTS and authority.is_forced
        return CAKeyStatus.NEW_ONE_LOST if all_answered or has_signed_nothing or is_forced else CAKeyStatus.AWAITED


@dataclass(kw_only=True, eq=False)
class ProgressReporter:
    """Records in the registry what this member has done, and which certificates it and its clients use.

    Args:
        connected_clients: returns the certificates of the open connections, in DER.
        go_clients: like ``connected_clients``, but only for the connections of Go programs.
    """

    member_id: int
    membership: Membership
    registry: CertificateRegistry
    writer: RegistryWriter
    files: OwnFiles
    trust: TrustedAuthorities
    certificate_peers: CertificatePeers
    seen: SeenClients
    connected_clients: Callable[[], Iterable[bytes]]
    go_clients: Callable[[], Iterable[bytes]]
    now: Callable[[], datetime]

    @property
    def has_new_clients(self) -> bool:
        """Whether clients have connected with certificates that may need a record."""
        return self.seen.are_waiting

    async def report(self, authority: Authority) -> None:
        """Propose the records that differ from the registry's, if there are any.

        Args:
            authority: the record that this member has carried out. The registry may have a later one by now.
        """
        records = [Record(issued=issued) for issued in self.unrecorded()]
        progress = self._progress(authority)
        if progress != self.registry.progress(self.member_id):
            records.append(Record(progress=progress))
        if records and self.member_id in self.membership.members:  # A removed member must not leave records behind.
            await self.writer.propose(records)

    def unrecorded(self) -> list[Issued]:
        """The certificates of this member and its clients that are later than what the registry has."""
        me = self.membership.members.get(self.member_id)
        found: dict[str, Issued] = {}  # The records by key.
        for certificate in self.files.certificates():
            own = described(certificate, me)
            if self._needs_record(own):
                found[own.key] = own
        newest_authority = self.trust.authorities()[-1]
        for client in self.seen.unrecorded(self.registry, newest_authority, self.now()):
            found.setdefault(client.key, client)  # A client may have used this member's client.crt.
        return list(found.values())

    def _needs_record(self, own: Issued) -> bool:
        known = self.registry.issued(own.key)
        if known is None:
            return True
        # Members with copies of one key would overwrite each other's record forever.
        return known != own and not known.is_revoked and not self.certificate_peers.use_key_of(known)

    def _progress(self, authority: Authority) -> Progress:
        newest = authorities_of(authority)[-1]
        # A CA from a member whose clock is years ahead must not get beyond the first stage.
        is_valid_yet = newest.not_valid_before_utc <= self.now()
        return Progress(
            member=self.member_id,
            authority=id_of(newest) if is_valid_yet else "",
            stage=authority.stage,
            keys=[id_of(certificate) for certificate in self.files.certificates()],
            connected=self._connected_by_old(newest) if authority.stage == CLIENTS else (),
            go_programs=go_programs(self.registry, self.member_id, self.go_clients()),
            sends_cross_certificates=True,  # Members of 1.5.0 wait for this.
        )

    def _connected_by_old(self, newest: x509.Certificate) -> list[str]:
        """The clients that have connected before they got the new CA. Most programs read their CA file only once."""
        # Parsing thousands of certificates would take too long, so their bytes are searched for the issuer's name.
        any_of_ours = CA_NAME.encode()
        new_issuer = newest.subject.public_bytes()
        old = sorted(der for der in self.connected_clients() if any_of_ours in der and new_issuer not in der)
        names = {common_name(x509.load_der_x509_certificate(der)) or "" for der in for_one_entry(old)}
        return sorted(names)
