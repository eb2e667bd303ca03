"""Which state a request means, in places with several series and with times from wrong clocks."""

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.security.encryption import OLD, keyring
from tests.unit.server.backup.support import MemoryBackupStore
from twistedkv.config.load import load_config
from twistedkv.raft.messages import Entry
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.names import PendingSnapshot, SeriesLink
from twistedkv.server.backup.restoreplan import AmbiguousError, choose, newest_snapshot
from twistedkv.server.backup.segments import AppliedBatch, options_of, write_link, write_segment
from twistedkv.server.backup.store import BackupError
from twistedkv.server.backup.windows import RestoreTarget
from twistedkv.state.entrytime import time_field

A, B, C = (letter * 16 for letter in "abc")
START_S, YEAR_S = 1_800_000_000, 365 * 86_400
OPTIONS = options_of(load_config({}, {}))


def at(second: float) -> RestoreTarget:
    return RestoreTarget(time_ms=int((START_S + second) * 1000))


class ChoiceCase(SynchronousTestCase):
    """Times are in seconds after START_S. Each entry makes a revision, so its index is that revision."""

    def setUp(self) -> None:
        self.store = MemoryBackupStore()
        self.archive = BackupArchive(self.store, None)
        self.last = dict.fromkeys((A, B, C), 1)
        self.clusters = {A: 1, B: 2, C: 3}

    def snapshot(self, second: float, series: str = A) -> str:
        time_s, last = START_S + second, self.last[series]
        return self.archive.add(PendingSnapshot(time_s, time_s, last, last, 1, self.clusters[series], series), []).name

    def piece(self, *seconds: float, series: str = A, is_exact: bool = True, data: bytes = b"") -> None:
        batches = []
        for second in seconds:
            index = self.last[series] = self.last[series] + 1
            batches.append(AppliedBatch([Entry(1, index, data)], at(second).time_ms, is_exact, index, term=2))
        write_segment(self.archive, batches, series=series, member_id=1, options=OPTIONS)


class TimeTests(ChoiceCase):
    def index_at(self, second: float) -> int:
        return choose(self.archive, at(second)).target.last

    def choices_at(self, second: float) -> list[int]:
        error = self.assertRaises(AmbiguousError, choose, self.archive, at(second))
        for each in error.candidates:
            self.assertIn(f"--index {each.target.last}", str(error))
        return [each.target.last for each in error.candidates]

    def test_a_short_step_ahead(self) -> None:
        """A change that is dated in the future does not hide those after it."""
        self.snapshot(0)
        self.piece(1)
        self.piece(312, 13, 14)
        self.piece(25, 27)
        self.assertEqual(self.index_at(26), 6)

    def test_a_time_that_occurred_twice_offers_both_states(self) -> None:
        """For a time that the clock showed twice, both states are offered.

        Earlier and later times are not ambiguous.
        """
        self.snapshot(0)
        for times in ((5, 10), (320,), (30, 40), (400, 410)):
            self.piece(*times)
        self.assertEqual(self.choices_at(35), [3, 5])
        self.assertEqual(self.choices_at(330), [4, 6])
        self.assertEqual((self.index_at(7), self.index_at(405)), (2, 7))

    def test_a_clock_that_was_behind(self) -> None:
        """Changes with a date long ago are not taken for earlier than the requested time."""
        self.snapshot(0)
        for times in ((5, 10), (-YEAR_S, -YEAR_S + 5), (100, 110)):
            self.piece(*times)
        self.assertEqual(self.choices_at(7), [2, 5])
        self.assertEqual(self.choices_at(50), [3, 5])
        self.assertEqual(self.choices_at(-50), [5])
        self.assertEqual(self.choices_at(-1), [5])  # just before the first snapshot
        self.assertEqual(self.index_at(105), 6)

    def test_snapshots_with_wrong_dates(self) -> None:
        """The changes say when the cluster had their state, and the log says which snapshot is the newest."""
        self.snapshot(0)
        self.piece(10)
        self.snapshot(YEAR_S)
        self.piece(20, 30)
        newest = self.snapshot(-YEAR_S)
        self.piece(40)
        self.assertEqual([self.index_at(each) for each in (5, 15, 25, 35, 45)], [1, 2, 3, 4, 5])
        self.assertEqual(newest_snapshot(self.archive).name, newest)
        self.assertEqual(choose(self.archive, RestoreTarget()).time_ms, at(40).time_ms)

    def test_small_clock_differences_are_not_ambiguous(self) -> None:
        """Clocks that differ a little make no time ambiguous, nor does a change shipped late without an exact time."""
        self.snapshot(0)
        self.piece(10.4)
        self.piece(10.1, 15)
        self.piece(60, is_exact=False)
        self.piece(21, 30)
        self.assertEqual((self.index_at(10.2), self.index_at(25)), (1, 6))
        self.assertEqual(self.index_at(18), 4)

    def test_changes_without_exact_times(self) -> None:
        """A time is ambiguous from when they may have been proposed until they are known to be committed."""
        put = b"\x22\x00"
        for data, clear, ambiguous in ((put, (), (11, 59)), (put + time_field(START_S + 30), (11, 29), (30, 59))):
            self.setUp()
            self.snapshot(0)
            self.piece(10)
            self.piece(60, 60, is_exact=False, data=data)
            self.assertEqual([self.index_at(second) for second in (*clear, 60)], [2] * len(clear) + [4])
            self.assertEqual([self.choices_at(second) for second in ambiguous], [[2, 4]] * 2)

    def test_missing_key(self) -> None:
        """The error asks for the key, and does not offer an earlier moment, which needs the key, too."""
        self.archive = BackupArchive(self.store, keyring(OLD))
        self.snapshot(0)
        self.piece(5, 10)
        error = self.assertRaises(BackupError, choose, BackupArchive(self.store, None), at(7))
        self.assertIn("--encryption-key-file", str(error))
        self.assertNotIn("--index", str(error))

    def test_few_pieces_are_read(self) -> None:
        """The names of the others are enough."""
        self.snapshot(0)
        for second in range(10, 200, 10):
            self.piece(second, second + 5)
        for name in self.store.objects:
            if "-r21-" not in name:
                self.store.objects[name] = b"damaged"
        self.assertEqual(self.index_at(102), 20)

    @settings(max_examples=100, deadline=None)
    @given(st.sampled_from([-YEAR_S, -300, 300, YEAR_S]), st.integers(0, 8), st.integers(1, 4), st.integers(0, 130))
    def test_any_wrong_clock(self, offset_s: int, first: int, count: int, second: int) -> None:
        """If a clock was wrong for some pieces, no later change is restored unasked, and no rightly dated one lacks."""
        self.setUp()
        self.snapshot(0)
        true_s, right_s = [], []
        for number in range(12):
            times = [10 * number + 3, 10 * number + 8]
            is_wrong = first <= number < first + count
            self.piece(*(each + offset_s * is_wrong for each in times))
            true_s += times
            right_s += [] if is_wrong else times
        try:
            offered = [self.index_at(second)]
        except AmbiguousError as error:
            offered = [each.target.last for each in error.candidates]
        highest = 1 + sum(each <= second for each in true_s)
        lowest = max((2 + true_s.index(each) for each in right_s if each <= second), default=1)
        self.assertTrue(any(lowest <= each <= highest for each in offered), offered)


