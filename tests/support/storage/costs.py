"""Keys of old revisions, compactions and large values in an SQL database: the results, and the work that they take."""

from collections.abc import Callable
from random import Random
from typing import Any

from sqlalchemy import Connection, event

from tests.support.storage.databases import WithBackend
from twistedkv.storage.backend import Batch, Bucket, DamagedError, RevisionTime, last_of, pack
from twistedkv.storage.contract import EVERYTHING, FROM_KEY, put, tombstone
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.paging import compact_step
from twistedkv.storage.sql import deletions, writer
from twistedkv.storage.sql.queries import compaction, pages, plain, rows
from twistedkv.storage.sql.schema import HEAD_BYTES

_HEAD, _LAST_HEAD = b"m" * HEAD_BYTES, b"\xff" * HEAD_BYTES
ODD_KEYS = [b"", b"\0", b"\0\0", b"\xc3", _HEAD[:-1], _HEAD, _HEAD + b"\0", _HEAD + b"a", _LAST_HEAD, _LAST_HEAD + b"a"]


class PartCases(WithBackend):
    """A mixin for each type of database."""

    def test_parts_of_every_kind(self) -> None:
        """With tiny parts, and keys that have one, several or many revisions, all results are the reference's."""
        for name, value in {"SAMPLE_ENTRIES": 4, "PART_ENTRIES": 11, "SEEKS": 3}.items():
            self.patch(pages, name, value)
        for name, value in {"SAMPLE_ENTRIES": 4, "PART_ENTRIES": 11}.items():
            self.patch(plain, name, value)
        dice = Random(1)
        keys = [*ODD_KEYS, *(b"k%02d" % number for number in range(40)), b"n", b"z"]
        changed = [key for key in keys for _ in range(dice.choice((1, 1, 3, 14)) if key[:2] != b"k1" else 1)]
        dice.shuffle(changed)
        batch = Batch()
        for main, key in enumerate(changed, 1):
            value, lease = bytes(main % 3), dice.choice((0, -(2**63), 2**63 - 1))
            batch.rows.append(tombstone(main, key) if dice.random() < 0.2 else put(main, key, value, lease=lease))
        reference = MemoryBackend()
        for backend in (self.backend, reference):
            backend.write(batch)
        ranges = [
            (b"", FROM_KEY),
            (b"", _HEAD + b"a"),
            (_HEAD + b"\0", FROM_KEY),
            (_HEAD, b"n"),
            (_LAST_HEAD, FROM_KEY),
        ]
        ranges += [(dice.choice(keys[10:30]), dice.choice(keys[20:])) for _ in range(5)]
        for key, end in ranges:
            for last in (pack(len(changed) // 3), EVERYTHING):
                self.assertEqual(self.backend.count_at(key, end, last), reference.count_at(key, end, last))
                for limit in (0, dice.randint(1, 20)):
                    found = self.backend.columns_at(key, end, last, limit)
                    self.assertEqual(found, reference.columns_at(key, end, last, limit))

    def test_compaction_fails_at_a_tombstone_without_an_entry(self) -> None:
        """A compaction fails and deletes nothing if a tombstone has no entry in key_revisions.

        That holds although the put was left by an earlier compaction.
        """
        written = [put(1, b"gone"), tombstone(2, b"gone"), put(3, b"other")]
        self.backend.replace([Batch(written)])
        self.backend.compact(1, 0, 10)
        self.backend.close()
        self.execute(f"DELETE FROM key_revisions WHERE revision = {pack(2)}")
        self.backend.open()
        self.assertRaises(DamagedError, self.backend.compact, 2, 0, 10)
        self.assertEqual(self.backend.scan(0, EVERYTHING, 10), written)


class CostCases(PartCases):
    """A mixin for each type of database that has a ``SeekingDialect``."""

    @property
    def connection(self) -> Connection:
        """The backend's connection."""
        assert self.backend._connection is not None
        return self.backend._connection

    def work_of(self, call: Callable[[], object]) -> int:
        """A measure of the work that the database does for ``call``. Reading an entry counts at least 1."""
        raise NotImplementedError

    def statements_of(self, call: Callable[[], object]) -> list[tuple[str, Any]]:
        """The statements that ``call`` runs, with their parameters."""
        statements = []

        def note(_connection: object, _cursor: object, text: str, parameters: object, *_: object) -> None:
            statements.append((text, parameters))

        event.listen(self.connection, "before_cursor_execute", note)
        call()
        event.remove(self.connection, "before_cursor_execute", note)
        return statements

    def write_history(self, first: int, count: int) -> None:
        """Write ``count`` revisions of five keys, and update the index."""
        self.backend.write(Batch([put(main, b"key%d" % (main % 5)) for main in range(first, first + count)]))
        self.backend.count_at(b"key0", None, EVERYTHING)

    def test_history_is_skipped(self) -> None:
        """Ten times as many revisions of the same keys do not make a key, a page or a count more expensive."""
        calls = [
            lambda: self.backend.range_at(b"key2", None, pack(100)),
            lambda: self.backend.range_at(b"key1", b"key3", EVERYTHING),
            lambda: self.backend.keys_at(b"key2", None, EVERYTHING, 0),
            lambda: self.backend.keys_at(b"\0", FROM_KEY, pack(100), 1_000),
            lambda: self.backend.count_at(b"\0", FROM_KEY, EVERYTHING),
        ]
        self.patch(pages, "SAMPLE_ENTRIES", 32)
        self.write_history(1, 200)
        before = [self.work_of(call) for call in calls]
        self.write_history(201, 1_800)
        for call, work in zip(calls, before, strict=True):
            self.assertLess(self.work_of(call), 1.5 * work)

    def test_page_of_a_large_range(self) -> None:
        """A page does not read the keys after it, also when the database has prepared its queries."""
        self.patch(pages, "SAMPLE_ENTRIES", 8)
        self.backend.write(Batch([put(main, b"%05d" % (main // 2)) for main in range(1, 2_001)]))
        for _ in range(12):
            self.backend.keys_at(b"0", b"1", EVERYTHING, 10)
        page, whole = (self.work_of(lambda n=n: self.backend.keys_at(b"0", b"1", EVERYTHING, n)) for n in (10, 0))
        self.assertLess(page, whole / 10)

    def test_keys_are_read_without_the_rows(self) -> None:
        """Keys, lengths and counts come from the index alone, and an old revision does not wait for newer rows."""
        self.write_history(1, 1_000)
        self.backend.write(Batch([put(1_001, b"new")]))
        for call in (
            lambda: self.backend.columns_at(b"\0", FROM_KEY, last_of(999), 0),
            lambda: self.backend.count_at(b"a", b"z", last_of(999)),
        ):
            self.assertNotRegex(" ".join(text for text, _ in self.statements_of(call)), r"\brevisions\b")

    def test_compaction_step_in_a_long_history(self) -> None:
        """A step costs the same however many rows follow it."""
        self.write_history(1, 200)
        before = self.work_of(lambda: self.backend.compact(200, 0, 50))
        self.write_history(201, 1_800)
        self.assertLess(self.work_of(lambda: self.backend.compact(2_000, pack(50), 50)), 1.5 * before)
        self.assertEqual(self.select("SELECT count(*) FROM key_revisions"), [(1_900,)])

    def test_compaction_costs_what_has_changed(self) -> None:
        """A compaction of 20 changes costs the same with 40 times as many other keys, also after a restart."""
        work = []
        for keys in (100, 4_000):
            times = [RevisionTime(main, main) for main in range(1, keys + 1)]
            self.backend.replace([Batch([put(main, b"%04d" % main) for main in range(1, keys + 1)], times=times)])
            self.backend.compact(keys, 0, keys)
            self.backend.write(Batch([put(keys + number, b"%04d" % (number * 5)) for number in range(1, 21)]))
            self.backend.close()
            self.backend.open()
            work.append(self.work_of(lambda: self.assertEqual(self.backend.compact(5_000, 0, 5_000)[0], 20)))
        self.assertLess(work[1], 1.5 * work[0])

    def test_compaction_steps_count_the_bytes_of_replaced_rows(self) -> None:
        """Small tombstones get a step each if the rows that an earlier compaction has left for them are large."""
        self.backend.write(Batch([put(main, b"%d" % main, bytes(800)) for main in (1, 2, 3)]))
        self.backend.compact(3, 0, 10)
        self.patch(compaction, "STEP_BYTES", 1_000)
        self.backend.write(Batch([tombstone(3 + main, b"%d" % main) for main in (1, 2, 3)]))
        self.assertEqual(self.backend.compact(6, 0, 10), (2, pack(4)))

    def test_compaction_steps_are_limited_by_bytes_and_keys(self) -> None:
        """A step examines fewer rows if they are large, and more if they have few keys."""
        self.patch(compaction, "STEP_BYTES", 1_000)
        self.patch(compaction, "STEP_KEYS", 10)
        sizes = [2_000, 499, 499, *[0] * 100]
        self.backend.write(Batch([put(main, b"k", bytes(size)) for main, size in enumerate(sizes, 1)]))
        steps = [(0, 0)]
        for _ in range(4):
            steps.append(compact_step(self.backend, 103, steps[-1][1], 50))
        self.assertEqual(steps[1:], [(1, pack(1)), (2, pack(3)), (20, pack(23)), (50, pack(73))])

    def test_compactions_with_short_and_long_keys(self) -> None:
        """Whether a step lists its keys in several statements, or has a long one, it leaves the reference's rows."""
        self.patch(deletions, "KEYS_PER_STATEMENT", 3)
        self.patch(compaction, "LISTED_KEY_BYTES", 10)
        dice, reference = Random(2), MemoryBackend()
        keys = [b"\0", b",", b"\xff\0", b"a long enough key", *(b"k%d" % number for number in range(20))]
        for first in range(1, 600, 60):
            changes = (dice.choice((put, put, tombstone))(main, dice.choice(keys)) for main in range(first, first + 60))
            batch, compacted, limit = Batch(list(changes)), first + dice.randrange(59), dice.randint(2, 30)
            for backend in (self.backend, reference):
                backend.write(batch)
                _, last = backend.compact(compacted, 0, limit)
                while last:
                    _, last = backend.compact(compacted, last, limit)
            left = reference.scan(0, EVERYTHING, 1_000)
            self.assertEqual(self.backend.scan(0, EVERYTHING, 1_000), left)
            entries = self.select("SELECT revision FROM key_revisions ORDER BY revision")
            self.assertEqual(entries, [(row.revision,) for row in left])

    def test_compaction_with_a_damaged_index(self) -> None:
        """The only row of a key is kept although it has no entry."""
        written = [put(1, b"a"), put(2, b"b"), put(3, b"b")]
        self.backend.replace([Batch(written)])
        self.backend.close()
        self.execute(f"DELETE FROM key_revisions WHERE revision = {pack(1)}")
        self.backend.open()
        self.assertEqual(self.backend.compact(3, 0, 10), (1, pack(3)))
        self.assertEqual(self.backend.scan(0, EVERYTHING, 10), [written[0], written[2]])

    def test_statements_are_limited_by_bytes(self) -> None:
        """Large rows and records are written a few at a time."""
        self.patch(writer, "STATEMENT_BYTES", 10_000)
        records = {b"%d" % number: bytes(6_000) for number in range(9)}
        batch = Batch([put(main, b"k", bytes(11_000)) for main in range(1, 10)])
        batch.records.update(((Bucket.DIRECTORY, key), value) for key, value in records.items())
        for text, parameters in self.statements_of(lambda: self.backend.write(batch)):
            self.assertLess(sum(len(each) for each in parameters if hasattr(each, "hex")), 12_000, text)
        self.assertEqual(self.backend.scan(0, EVERYTHING, 10), batch.rows)
        self.assertEqual(self.backend.records(Bucket.DIRECTORY), records)

    def test_page_of_rows_from_several_queries(self) -> None:
        """The limit of bytes holds for all queries together."""
        self.patch(rows, "REVISIONS_PER_SELECT", 2)
        written = [put(main, b"k", bytes(9)) for main in range(1, 10)]
        self.backend.write(Batch(written))
        self.assertEqual(self.backend.rows_page([row.revision for row in written], 45), (written[:5], True))
