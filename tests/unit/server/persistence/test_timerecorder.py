"""Which times a member records for its revisions."""

from types import SimpleNamespace

from twisted.trial.unittest import SynchronousTestCase

from twistedkv.server.persistence.timerecorder import TimeRecorder
from twistedkv.state.entrytime import time_field
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.store import Store
from twistedkv.storage.mvcc.undated import MAX_RANGES, undated_in


class TimeRecorderTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.now, self.is_prompt = 5_000, False
        self.store = Store(KeyIndex(0))
        self.recorder = TimeRecorder(self.store, lambda: self.now, lambda: self.is_prompt)

    def apply(self, *seconds: int) -> None:
        """Apply one batch of entries with these times, each of which makes a revision; 0 means no time."""
        for second in seconds:
            data = b"\x22" + time_field(second)
            if not data.endswith(self.recorder.endings):
                self.recorder.enter(data)
            self.store.revision += 1
        self.recorder.record()

    def meta(self) -> dict[bytes, bytes]:
        return {key: value for (_, key), value in self.store.batch.records.items() if value is not None}

    def recorded(self):
        return self.recorder.take(), undated_in(self.meta())

    def test_times_are_those_of_the_entries(self) -> None:
        """A second with changes has one time, with its first revision, whenever and however they are applied."""
        self.apply(1_000, 1_000, 1_001)
        self.apply(1_001, 1_004)
        self.assertEqual(self.recorded(), ([(2, 1_000), (4, 1_001), (6, 1_004)], []))
        self.assertEqual(self.recorder.take(), [])

    def test_an_entry_without_a_change_has_no_effect(self) -> None:
        self.recorder.enter(time_field(9_000))
        self.apply(1_000)
        self.assertEqual(self.recorded(), ([(2, 1_000)], []))

    def test_time_goes_back(self) -> None:
        """An entry that was overtaken counts as made in the last second. A much earlier one is undated."""
        self.apply(1_000, 990, 989, 500, 1_001)
        self.assertEqual(self.recorded(), ([(2, 1_000), (6, 1_001)], [(4, 5, 5_000)]))

    def test_entries_without_a_time(self) -> None:
        """They have the current time only if they are applied promptly, and the clocks agree."""
        self.apply(1_000, 0, 0)
        self.is_prompt = True
        self.apply(0)
        self.now = 0
        self.apply(0)
        self.assertEqual(self.recorded(), ([(2, 1_000), (5, 5_000)], [(3, 4, 5_000), (6, 6, 0)]))

    def test_undated_revisions_are_bounded_by_a_plausible_time(self) -> None:
        self.now = 400
        self.apply(1_000, 400)
        for self.now, reached_by in ((999, 0), (1_020, 1_020), (1_030, 1_020)):
            self.recorder.bound_undated()
            self.assertEqual(undated_in(self.meta()), [(3, 3, reached_by)])

    def test_state_without_times(self) -> None:
        """Its revisions are undated, and a restart does not change since when the last one is known."""
        self.store.revision = 10
        for self.now in (5_000, 6_000):
            self.recorder.begin(SimpleNamespace(last_second=0, meta=self.meta()))
        self.apply(7_000)
        self.assertEqual(self.recorded(), ([(11, 7_000)], [(2, 10, 5_000)]))

    def test_the_oldest_ranges_are_merged(self) -> None:
        for second in range(1_000, 1_002 + MAX_RANGES):
            self.apply(0, second)
        undated = undated_in(self.meta())
        self.assertEqual((len(undated), undated[:2]), (MAX_RANGES, [(2, 6, 5_000), (8, 8, 5_000)]))
