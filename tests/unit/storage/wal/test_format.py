"""Segments whose checksums are right, but whose content no member writes. test_files.py has damage by the disk."""

from zlib import crc32

from twisted.trial.unittest import SynchronousTestCase

from tests.support.storage.walcase import entries
from twistedkv.raft.messages import ConfState, HardState, SnapshotMeta
from twistedkv.storage.wal import format as walformat
from twistedkv.storage.wal.format import (
    RecordType,
    RecoveredLog,
    SegmentName,
    WALCorruptError,
    WALRecovery,
    encode_append,
    encode_prologue,
    encode_record,
    encode_segment_header,
    encode_snapshot,
    length_without_zeros,
)

Record = tuple[RecordType, bytes]

NONCE = b"12345678"
SEED = crc32(NONCE)


def prologue(metadata: bytes = b"meta", snapshot: int = 0) -> Record:
    return RecordType.PROLOGUE, encode_prologue(metadata, SnapshotMeta(snapshot, 1, ConfState((1,))), HardState())


def append(first: int, count: int) -> Record:
    return RecordType.APPEND, encode_append(HardState(), entries(first, count))


def snapshot(index: int) -> Record:
    return RecordType.SNAPSHOT, encode_snapshot(SnapshotMeta(index, 1, ConfState((1,))))


def segment(name: SegmentName, *records: Record, previous: int = 0) -> bytes:
    """The content of a file."""
    data, chain = encode_segment_header(name, NONCE, previous), SEED
    for kind, payload in records:
        encoded, chain = encode_record(kind, payload, SEED, chain)
        data += encoded
    return data


def recover(*segments: tuple[int, list[Record]]) -> RecoveredLog:
    """Read segments, each given by its first index and its records."""
    recovery = WALRecovery(keyring=None)
    for sequence, (first_index, records) in enumerate(segments):
        name, previous = SegmentName(sequence, first_index), recovery.ends[-1].chain if sequence else 0
        recovery.read(name, segment(name, *records, previous=previous), is_last=sequence == len(segments) - 1)
    return recovery.finish()


class RecoveryTests(SynchronousTestCase):
    def refusal(self, *segments: tuple[int, list[Record]]) -> str:
        return self.assertRaises(WALCorruptError, recover, *segments).reason

    def test_valid_segments(self) -> None:
        """The segments of these tests are read as long as their records fit together."""
        recovered = recover((1, [prologue(), append(1, 3)]), (4, [prologue(), append(4, 1), snapshot(2)]))
        self.assertEqual((recovered.metadata, recovered.snapshot.index, recovered.entries), (b"meta", 2, entries(3, 2)))

    def test_data_of_applied_entries_is_left_out(self) -> None:
        """Only the entries after the applied index keep their data, and only they remain after it."""
        recovery, name = WALRecovery(keyring=None, data_after=2), SegmentName(0, 1)
        recovery.read(name, segment(name, prologue(), append(1, 4)), is_last=True)
        recovered = recovery.finish()
        self.assertEqual([entry.data for entry in recovered.entries[:2]], [b"", b""])
        self.assertEqual(recovered.after(SnapshotMeta(2, 1)).entries, entries(3, 2))

    def test_entries_that_a_snapshot_has_replaced(self) -> None:
        """The next segment shows that they are gone if the segment with the snapshot's index has been deleted."""
        recovered = recover((5, [prologue(), append(5, 3), snapshot(3)]), (4, [prologue(snapshot=3), append(4, 1)]))
        self.assertEqual((recovered.snapshot.index, recovered.entries), (3, entries(4, 1)))

    def test_records_that_do_not_fit(self) -> None:
        """A record that is malformed or does not continue the WAL is damage, even if it is the last one."""
        (_, one_entry), (_, one_voter) = append(1, 1), snapshot(1)
        for records, reason in (
            ([append(2, 1)], "entry 2 follows 0"),
            ([append(1, 3), snapshot(2), append(2, 1)], "entry 2 follows 3, snapshot at 2"),
            ([snapshot(2), snapshot(1)], "snapshot at 1 is older"),
            ([prologue()], "unexpected record type 1"),
            ([(RecordType.APPEND, one_entry[:-1])], "entry 1 is invalid"),
            ([(RecordType.APPEND, one_entry + b"x")], "longer than its entries"),
            ([(RecordType.SNAPSHOT, one_voter[:-8])], "number of member IDs"),
            ([(RecordType.SNAPSHOT, one_voter[:8])], "requires a buffer"),
        ):
            self.assertIn(reason, self.refusal((1, [prologue(), *records])))

    def test_segments_that_do_not_fit(self) -> None:
        """A segment begins with a prologue, and continues the previous segment."""
        first = (1, [prologue(), append(1, 3)])
        self.assertIn("unexpected record type 2", self.refusal((1, [append(1, 1)])))
        self.assertIn("the first index is 5, but the last one was 3", self.refusal(first, (5, [prologue()])))
        for other in (prologue(b"other"), prologue(snapshot=2)):
            self.assertIn("initial state differs", self.refusal(first, (4, [other])))

    def test_missing_record(self) -> None:
        """If a whole record is missing between two others, the chain of checksums shows it."""
        name, records = SegmentName(0, 1), (prologue(), append(1, 1), append(1, 2))
        one, two, three = (segment(name, *records[:count]) for count in (1, 2, 3))
        error = self.assertRaises(WALCorruptError, WALRecovery(keyring=None).read, name, one + three[len(two) :], True)
        self.assertEqual((error.offset, error.reason), (len(one), "this record does not continue the previous one"))

    def test_later_format(self) -> None:
        """A segment that a later release has written in another format is refused."""
        name, later = SegmentName(0, 1), self.patch(walformat, "VERSION", 2)
        data = segment(name, prologue())
        later.restore()
        error = self.assertRaises(WALCorruptError, WALRecovery(keyring=None).read, name, data, True)
        self.assertIn("format version 2 is not supported", error.reason)


class PreallocationTests(SynchronousTestCase):
    """The zeros after the last record of a segment, which has its full size of 64 MiB from the start."""

    def test_last_byte_is_found_anywhere(self) -> None:
        """The last non-zero byte is found at any position, in files of any length."""
        block = 64 << 10
        for used in (0, 1, block - 1, block, block + 1, 3 * block):
            for room in (0, 1, block - 1, block, block + 1, 3 * block):
                self.assertEqual(length_without_zeros(b"x" * used + bytes(room)), used, (used, room))
