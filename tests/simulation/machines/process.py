"""A simulated process: the same :class:`~twistedkv.app.service.MemberService` as in a real one, on another platform."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from twisted.internet.interfaces import IProtocol
from twisted.python.failure import Failure

from tests.simulation.checks.deadlines import LatestDeadlines
from tests.simulation.checks.raft import AppliedResult, Watched
from tests.simulation.checks.truth import Violation
from tests.simulation.machines.clock import PowerCut, ProcessTime
from tests.simulation.machines.platform import SimulatedPlatform
from twistedkv.app.service import MemberService
from twistedkv.errors import RemovedError
from twistedkv.protocols.sockets.loopback import LoopbackTransport
from twistedkv.raft.messages import Entry
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.bootstrap.plan import BootstrapError
from twistedkv.server.core.histories import OtherHistoryError
from twistedkv.server.member import Member
from twistedkv.state.apply import LoadedState
from twistedkv.storage.backend import BackendError
from twistedkv.storage.wal.files import CorruptEndError, DiskFullError, WALCorruptError, WALFailedError

CLIENT_PORT = 2379


class Process:
    """One process of a member, from its start to its end.

    Args:
        machine: a :class:`~tests.simulation.machines.machine.Machine`.
    """

    def __init__(self, machine: Any) -> None:
        self.machine = machine
        self._world = machine.world
        self._checks = machine.world.checks
        self.time = ProcessTime(self._world.clock, machine.member_id, self._acted)
        self.platform = SimulatedPlatform(self)
        self.service = MemberService(machine.config, self.time, platform=self.platform)
        self._member: Member | None = None  # healing replaces it
        self.first_log_end = 0  # the last entry that the member has read from its log
        self._watched: Watched | None = None
        self._sockets: list[LoopbackTransport] = []  # this end of the clients' connections
        self._is_stopping = False
        self._was_installing = False

    @property
    def member(self) -> Member | None:
        """The member; None until its data is open, and after it has stopped."""
        return None if self._member is None or self._member.stopped else self._member

    @property
    def applied_index(self) -> int:
        """Of its member, also after that has stopped."""
        assert self._member is not None
        return self._member.state.applier.applied_index

    @property
    def ready(self) -> bool:
        """Whether it serves clients."""
        if CLIENT_PORT not in self.time.listening or self.member is None or self.time.dead:
            return False
        clients = self.service.namedServices.get("client-ports")  # without a quorum, the port is open before that
        return clients is not None and bool(clients.running)

    # --- start and stop ------------------------------------------------------------------------------

    def start(self) -> None:
        """Open the existing data and start the member."""
        self.service.when_failed().addCallback(self._failed)
        self.time.from_outside(0, self.service.startService)

    def stop(self) -> None:
        """Stop as at SIGTERM."""
        if not self._is_stopping:
            self._is_stopping = True
            self._world.note("stop", self.machine.member_id)
            self.time.from_outside(0, lambda: self.service.stopService().addBoth(self._stopped))

    def _stopped(self, result: Any) -> None:
        if self.time.dead:
            return
        if isinstance(result, Failure) and not self._is_explained(result.value):
            self._world.violate(Violation(f"{self.machine.name} cannot stop: {result.getTraceback()}"))
        for call in self.time.getDelayedCalls():
            if not _only_ends_a_turn(call):
                self._world.violate(Violation(f"{self.machine.name} has stopped, and {call} is still to come"))
        self.machine.kill(power_cut=self.platform.disk.broken)

    def end(self) -> None:
        """End the process immediately. Nothing that its objects still do has an effect."""
        self.time.dead = True
        self.platform.crash()
        for socket in self._sockets:
            socket.loseConnection()
        if self._member is not None:
            self._member.cluster.replication.stop()  # closes files
        self.release_lock()

    def release_lock(self) -> None:
        """Release the lock on the data directory, as the kernel does for a process that has ended."""
        if "data-directory" in self.service.namedServices:
            self.service.getServiceNamed("data-directory").stopService()

    def _failed(self, error: BaseException) -> None:
        """End the process, whose member could not start or had to stop. Its supervisor starts another one."""
        if self.time.dead:
            return  # the error is a consequence of that
        machine = self.machine
        self._world.note("failed", machine.member_id, type(error).__name__)
        if isinstance(error, RemovedError):
            machine.removed = True
        elif not self._is_explained(error):
            self._world.violate(Violation(f"{machine.name} stops: {Failure(error).getTraceback()}"))
        # Whatever the member still does while stopping must not change the disks.
        machine.kill(power_cut=self.platform.disk.broken)
        machine.start_soon()

    def _is_explained(self, error: BaseException | None) -> bool:
        """Whether a simulated fault is the reason for this error."""
        if isinstance(error, WALFailedError | OSError) and self.platform.disk.broken:
            return True
        if isinstance(error, BackendError):
            return self.machine.database.has_failed or self.machine.was_damaged
        if isinstance(error, BootstrapError | OtherHistoryError) and self.machine.has_lost_disk:
            return True
        if isinstance(error, BootstrapError):
            return (
                self.machine.config.join is not None or self.machine.member_id in self._world.truth.membership.removed
            )
        return isinstance(error, DiskFullError | CorruptEndError | WALCorruptError)  # the machine checks the latter two

    # --- clients -------------------------------------------------------------------------------------

    def accept(self, client: LoopbackTransport, user: str | None) -> None:
        """Connect a client, like a program that embeds the member; if ``user`` is None, through the port."""
        if user is not None:
            host = f"10.0.1.{len(self._sockets) % self._world.plan.hosts}"
            server: IProtocol = self.service.getServiceNamed("client-ports").ports.accept(user, host)
        else:
            server = self.time.listening[CLIENT_PORT].buildProtocol(None)
        self._sockets.append(LoopbackTransport(_Arrivals(self.time, self._world.random), server))
        client.connect(self._sockets[-1])

    # --- checks --------------------------------------------------------------------------------------

    def observe(self, member: Member) -> None:
        """Check all that this new member does."""
        self._member = member
        self.first_log_end = member.wal.node.log.last_index
        self._watched = Watched(self.machine.name, member.cluster.member_id)
        self._watched.written = self.first_log_end
        self._deadlines = LatestDeadlines(member, self.time)
        member.state.applier.outcome = self._outcome
        member.events.applied_one = self._applied_one
        member.events.has_loaded = self.has_loaded
        member.requests.leases.renew = partial(self._renew, member)
        if not self._world.network.announces_extensions(member.cluster.member_id):
            member.requests.proposals.time_field = bytes

    def has_loaded(self, loaded: LoadedState) -> None:
        """Check a state that was loaded from the database or from a snapshot."""
        self._checked(self._checks.loaded, self.machine.name, loaded)

    def persists(self, entries: Sequence[Entry], term_before: int) -> None:
        """Check entries that are written to the log."""
        self.machine.world.backups.logged(entries, self.machine.world.clock.wall_s())
        self._checked(self._checks.persists, entries, term_before)
        if self._watched is not None:
            self._watched.written = entries[-1].index

    def _acted(self) -> None:
        """Check the member's state; called after each of its calls."""
        member = self.member
        if member is None:
            return
        self._checked(self._checks.looks_like, self._watched, member)
        self._checked(self._deadlines.check)
        installing = member.installer.busy
        if installing and not self._was_installing:
            self._world.note("install", self.machine.member_id)
            self._world.installing(self.machine.member_id)
        self._was_installing = installing

    def _renew(self, member: Member, lease_id: int) -> int | None:
        leases = member.requests.leases
        ttl_s = type(leases).renew(leases, lease_id)
        self._deadlines.renewed(lease_id)
        if ttl_s is not None:
            self._checks.commit_at_renewal.setdefault(lease_id, member.wal.node.commit)
        return ttl_s

    def _outcome(self, outcome: AppliedResult) -> None:
        self._checked(self._checks.applied, self._watched, self._member, outcome)

    def _applied_one(self) -> None:
        self._checked(self._checks.applied, self._watched, self._member)

    def _checked(self, check: Callable[..., None], *arguments: Any) -> None:
        """Run a check inside the member's code. On a violation, end the process so that the member cannot handle it."""
        try:
            check(*arguments)
        except Violation as violation:
            self._world.violate(violation)
            raise PowerCut from violation


class _Arrivals:
    """Schedules the delivery of a client's bytes, which have been on their way for a moment."""

    def __init__(self, time: ProcessTime, random: Any) -> None:
        self._time = time
        self._random = random

    def callLater(self, _: float, deliver: Callable[[], None]) -> Any:
        return self._time.from_outside(0.0005 * (1 + self._random.random()), deliver)


def _only_ends_a_turn(call: Any) -> bool:
    """Whether this is the timer of a slicer without work. It has a delay only in the simulation."""
    slicer = getattr(call.func, "__self__", None)
    return isinstance(slicer, Slicer) and not slicer._queue
