"""The entries that wait to be shipped."""

import contextlib  # trial gives a meaning to a name "suppress" in a test module
from random import Random

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.config.memory import MemoryLimit
from twistedkv.raft.messages import Entry
from twistedkv.server.backup import backlog
from twistedkv.server.backup.backlog import BATCH_BYTES, ENTRY_BYTES, ShippingBacklog

LIMIT_BYTES = 10_000
DATA_BYTES = 1000 - BATCH_BYTES - ENTRY_BYTES  # With this much data, a batch of one entry takes 1,000 bytes.


class BacklogTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.patch(backlog, "MAX_BYTES", LIMIT_BYTES)
        self.backlog = ShippingBacklog()
        self.last = 0

    def add(self, batches: int = 1, entries: int = 1, data_bytes: int = DATA_BYTES) -> None:
        for _ in range(batches):
            batch = [Entry(1, self.last + 1 + each, bytes(data_bytes)) for each in range(entries)]
            self.last += entries
            self.backlog.add(batch, time_ms=0, is_exact=True, revision=self.last, term=1)

    def indexes(self) -> list[int]:
        return [each for each in range(self.last + 2) if self.backlog.entry_at(each) is not None]

    def write(self, segment_bytes: int = LIMIT_BYTES, before: int | None = None) -> list[int]:
        with self.backlog.writing(segment_bytes, before) as batches:
            return [entry.index for batch in batches for entry in batch.entries]

    def test_memory_limit(self) -> None:
        """The backlog takes at most an eighth of a memory limit."""
        self.backlog = ShippingBacklog(MemoryLimit(8 * 3500))
        self.add(6)
        self.assertEqual(self.indexes(), [4, 5, 6])

    def test_forgetting_frees_memory(self) -> None:
        """Forgetting entries frees their memory, and may end within a batch."""
        self.add(2, entries=3)
        self.backlog.forget(4)
        self.assertEqual((self.indexes(), self.backlog.size_bytes), ([5, 6], 2000 - BATCH_BYTES))
        self.backlog.forget(6)
        self.assertEqual((bool(self.backlog), self.backlog.size_bytes, self.backlog.waiting_s(9)), (False, 0, 0))

    def test_a_segment_ends_at_its_size_or_at_a_gap(self) -> None:
        """A segment ends after its size, where the backups continue, or at a gap in the entries."""
        self.add(7)
        self.last += 5
        self.add(1)
        segments = [self.write(segment_bytes=2500), self.write(before=6), self.write(), self.write()]
        self.assertEqual(segments, [[1, 2, 3], [4, 5], [6, 7], [13]])

    def test_a_failed_write_keeps_its_entries(self) -> None:
        """The entries of a failed write stay in the backlog."""
        self.add(2)
        with contextlib.suppress(OSError), self.backlog.writing(LIMIT_BYTES, None):
            raise OSError
        self.assertEqual(self.write(), [1, 2])

    def test_the_oldest_are_dropped(self) -> None:
        """The oldest entries are dropped as soon as the limit is exceeded, and their age still counts."""
        self.backlog.set_time(1.0)
        self.add(1)
        self.backlog.set_time(5.0)
        self.add(9)
        self.assertEqual(self.backlog.size_bytes, LIMIT_BYTES)
        self.add(1)
        self.assertEqual((self.indexes(), self.backlog.waiting_s(7.0)), (list(range(3, 12)), 6.0))

    def test_the_end_of_an_oversized_batch_is_kept(self) -> None:
        """The end of a batch above the limit is kept, even if that is a single entry above the limit."""
        self.add(entries=100)
        self.assertEqual(self.indexes(), list(range(89, 101)))
        self.add(data_bytes=2 * LIMIT_BYTES)
        self.assertEqual(self.indexes(), [101])

    def test_entries_of_a_hanging_write_count_towards_the_limit(self) -> None:
        """The entries of a write that hangs take memory, so later entries are dropped in their place."""
        self.add(4)
        with self.backlog.writing(LIMIT_BYTES, None):
            self.add(16)
            self.assertEqual(self.indexes(), [1, 2, 3, 4, *range(15, 21)])
            self.assertEqual(self.backlog.size_bytes, 1000 * len(self.indexes()))
            self.assertLessEqual(self.backlog.size_bytes, LIMIT_BYTES)
        self.assertEqual(self.indexes(), list(range(15, 21)))

    def test_random_use(self) -> None:
        """The size is always within the limit and covers all entries, and the newest entry is never dropped."""
        random = Random(1)
        for _ in range(60):
            with contextlib.suppress(OSError), contextlib.ExitStack() as writing:
                if self.backlog and random.random() < 0.7:
                    writing.enter_context(self.backlog.writing(random.choice([1, 3000, 50_000]), None))
                for _ in range(random.randrange(1, 6)):
                    self.add(entries=random.choice([1, 1, 5]), data_bytes=random.choice([0, 500, 3000, 15_000]))
                    self.assertIsNotNone(self.backlog.entry_at(self.last))
                    self.assert_size()
                if random.random() < 0.5:
                    raise OSError
            self.assert_size()
            self.backlog.forget(self.last - random.randrange(20))
        self.backlog.forget(self.last)
        self.assertEqual(self.backlog.size_bytes, 0)

    def assert_size(self) -> None:
        entries = filter(None, map(self.backlog.entry_at, range(self.last - 80, self.last + 1)))
        self.assertLessEqual(sum(ENTRY_BYTES + len(each.data) for each in entries), self.backlog.size_bytes)
        self.assertLessEqual(self.backlog.size_bytes, self.backlog.limit_bytes)
