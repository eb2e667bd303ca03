"""A simulated process of a member.

The member is created by :mod:`twistedkv.server.builder`, as in a real process. Threads, disks, sockets and the reactor
are simulated.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from random import Random
from typing import Any, Protocol

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from tests.simulation.checks import AppliedResult, RunChecks, Watched
from tests.simulation.clock import PowerCut, ProcessTime, SimulatedClock
from tests.simulation.disk import SEGMENT_BYTES, Condition, SimulatedDatabase, SimulatedDisk, SimulatedWorker
from tests.simulation.network import SimulatedNetwork, SimulatedTransport
from tests.simulation.observed import ObservedApplier, ObservedLog, ObservedReactions, Parts
from tests.simulation.truth import Violation
from tests.support.services import methods_for_keys
from twistedkv.config.options import Config
from twistedkv.errors import RemovedError
from twistedkv.protocols.peer.receiver import Receiver
from twistedkv.protocols.rpc import ServerMethod
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.raft.config import RaftConfig
from twistedkv.server.auth.tokens import SimpleTokens
from twistedkv.server.bootstrap.firststart import create_wal
from twistedkv.server.bootstrap.founding import Founding
from twistedkv.server.builder import MemberStorage, build_member
from twistedkv.server.core.installer import finish_installation
from twistedkv.server.member import Member
from twistedkv.server.membership.reconfiguration import Reconfiguration
from twistedkv.server.membership.transfer import hand_over
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.parts import Host
from twistedkv.server.snapshot.load import load_state
from twistedkv.server.tasks.background import BackgroundTasks, peer_site
from twistedkv.slices import SliceSize
from twistedkv.state.apply import Loaded
from twistedkv.storage.backend import BackendError, SyncFailedError
from twistedkv.storage.wal.directory import WALDirectory
from twistedkv.storage.wal.files import Recovered, WALFailedError
from twistedkv.turns import Slicer


class ClientCall(Protocol):
    """A client's request that a process is handling."""

    def broken(self) -> None:
        """The process has died."""

    def hang_up(self) -> None:
        """The process has closed the connection."""


class ProcessWorld(Protocol):
    """The simulation as processes see it; see :class:`tests.simulation.world.World`."""

    clock: SimulatedClock
    random: Random
    network: SimulatedNetwork
    checks: RunChecks
    parts: Parts

    def note(self, what: str, member_id: int, *facts: Any) -> None:
        """Record an event."""

    def violate(self, violation: Violation) -> None:
        """Report a violation, which ends the run."""

    def installing(self, member_id: int) -> None:
        """A process has started to install a snapshot."""


class Home(Protocol):
    """The machine of a process; see :class:`tests.simulation.machine.Machine`."""

    name: str
    member_id: int
    config: Config
    founding: Founding
    database: SimulatedDatabase
    condition: Condition
    removed: bool

    @property
    def world(self) -> ProcessWorld:
        """The simulation."""

    def kill(self, *, power_cut: bool) -> None:
        """End the process immediately."""

    def start_soon(self) -> None:
        """Start the next process after a while."""


