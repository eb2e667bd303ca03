"""Decides for the whole cluster when to create the certificate registry, and when to rotate the CA.

The leader does it when it is due, and any member when an administrator asks for it. If two members do it at the same
time, the registry takes only the first change.

The registry is created by the first command that needs it, or when the CA is due. Until then earlier releases can join.

The clock may be wrong, so no decision that locks a client out or deletes a record relies on the clock alone; see
:mod:`twistedkv.app.pki.files.clock`.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta
from random import Random
from typing import Final

from cryptography import x509
from twisted.logger import Logger

from twistedkv.app.pki.cluster.ownfiles import OwnFiles
from twistedkv.app.pki.cluster.peers import CertificatePeers
from twistedkv.app.pki.cluster.records import RegistryWriter, authorities_of
from twistedkv.app.pki.cluster.rotation import cross_signing, next_stage
from twistedkv.app.pki.cluster.trust import TrustedAuthorities, refusal
from twistedkv.app.pki.files.clockrange import ClockRange
from twistedkv.app.pki.files.signing import BACKDATE, Issuer, is_due
from twistedkv.config.joining import is_to_vote
from twistedkv.errors import KVError
from twistedkv.pb.certificates_pb2 import STEADY, TRUSTING, Authority, Record, Stage
from twistedkv.protocols.tls.certificates import common_name
from twistedkv.protocols.tls.issued import CA_NAME, DER
from twistedkv.state.cluster.certificates import CertificateRegistry
from twistedkv.state.cluster.members import Membership

# A certificate's record is deleted this long after the certificate has expired.
_FORGET_AFTER: Final = timedelta(days=30)
_MAX_EARLY: Final = timedelta(days=365)  # A wrong clock can begin the replacement of a CA at most this much too early.

_log = Logger()


@dataclass(kw_only=True, eq=False)
class CARotator:
    """Creates the registry and rotates the CA. Only one method may run at a time, as they change keys and registry.

    Args:
        random: generates the names of CAs, but no keys.
        clock_range: returns the range of the true time.
        promote: makes the learner with this ID a voter.
    """

    membership: Membership
    registry: CertificateRegistry
    writer: RegistryWriter
    files: OwnFiles
    trust: TrustedAuthorities
    certificate_peers: CertificatePeers
    random: Random
    clock_range: Callable[[], ClockRange]
    promote: Callable[[int], Awaitable[object]]

    # --- before there is a registry ------------------------------------------------------------------

    async def begin_if_due(self) -> None:
        """Create the registry to rotate a CA that is due, unless its key was kept away from a member."""
        if self.trust.why_not_manageable():
            return
        authority = self.files.authorities()[0]
        clock_range = self.clock_range()
        # After the CA has expired, nobody could get the new CA.
        has_expired = authority.not_valid_after_utc <= clock_range.now
        if has_expired or not _needs_replacement(authority, clock_range) or self.files.issuer(authority) is None:
            return
        try:
            all_have_key = await self.certificate_peers.check(self.membership.listed())
            if all_have_key:
                await self.begin(b"")
        except KVError as error:  # The next attempt is in an hour.
            _log.warn("cannot renew the CA: {error}", error=error)

    async def begin(self, private_key: bytes) -> None:
        """Create the registry with this member's CA, unless that was done.

        Args:
            private_key: the CA's key in PEM, which this member saves; empty if it already has that key.

        Raises:
            RPCError: a member cannot follow the registry, or the CA's key is wrong or missing.
            ValueError: ``private_key`` is not a key.
        """
        authorities = self.files.authorities()
        given_keys = self.files.keys_in(private_key, authorities) if private_key else []
        if private_key and not given_keys:
            raise refusal("this is not the key of the cluster's CA")
        if not self.trust.is_managed:
            await self.certificate_peers.check(self.membership.listed())
        if given_keys:
            self.files.add_keys(given_keys)
        if self.trust.is_managed:  # Another member may have created the registry meanwhile.
            return
        self._check_can_begin(authorities)
        await self.writer.raise_feature_level()
        if self.trust.is_managed:
            return
        # A restored registry may have records of another CA. They stay valid only if ours has replaced that CA.
        is_first_authority = common_name(authorities[0]) == CA_NAME
        if is_first_authority:
            await self.writer.forget([issued for issued in self.registry.all_issued() if not issued.is_revoked])
        await self._set_authorities(authorities)
        _log.info("the cluster manages its certificates from now on")

    def _check_can_begin(self, authorities: Sequence[x509.Certificate]) -> None:
        # The registry and invitations name their CA only by its subject.
        have_same_name = len({ca.subject for ca in authorities}) < len(authorities)
        if len(authorities) > 1 and (have_same_name or not self.files.has_keys_of(authorities)):
            raise refusal("this member trusts two CAs of twistedkv; finish the replacement of the CA first")
        self.trust.issuer(for_client=True)  # This raises an error if the CA's key is missing.

    # --- with a registry -----------------------------------------------------------------------------

    async def lead(self) -> None:
        """Begin the rotation of the CA if it is due, advance it, and forget what has expired."""
        clock_range = self.clock_range()
        if _needs_replacement(authorities_of(self.registry.authority)[0], clock_range):
            await self.begin_replacement()
        *old_ones, newest = authorities_of(self.registry.authority)
        if self.registry.authority.stage == TRUSTING and clock_range.latest < newest.not_valid_before_utc:
            await self._set_authorities(old_ones)  # The clock of the new CA's creator was wrong.
            return
        await self._advance(clock_range)
        await self._forget_expired(clock_range.reached)

    async def promote_learners(self) -> None:
        """Promote the learners that were added in place of voters, also if they have not used their invitation."""
        for member in self.membership.listed():
            if member.is_learner and member.name and is_to_vote(member.name, self.registry.all_issued()):
                with suppress(KVError):  # The learner has not caught up yet.
                    await self.promote(member.id)

    async def begin_replacement(self) -> None:
        """Create the next CA, unless the CA is already being replaced."""
        if self.registry.authority.stage == STEADY:
            await self.create_authority()

    async def create_authority(self) -> None:
        """Create the next CA, and enter the first stage. A rotation that is in progress begins again."""
        old = authorities_of(self.registry.authority)[0]
        clock_range = self.clock_range()
        # A standby tells from the dates which CA is the later one, so they must rise even if the clock was set back.
        last_created = self.files.authorities()[-1].not_valid_before_utc + BACKDATE
        name = f"{CA_NAME} {clock_range.now:%Y-%m-%d} {self.random.getrandbits(24):06x}"
        new = Issuer.create(name, clock_range.not_before(last_created + timedelta(seconds=1)))
        self.files.add_keys([new.key])  # Save the key first, so that a crash does not leave a CA whose key nobody has.
        await self._set_authorities([old, new.certificate])
        _log.info("replacing the CA by {name}", name=common_name(new.certificate))

    async def _advance(self, clock_range: ClockRange) -> None:
        records = cross_signing(self.registry.authority, self.files.keys())
        if not records:
            records = next_stage(
                self.registry, self.membership.listed(), self.certificate_peers.connected(), clock_range.reached
            )
        for record in records:
            begins_stage = record.HasField("authority") and record.authority.stage != self.registry.authority.stage
            if begins_stage:  # With a date that is too early, the stage would not last as long as it has to.
                record.authority.since = int(clock_range.latest.timestamp())
        if records:
            await self.writer.propose(records)
            stage = Stage.Name(self.registry.authority.stage)
            _log.info("the replacement of the CA is in stage {stage}", stage=stage)

    async def _forget_expired(self, now: datetime) -> None:
        """Delete expired records. Revoked keys stay, because they could get a new certificate."""
        limit_s = (now - _FORGET_AFTER).timestamp()
        expired = [
            issued for issued in self.registry.all_issued() if issued.expires < limit_s and not issued.is_revoked
        ]
        await self.writer.forget([issued for issued in expired if not self.certificate_peers.use_key_of(issued)])

    async def _set_authorities(self, authorities: Sequence[x509.Certificate]) -> None:
        authority = Authority(
            certificates=[ca.public_bytes(DER) for ca in authorities],
            stage=TRUSTING if len(authorities) > 1 else STEADY,
            since=int(self.clock_range().latest.timestamp()),
            predecessors=self.registry.authority.predecessors,
        )
        await self.writer.propose([Record(authority=authority)])


def _needs_replacement(authority: x509.Certificate, clock_range: ClockRange) -> bool:
    """Whether a CA is due for replacement.

    Beginning somewhat early is harmless, so this trusts the clock up to :data:`_MAX_EARLY` beyond
    :attr:`ClockRange.reached`, the limit for steps that cannot be undone.
    """
    return is_due(authority, min(clock_range.now, clock_range.reached + _MAX_EARLY))
