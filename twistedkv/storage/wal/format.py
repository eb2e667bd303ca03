"""The format of the write-ahead log: encoding of segments and records, and recovery.

All integers are little-endian. A segment is a header, a prologue record, any number of other records, and zeros.

Segment header, 48 bytes::

     0  8  magic b"tkvwal\\r\\n"
     8  4  format version, 1
    12  4  CRC-32 of the header with zeros in this field
    16  8  nonce, random for each segment; its CRC-32 is the segment's *seed*
    24  8  sequence number, one more than that of the previous segment
    32  8  first index: one more than the WAL's last index when the segment was created
    40  4  chain value at the end of the previous segment, 0 in segment 0
    44  4  zero

Record, padded with zeros to a multiple of 8 bytes::

     0  4  CRC-32, seeded, of the next 20 bytes
     4  4  type: 1 prologue, 2 append, 3 snapshot, 4 sealed append
     8  8  length of the payload, without padding
    16  4  chain value before this record; the seed for the first one of a segment
    20  4  chain value after it: CRC-32 of the payload, continued from the value before
    24  …  payload

Because of the seed, only this WAL can have written a valid record header; a client cannot forge one in a value that
happens to be on disk. So a valid header proves that its record was started.

A record is written over zeros, and a disk writes each sector completely or not at all. So a record that a crash has
torn has a sector with only zeros. An invalid record without one was complete, and has been corrupted since.

Payloads::

    prologue  8 term, 8 vote, 8 commit, 4 length of the metadata, the metadata, a snapshot
    append    8 term, 8 vote, 8 commit, 8 number of entries, then for each entry:
              8 term, 8 index, 4 type, 4 length of the data, the data
    snapshot  8 index, 8 term, 4 auto_leave, then 4 each for the number of voters, learners, voters_outgoing and
              learners_next, then the ids, 8 each
    sealed    an append, encrypted by :mod:`twistedkv.storage.keyring`; its place is the metadata

An append whose first index is not above the last one replaces the WAL from there on (Raft §5.3). After a snapshot, the
WAL starts after the snapshot's index. If the WAL has another term there or is shorter, it becomes empty (Raft §7). If
that replaces entries after the snapshot's index, the next record is in a new segment, whose first index shows it.
"""

import re
import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from enum import IntEnum
from typing import NamedTuple
from zlib import crc32

from twistedkv.raft.messages import ConfState, Entry, EntryType, HardState, SnapshotMeta
from twistedkv.storage.keyring import Keyring, key_id, unseal

MAGIC = b"tkvwal\r\n"
VERSION = 1
SEGMENT_HEADER = struct.Struct("<8sII8sQQII")
RECORD_CHECK = struct.Struct("<I")
RECORD_BODY = struct.Struct("<IQII")  # type, length, chain value before, chain value after
RECORD_HEADER_BYTES = RECORD_CHECK.size + RECORD_BODY.size
APPEND = struct.Struct("<QQQQ")
ENTRY = struct.Struct("<QQII")
PROLOGUE = struct.Struct("<QQQI")
SNAPSHOT = struct.Struct("<QQIIIII")
ALIGNMENT = 8
SECTOR_BYTES = 512  # No disk has smaller sectors.

_POLYNOMIAL = 0x1DB710641  # The polynomial of CRC-32, with the highest power in the lowest bit.
# The longest payload that is searched for a single wrong bit. The chance of a false match in a torn payload grows with
# the size; at this size it is less than 1 in 30,000.
_SEARCHED_BYTES = 16 << 10
_PLACE = b"log "
_ZEROS = bytes(64 << 10)
# The types by value. Calling the enum would cost more than decoding the rest of an entry.
_ENTRY_TYPES = tuple(EntryType)
_NAME = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.wal")


class RecordType(IntEnum):
    """The type of a record's payload."""

    PROLOGUE = 1
    APPEND = 2
    SNAPSHOT = 3
    SEALED = 4


class WALError(Exception):
    """The WAL on disk cannot be used. The message is for the operator."""


class WALCorruptError(WALError):
    """The WAL is corrupt, other than by a torn write at its end."""

    def __init__(self, name: str, offset: int, reason: str) -> None:
        super().__init__(f"{name}: offset {offset}: {reason}")
        self.name = name
        self.offset = offset
        self.reason = reason


class SegmentName(NamedTuple):
    """The numbers in a segment's file name, 16 hexadecimal digits each."""

    sequence: int
    first_index: int

    def __str__(self) -> str:
        return f"{self.sequence:016x}-{self.first_index:016x}.wal"

    @classmethod
    def parse(cls, text: str) -> SegmentName | None:
        """Parse a file name; ``None`` if it is not that of a segment."""
        match = _NAME.fullmatch(text)
        return cls(int(match[1], 16), int(match[2], 16)) if match else None


