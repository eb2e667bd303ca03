"""The task that keeps a member's certificates and the cluster's certificate registry in step with each other.

It decides *when* things are done, and in which order. ``owncertificates.py`` and ``rotator.py`` do them.
"""

from collections.abc import Awaitable, Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector
from twisted.internet.defer import Deferred, DeferredLock
from twisted.internet.interfaces import IReactorTime
from twisted.internet.task import deferLater
from twisted.logger import Logger

from twistedkv.app.pki.cluster.owncertificates import CAKeyStatus, OwnCertificates, ProgressReporter
from twistedkv.app.pki.cluster.ownfiles import OwnFiles
from twistedkv.app.pki.cluster.peers import CertificatePeers
from twistedkv.app.pki.cluster.rotator import CARotator
from twistedkv.app.pki.cluster.trust import TrustedAuthorities, refusal
from twistedkv.app.pki.files.directory import CertificateFileError
from twistedkv.errors import KVError, StoppedError
from twistedkv.pb.certificates_pb2 import STEADY
from twistedkv.scheduling.deferreds import DeferredGroup, first_of
from twistedkv.scheduling.periodic import PeriodicTask
from twistedkv.server.metrics.primitives import single
from twistedkv.state.cluster.certificates import CertificateRegistry, RegistryChangedError
from twistedkv.storage.backend import BackendError

# A revoked client can stay connected for this long, plus the 2 s of protocols/tls/revocation.py.
INTERVAL_S: Final = 0.5

_DATES_S: Final = 3600  # How often dates are checked. It is measured by the wall clock, which may jump.
_STAGE_S: Final = 2  # How often dates are checked during a CA rotation, which also depends on who is connected.
# The command that creates the registry waits for the members' reports for this many intervals.
_REPORT_INTERVALS: Final = 6

_log = Logger()


class ReconcilerState(Enum):
    """Whether a member's certificates agree with the registry. A *step* is one attempt to reconcile them."""

    EXCLUDED = auto()  # The member's options do not let it follow a registry.
    OUTDATED = auto()  # A step is due or running. A step that fails or is cancelled is repeated from its beginning.
    UNMANAGED = auto()  # There is no registry for this member's CA.
    CURRENT = auto()  # The files, the registry and the member's report agree.


@dataclass(frozen=True, slots=True)
class _Situation:
    """What the result of a step depends on, apart from new clients. While it stays the same, no step is needed."""

    registry_changes: int
    period: int  # The number of the wall clock's current period of _DATES_S or _STAGE_S.
    is_leader: bool


