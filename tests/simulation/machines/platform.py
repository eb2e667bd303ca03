"""What a simulated process gives its member in place of clocks, threads, disks and sockets."""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from math import inf
from random import Random
from typing import Any

from twisted.internet.defer import Deferred

from tests.simulation.limits import MESSAGE_BYTES
from tests.simulation.machines.bucket import SimulatedBucket
from tests.simulation.machines.disk import SEGMENT_BYTES, SimulatedDisk
from tests.simulation.machines.network import SimulatedTransport
from tests.simulation.machines.observed import ObservedLog
from tests.simulation.machines.workers import SimulatedWorker
from tests.simulation.slowness import SLOWNESS
from twistedkv.app.platform import Platform
from twistedkv.app.repair.fetcher import StateFetcher
from twistedkv.app.restore.verifyworker import verify_newest
from twistedkv.config.options import Config
from twistedkv.raft.config import RaftConfig
from twistedkv.raft.recovery import RecoveringNode
from twistedkv.scheduling.slices import SliceSize
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.bootstrap.plan import BootstrapPlan
from twistedkv.server.builder import MemberStorage, build_member
from twistedkv.server.diagnosis.backupverifier import VerifyJob
from twistedkv.server.member import Member
from twistedkv.storage.encryption.sources import read_keyring
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.wal.directory import WALDirectory
from twistedkv.storage.wal.files import CorruptEndError, RecoveredLog, WALCorruptError