@dataclass(slots=True)
class RecoveredLog:
    """The contents of a WAL when it was opened."""

    metadata: bytes = b""
    snapshot: SnapshotMeta = field(default_factory=SnapshotMeta)
    hard_state: HardState = field(default_factory=HardState)
    # The entries are consecutive, and the first has the index snapshot.index + 1.
    entries: list[Entry] = field(default_factory=list)
    # When the WAL was last written, in Unix time, or 0 if that is unknown.
    written_s: float = field(default=0.0, compare=False)

    @property
    def last_index(self) -> int:
        """The index of the last entry, or of the snapshot if there is none after it."""
        return self.snapshot.index + len(self.entries)

    def after(self, applied: SnapshotMeta) -> RecoveredLog:
        """The contents as if the WAL had been truncated at ``applied``, which is its snapshot or one of its entries."""
        return replace(self, snapshot=applied, entries=self.entries[applied.index - self.snapshot.index :])


class SegmentEnd(NamedTuple):
    """Where the records of a segment end."""

    name: SegmentName
    seed: int
    offset: int  # The end of the last valid record, including its padding.
    chain: int  # The chain value after the last valid record.
    highest_index: int  # The highest index of the segment's entries, or 0 if it has none.
    torn_bytes: int  # The number of bytes after offset, without the zeros at the end.
    is_corrupt: bool = False  # Whether these bytes are corrupt, because a crash cannot have left them.


def encode_segment_header(name: SegmentName, nonce: bytes, previous: int) -> bytes:
    """Encode the 48 bytes at the start of a segment that continues the chain value ``previous``."""
    fields = (nonce, name.sequence, name.first_index, previous, 0)
    check = crc32(SEGMENT_HEADER.pack(MAGIC, VERSION, 0, *fields))
    return SEGMENT_HEADER.pack(MAGIC, VERSION, check, *fields)


def encode_record_header(kind: RecordType, length: int, seed: int, before: int, after: int) -> bytes:
    """Encode the 24 bytes before a payload that changes the chain value from ``before`` to ``after``."""
    body = RECORD_BODY.pack(kind, length, before, after)
    return RECORD_CHECK.pack(crc32(body, seed)) + body


def encode_record(kind: RecordType, payload: bytes, seed: int, chain: int) -> tuple[bytes, int]:
    """Encode a record with its padding. Also returns the chain value after it."""
    after = crc32(payload, chain)
    header = encode_record_header(kind, len(payload), seed, chain, after)
    return header + payload + bytes(-len(payload) % ALIGNMENT), after


def encode_prologue(metadata: bytes, snapshot: SnapshotMeta, hard_state: HardState) -> bytes:
    """Encode the payload of a segment's first record, so that the WAL can be read from this segment on."""
    return PROLOGUE.pack(*hard_state, len(metadata)) + metadata + encode_snapshot(snapshot)


def encode_append(state: HardState, entries: Sequence[Entry]) -> bytes:
    """Encode the payload of an append."""
    parts = [APPEND.pack(*state, len(entries))]
    pack = ENTRY.pack
    for term, index, data, kind in entries:
        parts += (pack(term, index, kind, len(data)), data)
    return b"".join(parts)


def sealed_append(keyring: Keyring | None, metadata: bytes, payload: bytes) -> tuple[RecordType, bytes]:
    """The type and the payload of the record for an append. A whole batch costs hardly more than one entry."""
    if keyring is None:
        return RecordType.APPEND, payload
    return RecordType.SEALED, keyring.seal(payload, _PLACE + metadata)


def encode_snapshot(meta: SnapshotMeta) -> bytes:
    """Encode the payload of a snapshot record."""
    conf = meta.conf_state
    groups = (conf.voters, conf.learners, conf.voters_outgoing, conf.learners_next)
    ids = [member for group in groups for member in group]
    head = SNAPSHOT.pack(meta.index, meta.term, conf.auto_leave, *map(len, groups))
    return head + struct.pack(f"<{len(ids)}Q", *ids)


def decode_snapshot(payload: bytes) -> SnapshotMeta:
    """Decode a payload from :func:`encode_snapshot`."""
    try:
        index, term, auto_leave, *sizes = SNAPSHOT.unpack_from(payload)
    except struct.error as error:
        raise ValueError(str(error)) from None
    if len(payload) != SNAPSHOT.size + 8 * sum(sizes):
        raise ValueError("the record's length does not match its number of member IDs")
    groups: list[tuple[int, ...]] = []
    position = SNAPSHOT.size
    for size in sizes:
        groups.append(struct.unpack_from(f"<{size}Q", payload, position))
        position += 8 * size
    voters, learners, voters_outgoing, learners_next = groups
    conf_state = ConfState(voters, learners, voters_outgoing, learners_next, bool(auto_leave))
    return SnapshotMeta(index, term, conf_state)


