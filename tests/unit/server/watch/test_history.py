"""Watches whose past events the database searches for."""

from random import Random
from typing import Any

from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.watchworld import NOPUT, WatchWorld, create, events_of
from tests.support.storage.databases import sqlite_at
from twistedkv.pb.kv_pb2 import Event
from twistedkv.pb.rpc_pb2 import WatchCreateRequest
from twistedkv.scheduling.slices import SliceSize
from twistedkv.server.watch import history
from twistedkv.storage.backend import FROM_KEY, pack
from twistedkv.storage.changes import FindsChanges
from twistedkv.storage.sql.queries import changes

QUIET = [b"a", b"aa", b"ab", b"b", b"z"]
RANGES = [(b"a", b""), (b"a", b"b"), (b"aa", b"c"), (b"y", FROM_KEY), (b"q", b""), (b"\0", FROM_KEY)]


class SearchTests(SynchronousTestCase):
    def world(self, random: Random) -> WatchWorld:
        """Create a history in which a few keys change rarely, or in bursts."""
        world = WatchWorld(slice_size=SliceSize(random.choice([2, 5, 20]), 900), backend=sqlite_at(self.mktemp()))
        self.addCleanup(world.backend.close)
        for _ in range(15):
            for _ in range(random.choice([0, 0, 12])):
                world.write(*((b"m%d" % number, b"") for number in range(random.randint(1, 3))))
            keys = random.sample([*QUIET, b"m0", b"m1"], random.randint(1, 6))
            world.write(*((key, random.choice([None, b"", b"v" * 500])) for key in keys))
        world.flush()
        return world

    def replay(self, world: WatchWorld, requests: list[WatchCreateRequest]) -> list[list[Event]]:
        call, stream = world.open()
        for request in requests:
            stream.create(request)
        world.settle()
        responses = call.read()
        stream.close()
        return [events_of(responses, watch_id) for watch_id in range(len(requests))]

    def test_a_search_finds_the_same_events_as_a_scan(self) -> None:
        """Watches get the same events whether the database searches, declines to search, or is not asked."""
        self.patch(changes, "WINDOW_FACTOR", 3)
        worlds = [self.world(Random(seed)) for seed in range(4)]
        for seed in range(16):
            random = Random(seed)
            world = worlds[seed % len(worlds)]
            self.patch(history, "BATCH_BYTES", random.choice([2_000, 1 << 20]))
            self.patch(history, "SPARSE_FACTOR", random.choice([0, 0, 2]))
            self.patch(history, "_SEARCH_BYTES", random.choice([0, 500]))
            self.patch(changes, "MIN_ENTRIES", random.choice([20, 1_000, 1_000]))
            requests = [
                create(
                    key,
                    range_end=end,
                    start_revision=random.randint(1, world.store.revision // 2),
                    prev_kv=random.random() < 0.5,
                    filters=random.choice([[], [], [NOPUT]]),
                )
                for key, end in random.sample(RANGES, random.randint(1, 3))
            ]
            self.patch(history, "SEARCHED_RANGES", 0)
            scanned = self.replay(world, requests)
            self.patch(history, "SEARCHED_RANGES", 3)
            self.assertEqual(self.replay(world, requests), scanned, f"{seed=}")

    def test_the_rows_of_other_keys_are_not_read(self) -> None:
        """The watch of a quiet key reads only the first page of the history."""
        world = WatchWorld(slice_size=SliceSize(20, 900), backend=sqlite_at(self.mktemp()))
        self.addCleanup(world.backend.close)
        for key in [*[b"busy"] * 700, b"k"]:
            world.write((key, b""))
        scan_page, pages = history.scan_page, []

        def counted(*arguments: Any) -> Any:
            pages.append(scan_page(*arguments))
            return pages[-1]

        self.patch(history, "scan_page", counted)
        (events,) = self.replay(world, [create(start_revision=1)])
        self.assertEqual(([event.kv.mod_revision for event in events], len(pages)), ([702], 1))

    def test_a_large_range_is_not_searched_in_few_rows(self) -> None:
        """Counting the entries of the range would take longer than reading the rows."""
        self.patch(changes, "MIN_ENTRIES", 1)
        world = WatchWorld(backend=sqlite_at(self.mktemp()))
        self.addCleanup(world.backend.close)
        world.write(*((b"a%d" % number, b"") for number in range(20)))
        for _ in range(10):
            world.write((b"busy", b""))
        world.flush()
        backend: Any = world.backend
        self.assertEqual(backend.next_changes(b"a", b"b", pack(3), pack(12), 5), ([], pack(12)))
        self.assertIsNone(backend.next_changes(b"a", b"b", pack(11), pack(12), 5))

    def test_latest_changes(self) -> None:
        """The queries for the latest changes find the same rows as the default, which reads all rows."""
        for seed in range(4):
            random = Random(seed)
            world = self.world(random)
            backend: Any = world.backend
            for key, end in RANGES * 3:
                self.patch(changes, "WINDOW_ROWS", random.choice([1, 7, 50]))
                first, last = sorted(pack(random.randint(0, world.store.revision), random.randrange(3)) for _ in "12")
                arguments = key, end or key + b"\0", random.choice([0, first]), last, random.choice([1, 5, 100])
                self.assertEqual(backend.latest_changes(*arguments), FindsChanges.latest_changes(backend, *arguments))