class SimulatedPlatform(Platform):
    """The platform of one :class:`~tests.simulation.machines.process.Process`."""

    def __init__(self, process: Any) -> None:
        super().__init__(process.time)
        self._process = process
        self._machine = machine = process.machine
        self._world = machine.world
        self.random = Random(self._world.random.random())
        self.disk = SimulatedDisk(
            self._world.random, lambda: machine.kill(power_cut=True), process.time, partial(machine.device_of, "wal")
        )
        self.server_tls = self.client_tls = None  # for connections between members, which need none here
        self._workers: list[SimulatedWorker] = []
        self._transports: list[SimulatedTransport] = []
        self._logs: list[ObservedLog] = []

    def crash(self) -> None:
        """The process has died: end its connections and threads, and close its files."""
        for transport in self._transports:
            transport.stop()
        for worker in self._workers:
            worker.crash()
        self.disk.gone = True
        for log in self._logs:
            log._abandon()

    # --- clocks and threads --------------------------------------------------------------------------

    def monotonic_s(self) -> float:
        return self._world.clock.seconds()

    def wall_s(self) -> float:
        return self._machine.wall_s()

    def cpu_s(self) -> float:
        return self._machine.condition.cpu_share * self.monotonic_s()

    def new_worker(self, name: str) -> Any:
        worker = SimulatedWorker(self.reactor, self._world.random, partial(self._machine.device_of, name))
        self._workers.append(worker)
        return worker

    def in_thread(self, blocking: Callable[[], Any], pool: object = None) -> Deferred[Any]:
        worker = self.new_worker("pool")
        worker.start()
        return worker.run(blocking)

    def new_slicer(self) -> Slicer:
        if not self._world.plan.has_low_limits:
            return Slicer(self.reactor, budget_s=inf, shared_budget_s=inf, contention=self.contention)
        size = SliceSize(items=self.random.choice([1, 2, 5]), bytes=200)
        return Slicer(self.reactor, size, budget_s=0, pause_s=0.001, contention=self.contention)

    # --- storage -------------------------------------------------------------------------------------

    def database(self, config: Config) -> Any:
        if config.storage != self._machine.config.storage:  # a file that healing has set aside
            return super().database(config)
        return self._machine.database.connect()

    def wal_directory(self, config: Config, keyring: Keyring | None) -> WALDirectory:
        return _LogDirectory(config.wal_directory, self.disk, keyring, self._open_log)

    def _open_log(self, directory: WALDirectory) -> tuple[ObservedLog, RecoveredLog]:
        try:
            log, recovered = self._world.parts.log.open(
                directory.path, segment_bytes=SEGMENT_BYTES, disk=self.disk, keyring=directory.keyring
            )
        except (CorruptEndError, WALCorruptError) as error:
            self._machine.log_refused(error)
            raise
        self._machine.log_accepted()
        self._machine.log = log
        self._logs.append(log)
        log.persists = self._process.persists
        log.writes = self._process.machine.log_is_written
        recovered.written_s = self._process.machine.log_written_s  # the file has the time of the real machine
        return log, recovered

    def backup_store(self, config: Config) -> SimulatedBucket:
        return SimulatedBucket(self._world.bucket, self.random, lambda: self._machine.condition.bucket)

    def run_verify_worker(self, job: VerifyJob, interrupted: object) -> Any:
        keyring = read_keyring(job.key_file, job.key_command)
        return verify_newest(self.backup_store(self._machine.config), keyring, job.series)

    # --- network -------------------------------------------------------------------------------------

    def host_name(self) -> str:
        return self._machine.name

    def address_towards(self, urls: object) -> str:
        return self._machine.config.address

    def redeem(self, invitation: Any, request: Any, scratch: object) -> Deferred[Any]:
        arrived: Deferred[Any] = Deferred()  # only if the process still runs
        self._world.cast.redeem(invitation, request).addBoth(partial(self.reactor.from_outside, 0, arrived.callback))
        return arrived

    def check_ports(self, config: Config) -> None:
        """Each machine has ports of its own."""

    async def bootstrap_or_join(self, config: Config, client_tls: object) -> BootstrapPlan:
        return self._world.cluster.founding_of(self._machine)

    async def responder_at(self, url: object, client_tls: object) -> None:
        """No machine is ever cloned."""

    def peers(
        self, config: Config, *, member_id: int, receiver: Any, server_tls: Any, client_tls: Any, **options: Any
    ) -> Any:
        self.server_tls, self.client_tls = server_tls, client_tls
        accepts_any = options.get("accepts_any_member", False)
        self._transports.append(
            SimulatedTransport(
                self._world.network, member_id, self.reactor, receiver, config.election_timeout_ms, accepts_any
            )
        )
        return self._transports[-1]

    @property
    def recovering_node(self) -> RecoveringNode | None:
        """The Raft node that stands in for the member while it waits for its data."""
        receiver = self._transports[-1].receiver if self._transports else None
        return receiver._node if isinstance(receiver, StateFetcher) and not receiver._is_stopped else None

    # --- Raft ----------------------------------------------------------------------------------------

    def raft_config(self, config: Config, member_id: int) -> RaftConfig:
        """The real parameters, but sometimes with limits so low that they are reached."""
        random = self.random
        real = super().raft_config(config, member_id)
        if not self._world.plan.has_low_limits:
            return real
        # If all logs or the leader are slow, a few small appends carry fewer entries than the clients propose.
        min_inflight = real.max_inflight if self._world.plan.ordeal in ("all logs are slow", *SLOWNESS) else 1
        # Above this limit, a leader drops forwarded writes, and their clients time out. An ordeal requires progress.
        min_uncommitted_bytes = real.max_uncommitted_bytes if self._world.plan.ordeal else 2000
        return replace(
            real,
            answers_commits=random.random() < 0.2,
            busy_rounds=random.choice([0, 2, 50]),
            max_uncommitted_bytes=random.choice([min_uncommitted_bytes, real.max_uncommitted_bytes]),
            max_size_per_message_bytes=random.choice([100, MESSAGE_BYTES]),
            max_inflight=max(random.choice([1, 4, 512]), min_inflight),
        )

    def build_member(self, host: Any, storage: MemberStorage, tokens: Any) -> Member:
        parts = self._world.parts
        raft = self.raft_config(host.config, storage.member_id)
        self._process.has_loaded(storage.loaded)
        member = build_member(host, storage, raft, tokens, parts.applier, parts.events)
        self._process.observe(member)
        return member


class _LogDirectory(WALDirectory):
    """A directory whose log is opened by the given function."""

    def __init__(self, path: Any, disk: SimulatedDisk, keyring: Keyring | None, open_log: Callable[..., Any]) -> None:
        super().__init__(path, disk, keyring)
        self._open_log = open_log

    def open(self) -> tuple[ObservedLog, RecoveredLog]:
        return self._open_log(self)