class WALContents:
    """Rebuilds the contents of a WAL from its records, in their order.

    Args:
        data_after: normal entries up to this index get empty data, to save memory. They must not be applied or sent.
    """

    def __init__(self, keyring: Keyring | None, data_after: int = 0) -> None:
        self._data_after = data_after
        self.recovered = RecoveredLog()
        self.key_ids: set[str] = set()  # The key IDs of the appends, with an empty string for those without encryption.
        self._keyring = keyring
        self._is_sealed = False  # Encryption is never switched off, so a later plain append is forged.
        self._base: int | None = None  # One less than the index of entries[0], or None before the first segment.

    @property
    def last_index(self) -> int:
        """The last index in the records so far."""
        return (self._base or 0) + len(self.recovered.entries)

    @property
    def gap(self) -> str | None:
        """Which entries are missing at the beginning, after all records were taken; None if there are none."""
        base, first = self._base or 0, self.recovered.snapshot.index + 1
        return f"the log starts at index {base + 1}, but needs entries from {first} on" if base >= first else None

    def begin_segment(self, first_index: int) -> None:
        """Begin a segment, whose first record is a prologue.

        Args:
            first_index: one more than the WAL's last index when the segment was created.

        Raises:
            ValueError: the segment does not continue the previous one.
        """
        if self._base is None:
            self._base = max(first_index - 1, 0)
        elif first_index == self.recovered.snapshot.index + 1 <= self.last_index:
            # The snapshot replaced the entries. The entry that shows this was in a deleted segment.
            self._drop_entries()
        elif first_index != self.last_index + 1:
            raise ValueError(f"the first index is {first_index}, but the last one was {self.last_index}")

    def take_prologue(self, payload: bytes, is_first: bool) -> None:
        """Add the first record of a segment. In all segments but the first, it repeats what is already known.

        Raises:
            ValueError: the record differs from the end of the previous segment.
        """
        term, vote, commit, length = PROLOGUE.unpack_from(payload)
        after = PROLOGUE.size + length
        metadata, snapshot = payload[PROLOGUE.size : after], decode_snapshot(payload[after:])
        if is_first:
            self.recovered.metadata, self.recovered.snapshot = metadata, snapshot
        elif (metadata, snapshot) != (self.recovered.metadata, self.recovered.snapshot):
            raise ValueError("the segment's initial state differs from the end of the previous one")
        self.recovered.hard_state = HardState(term, vote, commit)

    def take(self, kind: int, payload: bytes) -> int:
        """Add a record that is not a prologue. Returns the highest index in it.

        Raises:
            ValueError: the record does not continue the WAL, or is malformed.
            MissingKeyError: it is encrypted with another key.
        """
        match kind:
            case RecordType.APPEND if not self._is_sealed:
                self.key_ids.add("")
                return self._take_append(payload)
            case RecordType.SEALED:
                self.key_ids.add(key_id(payload))
                self._is_sealed, place = True, _PLACE + self.recovered.metadata
                return self._take_append(unseal(self._keyring, payload, place, "the write-ahead log"))
            case RecordType.SNAPSHOT:
                self._take_snapshot(decode_snapshot(payload))
                return 0
            case _:
                raise ValueError(f"unexpected record type {kind}")

    def _take_append(self, payload: bytes) -> int:
        term, vote, commit, count = APPEND.unpack_from(payload)
        base, entries, position, highest = self._base or 0, self.recovered.entries, APPEND.size, 0
        for _ in range(count):
            entry_term, index, kind, length = ENTRY.unpack_from(payload, position)
            position += ENTRY.size
            data = payload[position : position + length]
            position += length
            if len(data) != length or kind >= len(_ENTRY_TYPES):
                raise ValueError(f"entry {index} is invalid")
            last = base + len(entries)
            if index != last + 1:
                if index > last or index <= self.recovered.snapshot.index:
                    raise ValueError(f"entry {index} follows {last}, snapshot at {self.recovered.snapshot.index}")
                del entries[max(index - base - 1, 0) :]  # Raft §5.3: a conflicting suffix is replaced
                self._base = base = min(base, index - 1)  # The WAL's beginning may have been in a deleted segment.
            if index <= self._data_after and _ENTRY_TYPES[kind] is EntryType.NORMAL:
                data = b""
            entries.append(Entry(entry_term, index, data, _ENTRY_TYPES[kind]))
            highest = max(highest, index)
        if position != len(payload):
            raise ValueError("the record is longer than its entries")
        self.recovered.hard_state = HardState(term, vote, commit)
        return highest

    def _take_snapshot(self, meta: SnapshotMeta) -> None:
        entries = self.recovered.entries
        if meta.index < self.recovered.snapshot.index:
            raise ValueError(f"snapshot at {meta.index} is older than the last one, at {self.recovered.snapshot.index}")
        self.recovered.snapshot = meta
        covered = meta.index - (self._base or 0)
        if 0 < covered <= len(entries) and entries[covered - 1].term == meta.term:
            del entries[:covered]
            self._base = meta.index
        elif covered > 0:  # Raft §7: without the snapshot's last entry the WAL is useless
            self._drop_entries()

    def _drop_entries(self) -> None:
        """Continue with an empty WAL after the snapshot."""
        self.recovered.entries.clear()
        self._base = self.recovered.snapshot.index


