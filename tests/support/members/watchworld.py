"""A watch hub for tests, with a store, a database, a clock and clients. All changes are recorded for comparison."""

from collections.abc import Callable, Collection, Sequence
from functools import partial
from math import inf
from random import Random
from typing import Any, NamedTuple

from twisted.internet.defer import Deferred, fail, succeed
from twisted.internet.task import Clock
from twisted.python.failure import Failure

from twistedkv.pb.encode import HeaderEncoder
from twistedkv.pb.kv_pb2 import Event, KeyValue
from twistedkv.pb.rpc_pb2 import WatchCreateRequest, WatchResponse
from twistedkv.protocols.rpc import CallPeer
from twistedkv.scheduling.fairness import Client, ContentionDetector
from twistedkv.scheduling.slices import SLICE, SliceSize
from twistedkv.scheduling.turns import Slicer
from twistedkv.server.watch.delivery import EventDelivery
from twistedkv.server.watch.hub import WatchHub
from twistedkv.server.watch.stream import WatchStream
from twistedkv.state.watch.events import ResponseEncoder
from twistedkv.state.watch.recent import PENDING_BYTES, RecentChanges
from twistedkv.storage.backend import MAX_MAIN, Backend, BackendError, Batch, Bucket, pack
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.fetching import read_pairs
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.loading import load
from twistedkv.storage.mvcc.store import Store

NOPUT, NODELETE = WatchCreateRequest.NOPUT, WatchCreateRequest.NODELETE


class StreamCall:
    """The client's end of a watch stream."""

    def __init__(self, client: Client = "user a") -> None:
        self.client = client
        self.peer = CallPeer("192.0.2.1", 4711, None, secure=False)
        self.denied: set[bytes] = set()  # the keys of the ranges that the client may no longer read
        self.room = True
        self.most_unread = 1 << 30  # the stream is not writable with more
        self.unread: list[bytes] = []
        self.sends = 0
        self.done = False

    @property
    def writable(self) -> bool:
        return self.room and len(self.unread) < self.most_unread

    def send(self, message: bytes) -> None:
        self.send_all([message])

    def send_all(self, messages: Sequence[bytes]) -> None:
        self.unread += messages
        self.sends += 1

    def send_parts(self, parts: Sequence[bytes]) -> None:
        self.send(b"".join(parts))

    def read(self) -> list[WatchResponse]:
        unread, self.unread = self.unread, []
        return [WatchResponse.FromString(message) for message in unread]


class PastChange(NamedTuple):
    """One recorded change."""

    revision: int
    key: bytes
    pair: KeyValue
    previous: KeyValue | None
    deleted: bool


class DelayedDatabase:
    """The database of a :class:`WatchWorld`. It answers in the next turn, or when the test says so."""

    def __init__(self, world: WatchWorld) -> None:
        self.world = world
        self.calls = self.flushes = 0

    def flush(self) -> Deferred[None]:
        self.flushes += 1
        self.world.flush()
        return succeed(None)

    def run(self, function: Callable[..., Any], *arguments: Any) -> Deferred[Any]:
        world = self.world
        self.calls += 1
        if world.broken:
            return fail(BackendError("the disk is gone"))
        run, answer = partial(function, world.backend, *arguments), Deferred[Any]()
        if world.hold_queries:
            world.queries.append((run, answer))
        else:
            world.clock.callLater(world.turn_s, lambda: answer.callback(run()))
        return answer

    def fetch(self, revisions: Collection[int]) -> Deferred[dict[int, bytes]]:
        self.world.flush()
        return self.run(read_pairs, revisions)


