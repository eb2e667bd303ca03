"""Keeps a member's certificates in step with the cluster's register, and the register in step with the member.

Each member has the CA's key, which it fetches from another member's peer port. So it renews its own certificates, also
after they have expired, and answers clients without asking anybody. SECURITY.md has the reasons.

The register is begun by the first command that needs it, or when the CA is due. Until then earlier releases can join.
"""

from __future__ import annotations

import secrets
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from typing import Any, Final

from cryptography import x509
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector
from twisted.internet.defer import CancelledError, Deferred, DeferredLock, succeed
from twisted.logger import Logger

from twistedkv.app.pki.authority import CertificateFileError, issuers_among, read_keys
from twistedkv.app.pki.options import why_not_managed
from twistedkv.app.pki.others import OtherMembers, refusal
from twistedkv.app.pki.ownfiles import OwnFiles, signer_of
from twistedkv.app.pki.rotation import MAX_RECORDS, authorities_of, next_stage
from twistedkv.app.pki.signing import BACKDATE, Issuer, is_due
from twistedkv.errors import Code, KVError, RPCError
from twistedkv.pb.certificates_pb2 import CLIENTS, STEADY, TRUSTING, Authority, Issued, Progress, Record, Stage
from twistedkv.protocols.tls.certificates import common_name, key_id
from twistedkv.protocols.tls.issued import CA_NAME, DER, PEER_NAME, SERVER_NAME
from twistedkv.protocols.tls.layer import ReloadingContext
from twistedkv.server.member import Member
from twistedkv.server.metrics.metrics import single
from twistedkv.server.peersite import PeerSite
from twistedkv.server.tasks.clusterversion import propose_level
from twistedkv.state.auth.caller import header_of
from twistedkv.state.cluster.levels import CERTIFICATE_REGISTER
from twistedkv.state.cluster.members import MemberInfo
from twistedkv.state.cluster.register import RegisterChangedError
from twistedkv.waiting.periodic import PeriodicTask
from twistedkv.waiting.repeatederror import RepeatedError

INTERVAL_S: Final = 0.5  # with the 2 s of protocols/tls/revocation.py, how long a revoked client can stay
_DATES_S: Final = 3600  # how often dates are checked, by the wall clock, which may jump
_STAGE_S: Final = 2  # the same while the CA is replaced, which also depends on who is connected
_MAX_SEEN: Final = 10_000  # certificates that wait to be recorded
_FORGET_S: Final = 30 * 86_400  # after a certificate has expired. Revoked keys stay, because they could get a new one.
_USES: Final[dict[str | None, Issued.Use]] = {SERVER_NAME: Issued.SERVER, PEER_NAME: Issued.PEER}

_log = Logger()


def described(certificate: x509.Certificate, member: MemberInfo | None = None) -> Issued:
    """A certificate as the register has it."""
    name = common_name(certificate)
    issuers = certificate.issuer.get_attributes_for_oid(x509.NameOID.COMMON_NAME)
    return Issued(
        key=key_id(certificate.public_key()),
        name=member.name if member else name,
        use=_USES.get(name, Issued.CLIENT),
        issuer=str(issuers[-1].value) if issuers else "",
        expires=int(certificate.not_valid_after_utc.timestamp()),
        member=member.id if member else 0,
    )


