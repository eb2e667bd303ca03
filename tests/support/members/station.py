"""A member with a simulated clock, which can crash and restart.

The Raft node, the log in a temporary directory, the state and the code that drives them are real. The database is in
memory, threads are replaced by :mod:`.workers`, and the test provides the transport to other members.

Base classes for tests put a station into a cluster: :mod:`.membercase` has it alone or among members that
the test plays, and :mod:`.wires` connects several stations.
"""

import errno
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, maybeDeferred
from twisted.internet.interfaces import IDelayedCall, IReactorTime
from zope.interface import implementer

from tests.support.members.workers import InlineWorker
from twistedkv.config.load import load_config
from twistedkv.config.memory import UNLIMITED
from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.rpc_pb2 import PutRequest, PutResponse
from twistedkv.protocols.peer.interfaces import PeerTransport
from twistedkv.protocols.peer.receiver import PeerReceiver
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.raft.config import RaftConfig
from twistedkv.raft.log import NO_LIMIT
from twistedkv.raft.messages import Entry, EntryType, HardState, Message, MessageType
from twistedkv.scheduling.fairness import ContentionDetector
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.auth.tokens import SimpleTokens
from twistedkv.server.builder import MemberStorage, build_member
from twistedkv.server.core.installer import finish_installation
from twistedkv.server.member import Member
from twistedkv.server.metrics.metrics import Metrics
from twistedkv.server.parts import HostEnvironment
from twistedkv.server.snapshot.load import load_state
from twistedkv.state.cluster.members import MemberInfo, bootstrap_changes
from twistedkv.state.v2.events import V2Event
from twistedkv.storage.backend import BackendError, Batch, RevisionRow
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.wal.disk import Disk
from twistedkv.storage.wal.files import WAL

CLUSTER = 9
SEGMENT_BYTES = 1 << 16


class FaultyDisk(Disk):
    """A disk that the test can make full or make fail. Syncs do nothing, because no test simulates a power failure."""

    full = False
    broken = False

    def __init__(self) -> None:
        self.syncs = 0

    def write(self, fd: int, parts: Any, offset: int) -> int:  # type: ignore[override]
        if self.full and any(b"".join(parts)):  # zeros only overwrite blocks that are already allocated
            raise OSError(errno.ENOSPC, "No space left on device")
        return Disk.write(fd, parts, offset)

    def sync_data(self, fd: int) -> None:  # type: ignore[override]
        self.syncs += 1
        if self.broken:
            raise OSError(errno.EIO, "Input/output error")

    def sync(self, fd: int) -> None:  # type: ignore[override]
        """Does nothing."""


class RefusingMemory(MemoryBackend):
    """A database that rejects writes while ``refuses`` is true."""

    refuses = False

    def write(self, batch: Batch) -> None:
        if self.refuses:
            raise BackendError("the database is read-only")
        super().write(batch)

    def replace(self, batches: Any) -> None:
        if self.refuses:
            raise BackendError("the database is read-only")
        super().replace(batches)


class UnreadableMemory(MemoryBackend):
    """A database that raises ``error``, if set, when revisions are read."""

    error: BaseException | None = None

    def scan(self, first: int, last: int, limit: int) -> list[RevisionRow]:
        if self.error is not None:
            raise self.error
        return super().scan(first, last, limit)


class Job(NamedTuple):
    """A function to call on the thread."""

    function: Any
    args: tuple[Any, ...]


class HeldWorker(InlineWorker):
    """A fake thread that runs jobs immediately or, while ``held`` is true, queues them until :meth:`release`."""

    def __init__(self) -> None:
        self.held = False
        self.queue: deque[Job] = deque()
        self._results: deque[Deferred[Any]] = deque()

    def run(self, blocking: Callable[..., Any], *args: Any, **kwargs: Any) -> Deferred[Any]:
        if not self.held:
            return super().run(blocking, *args, **kwargs)
        done: Deferred[Any] = Deferred()
        self.queue.append(Job(partial(blocking, **kwargs) if kwargs else blocking, args))
        self._results.append(done)
        return done

    def step(self) -> None:
        """Run the first queued job and return its result to the caller of :meth:`run`."""
        function, args = self.queue.popleft()
        maybeDeferred(function, *args).chainDeferred(self._results.popleft())

    def release(self) -> None:
        """Run all queued jobs, and run later ones immediately again."""
        while self.queue:
            self.step()
        self.held = False