class Process:
    """One process of a member, from its start to its end."""

    def __init__(self, machine: Home) -> None:
        world = machine.world
        self.machine = machine
        self.ready = False  # to serve clients
        self.calls: dict[ClientCall, None] = {}  # clients' requests in progress
        self.time = ProcessTime(world.clock, self._acted)
        self.watched = Watched(machine.name, machine.member_id)
        self.disk = SimulatedDisk(world.random, lambda: machine.kill(power_cut=True), self.time.pause_for)
        self.log_worker = SimulatedWorker(self.time, world.random, self._log_s, self._log_works)
        self.worker = SimulatedWorker(self.time, world.random, self._database_s, lambda _: None)
        self.methods: dict[str, ServerMethod] = {}
        self.reconfiguration: Any = None
        self.log: ObservedLog | None = None
        self.port: SimulatedTransport | None = None
        self.member: Member | None = None
        self._world = world
        self._checks = world.checks
        self._background: BackgroundTasks | None = None
        self._stopping = False
        self._was_installing = False

    # --- start and stop ------------------------------------------------------------------------------

    def start(self) -> None:
        """Open the existing data and start the member."""
        machine, world = self.machine, self._world
        config, me = machine.config, machine.member_id
        self.take_condition()
        loaded = load_state(machine.database, config)
        self._checked(self._checks.loaded, machine.name, loaded)
        log, recovered = self._open_wal(loaded)
        state = loaded.applied_meta
        last = recovered.entries[-1].index if recovered.entries else recovered.snapshot.index
        if not recovered.snapshot.index <= state.index <= last:
            raise Violation(f"{machine.name} has a database at {state.index} and a log up to {last}")
        raft = RaftConfig(
            id=me,
            random=Random(world.random.random()),
            election_ticks=config.election_timeout_ms // config.heartbeat_interval_ms,
            pre_vote=config.pre_vote,
            answers_commits=world.random.random() < 0.2,
            commits_alone=True,
            forgets_leader=config.replica,
            max_uncommitted_bytes=world.random.choice([2000, 64 << 20]),
            max_size_per_message_bytes=world.random.choice([100, 1 << 20]),
            max_inflight=world.random.choice([1, 4, 512]),
        )
        host = Host(
            config,
            self.time,
            WriteBatch(self.time),
            Metrics(),
            self.worker,  # type: ignore[arg-type]
            self.log_worker,  # type: ignore[arg-type]
            self._connect,
            self._failed,
            self.time.seconds,
            self.time.seconds,
            Slicer(self.time, SliceSize(items=world.random.choice([1, 2, 5]), bytes=200), budget_s=0, pause_s=0.001),
            Random(f"{me} {self.time.seconds()}"),
        )
        disks = MemberStorage(me, machine.founding.cluster_id, machine.database, loaded, log, recovered, keyring=None)
        member = self.member = build_member(
            host, disks, raft, SimpleTokens(self.time.seconds), world.parts.applier, world.parts.reactions
        )
        applier, reactions = member.state.applier, member.reactions
        assert isinstance(applier, ObservedApplier)
        assert isinstance(reactions, ObservedReactions)
        applier.outcome = self._outcome
        reactions.applied_one = self._applied_one
        reactions.has_loaded = self._has_loaded
        port = self.port
        assert port is not None
        self._offer(member, port)
        for remote, urls in machine.founding.remotes.items():
            port.set_peer(remote, urls)
        member.start()
        self._background = BackgroundTasks(member)
        self._background.startService()
        Deferred.fromCoroutine(self._become_ready(self._background)).addErrback(self._not_ready)
        self._acted()

    def _connect(self, receiver: Receiver) -> SimulatedTransport:
        port = self.port = self._world.network.connect(self.machine.member_id, self.time, receiver)
        return port

    def _open_wal(self, loaded: Loaded) -> tuple[ObservedLog, Recovered]:
        machine = self.machine
        directory = machine.config.data_dir / "wal"
        if not ObservedLog.exists(directory):
            machine.config.data_dir.mkdir(parents=True, exist_ok=True)
            create_wal(WALDirectory(directory, self.disk, keyring=None), machine.founding)
        log, recovered = self._opened(directory)
        recovered = finish_installation(log, recovered, loaded.installed, loaded.applied_meta)
        log.persists = lambda entries, term: self._checked(self._checks.persists, entries, term)
        return log, recovered

    def _opened(self, directory: Path) -> tuple[ObservedLog, Recovered]:
        log, recovered = self._world.parts.log.open(
            directory,
            keyring=None,
            segment_bytes=SEGMENT_BYTES,
            disk=self.disk,
            nonce=lambda: self._world.random.randbytes(8),
        )
        assert isinstance(log, ObservedLog)
        self.log = log
        return log, recovered

    def _offer(self, member: Member, port: SimulatedTransport) -> None:
        """Set up the services for clients and other members."""
        self.reconfiguration = Reconfiguration(member, self.time.seconds)
        port.site = peer_site(member, self.reconfiguration).answer
        self.methods = {method.path.rpartition("/")[2]: method for method in methods_for_keys(member)}

    async def _become_ready(self, background: BackgroundTasks) -> None:
        await background.become_ready()
        self.ready = True
        self._world.note("ready", self.machine.member_id)

    def _not_ready(self, failure: Failure) -> None:
        if self.time.dead or self._stopping or (self.member is not None and self.member.stopped):
            return
        if failure.check(BackendError):  # an operator would restart it
            self.machine.kill(power_cut=False)
            self.machine.start_soon()
        else:
            self._world.violate(Violation(f"{self.machine.name} does not start: {failure.getTraceback()}"))

    def stop(self) -> None:
        """Transfer the leadership, write everything to disk, and end."""
        member = self.member
        if self._stopping or member is None:
            return
        self._stopping = True
        self.ready = False
        self._world.note("stop", self.machine.member_id)

        async def stopping() -> None:
            await hand_over(member, self.machine.config.election_timeout_ms / 1000)
            for call in list(self.calls):
                call.hang_up()
            if self._background is not None:
                self._background.stopService()
            await member.stop()

        def stopped(result: Any) -> None:
            if isinstance(result, Failure) and not result.check(PowerCut):
                self._world.violate(Violation(f"{self.machine.name} cannot stop: {result.getTraceback()}"))
            left = self.time.getDelayedCalls()
            if left and not self.time.dead:
                self._world.violate(Violation(f"{self.machine.name} has stopped, and {left[0]} is still to come"))
            self.machine.kill(power_cut=False)

        Deferred.fromCoroutine(stopping()).addBoth(stopped)

    def end(self) -> None:
        """End the process immediately. Nothing that its objects still do has an effect."""
        self.time.dead = True
        if self.port is not None:
            self._world.network.disconnect(self.port)
        self.log_worker.crash()
        self.worker.crash()
        self.disk.gone = True
        if self.member is not None:
            self.member.cluster.replication.stop()  # closes files
        if self.log is not None:
            self.log._abandon()
        calls, self.calls = self.calls, {}
        for call in calls:
            call.broken()

    def _failed(self, error: BaseException) -> None:
        """Handle an error with which the member stops."""
        if self.time.dead:
            return  # the error is a consequence of that
        machine = self.machine
        self._world.note("failed", machine.member_id, type(error).__name__)
        if isinstance(error, RemovedError):
            machine.removed = True
        elif isinstance(error, SyncFailedError) and machine.database.has_lost:
            machine.start_soon()
        elif not (isinstance(error, WALFailedError) and self.disk.broken):
            failure = Failure(error)
            self._world.violate(Violation(f"{machine.name} stops: {failure.getTraceback()}"))
        # Whatever the member still does while stopping must not change the disks.
        machine.kill(power_cut=self.disk.broken)

    # --- disks ---------------------------------------------------------------------------------------

    def take_condition(self) -> None:
        """Apply the machine's current condition to the disks."""
        condition = self.machine.condition
        self.disk.full = condition.log_full
        self.disk.sync_s = condition.log_sync_s
        self.machine.database.refusing = condition.database_refuses

    def _log_s(self) -> float:
        return self.machine.condition.log_sync_s * (0.5 + self._world.random.random())

    def _log_works(self, works: bool) -> None:
        self.disk.behind = works

    def _database_s(self) -> float:
        return self.machine.condition.database_s * (0.5 + self._world.random.random())

    # --- checks --------------------------------------------------------------------------------------

    def _acted(self) -> None:
        """Check the member's state; called after each of its calls."""
        member = self.member
        assert member is not None
        self._checked(self._checks.looks_like, self.watched, member)
        installing = member.installer.busy
        if installing and not self._was_installing:
            self._world.note("install", self.machine.member_id)
            self._world.installing(self.machine.member_id)
        self._was_installing = installing

    def _outcome(self, outcome: AppliedResult) -> None:
        self._checked(self._checks.applied, self.watched, self.member, outcome)

    def _applied_one(self) -> None:
        self._checked(self._checks.applied, self.watched, self.member)

    def _has_loaded(self, loaded: Loaded) -> None:
        self._checked(self._checks.loaded, self.machine.name, loaded)

    def _checked(self, check: Callable[..., None], *arguments: Any) -> None:
        """Run a check inside the member's code. On a violation, end the process so that the member cannot handle it."""
        try:
            check(*arguments)
        except Violation as violation:
            self._world.violate(violation)
            raise PowerCut from violation
