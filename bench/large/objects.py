"""Stores of a gigabyte: objects like those of Kubernetes, and values of several megabytes."""

from collections.abc import Sequence
from random import Random
from typing import NamedTuple

from bench.large.client import Connections, expect
from bench.large.dataset import MAX_VALUE_BYTES, DataSet, Row, in_transactions, range_of, value_of
from bench.large.deployment import Deployment
from bench.objects import write_if_unchanged
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import prefix_end
from twistedkv.pb.kv_pb2 import Event, KeyValue

_PREFIX = b"/registry/objects/"
_HALF = _PREFIX + b"0/"
_OBJECTS = 84_000
_PUTS_PER_TXN = 50
_WRITERS = 32
_PAGE = 500  # Kubernetes lists with this page size.


class _Update(NamedTuple):
    revision: int
    number: int  # of the object
    version: int  # that it has replaced


def _key_of(number: int) -> bytes:
    return b"%b%d/object-%06d" % (_PREFIX, number % 2, number)


def _value_of(number: int, version: int) -> bytes:
    return value_of(number + version, 500_000 if number % 499 == 0 else 2_000 + number * 7919 % 18_000)


def _check_half(pairs: Sequence[KeyValue], versions: Sequence[int]) -> None:
    numbers = range(0, len(versions), 2)
    expect("number of objects", len(pairs), len(numbers))
    for pair, number in zip(pairs, numbers, strict=True):
        expect("object", (pair.key, pair.value), (_key_of(number), _value_of(number, versions[number])))


class Objects(DataSet):
    """84,000 objects of 2 to 20 KB, some of 500 KB. Half of them do not fit into twistedkv's cache."""

    name = "objects"

    def __init__(self, deployment: Deployment, size: float) -> None:
        super().__init__(deployment, size)
        self._revisions: list[int] = []  # of each object
        self._versions: list[int] = []
        self._updates: list[_Update] = []  # the last 5,000, oldest first
        self._dice = Random(0)

    def update_cached(self) -> None:
        self._fill(_OBJECTS // 4)
        self._measure_updates()

    def create(self) -> None:
        """Create the missing objects in random order, each with the transaction of Kubernetes."""
        numbers = range(len(self._versions), self.scaled(_OBJECTS))
        shuffled = self._dice.sample(numbers, len(numbers))
        requests = (write_if_unchanged(_key_of(each), 0, _value_of(each, 1)) for each in shuffled)
        revisions = dict(zip(shuffled, self.measure_writes(requests, _WRITERS), strict=True))
        self._revisions += map(revisions.__getitem__, numbers)
        self._versions += [1] * len(numbers)
        self._updates = []

    def keys_only(self) -> None:
        self._fill(_OBJECTS)
        found = [(each.key, each.mod_revision, each.value) for each in self.measure_range(_PREFIX, keys_only=True).kvs]
        expect("keys", found, sorted((_key_of(n), revision, b"") for n, revision in enumerate(self._revisions)))

    def list_half(self) -> None:
        self._fill(_OBJECTS)
        _check_half(self.measure_range(_HALF).kvs, self._versions)

    def list_in_pages(self) -> None:
        """As in Kubernetes, the later pages have the revision of the first one, although objects have changed."""
        self._fill(_OBJECTS)
        request, versions = range_of(_HALF, limit=_PAGE), self._versions[:]
        pages = [self.call(request)]
        request.revision = pages[0].header.revision
        with self.connections() as connections:
            self._update(connections)
        self.deployment.settle(writes=True)
        with self.measuring():
            while pages[-1].more:
                request.key = pages[-1].kvs[-1].key + b"\0"
                pages.append(self.call(request))
        pairs = [pair for page in pages for pair in page.kvs]
        _check_half(pairs, versions)
        expect("counts", [page.count for page in pages], list(range(len(pairs), 0, -request.limit)))

    def update(self) -> None:
        self._fill(_OBJECTS)
        self._measure_updates()

    def update_watched(self) -> None:
        self._fill(_OBJECTS)
        events: list[Event] = []
        with self.connections() as connections:
            connections.watch([self._watch_from(0)], events.extend)
            with self.measuring(writes=True):
                self._update(connections)
                connections.run_until(lambda: len(events) >= len(self._updates))
        self._check(events)

    def replay(self) -> None:
        self._fill(_OBJECTS)
        events: list[Event] = []
        with self.connections() as connections:
            if not self._updates:
                self._update(connections)
                self.deployment.settle(writes=True)
            with self.measuring():
                connections.watch([self._watch_from(self._updates[0].revision)], events.extend)
                connections.run_until(lambda: len(events) >= len(self._updates))
        self._check(events)

    def _fill(self, objects: int) -> None:
        """Create objects until there are this many."""
        if numbers := range(len(self._versions), self.scaled(objects)):
            puts = ((_key_of(each), _value_of(each, 1), 0) for each in numbers)
            revisions = self.load(in_transactions(puts, _PUTS_PER_TXN))
            self._revisions += (revisions[at // _PUTS_PER_TXN] for at in range(len(numbers)))
            self._versions += [1] * len(numbers)
            self._updates = []

    def _measure_updates(self) -> None:
        with self.connections() as connections, self.measuring(writes=True):
            self._update(connections)

    def _update(self, connections: Connections) -> None:
        """Update random objects with the transaction of Kubernetes, which fails if the revision is wrong."""
        numbers = self._dice.sample(range(len(self._versions)), self.scaled(5_000))
        requests = (
            write_if_unchanged(_key_of(each), self._revisions[each], _value_of(each, self._versions[each] + 1))
            for each in numbers
        )
        revisions = connections.write(requests, _WRITERS)
        self._updates = sorted(map(_Update, revisions, numbers, (self._versions[each] for each in numbers)))
        for revision, number, version in self._updates:
            self._revisions[number], self._versions[number] = revision, version + 1

    def _watch_from(self, revision: int) -> pb.WatchCreateRequest:
        return pb.WatchCreateRequest(key=_PREFIX, range_end=prefix_end(_PREFIX), prev_kv=True, start_revision=revision)

    def _check(self, events: Sequence[Event]) -> None:
        expect("revisions", [each.kv.mod_revision for each in events], [each.revision for each in self._updates])
        for event, (_, number, version) in zip(events, self._updates, strict=True):
            expect("value", event.kv.value, _value_of(number, version + 1))
            expect("previous value", event.prev_kv.value, _value_of(number, version))

    rows = (
        Row("update-cached", "250 MB: 5,000 updates", update_cached),
        Row("create", "create objects up to 1 GB", create),
        Row("objects-keys-only", "1 GB: keys only", keys_only),
        Row("list", "1 GB: list 500 MB", list_half),
        Row("update", "1 GB: 5,000 updates", update),
        Row("update-watched", "the same with a `prev_kv` watcher", update_watched),
        Row("replay", "a `prev_kv` watcher replays them", replay),
        Row("pages", "1 GB: list 500 MB in pages, 5,000 updates ago", list_in_pages),
    )


class Values(DataSet):
    """960 MB in values of 1.4 to 8 MB, which are revisions of ten keys."""

    name = "values"

    def compaction(self) -> None:
        sizes = Random(0).choices(range(1_400_000, MAX_VALUE_BYTES), k=self.scaled(204) + 1)
        self.load((pb.PutRequest(key=b"%d" % (n % 10), value=value_of(n, size)) for n, size in enumerate(sizes)), 2)
        self.measure_compaction(b"0")

    rows = (Row("compaction-values", "compaction of 960 MB in large values", compaction),)