class RecordedResult:
    """A waiter that keeps its result, and fails the test if it gets a second one."""

    def __init__(self) -> None:
        self.message: bytes | None = None
        self.event: V2Event | None = None  # of a request to the v2 keys API
        self.error: BaseException | None = None
        self.is_cancelled = False

    def reply(self, result: bytes | V2Event | None) -> None:
        assert not self.done, "answered twice"
        if isinstance(result, V2Event):
            self.event = result
        else:
            self.message = result or b""

    def fail(self, error: BaseException) -> None:
        assert not self.done, "answered twice"
        self.error = error

    @property
    def done(self) -> bool:
        return self.message is not None or self.event is not None or self.error is not None

    @property
    def revision(self) -> int:
        """The revision in the response to a put."""
        assert self.message is not None, self.error
        return PutResponse.FromString(self.message).header.revision


@implementer(IReactorTime)
class ProcessClock:
    """The clock of one process. When the process dies, its delayed calls are cancelled."""

    def __init__(self, clock: Any) -> None:
        self._clock = clock
        self._calls: list[IDelayedCall] = []
        self._prune_at = 0  # At this length, the calls that have ended are removed from the list.
        self._dead = False

    def seconds(self) -> float:
        return float(self._clock.seconds())

    def callLater(self, delay: float, callable: Callable[..., Any], *args: Any, **kw: Any) -> IDelayedCall:
        call: IDelayedCall = self._clock.callLater(delay, callable, *args, **kw)
        if self._dead:  # a thread of the dead process has returned a result
            call.cancel()
        if len(self._calls) >= self._prune_at:
            self._calls = [each for each in self._calls if each.active()]
            self._prune_at = 2 * len(self._calls) + 10
        self._calls.append(call)
        return call

    def getDelayedCalls(self) -> Sequence[IDelayedCall]:
        return [call for call in self._calls if call.active()]

    def die(self) -> None:
        """End the process: cancel its delayed calls, and all later ones."""
        self._dead = True
        for call in self.getDelayedCalls():
            call.cancel()