class WALRecovery:
    """Reads the segments of a WAL, oldest first, and reconstructs its contents.

    Only the last segment may have a torn end. Because every record is durable before the next one is written, a valid
    record after a corrupt one means that the corrupt one was once complete: that is an error. The caller decides
    whether a corrupt last record is an error: see :attr:`SegmentEnd.is_corrupt`.
    """

    def __init__(self, keyring: Keyring | None, data_after: int = 0) -> None:
        self.contents = WALContents(keyring, data_after)
        self.ends: list[SegmentEnd] = []

    def read(self, name: SegmentName, data: bytes, is_last: bool, whole: Callable[[], bytes] | None = None) -> None:
        """Read one segment.

        Args:
            whole: returns the whole segment, if ``data`` lacks some of the zeros at its end. It is only called if
                anything but zeros follows the valid records in ``data``.

        Raises:
            WALCorruptError: this segment or the end of the previous one is corrupt.
        """
        seed = self._read_header(name, data)
        offset, chain, highest = SEGMENT_HEADER.size, seed, 0
        while True:
            record = _next_record(name, data, offset, seed, chain)
            if record is None:
                if whole is None or length_without_zeros(data) <= offset:
                    break
                data, whole = whole(), None
                continue
            kind, length, chain = record
            start = offset + RECORD_HEADER_BYTES
            payload = data[start : start + length]
            try:
                if offset != SEGMENT_HEADER.size:
                    highest = max(highest, self.contents.take(kind, payload))
                elif kind == RecordType.PROLOGUE:
                    self.contents.take_prologue(payload, is_first=not self.ends)
                else:
                    raise ValueError(f"unexpected record type {kind}")
            except (ValueError, struct.error) as error:
                raise WALCorruptError(str(name), offset, str(error)) from None
            offset = start + length + -length % ALIGNMENT
        if offset == SEGMENT_HEADER.size:
            raise WALCorruptError(str(name), offset, "the segment's first record is damaged")
        torn_bytes = _check_end(name, data, offset, seed) if is_last else 0
        is_corrupt = torn_bytes > 0 and _is_corrupt(data, offset, seed)
        self.ends.append(SegmentEnd(name, seed, offset, chain, highest, torn_bytes, is_corrupt))

    def finish(self) -> RecoveredLog:
        """Return the contents of the WAL, after all segments were read.

        Raises:
            WALCorruptError: entries are missing.
        """
        if self.contents.gap:
            raise WALCorruptError(str(self.ends[0].name), 0, self.contents.gap)
        return self.contents.recovered

    def _read_header(self, name: SegmentName, data: bytes) -> int:
        """Check that ``data`` is the next segment. Returns its seed."""
        text = str(name)
        if len(data) < SEGMENT_HEADER.size:
            raise WALCorruptError(text, len(data), "the file ends within the segment header")
        magic, version, check, nonce, sequence, first_index, previous, _ = SEGMENT_HEADER.unpack_from(data)
        if magic != MAGIC:
            raise WALCorruptError(text, 0, "not a segment of a twistedkv log")
        if check != crc32(data[:12] + bytes(4) + data[16 : SEGMENT_HEADER.size]):
            raise WALCorruptError(text, 0, "the segment header is damaged")
        if version != VERSION:
            raise WALCorruptError(text, 8, f"format version {version} is not supported, only {VERSION}")
        if (sequence, first_index) != name:
            raise WALCorruptError(text, 24, f"this is segment {SegmentName(sequence, first_index)}, renamed")
        if self.ends:
            before = self.ends[-1]
            if sequence != before.name.sequence + 1:
                missing = f"segment {before.name.sequence + 1:016x} is missing"
                raise WALCorruptError(text, 24, f"{missing} between this one and {before.name}")
            if previous != before.chain:
                raise WALCorruptError(str(before.name), before.offset, f"a damaged or missing record; {text} follows")
        try:
            self.contents.begin_segment(first_index)
        except ValueError as error:
            raise WALCorruptError(text, 32, str(error)) from None
        return crc32(nonce)