class CertificateReconciler(PeriodicTask, Collector):
    """Reconciles a member's certificates with the registry.

    Start it when the member has caught up with the log; an older registry could name a CA that was dropped.

    Args:
        until_readable: waits until this member has applied all changes that were acknowledged before.

    Attributes:
        state: only the reconciler changes it.
    """

    # These errors come from the other members, the standby's database, the disk, and corrupt files.
    expected_errors = (KVError, BackendError, OSError, ValueError)

    def __init__(
        self,
        *,
        clock: IReactorTime,
        wall_s: Callable[[], float],
        is_leader: Callable[[], bool],
        until_readable: Callable[[], Awaitable[object]],
        registry: CertificateRegistry,
        files: OwnFiles,
        trust: TrustedAuthorities,
        certificate_peers: CertificatePeers,
        own: OwnCertificates,
        reporter: ProgressReporter,
        rotator: CARotator,
    ) -> None:
        super().__init__(clock, INTERVAL_S)
        self.state = ReconcilerState.EXCLUDED if trust.excluded_because else ReconcilerState.OUTDATED
        self._wall_s = wall_s
        self._is_leader = is_leader
        self._until_readable = until_readable
        self._registry = registry
        self._files = files
        self._trust = trust
        self._certificate_peers = certificate_peers
        self._own = own
        self._reporter = reporter
        self._rotator = rotator
        self._last_situation: _Situation | None = None  # The situation in which the last step began.
        # Steps and commands hold this lock. A step would delete the key of a new CA that is not in the registry yet.
        self._lock = DeferredLock()
        self._until_stopped = DeferredGroup[None]()  # The commands that are waiting.

    def startService(self) -> Deferred[None]:  # type: ignore[override]
        """Refuse the revoked keys, and make a first step. The Deferred fires when that has ended, even in an error."""
        if self.state is ReconcilerState.EXCLUDED and self._registry.authority.certificates:
            reason = self._trust.excluded_because
            _log.warn("this member does not follow the cluster's CA, because {reason}", reason=reason)
        super().startService()
        self.tick()
        # Cancelling this Deferred ends only the member's start. stopService() ends the step.
        stepped: Deferred[None] = Deferred()
        self.check_now().chainDeferred(stepped)
        return stepped

    def stopService(self) -> None:
        """Stop the task, and end the commands that wait for other members."""
        super().stopService()
        self._until_stopped.fire(None)

    def tick(self) -> None:
        """Refuse the revoked keys. That must not wait for a step, which may wait for other members."""
        self._own.refuse_revoked()

    async def check(self) -> None:
        """Make a step if one is due. The leader also promotes the learners whose invitations say so."""
        with suppress(RegistryChangedError):  # Another member was faster, which is not worth a warning.
            await self._lock.run(self._step_if_due)
        if self.state is ReconcilerState.CURRENT and self._is_leader():
            await self._rotator.promote_learners()

    def report(self, error: BaseException) -> None:
        """Log why a step has failed."""
        _log.warn("cannot update the certificates, will retry: {error}", error=error)

    def collect(self) -> Iterator[Metric]:
        """Yield whether this member can renew its certificates, if they are from twistedkv."""
        with suppress(CertificateFileError, OSError):  # The next renewal logs the error.
            if not self._trust.why_not_manageable():
                text = "Whether this member has the CA's key, with which it renews its certificates."
                yield single("twistedkv_certificate_renewal_enabled", "gauge", text, self._files.can_renew)

    # --- commands ------------------------------------------------------------------------------------

    async def begin(self, private_key: bytes = b"") -> None:
        """Create the registry unless that was done, and record what this member knows.

        Args:
            private_key: see :meth:`CARotator.begin`, also for the errors.
        """
        was_managed = self._trust.is_managed
        await self._until_readable()
        self._trust.check_manageable()
        await self._lock.run(self._rotator.begin, private_key)
        with suppress(*self.expected_errors):  # The next interval repeats the step, and logs its error.
            await self._lock.run(self._step)
        if not was_managed:
            await self._wait_for_reports()

    async def rotate(self) -> None:
        """Create the next CA, unless the CA is already being replaced."""
        await self._lock.run(self._rotator.begin_replacement)

    async def _wait_for_reports(self) -> None:
        """Wait briefly for the running members to record the certificates that they have seen."""
        for _ in range(_REPORT_INTERVALS):
            unreported = {member.id for member in self._certificate_peers.outsiders()}
            if unreported.isdisjoint(self._certificate_peers.connected()):
                return
            await self.pause(INTERVAL_S)

    async def pause(self, delay_s: float) -> None:
        """Let a command wait for other members.

        Raises:
            StoppedError: as soon as this service stops.
        """
        if self.running:
            await first_of(deferLater(self._clock, delay_s), self._until_stopped.add())
        if not self.running:
            raise StoppedError

    # --- steps ---------------------------------------------------------------------------------------

    async def _step_if_due(self) -> None:
        if self.state is ReconcilerState.EXCLUDED:
            return
        has_new_clients = self.state is ReconcilerState.CURRENT and self._reporter.has_new_clients
        if self.state is ReconcilerState.OUTDATED or has_new_clients or self._situation() != self._last_situation:
            await self._step()

    async def _step(self) -> None:
        self.state = ReconcilerState.OUTDATED
        # Note the situation before the step, so that a change during the step causes another step.
        self._last_situation = self._situation()
        if not self._trust.is_managed:
            if self._is_leader():
                await self._rotator.begin_if_due()
            self.state = ReconcilerState.UNMANAGED
            return

        authority = self._registry.authority  # The registry may get another record while this step waits.
        key_status = await self._own.update(authority)
        if key_status is CAKeyStatus.NEW_ONE_LOST and self._is_leader():
            await self._rotator.create_authority()
            return
        if key_status is not CAKeyStatus.COMPLETE:
            raise refusal(
                "no other member has sent the CA's key yet; if none has it, run `tkv certs adopt DIRECTORY`, or, if it "
                "is lost, `tkv certs rotate-ca --force`"
            )
        # Share the CA with a standby before the report, which lets a rotation continue.
        await self._own.share(authority)
        await self._reporter.report(authority)
        if self._is_leader():
            await self._rotator.lead()
        self.state = ReconcilerState.CURRENT

    def _situation(self) -> _Situation:
        period_s = _DATES_S if self._registry.authority.stage == STEADY else _STAGE_S
        return _Situation(
            registry_changes=self._registry.changes,
            period=int(self._wall_s() // period_s),
            is_leader=self._is_leader(),
        )