class Station:
    """The machine of one member: disk, database and threads, which the test can break and which survive a restart.

    Args:
        member_id: of the member.
        directory: the data directory.
        founders: the initial members of the cluster; empty for a member that joins later.
        options: additional options, named like their flags; ``_`` may stand for ``-``.
    """

    def __init__(
        self, member_id: int, directory: Path, founders: Sequence[MemberInfo], options: dict[str, str] | None = None
    ) -> None:
        self.member_id = member_id
        self.directory = directory
        self.founders = founders
        self.options = {name.replace("_", "-"): value for name, value in (options or {}).items()}
        self.disk = FaultyDisk()
        self.backend: MemoryBackend = MemoryBackend()
        self.wal_worker: InlineWorker = HeldWorker()
        self.worker: InlineWorker = HeldWorker()
        self.value_cache_bytes = 1 << 20
        self.memory = UNLIMITED
        self.wal_type = WAL
        self.busy_rounds = NO_LIMIT  # see RaftConfig
        self.slicing: dict[str, Any] = {}  # arguments of the Slicer; by default all slices run at once
        self.failures: list[BaseException] = []
        self.clock: ProcessClock
        self.member: Member

    def open(self, clock: Any, connect: Callable[[PeerReceiver], PeerTransport]) -> Member:
        """Create a new process with the existing data. The caller must start the returned member."""
        self.clock = ProcessClock(clock)
        config = load_config(
            {"data-dir": str(self.directory), "value-cache-bytes": str(self.value_cache_bytes), **self.options}, {}
        )
        config = replace(config, memory=self.memory)
        loaded = load_state(self.backend, config)
        if not WAL.exists(self.directory):
            self._create_wal()
        wal, recovered = self.wal_type.open(self.directory, segment_bytes=SEGMENT_BYTES, disk=self.disk, keyring=None)
        recovered = finish_installation(wal, recovered, loaded.installed, loaded.applied_meta)
        storage = MemberStorage(self.member_id, CLUSTER, self.backend, loaded, wal, recovered, keyring=None)
        host = HostEnvironment(
            config,
            self.clock,
            WriteBatch(self.clock),
            Metrics(),
            self.worker,  # type: ignore[arg-type]
            self.wal_worker,  # type: ignore[arg-type]
            connect,
            self.failures.append,
            self.clock.seconds,
            self.clock.seconds,
            Slicer(
                self.clock, timer=self.clock.seconds, contention=ContentionDetector(self.clock.seconds), **self.slicing
            ),
            Random(f"{self.directory} {self.clock.seconds()}"),  # differs between members and between starts
            MemoryAccount(config.memory),
        )
        self.member = build_member(
            host,
            storage,
            RaftConfig(
                self.member_id,
                Random(self.member_id),
                commits_alone=True,
                forgets_leader=config.replica,
                busy_rounds=self.busy_rounds,
                max_deferred_entries=config.snapshot_catchup_entries,
            ),
            SimpleTokens(clock.seconds),
        )
        return self.member

    def _create_wal(self) -> None:
        wal = WAL.create(self.directory, b"metadata", segment_bytes=SEGMENT_BYTES, disk=self.disk, keyring=None)
        changes = bootstrap_changes(self.founders)
        if changes:
            entries = [Entry(1, index, change, EntryType.CONF_CHANGE) for index, change in enumerate(changes, 1)]
            wal.append(HardState(1, 0, len(entries)), entries)
        wal.close()

    def slow_disk(self) -> HeldWorker:
        """Block writes to the log until the returned worker is stepped or released."""
        assert isinstance(self.wal_worker, HeldWorker)
        self.member.wal.writer.average_sync_s = 1.0  # so slow that writes use the log's own thread
        self.wal_worker.held = True
        return self.wal_worker

    def slow_database(self) -> HeldWorker:
        """Block the database until the returned worker is stepped or released."""
        assert isinstance(self.worker, HeldWorker)
        self.worker.held = True
        return self.worker

    def elect(self, clock: Any, voters: Sequence[int] = (2, 3)) -> None:
        """Make this member the leader, with simulated votes from other members."""
        node = self.member.wal.node
        node.campaign()
        for kind in (MessageType.PRE_VOTE_RESPONSE, MessageType.VOTE_RESPONSE):
            clock.advance(0)
            term = node.term + (kind is MessageType.PRE_VOTE_RESPONSE)
            for voter in voters:
                self.member.cluster.replication.received(Message(kind, self.member_id, sender=voter, term=term))
        clock.advance(0)
        assert self.member.is_leader

    def acknowledge(self, clock: Any, voter: int = 2) -> None:
        """Simulate a response from another member that it has the whole log."""
        node = self.member.wal.node
        index = node.log.last_index
        response = Message(MessageType.APPEND_RESPONSE, self.member_id, sender=voter, term=node.term, index=index)
        self.member.cluster.replication.received(response)
        clock.advance(0)

    def stop(self) -> Deferred[None]:
        """Shut the member down cleanly. A blocked disk or database is released."""
        stopped = Deferred.fromCoroutine(self.member.stop())
        for worker in (self.wal_worker, self.worker):
            if isinstance(worker, HeldWorker):
                worker.release()
        return stopped

    def crash(self) -> None:
        """End the process without any cleanup."""
        self.clock.die()
        self.member.wal.writer.wal._abandon()

    # --- what clients do -----------------------------------------------------------------------------

    def put(self, key: bytes, value: bytes = b"v", **fields: Any) -> RecordedResult:
        """Propose a put."""
        return self.propose(InternalRaftRequest(put=PutRequest(key=key, value=value, **fields)))

    def propose(self, request: InternalRaftRequest) -> RecordedResult:
        """Propose any request."""
        answer = RecordedResult()
        self.member.requests.proposer.propose(request.SerializeToString(), answer)
        return answer

    def put_v2(self, path: bytes, value: bytes = b"v", **fields: Any) -> RecordedResult:
        """Propose to set a key of the v2 API."""
        answer = RecordedResult()
        request = Request(Method="PUT", Path=b"/1" + path, Val=value, **fields)
        self.member.requests.proposer.propose_v2(request.SerializeToString(), answer)
        return answer

    def read(self) -> RecordedResult:
        """Start a linearizable read. The answer is done when the state may be read."""
        answer = RecordedResult()
        self.member.requests.reads.when_readable(lambda: answer.reply(b""), answer.fail)
        return answer

    def get(self, key: bytes) -> bytes | None:
        """The encoded key-value pair that this member has now."""
        return self.member.state.applier.store.index.get(key)