class WatchWorld:
    """A store, its database, a hub, and a record of all changes.

    Args:
        recent: number of revisions kept in memory.
        value_bytes: size of the values kept in memory.
        slice_size: if given, each :meth:`turn` has only one slice of this size.
        backend: an empty database that is not open; by default, one in memory.
    """

    def __init__(
        self,
        recent: int = 10_000,
        value_bytes: int = 1 << 20,
        fragment_bytes: int = 1 << 20,
        slice_size: SliceSize | None = None,
        pending_bytes: int = PENDING_BYTES,
        backend: Backend | None = None,
    ) -> None:
        self.clock = Clock()
        self.backend = backend or MemoryBackend()
        self.backend.open()
        self.store = Store(KeyIndex(value_bytes))
        self.past: list[PastChange] = []
        self._live: dict[bytes, KeyValue] = {}
        self.broken = False
        self.queries: list[tuple[Callable[[], Any], Deferred[Any]]] = []
        self.hold_queries = False
        self.database = DelayedDatabase(self)
        self.turn_s = 2.0**-20 if slice_size else 0.0
        slicer = Slicer(
            self.clock,
            slice_size or SLICE,
            0 if slice_size else inf,
            self.turn_s,
            contention=ContentionDetector(self.clock.seconds),
        )
        self.failures: list[Failure] = []
        delivery = EventDelivery(
            ResponseEncoder(HeaderEncoder(7, 9), fragment_bytes), lambda: 3, slicer, self.failures.append
        )
        changes = partial(RecentChanges, recent, pending_bytes=pending_bytes)
        self.hub = WatchHub(self.store, delivery, self.database, self.clock, Random(1), changes)

    def answer_query(self) -> None:
        """Run the oldest delayed database call and return its result."""
        run, answer = self.queries.pop(0)
        answer.callback(run())

    def answer_queries(self) -> None:
        """Answer the delayed database calls, and those that follow from them at once."""
        while self.queries:
            self.answer_query()

    def run_queries(self) -> None:
        """Run all delayed database calls, but do not return their results yet."""
        self.queries = [(partial(_same, run()), answer) for run, answer in self.queries]

    def flush(self) -> None:
        self.backend.write(self.store.take_batch())

    def write(self, *operations: tuple[bytes, bytes | None], dispatch: bool = True) -> int:
        """Make one transaction of puts, or deletions where the value is None. Returns its revision."""
        revision = self.change(self.store, *operations)
        if dispatch:
            self.hub.dispatch()
        return revision

    def change(self, store: Store, *operations: tuple[bytes, bytes | None]) -> int:
        """Like :meth:`write`, but on any store and without notifying watchers."""
        revision = store.begin()
        before = {key: self._live.get(key) for key, _ in operations}
        for key, value in operations:
            if value is None:
                if store.delete(key):
                    tombstone = KeyValue(key=key, mod_revision=revision)
                    self.past.append(PastChange(revision, key, tombstone, before[key], True))
                    del self._live[key]
            else:
                store.put(key, value, 0)
                entry = store.index.get(key)
                assert isinstance(entry, bytes)
                self.past.append(PastChange(revision, key, KeyValue.FromString(entry), before[key], False))
                self._live[key] = self.past[-1].pair
        return store.end()

    def leader(self) -> tuple[Store, MemoryBackend]:
        """Create another member with the same data. Returns its store and database, which then change independently."""
        self.flush()
        backend = MemoryBackend()
        backend.write(Batch(self.backend.scan(0, pack(MAX_MAIN), 1_000_000)))
        records = self.backend.records(Bucket.META)
        backend.write(Batch(records={(Bucket.META, key): value for key, value in records.items()}))
        return load(backend, 1 << 20), backend

    def replace_database(self, backend: MemoryBackend) -> None:
        """Replace the database by another member's, as a snapshot does. The store in memory is not replaced yet."""
        records = backend.records(Bucket.META)
        self.flush()
        self.backend.replace(
            [
                Batch(backend.scan(0, pack(MAX_MAIN), 1_000_000)),
                Batch(records={(Bucket.META, key): value for key, value in records.items()}),
            ]
        )

    def restore(self) -> None:
        """Load the replaced database into memory."""
        self.store.restore(load(self.backend, 1 << 20))
        self.hub.restored()

    def evict(self) -> None:
        limit, self.store.index.limit_bytes = self.store.index.limit_bytes, 0
        self.store.index.evict()
        self.store.index.limit_bytes = limit

    def compact(self, revision: int) -> None:
        """Compact, and delete the rows immediately in the same way as the sweeper."""
        self.compact_of(self.store, self.backend, revision)

    def compact_of(self, store: Store, backend: Backend, revision: int) -> None:
        """Like :meth:`compact`, for any store."""
        store.compact(revision)
        backend.write(store.take_batch())
        after = 0
        while True:
            _, after = backend.compact(revision - 1, after, 5)
            if not after:
                return

    def turn(self) -> bool:
        """Run the next turn of the reactor. Returns False if it has nothing to do."""
        is_due = any(call.getTime() <= self.clock.seconds() + self.turn_s for call in self.clock.getDelayedCalls())
        self.clock.advance(self.turn_s)
        for failure in self.failures:
            failure.raiseException()
        return is_due

    def settle(self) -> None:
        """Run turns until nothing is due."""
        for _ in range(100_000):
            if not self.turn():
                return
        raise AssertionError("rounds without end")

    def open(self, client: Client = "user a") -> tuple[StreamCall, WatchStream]:
        call = StreamCall(client)
        return call, WatchStream(self.hub, call, lambda key, _: "denied" if key in call.denied else "")


def events_of(responses: Sequence[WatchResponse], watch_id: int = 0) -> list[Event]:
    return [event for response in responses if response.watch_id == watch_id for event in response.events]


def create(key: bytes = b"k", **fields: Any) -> WatchCreateRequest:
    return WatchCreateRequest(key=key, **fields)


def _same(result: Any) -> Any:
    return result