class SeriesTests(ChoiceCase):
    """The series A has changes until the second 20, and ends at the index 3."""

    def setUp(self) -> None:
        super().setUp()
        self.snapshot(0)
        self.piece(10, 20)

    def restore(self, series: str, parent: str, last: int, second: float) -> None:
        self.last[series] = last
        write_link(self.archive, series, SeriesLink(parent, last, at(second).time_ms))
        self.snapshot(second, series)

    def meant(self, target: RestoreTarget) -> list[str]:
        try:
            return [choose(self.archive, target).series]
        except AmbiguousError as error:
            return sorted(each.series for each in error.candidates)

    def test_an_unrelated_series_never_wins(self) -> None:
        """An unrelated series is never preferred for being later, or for having more changes."""
        self.snapshot(100, B)
        self.assertEqual([self.meant(each) for each in (RestoreTarget(), at(200), at(50))], [[A, B], [A, B], [A]])
        self.assertRaises(AmbiguousError, newest_snapshot, self.archive)
        self.assertEqual([each.series for each in choose(self.archive, RestoreTarget(revision=3)).others], [B])
        self.piece(110, 120, 130, series=B)
        self.assertEqual(self.meant(RestoreTarget()), [A, B])
        self.assertEqual(choose(self.archive, RestoreTarget(), A).segments[-1].last, 3)

    def test_one_restore_after_the_other(self) -> None:
        """Each series has its time, and the last one has the newest moment."""
        self.restore(B, A, 3, 100)
        self.restore(C, B, 3, 200)
        self.assertEqual(
            [self.meant(each) for each in (at(15), at(50), at(150), RestoreTarget())], [[A], [A], [B], [C]]
        )

    def test_a_restored_series_wins_once_it_is_used(self) -> None:
        """A series that was restored from an earlier moment takes the place of the original once it is used."""
        self.restore(B, A, 2, 100)
        self.assertEqual(self.meant(RestoreTarget()), [A, B])
        self.piece(110, series=B)
        self.assertEqual(self.meant(RestoreTarget()), [B])

    def test_a_trial_restore_does_not_replace_the_original(self) -> None:
        """A trial restore does not take the place of a cluster that has continued, with or without changes."""
        self.restore(B, A, 3, 100)
        self.piece(300, series=B)
        self.snapshot(200)
        self.assertEqual(self.meant(RestoreTarget()), [A, B])

    def test_a_cluster_that_changes_its_series(self) -> None:
        """The new series is the newer one, whatever the clocks say."""
        self.clusters[B] = self.clusters[A]
        self.restore(B, A, 3, -YEAR_S)
        self.assertEqual(self.meant(RestoreTarget()), [B])

    def test_deleted_backups_of_a_successor(self) -> None:
        """The end of its parent does not stand in for them."""
        write_link(self.archive, B, SeriesLink(A, 3, at(100).time_ms))
        self.snapshot(500, B)
        self.assertIn("begin later", str(self.assertRaises(BackupError, choose, self.archive, at(300))))


class CopyTests(ChoiceCase):
    def test_a_copy_in_another_kind_of_place(self) -> None:
        """Snapshots are found with both endings, also if they were unpacked, and only once if both exist."""
        name = self.snapshot(0)
        self.piece(10)
        self.store.wants_compression = False
        self.assertEqual(choose(self.archive, RestoreTarget()).snapshot.backup.name, name)
        self.store.objects[name.removesuffix(".gz")] = b""
        plan = choose(self.archive, RestoreTarget())
        self.assertEqual((plan.snapshot.backup.name + ".gz", len(plan.segments)), (name, 1))
        self.assertEqual(len(self.archive.backups()), 1)