def _check_end(name: SegmentName, data: bytes, end: int, seed: int) -> int:
    """Size of a torn write after the last valid record, which ends at ``end``."""
    torn_bytes = max(length_without_zeros(data) - end, 0)  # A truncated file may end within that record's padding.
    for offset in range(end + ALIGNMENT, end + torn_bytes, ALIGNMENT):
        if _is_record_header(data, offset, seed):
            raise WALCorruptError(str(name), end, f"a damaged record, followed by a valid one at offset {offset}")
    return torn_bytes


def _is_corrupt(data: bytes, offset: int, seed: int) -> bool:
    """Whether the invalid last record at ``offset`` is not just torn. In case of doubt, it counts as torn.

    Source: etcd ``server/storage/wal/decoder.go``, isTornEntry, which only looks for a sector of zeros.
    """
    start = offset + RECORD_HEADER_BYTES
    if not _is_record_header(data, offset, seed):
        # A single byte in the unused space is no record, because no record is that empty.
        is_stray_byte = data.count(0, offset) == len(data) - offset - 1
        return not (is_stray_byte or _blank_sectors(data, offset, start))
    _, length, before, after = RECORD_BODY.unpack_from(data, offset + RECORD_CHECK.size)
    if start + length > len(data):  # A segment has its full size before its first record is written.
        return True
    blank = _blank_sectors(data, offset, start + length)
    if not blank or length > _SEARCHED_BYTES:
        return not blank
    # The zeros may be part of the data. They are if one bit in another sector explains the checksum.
    wrong = _wrong_byte(crc32(data[start : start + length], before) ^ after, length)
    return wrong is not None and (start + wrong) // SECTOR_BYTES not in blank


def _blank_sectors(data: bytes, start: int, end: int) -> set[int]:
    """The numbers of the sectors between two offsets that have only zeros from ``start`` on."""
    return {
        sector
        for sector in range(start // SECTOR_BYTES, (min(end, len(data)) - 1) // SECTOR_BYTES + 1)
        if not any(data[max(sector * SECTOR_BYTES, start) : (sector + 1) * SECTOR_BYTES])
    }


def _wrong_byte(difference: int, length: int) -> int | None:
    """The position of the byte whose single wrong bit changes the CRC-32 by ``difference``; ``None`` if none does."""
    for bit in reversed(range(8 * length)):  # Run the CRC backwards, until only that bit is left.
        difference = difference << 1 ^ (_POLYNOMIAL if difference >> 31 else 0)
        if difference == 1:
            return bit // 8
    return None


def length_without_zeros(data: bytes) -> int:
    """The length of ``data`` without trailing zeros. ``rstrip`` alone takes 0.3 s for a new segment."""
    end = len(data)
    while data.endswith(_ZEROS, 0, end):
        end -= len(_ZEROS)
    start = max(end - len(_ZEROS), 0)
    return start + len(data[start:end].rstrip(b"\0"))


def _is_record_header(data: bytes, offset: int, seed: int) -> bool:
    """Whether there is a record header of this segment at ``offset``."""
    start = offset + RECORD_CHECK.size
    body = data[start : offset + RECORD_HEADER_BYTES]
    # The first byte of the body is the lowest byte of the type.
    if len(body) != RECORD_BODY.size or not 0 < body[0] <= len(RecordType):
        return False
    check: int = RECORD_CHECK.unpack_from(data, offset)[0]
    return crc32(body, seed) == check


def _next_record(name: SegmentName, data: bytes, offset: int, seed: int, chain: int) -> tuple[int, int, int] | None:
    """Type, payload length and new chain value of the valid record at ``offset``; ``None`` if there is none."""
    start = offset + RECORD_HEADER_BYTES
    if start > len(data):
        return None
    (check,) = RECORD_CHECK.unpack_from(data, offset)
    body = data[offset + RECORD_CHECK.size : start]
    if check != crc32(body, seed):
        return None
    kind, length, before, after = RECORD_BODY.unpack(body)
    if before != chain:
        raise WALCorruptError(str(name), offset, "this record does not continue the previous one")
    if length > len(data) - start or crc32(memoryview(data)[start : start + length], chain) != after:
        return None
    return kind, length, after
