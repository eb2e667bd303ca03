"""Compares a backend with the reference, :class:`~twistedkv.storage.memory.MemoryBackend`, on random histories."""

from typing import TYPE_CHECKING

from hypothesis import HealthCheck, given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from twistedkv.storage.backend import (
    FROM_KEY,
    Backend,
    Batch,
    PagedBackend,
    RevisionRow,
    RevisionTime,
    TimedBackend,
    pack,
)
from twistedkv.storage.contract import EVERYTHING, put, tombstone
from twistedkv.storage.memory import MemoryBackend

if TYPE_CHECKING:
    _Base = SynchronousTestCase
else:
    _Base = object

# Few keys, so that they are reused; including zeros, high bytes, common prefixes and the empty key.
KEYS = st.sampled_from([b"", b"\x00", b"a", b"a\x00", b"aa", b"b", b"\xff", b"\xff\xff"]) | st.binary(max_size=3)
CHANGES = st.lists(
    st.lists(st.tuples(KEYS, st.booleans(), st.integers(-(2**63), 2**63 - 1)), max_size=4), min_size=1, max_size=25
)


class ReferenceCase(_Base):
    """A mixin for tests of a backend."""

    padding = b""  # before each key

    def make_backend(self) -> Backend:
        """Return a backend that is not open."""
        raise NotImplementedError

    def setUp(self) -> None:
        """Open one database for all examples."""
        super().setUp()
        self.backend = self.make_backend()
        self.backend.open()
        self.addCleanup(self.backend.close)

    # The classes that inherit this test share the examples that have failed before.
    @examples(10, suppress_health_check=[HealthCheck.differing_executors])
    @given(CHANGES, st.integers(0, 30), st.integers(0, 30), st.integers(1, 5), KEYS, KEYS)
    def test_agrees_with_the_reference(
        self,
        changes: list[list[tuple[bytes, bool, int]]],
        compacted: int,
        at: int,
        limit: int,
        key: bytes,
        range_end: bytes,
    ) -> None:
        """For any history, the backend returns the same as the reference before, during and after a compaction."""
        ours, reference = self.backend, MemoryBackend()
        assert isinstance(ours, TimedBackend)
        key, range_end = self.padding + key, self.padding + range_end
        ours.replace([])
        for main, rows in enumerate(changes, 1):
            times = [RevisionTime(main, 10 * main)] if main % limit == 0 else []
            batch = Batch([self._row(main, sub, *row) for sub, row in enumerate(rows)], times=times)
            ours.write(batch)
            reference.write(batch)
        after = 0
        for _ in range(1_000):
            for end in (None, FROM_KEY, range_end):
                wanted = reference.range_at(key, end, pack(at))
                self.assertEqual(ours.range_at(key, end, pack(at)), wanted)
                if isinstance(ours, PagedBackend):
                    self.assertEqual(ours.count_at(key, end, pack(at)), len(wanted))
                    wanted = reference.keys_at(key, end, pack(at), limit)
                    self.assertEqual(ours.keys_at(key, end, pack(at), limit), wanted)
            self.assertEqual(ours.scan(pack(at), EVERYTHING, limit), reference.scan(pack(at), EVERYTHING, limit))
            self.assertEqual(
                ours.surviving(pack(at), EVERYTHING, compacted, 100),
                reference.surviving(pack(at), EVERYTHING, compacted, 100),
            )
            step = ours.compact(compacted, after, limit)
            self.assertEqual(step, reference.compact(compacted, after, limit))
            after = step[1]
            self.assertEqual(ours.times(range(30)), reference.times(range(30)))
            self.assertEqual(ours.first_after([at, 10 * at]), reference.first_after([at, 10 * at]))
            self.assertEqual(ours.scan_times(0, 30, 30), reference.scan_times(0, 30, 30))
            if after == 0:
                break
        self.assertEqual(ours.scan(0, EVERYTHING, 1_000), reference.scan(0, EVERYTHING, 1_000))

    def _row(self, main: int, sub: int, key: bytes, deletes: bool, lease: int) -> RevisionRow:
        key = self.padding + key
        return tombstone(main, key, sub=sub) if deletes else put(main, key, b"%d" % main, sub=sub, lease=lease)
