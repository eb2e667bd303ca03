"""The part of the contract about deleting old rows and releasing their space."""

from random import Random

from twisted.trial.unittest import SkipTest

from twistedkv.storage.backend import (
    FROM_KEY,
    MAX_MAIN,
    Batch,
    RevisionRow,
    RevisionTime,
    TimedBackend,
    last_of,
    main_of,
    pack,
)
from twistedkv.storage.contract.case import EVERYTHING, BackendCase, put, survivors, tombstone

_SURVIVING = (
    "surviving(first, last, compacted, limit) has to return the rows from first to last that a compaction would leave; "
    "it drops, among the rows up to the main revision compacted, tombstones and rows with a newer row of their key up "
    "to last"
)
_COMPACTED = (
    "compact() has to delete, among the rows up to the main revision compacted, the tombstones and the rows with "
    "a newer row of their key, and no others"
)
_REPLACED = "compact_replaced() has to delete the rows that the keys of a revision had before it, and no others"
_IN_USE = "size().in_use has to be the part of size().total that has data"
_COUNT = "compact() has to return how many rows it has deleted"


class CompactionContract(BackendCase):
    """Tests that a compaction deletes the right rows, in steps, and that their space can be released."""

    def history(self) -> list[RevisionRow]:
        """Write rows of five keys, with updates, deletions and a deletion followed by a put, and return them."""
        rows = [
            put(1, b"replaced"),
            put(2, b"deleted"),
            put(3, b"again"),
            put(4, b"untouched"),
            put(5, b"often", b"1"),
            put(5, b"often", b"2", sub=1),
            tombstone(6, b"deleted"),
            tombstone(6, b"again", sub=1),
            put(7, b"again"),
            put(8, b"replaced"),
            put(9, b"replaced"),
            tombstone(10, b"again"),
            put(11, b"often"),
        ]
        self.write(*rows)
        return rows

    def test_surviving_leaves_out_what_compaction_would_drop(self) -> None:
        """Compacted tombstones, and compacted rows with a newer row in the range, are left out."""
        rows = self.history()
        for compacted in range(13):
            for last in range(13):
                wanted = survivors([row for row in rows if row.revision <= pack(last)], compacted, last)
                found = self.backend.surviving(0, pack(last), compacted, 100)
                self.assert_result(found, wanted, _SURVIVING, f"last={pack(last)} and compacted={compacted}")
        kept = survivors(rows, 8, 11)
        self.assert_result(self.backend.surviving(kept[1].revision, EVERYTHING, 8, 2), kept[1:3], _SURVIVING)
        self.assert_result(self.backend.scan(0, EVERYTHING, 100), rows, "surviving() must not delete anything")

    def test_compaction_leaves_the_survivors(self) -> None:
        """Compaction leaves exactly the surviving rows, with any limit, and also after an earlier compaction."""
        rows = self.history()
        deleted = 0
        for compacted, limit in ((0, 1), (3, 1), (6, 2), (6, 2), (8, 100), (11, 3), (50, 3)):
            wanted = survivors(rows, compacted)
            deleted += self.compact_all(compacted, limit)
            arguments = f"compacted={compacted} and limit={limit}"
            self.assert_result(self.backend.scan(0, EVERYTHING, 100), wanted, _COMPACTED, arguments)
            self.assert_result(deleted, len(rows) - len(wanted), _COUNT, arguments)
            as_of = last_of(compacted)
            left = [row for row in wanted if row.revision <= as_of]
            self.assert_result(self.backend.surviving(0, as_of, compacted, 100), left, _SURVIVING)

    def test_compaction_keeps_later_ranges(self) -> None:
        """Compaction does not change the result of ranges at or after the compacted revision."""
        self.history()
        before = {main: self.backend.range_at(b"", FROM_KEY, pack(main)) for main in range(8, 13)}
        self.compact_all(8)
        for main, wanted in before.items():
            self.assert_result(
                self.backend.range_at(b"", FROM_KEY, pack(main)),
                wanted,
                "range_at() has to return the same after a compaction, from the compacted revision on",
            )

    def test_compaction_examines_a_limited_number_of_rows(self) -> None:
        """One compaction step examines ``limit`` rows and returns where the next one must continue."""
        rows = self.history()
        self.assert_result(
            self.backend.compact(11, 0, 4),
            (3, rows[3].revision),
            "compact(…, after, limit) has to examine the first rows above the revision after, up to its limit, and to "
            "return how many it has deleted and the last revision examined",
        )
        self.assert_result(self.backend.scan(0, EVERYTHING, 100), rows[3:], _COMPACTED)
        self.assert_result(self.backend.surviving(0, pack(11), 11, 100), survivors(rows, 11), _SURVIVING)

    def test_interrupted_compaction_can_be_repeated(self) -> None:
        """An interrupted compaction can be started again, also after reopening, with the same result."""
        rows = self.history()
        self.backend.compact(8, 0, 3)
        if self.durable:
            self.reopen()
        self.compact_all(8)
        promise = "compact() has to leave the same rows if it is interrupted and started again from the beginning"
        self.assert_result(self.backend.scan(0, EVERYTHING, 100), survivors(rows, 8), promise)

    def test_writes_between_compaction_steps(self) -> None:
        """Rows written during a compaction are kept, and do not change what it drops."""
        rows = self.history()
        _, after = self.backend.compact(8, 0, 3)
        later = [put(12, b"replaced"), tombstone(13, b"untouched")]
        self.write(*later)
        while after:
            _, after = self.backend.compact(8, after, 3)
        promise = "compact() has to ignore rows above the main revision compacted, also those written between its steps"
        self.assert_result(self.backend.scan(0, EVERYTHING, 100), survivors(rows, 8) + later, promise)

    def test_many_compactions_equal_a_full_pass(self) -> None:
        """Each compaction leaves what one pass over the whole history would, also after interruptions and restores."""
        dice = Random(1)
        keys = [b"key%d" % number for number in range(12)] + [bytes(1_500) + b"%d" % number for number in range(3)]
        history = Batch()
        compacted = 0
        for first in range(1, 400, 10):
            batch = _random_changes(dice, keys, range(first, first + 10))
            self.backend.write(batch)
            history = Batch(history.rows + batch.rows, times=history.times + batch.times)
            compacted = dice.randint(compacted, first + 8)  # As in a member, the last revision is never compacted.
            event = dice.choice(["interruption", "interruption", "restore", "none", "none", "none"])
            if event == "restore":  # The backup has the whole history.
                self.backend.replace([history])
            if event == "interruption":
                self.backend.compact(compacted, 0, dice.randint(1, 8))
                if self.durable:
                    self.reopen()
            else:
                self.compact_all(compacted, dice.choice([2, 7, 1_000]) + (10 if event == "restore" else 0))
                self._assert_compacted(history, compacted)

    def test_replaced_rows_are_deleted(self) -> None:
        """``compact_replaced`` deletes what a revision has replaced, keeps that revision, and may be repeated."""
        compact_replaced = getattr(self.backend, "compact_replaced", None)
        if compact_replaced is None:
            raise SkipTest("this backend has no compact_replaced()")
        dice = Random(2)
        history = _random_changes(dice, [b"a", bytes(1_500) + b"1", bytes(1_500) + b"2", b"b", b"c"], range(1, 61))
        self.backend.write(history)
        for revision in sorted([0, 60, 60, *dice.sample(range(60), 25)]):
            self.compact_all(revision - 1)
            before = self.backend.scan(0, EVERYTHING, 1_000)
            deleted, after = compact_replaced(revision, 0, 1)
            while after:
                more, after = compact_replaced(revision, after, 2)
                deleted += more
            left = {*survivors(history.rows, revision)}
            rows = [row for row in history.rows if row in left or main_of(row.revision) == revision]
            self.assert_result(self.backend.scan(0, EVERYTHING, 1_000), rows, _REPLACED, f"revision={revision}")
            self.assert_result(deleted, len(before) - len(rows), _COUNT, f"revision={revision}")
            self._assert_times(history, rows, f"revision={revision}")

    def _assert_compacted(self, history: Batch, compacted: int) -> None:
        rows, arguments = survivors(history.rows, compacted), f"compacted={compacted}"
        self.assert_result(self.backend.scan(0, EVERYTHING, 10_000), rows, _COMPACTED, arguments)
        live = sorted((row for row in rows if main_of(row.revision) <= compacted), key=lambda row: row.key)
        self.assert_result(self.backend.range_at(b"", FROM_KEY, last_of(compacted)), live, _COMPACTED, arguments)
        self._assert_times(history, rows, arguments)

    def _assert_times(self, history: Batch, rows: list[RevisionRow], arguments: str) -> None:
        if isinstance(self.backend, TimedBackend):
            used = {max(time for time in history.times if time.revision <= main_of(row.revision)) for row in rows}
            promise = "compact() has to delete exactly the times whose revisions have no rows left"
            self.assert_result(self.backend.scan_times(0, MAX_MAIN, 10_000), sorted(used), promise, arguments)

    def test_size_follows_the_data(self) -> None:
        """The size grows with the data. Compaction frees space, and defragmentation releases it."""
        value = bytes(1_000)
        for start in range(1, 4_001, 500):
            self.write(*(put(main, b"key%d" % (main % 10), value) for main in range(start, start + 500)))
        self.backend.sync()
        full = self.backend.size()
        promise = "size().total has to include all data that was written"
        self.assert_promise(full.total > 3_900_000, promise, f"it is {full.total} after 4,000,000 bytes")
        self.assert_promise(full.in_use <= full.total, _IN_USE, f"it is {full.in_use} of {full.total}")
        self.compact_all(4_000, 1_000)
        self.backend.sync()
        if not self.shrinks:
            raise SkipTest("this backend does not release space")
        while not self.backend.defragment():
            promise = "size() has to return the size on disk between two calls of defragment(), too"
            self.assert_promise(self.backend.size().total > 0, promise, "its total is 0")
        small = self.backend.size()
        self.assert_promise(
            small.total < full.total // 4,
            "size().total has to go down after compact() and defragment(); if the database cannot release space, set "
            "shrinks = False in this test case",
            f"it was {full.total}, and it is {small.total} with 10,000 bytes of data left",
        )
        reason = f"it is {small.in_use} of {small.total}, with more than 10,000 bytes of data left"
        self.assert_promise(10_000 < small.in_use <= small.total, _IN_USE, reason)
        left = [main_of(row.revision) for row in self.backend.scan(0, EVERYTHING, 100)]
        self.assert_result(left, [*range(3_991, 4_001)], "defragment() must not delete data")


def _random_changes(dice: Random, keys: list[bytes], revisions: range) -> Batch:
    """Transactions of puts and deletions, with their times. The first keys change more often than the last ones."""
    batch = Batch()
    for main in revisions:
        for sub, key in enumerate(dice.choices(keys[: dice.randint(1, len(keys))], k=dice.randint(1, 3))):
            batch.rows.append(tombstone(main, key, sub=sub) if dice.random() < 0.3 else put(main, key, sub=sub))
        if main % 2:
            batch.times.append(RevisionTime(main, 1_000 + main))
    return batch
