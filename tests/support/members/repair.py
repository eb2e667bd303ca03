"""Members whose databases can fail, each in a real :class:`MemberService`, with a simulated clock and network."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from random import Random
from typing import Any

from twisted.internet.defer import Deferred, succeed
from twisted.internet.testing import MemoryReactorClock
from twisted.logger import formatEvent, globalLogPublisher
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.nopeers import NoPeers
from tests.support.members.workers import InlineWorker
from twistedkv.app.data.service import StorageService
from twistedkv.app.data.urls import record_storage
from twistedkv.app.member.lostfiles import LostFilesCheck
from twistedkv.app.member.raft import PeerPortService, RaftService
from twistedkv.app.platform import Platform
from twistedkv.app.service import MemberService
from twistedkv.config.load import load_config
from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.config.options import Config
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeAddLearnerNode
from twistedkv.pb.rpc_pb2 import PutRequest
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.raft.messages import HardState, Message, Role
from twistedkv.server.auth.tokens import open_tokens
from twistedkv.server.bootstrap.firststart import create_wal
from twistedkv.server.bootstrap.plan import BootstrapPlan, new_cluster
from twistedkv.server.member import Member
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.parts import HostEnvironment
from twistedkv.state.cluster.members import MemberInfo
from twistedkv.storage.backend import Backend, BackendError
from twistedkv.storage.contract import EVERYTHING
from twistedkv.storage.memory import MemoryBackend

SHORT_LOG = {"snapshot-count": "5", "snapshot-catchup-entries": "2"}
_STEP_S = 0.1


class Network:
    """Delivers messages to the members that listen, in the next iteration of the reactor."""

    def __init__(self, reactor: MemoryReactorClock) -> None:
        self.reactor = reactor
        self.listening: dict[int, Any] = {}  # receivers by member ID


class NetworkPeers(NoPeers):
    def __init__(self, network: Network, member_id: int, receiver: Any) -> None:
        super().__init__(receiver)
        self._network = network
        self._member_id = member_id

    def serve(self, api: object) -> None:
        pass

    def listen(self, urls: Sequence[str], shared: bool) -> None:
        self._network.listening[self._member_id] = self.receiver

    def stop(self) -> Deferred[None]:
        self._network.listening.pop(self._member_id, None)
        return succeed(None)

    def active_since(self, member_id: int) -> float | None:
        return 0.0 if member_id in self._network.listening else None

    def wall_s(self, member_id: int) -> None:
        return None

    def send(self, messages: Sequence[Message]) -> None:
        for message in messages:
            self._network.reactor.callLater(0, self._deliver, message)

    def _deliver(self, message: Message) -> None:
        if message.to in self._network.listening:
            self._network.listening[message.to].received(message)

    def send_snapshot(self, message: Message, chunks: Callable[[], Iterator[bytes]], crc32c: int) -> None:
        self._network.reactor.callLater(_STEP_S, self._deliver_snapshot, message, b"".join(chunks()), crc32c)

    def _deliver_snapshot(self, message: Message, content: bytes, crc32c: int) -> None:
        receiver = self._network.listening.get(message.to)
        if receiver is not None:
            sink = receiver.snapshot_begin(message, crc32c)
            sink.write(content)
            sink.finish()
        self.receiver.snapshot_sent(message.to, receiver is not None)


class Machine(Platform):
    """The machine of one member. Its database is in memory, or in SQLite.

    Attributes:
        read_error: raised by each scan of the database while it is set.
        is_passing: a replacement does not end ``read_error``, because the data is not the cause.
        write_error: raised by each replacement while it is set.
        replacements: how often the content of the database was replaced.
    """

    def __init__(self, network: Network, config: Config, *, in_memory: bool) -> None:
        super().__init__(network.reactor)
        self.random = Random(config.name)
        self.config = config
        self.file = config.data_dir / "twistedkv.db"
        self.memory = MemoryBackend() if in_memory else None
        self.read_error: BackendError | None = None
        self.is_passing = True
        self.write_error: BackendError | None = None
        self.replacements = 0
        self.member: Member | None = None
        self.service = MemberService(config, network.reactor, self._assemble, self)
        self._network = network

    def monotonic_s(self) -> float:
        return self.reactor.seconds()

    def wall_s(self) -> float:
        return 1_800_000_000 + self.reactor.seconds()

    def new_worker(self, name: str) -> Any:
        return InlineWorker()

    def check_ports(self, config: Config) -> None:
        pass

    def peers(self, config: Config, *, member_id: int, receiver: Any, **_: Any) -> Any:
        return NetworkPeers(self._network, member_id, receiver)

    def database(self, config: Config) -> Backend:
        backend: Any = self.memory or super().database(config)
        kind = type(backend)

        def scan(*arguments: Any) -> Any:
            if self.read_error is not None:
                raise self.read_error
            return kind.scan(backend, *arguments)

        def replace(batches: Any) -> None:
            if self.write_error is not None:
                raise self.write_error
            kind.replace(backend, batches)
            self.replacements += 1
            if not self.is_passing:
                self.read_error = None

        backend.scan, backend.replace = scan, replace
        return backend

    async def _assemble(self, tree: Any, config: Config, _: Any, tracker: Any, _waiting: Any, on_failure: Any) -> None:
        """The services of a member up to Raft, without those for clients."""
        self.member = None
        storage = StorageService(config, self, tracker, None, None, None, nullcontext)
        tree.add("storage", storage)
        await tree.start_children()
        host = HostEnvironment(
            config=config,
            reactor=self.reactor,
            write_batch=WriteBatch(self.reactor),
            metrics=Metrics(),
            worker=storage.worker,
            wal_worker=storage.wal_worker,
            connect=lambda receiver: self.peers(config, member_id=storage.contents.member_id, receiver=receiver),
            on_failure=on_failure,
            monotonic_s=self.monotonic_s,
            wall_s=self.wall_s,
            slicer=self.new_slicer(),
            random=self.random,
            memory=MemoryAccount(config.memory),
        )
        tokens = open_tokens(config.auth_token, config.auth_token_ttl_s, self.monotonic_s, self.wall_s)
        member = self.build_member(host, storage.contents, tokens)
        tree.add("peer-port", PeerPortService(config, member.cluster.peers, None, {}))
        tree.add("raft", RaftService(member, on_stopping=storage.limit_waiting))
        tree.add("lost-files", LostFilesCheck(member))
        await tree.start_children()
        tracker.caught_up(member.state.applier.store.revision)
        record_storage(config.data_dir, config.storage)
        self.member = member

    @property
    def is_running(self) -> bool:
        return self.member is not None and not self.member.stopped

    @property
    def leads(self) -> bool:
        return self.is_running and self.member.wal.node.role is Role.LEADER

    @property
    def kept(self) -> list[Path]:
        """The files that were set aside."""
        return sorted(self.config.data_dir.glob("*.damaged-*Z"))

    def read(self) -> Deferred[list[bytes]]:
        """All values, from the database. An error stops the member, as it does when a client reads."""
        scanning = self.member.state.database.run_after_flush(lambda backend: backend.scan(0, EVERYTHING, 1000))
        return scanning.addCallback(lambda rows: [row.value for row in rows])

    def fail_reads(self, error: BackendError, *, is_passing: bool) -> None:
        """Make reads fail from now on, beginning with one of the running member."""
        self.read_error, self.is_passing = error, is_passing
        self.read().addErrback(lambda _: None)


class RepairCase(SynchronousTestCase):
    """Starts a cluster that has some values."""

    def cluster(self, size: int, options: dict[str, str], *, in_memory: bool = True) -> list[Machine]:
        self.reactor = MemoryReactorClock()
        self.logged: list[str] = []
        globalLogPublisher.addObserver(self._observe)
        self.addCleanup(globalLogPublisher.removeObserver, self._observe)
        self._network = Network(self.reactor)
        urls = {f"m{number}": f"http://127.0.0.1:{number}" for number in range(1, size + 1)}
        self.machines = []
        for name, url in urls.items():
            own = {
                "name": name,
                "data-dir": self.mktemp(),
                "initial-cluster": ",".join(map("=".join, urls.items())),
                "initial-advertise-peer-urls": url,
                "listen-peer-urls": url,
                "listen-client-urls": "http://127.0.0.1:2379",
                "unsafe-no-fsync": "true",
            }
            config = load_config({**own, **options}, {})
            self._start(config, new_cluster(config.initial_cluster, name, "token"), in_memory=in_memory)
        self.values: list[bytes] = []
        self.put(12)
        self.assert_whole()
        return self.machines

    def add_learner(self) -> Machine:
        """Add a learner with the leader's options, and wait until it has all values."""
        leader, info = self.leader(), MemberInfo(9, ("http://127.0.0.1:9",), is_learner=True)
        change = ConfChange(type=ConfChangeAddLearnerNode, node_id=info.id, context=info.to_json())
        leader.member.wal.node.propose_conf_change(change)
        cluster_id = new_cluster(leader.config.initial_cluster, leader.config.name, "token").cluster_id
        config = replace(leader.config, name="learner", data_dir=Path(self.mktemp()))
        self._start(config, BootstrapPlan(info.id, cluster_id, (), HardState(), {}), in_memory=True)
        self.assert_whole()
        return self.machines[-1]

    def _start(self, config: Config, founding: BootstrapPlan, *, in_memory: bool) -> None:
        machine = Machine(self._network, config, in_memory=in_memory)
        config.data_dir.mkdir(mode=0o700)
        create_wal(machine.wal_directory(config, None), founding)
        machine.service.startService()
        self.addCleanup(self.stop, machine)
        self.machines.append(machine)

    def _observe(self, event: dict[str, Any]) -> None:
        self.logged.append(formatEvent(event))

    def has_logged(self, text: str) -> bool:
        return any(text in line for line in self.logged)

    def run_for(self, seconds: float, step_s: float = _STEP_S) -> None:
        self.reactor.pump([step_s] * round(seconds / step_s))

    def until(self, condition: Callable[[], object], limit_s: float = 60) -> None:
        end_s = self.reactor.seconds() + limit_s
        while not condition():
            self.assertLess(self.reactor.seconds(), end_s, "\n".join(self.logged[-30:]))
            self.reactor.advance(_STEP_S)

    def stop(self, machine: Machine) -> None:
        stopped = machine.service.stopService()
        self.until(lambda: stopped.called and not stopped.paused)

    def leader(self) -> Machine:
        self.until(lambda: any(machine.leads for machine in self.machines))
        return next(machine for machine in self.machines if machine.leads)

    def put(self, count: int) -> None:
        for _ in range(count):
            value = b"value/%d;" % len(self.values)
            request = InternalRaftRequest(put=PutRequest(key=value[:-1].upper(), value=value))
            proposed = self.leader().member.requests.proposer.propose_request(request)
            self.until(lambda proposed=proposed: proposed.called)
            self.successResultOf(proposed)
            self.values.append(value)

    def assert_whole(self) -> None:
        """Wait until all members run with all values."""

        def is_current(machine: Machine) -> bool:
            return machine.is_running and machine.member.state.applier.store.revision == len(self.values) + 1

        self.until(lambda: all(map(is_current, self.machines)), limit_s=120)
        for machine in self.machines:
            reading = machine.read()
            self.until(lambda reading=reading: reading.called and not reading.paused)
            self.assertEqual(self.successResultOf(reading), self.values)
