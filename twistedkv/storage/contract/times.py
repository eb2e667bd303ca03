"""The part of the contract about :class:`~twistedkv.storage.backend.TimedBackend`, which a backend may leave out."""

from collections.abc import Sequence

from twisted.trial.unittest import SkipTest

from twistedkv.storage.backend import MAX_MAIN, BackendError, Batch, RevisionRow, RevisionTime, TimedBackend, main_of
from twistedkv.storage.capabilities import Capabilities
from twistedkv.storage.contract.case import BackendCase, put, survivors, tombstone

_TIMES = (
    "times(revisions) has to return, for each main revision, the second of the last time up to it, or 0 if there is "
    "none or the revision has no rows"
)
_FIRST_AFTER = (
    "first_after(seconds) has to return, for each second, the first main revision that was reached later, "
    "or 0 if there is none"
)
_SCANNED = (
    "scan_times(first, last, limit) has to return the first times up to its limit with revisions from first to last, "
    "including both, in ascending order"
)
_LAST = "last_time() has to return the time with the highest revision, or None if there are no times"


class TimesContract(BackendCase):
    """Tests that a backend knows when its revisions were reached. Skipped if it does not store times."""

    @property
    def timed(self) -> TimedBackend:
        """The backend under test, as a TimedBackend."""
        if not isinstance(self.backend, TimedBackend):
            raise SkipTest("this backend does not store times")
        return self.backend

    def write_times(self, rows: Sequence[RevisionRow], *times: tuple[int, int]) -> None:
        """Write rows with times, given as revision and second."""
        self.timed.write(Batch(list(rows), times=[RevisionTime(*pair) for pair in times]))

    def all_times(self) -> list[RevisionTime]:
        """All times in the backend."""
        return self.timed.scan_times(0, MAX_MAIN, 1_000)

    def assert_times(self, revisions: Sequence[int], wanted: list[int]) -> None:
        """Fail unless these revisions were reached in the wanted seconds."""
        self.assert_result(self.timed.times(revisions), wanted, _TIMES, f"revisions {_shorten(revisions)}")

    def assert_first_after(self, seconds: Sequence[int], wanted: list[int]) -> None:
        """Fail unless the wanted revisions are the first ones after these seconds."""
        self.assert_result(self.timed.first_after(seconds), wanted, _FIRST_AFTER, f"seconds {_shorten(seconds)}")

    def test_no_times(self) -> None:
        """Without times, all answers are 0 or empty, also for revisions with rows."""
        self.assert_result(self.timed.last_time(), None, _LAST)
        self.write(put(2, b"key"))
        self.assert_times([1, 2, 3], [0, 0, 0])
        self.assert_first_after([0, 100], [0, 0])
        self.assert_result(self.all_times(), [], _SCANNED)
        self.assert_times([], [])
        self.assert_first_after([], [])

    def test_time_of_a_revision(self) -> None:
        """A revision has the second of the last time up to it. Without rows, or from before the first time, it has
        none. The revisions may be requested in any order."""
        rows = [put(main, b"key", sub=main % 2) for main in (2, 3, 4, 5, 7, 8)]
        self.write_times(rows[:4], (3, 100), (5, 107))
        self.write_times(rows[4:], (8, 2**40))
        self.assert_times([2, 3, 4, 5, 6, 7, 8, 9], [0, 100, 100, 107, 0, 107, 2**40, 0])
        self.assert_times([8, 3, 8, 2], [2**40, 100, 2**40, 0])
        self.assert_result(self.timed.last_time(), RevisionTime(8, 2**40), _LAST)

    def test_first_revision_after_a_second(self) -> None:
        """The answer is the first revision of a later second, or 0 after the last one."""
        self.write_times([put(main, b"key") for main in range(2, 9)], (3, 100), (5, 107), (8, 108))
        self.assert_first_after([-5, 0, 99, 100, 106, 107, 108, 2**40], [3, 3, 3, 5, 5, 8, 0, 0])
        self.assert_first_after([107, 0], [8, 3])

    def test_questions_about_many_numbers(self) -> None:
        """Any number of revisions and seconds can be asked about at once."""
        mains = range(1, 1_001)
        self.write_times([put(main, b"key") for main in mains], *((main, 2 * main) for main in mains))
        for count in (1, 49, 50, 51, 100, 999):
            self.assert_times(range(1, count + 1), [2 * number for number in range(1, count + 1)])
            self.assert_first_after(range(0, 2 * count, 2), list(range(1, count + 1)))

    def test_times_are_scanned_in_order(self) -> None:
        """A scan includes both bounds, and stops at its limit."""
        times = [RevisionTime(main, 100 + main) for main in range(2, 300, 3)]
        self.write_times([put(main, b"key") for main in range(2, 300)], *times)
        for first, last, limit, wanted in (
            (5, 14, 100, times[1:5]),
            (6, 13, 100, times[2:4]),
            (0, MAX_MAIN, 7, times[:7]),
        ):
            found = self.timed.scan_times(first, last, limit)
            self.assert_result(found, wanted, _SCANNED, f"{first}, {last} and {limit}")

    def test_refused_batch_leaves_no_times(self) -> None:
        """The times of a rejected batch are not stored, and the same times are accepted later."""
        self.write_times([put(2, b"key")], (2, 100))
        bad = [put(3, b"key"), put(2, b"key")]
        promise = "write() has to raise BackendError for a batch with a revision that exists"
        self.assert_error(BackendError, promise, self.write_times, bad, (3, 101))
        promise = "write() must not store times when it raises BackendError"
        self.assert_result(self.all_times(), [(2, 100)], promise)
        self.write_times([put(3, b"key")], (3, 101))
        self.assert_result(self.all_times(), [(2, 100), (3, 101)], _SCANNED)

    def test_times_are_replaced(self) -> None:
        """A replacement removes the old times, and stores the new ones."""
        self.write_times([put(20, b"key")], (20, 1_000))
        self.timed.replace([Batch([put(2, b"key"), put(3, b"key")]), Batch(times=[RevisionTime(3, 50)])])
        promise = "replace() has to leave exactly the times of the new batches"
        self.assert_result(self.all_times(), [(3, 50)], promise)
        self.assert_times([2, 3, 20], [0, 50, 0])
        self.timed.replace([])
        self.assert_result(self.timed.last_time(), None, promise)

    def test_times_are_corrected(self) -> None:
        """The times from a revision on can be replaced by earlier ones, or by none."""
        replace_times = Capabilities.of(self.timed).replace_times
        if replace_times is None:
            raise SkipTest("this backend cannot correct times")
        self.write_times([put(main, b"key") for main in range(2, 9)], (2, 100), (4, 2**40), (7, 2**40 + 1))
        promise = "replace_times(first, times) has to replace exactly the times from revision first on"
        replace_times(4, [RevisionTime(4, 105)])
        self.assert_result(self.all_times(), [(2, 100), (4, 105)], promise)
        self.assert_times([3, 4, 8], [100, 105, 105])
        self.assert_first_after([100, 105], [4, 0])
        replace_times(3, [])
        self.write_times([put(9, b"key")], (9, 101))
        self.assert_result(self.all_times(), [(2, 100), (9, 101)], promise)

    def test_times_survive_reopening(self) -> None:
        """Times survive closing and reopening."""
        self.needs_durability()
        self.write_times([put(2, b"key")], (2, 100))
        self.reopen()
        self.write_times([put(3, b"key")], (3, 102))
        promise = "all times that were written have to be there after close() and open()"
        self.assert_result(self.all_times(), [(2, 100), (3, 102)], promise)
        self.assert_times([2, 3], [100, 102])

    def test_compaction_keeps_the_times_of_remaining_rows(self) -> None:
        """Compaction deletes the times without rows, whatever its limit, and no row loses its time."""
        rows = [
            put(2, b"stays"),
            *(put(main, b"often") for main in range(3, 9)),
            put(9, b"also stays"),
            *(put(main, b"often") for main in range(10, 15)),
            tombstone(15, b"often"),
            put(16, b"last"),
        ]
        times = [(2, 102), (4, 104), (5, 105), (8, 108), (11, 111), (13, 113), (16, 116)]
        for limit in (1, 2, 3, 5, 100):
            self.timed.replace([])
            self.write_times(rows, *times)
            seconds = dict(zip(range(2, 17), self.timed.times(range(2, 17)), strict=True))
            for compacted, kept in (
                (3, [2, 4, 5, 8, 11, 13, 16]),  # Revision 3 is left, and has the time of revision 2.
                (6, [2, 5, 8, 11, 13, 16]),
                (12, [2, 8, 11, 13, 16]),
                (15, [2, 8, 16]),
            ):
                self.compact_all(compacted, limit)
                arguments = f"main revision {compacted} and limit={limit}"
                left = [main_of(row.revision) for row in survivors(rows, compacted)]
                promise = "compact() must not change the time of a revision that has rows left"
                self.assert_result(self.timed.times(left), [seconds[main] for main in left], promise, arguments)
                promise = "compact() has to delete all times without rows, except the last time"
                self.assert_result([revision for revision, _ in self.all_times()], kept, promise, arguments)
            self.assert_times([3, 4, 12, 15], [0, 0, 0, 0])


def _shorten(numbers: Sequence[int]) -> str:
    return ", ".join(map(str, numbers[:8])) + (" …" if len(numbers) > 8 else "")