class Keeper(PeriodicTask, Collector):
    """Start it when the member has caught up with the log; an older register could name a CA that was dropped.

    Args:
        contexts: read the member's files.
        connected_clients: returns the certificates of the open connections, in DER.
        share: copies the CA to the database of a standby.
    """

    def __init__(
        self,
        member: Member,
        contexts: Sequence[ReloadingContext[Any]],
        connected_clients: Callable[[], Iterable[bytes]],
        share: Callable[[], Awaitable[None]],
    ) -> None:
        super().__init__(member.reactor, INTERVAL_S)
        self.register = member.state.applier.register
        self.files = OwnFiles(member.config)
        self.others = OtherMembers(member.cluster, member.config, self._why_not, lambda: self.is_managed)
        self._member = member
        self._cluster = member.cluster
        self._contexts = contexts
        self._connected_clients = connected_clients
        self._share = share
        self._obstacle = why_not_managed(member.config)
        self._seen: dict[bytes, None] = {}  # certificates of clients, not recorded yet
        self._known: set[bytes] = set()  # those that need no record
        self._hour = 0.0  # in which they were seen
        self._revoked = 0  # number of keys that the contexts refuse
        self._done: object = None  # the situation at the last step that left nothing to do
        self._reported: object = None  # the progress that was last reported
        self._lock = DeferredLock()
        self._stepping: Deferred[None] = succeed(None)
        self._error = RepeatedError()

    def serve(self, site: PeerSite) -> None:
        """Answer the other members."""
        self.others.serve(site)

    def startService(self) -> Deferred[None]:  # type: ignore[override]
        """The Deferred fires when the files are current, so that no revoked client is let in."""
        if self._obstacle and self.register.authority.certificates:
            _log.warn("this member does not follow the cluster's CA, because {reason}", reason=self._obstacle)
        super().startService()
        self.check()
        return self._stepping

    def stopService(self) -> None:
        """Stop, without waiting for the other members."""
        super().stopService()
        self._stepping.cancel()

    def collect(self) -> Iterator[Metric]:
        """A metric that only a member with certificates from twistedkv has."""
        with suppress(CertificateFileError, OSError):  # the next step logs it
            if not self._why_not():
                text = "Whether this member has the CA's key, with which it renews its certificates."
                yield single("twistedkv_certificate_renewal_enabled", "gauge", text, self.files.can_renew)

    def saw(self, certificate: bytes) -> None:
        """A client has connected with this certificate, in DER. That is how the register learns what is in use."""
        if certificate and certificate not in self._known and len(self._seen) < _MAX_SEEN and not self._obstacle:
            self._seen[certificate] = None

    def check(self) -> None:
        """Do what is due. Revocations do not wait for an earlier step, which may wait for other members."""
        if self._revoked != len(self.register.revoked):
            self._revoked = len(self.register.revoked)
            for context in self._contexts:
                context.revoke(self.register.revoked)
            try:
                self.files.revoke(self.register.revoked)
            except OSError as error:
                _log.warn("cannot save the revoked keys, which only matters after a restore: {error}", error=error)
        has_work = self._done != self._situation() or (self._seen and self._reported)
        if has_work and not (self._obstacle or self._lock.locked):
            self._stepping = Deferred.fromCoroutine(self._try_step())

    # --- for the service ----------------------------------------------------------------------------------------------

    @property
    def now(self) -> datetime:
        """The time of day."""
        return datetime.fromtimestamp(self._member.host.wall_s(), UTC)

    @property
    def is_managed(self) -> bool:
        """Whether this member follows the register. After a restore, the register may be about another CA."""
        authorities = authorities_of(self.register.authority)
        return bool(authorities) and not self._obstacle and authorities[0] in self.files.authorities()

    def check_applies(self) -> None:
        """Raise an error with the reason if this member's certificates are not its cluster's to manage."""
        if obstacle := self._why_not():
            raise refusal(f"this member cannot manage certificates, because {obstacle}; see docs/certificates.md")

    def authorities(self) -> list[x509.Certificate]:
        """The CAs that clients have to trust."""
        return authorities_of(self.register.authority) if self.is_managed else self.files.authorities()

    def issuer(self, *, for_client: bool) -> Issuer:
        """The CA that signs now."""
        stage = self.register.authority.stage if self.is_managed else STEADY
        if issuer := self.files.issuer(signer_of(self.authorities(), stage, for_client=for_client)):
            return issuer
        if self.is_managed:
            raise RPCError(Code.UNAVAILABLE, "twistedkv: this member has not got the CA's key yet")
        raise refusal("this member does not have the CA's key; give it to the cluster with `tkv certs adopt DIRECTORY`")

    def unrecorded(self) -> list[Issued]:
        """The certificates of this member and its clients that are later than what the register has."""
        me, newest = self._cluster.membership.members.get(self._cluster.member_id), self.authorities()[-1]
        clients = {each: described(x509.load_der_x509_certificate(each)) for each in list(self._seen)[:MAX_RECORDS]}
        found: dict[str, Issued] = {}
        for own in (described(each, me) for each in self.files.certificates()):
            known = self.register.issued(own.key)
            if known is None or (not known.is_revoked and known != own and not self._is_shared(known)):
                found[own.key] = own

        def age(issued: Issued) -> tuple[bool, int]:
            return issued.issuer == common_name(newest), issued.expires

        for content, issued in clients.items():
            known = found.get(issued.key) or self.register.issued(issued.key)
            is_news = known is None or (not (known.is_revoked or known.member) and age(issued) > age(known))
            if is_news and issued.issuer.startswith(CA_NAME):
                found[issued.key] = issued
            elif issued.key not in found:
                del self._seen[content]
                self._known.add(content)
        return list(found.values())

    async def begin(self, key: bytes = b"") -> None:
        """Begin the register unless that was done, and bring this member up to date with it.

        Args:
            key: the CA's, in PEM, if this member lacks it.
        """
        await self._member.requests.reads.until_readable()
        self.check_applies()
        await self._lock.run(self._begin, key)
        await self._try_step()

    async def rotate(self) -> None:
        """Create the next CA, unless one is being replaced."""
        await self._lock.run(lambda: self._create_authority() if self.register.authority.stage == STEADY else None)

    def propose(self, records: Iterable[Record]) -> Deferred[bytes]:
        """Change the register. Fails with RegisterChangedError if one of the records is changed first."""
        entry = self.register.entry(records)
        entry.MergeFromString(header_of(self._member.state.applier.auth.member))
        return self._member.requests.proposer.propose_request(entry)

    # --- steps --------------------------------------------------------------------------------------------------------

    def _situation(self) -> object:
        period_s = _STAGE_S if self.register.authority.stage else _DATES_S
        return self.register.changes, self._member.host.wall_s() // period_s, self._member.is_leader

    async def _try_step(self) -> None:
        try:
            await self._lock.run(self._step)
            self._error.clear()
        except (CancelledError, RegisterChangedError):
            pass
        except Exception as error:  # of the disk, the database or the other members
            if self.running and self._error.is_new(error):
                _log.warn("cannot update the certificates, will retry: {error}", error=error)

    async def _step(self) -> None:
        situation = self._situation()
        if len(self._known) > _MAX_SEEN or self._hour != self._member.host.wall_s() // _DATES_S:
            self._known, self._hour = (
                set(),
                self._member.host.wall_s() // _DATES_S,
            )  # the register may have forgotten some
        if self.is_managed:
            await self._follow()
            if self._member.is_leader:
                await self._lead()
        else:
            self.files.renew(self.now)
            self._refresh()
            await self._begin_if_due()
        self._done = situation

    async def _follow(self) -> None:
        """Change the files as the register says, and report that."""
        me, stage = self._cluster.member_id, self.register.authority.stage
        authorities = authorities_of(self.register.authority)
        all_answered = await self.others.fetch_keys(authorities)
        if (authorities, stage) != (authorities_of(self.register.authority), self.register.authority.stage):
            raise RegisterChangedError
        self.files.follow(authorities, stage, self.now)
        self.files.renew(self.now)
        self._refresh()
        if not all(map(self.files.issuer, authorities)):
            # The new CA's creator is gone before anything was signed with it, or a restore has lost its key.
            is_lost = stage == TRUSTING or all_answered or (stage == CLIENTS and self.register.authority.is_forced)
            if self._member.is_leader and is_lost and self.files.issuer(authorities[0]):
                return await self._create_authority()
            raise refusal("no other member has sent the CA's key yet; if it is lost, run `tkv certs rotate-ca --force`")
        newest = authorities[-1]
        if self._reported != authorities:
            await self._share()
            self._reported = authorities
        progress = Progress(
            member=me,
            # A CA from a member whose clock is years ahead must not get beyond the first stage.
            authority=key_id(newest.public_key()) if newest.not_valid_before_utc <= self.now else "",
            stage=stage,
            keys=[key_id(each.public_key()) for each in self.files.certificates()],
            connected=self._connected_by_old(newest) if stage == CLIENTS else (),
        )
        records = [Record(issued=each) for each in self.unrecorded()]
        if progress != self.register.progress(me):
            records.append(Record(progress=progress))
        if records and me in self._cluster.membership.members:
            await self.propose(records)

    async def _lead(self) -> None:
        """Advance the replacement of the CA, begin one if it is due, and forget what has expired."""
        register, now = self.register, self.now
        if register.authority.stage == STEADY and is_due(authorities_of(register.authority)[0], now):
            await self._create_authority()
        *old_ones, newest = authorities_of(register.authority)
        if register.authority.stage == TRUSTING and now < newest.not_valid_before_utc:
            return await self._set_authorities(old_ones)  # the clock of its creator was wrong
        if records := next_stage(register, self._cluster.membership.listed(), self.others.connected, now):
            await self.propose(records)
            _log.info("the replacement of the CA is in stage {stage}", stage=Stage.Name(register.authority.stage))
        old = [each for each in register.all_issued() if each.expires < now.timestamp() - _FORGET_S]
        await self._forget([each for each in old if not (each.is_revoked or self._is_shared(each))])

    async def _forget(self, issued: Sequence[Issued]) -> None:
        for start in range(0, len(issued), MAX_RECORDS):
            await self.propose(Record(issued=each, is_deleted=True) for each in issued[start : start + MAX_RECORDS])

    async def _begin_if_due(self) -> None:
        """Begin the register to replace a CA that is due, unless its key was kept away from a member."""
        if self._member.is_leader and not self._why_not():
            authority = self.files.authorities()[0]
            if is_due(authority, self.now) and self.files.issuer(authority):
                try:
                    if await self.others.check(self._cluster.membership.listed()):
                        return await self._begin(b"")
                except KVError as error:
                    _log.warn("cannot renew the CA: {error}", error=error)

    async def _begin(self, key: bytes) -> None:
        authorities, members = self.files.authorities(), self._cluster.membership.listed()
        given = issuers_among(authorities, read_keys(key, self._member.config.data_dir / "ca.key") if key else [])
        if key and not given:
            raise refusal("this is not the key of the cluster's CA")
        if not self.is_managed:
            await self.others.check(members)
        if given:
            self.files.add_keys(each.key for each in given)
        if self.is_managed:
            return
        # The register and invitations name their CA only by its subject.
        are_namesakes = len({each.subject for each in authorities}) < len(authorities)
        if len(authorities) > 1 and (are_namesakes or not all(map(self.files.issuer, authorities))):
            raise refusal("this member trusts two CAs of twistedkv; finish the replacement of the CA first")
        self.issuer(for_client=True)
        member = self._member
        await propose_level(
            member.state.applier, member.requests.proposer, CERTIFICATE_REGISTER, random=member.host.random
        )
        if not self.is_managed:
            if common_name(authorities[0]) == CA_NAME:  # so it is not the successor of a CA in a restored register
                await self._forget([each for each in self.register.all_issued() if not each.is_revoked])
            await self._set_authorities(authorities)
            _log.info("the cluster manages its certificates from now on")

    async def _create_authority(self) -> None:
        old, now = authorities_of(self.register.authority)[0], self.now
        # A standby tells from the dates which CA is the later one.
        begin = max(now, self.files.authorities()[-1].not_valid_before_utc + BACKDATE + timedelta(seconds=1))
        new = Issuer.create(f"{CA_NAME} {now:%Y-%m-%d} {secrets.token_hex(3)}", begin)
        self.files.add_keys([new.key])
        await self._set_authorities([old, new.certificate])
        _log.info("replacing the CA by {name}", name=common_name(new.certificate))

    async def _set_authorities(self, authorities: Sequence[x509.Certificate]) -> None:
        stage = TRUSTING if len(authorities) > 1 else STEADY
        certificates = [each.public_bytes(DER) for each in authorities]
        authority = Authority(certificates=certificates, stage=stage, since=int(self.now.timestamp()))
        await self.propose([Record(authority=authority)])

    def _connected_by_old(self, newest: x509.Certificate) -> list[str]:
        """The clients that have connected before they got the new CA. Most programs read their CA file only once."""
        ours, new = CA_NAME.encode(), newest.subject.public_bytes()  # parsing thousands would take too long
        old = sorted(each for each in self._connected_clients() if ours in each and new not in each)[:MAX_RECORDS]
        return sorted({common_name(x509.load_der_x509_certificate(each)) or "" for each in old})

    def _is_shared(self, issued: Issued) -> bool:
        """Whether another member uses this key."""
        others = self._cluster.membership.members.keys() - {self._cluster.member_id}
        return issued.member in others and issued.key in self.register.progress(issued.member).keys

    def _why_not(self) -> str:
        return self._obstacle or ("" if self.files.authorities() else "its CA was not created by twistedkv")

    def _refresh(self) -> None:
        for context in self._contexts:
            context.refresh()
