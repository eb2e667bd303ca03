"""The format of a log segment: committed entries of the Raft log, each with its time.

A segment is a line of JSON, then a record of fixed size for each entry, and then the data of all entries. A record has,
big-endian::

     0  8  time in ms since 1970; negated if it is not exact
     8  8  term
    16  1  type
    17  4  bytes of data

Entries are stored instead of their effects, because the one :class:`~twistedkv.state.apply.Applier` turns them into
every kind of state, and because a member has them encoded already.
"""

import json
import struct
import zlib
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from twistedkv.config.options import Config
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.raft.messages import Entry, EntryType
from twistedkv.server.backup.archive import BackupArchive
from twistedkv.server.backup.names import BEFORE_BASES, LogSegment, SeriesLink, folder_of
from twistedkv.server.backup.store import PART_BYTES, BackupError, DamagedBackupError
from twistedkv.state.entrytime import second_in
from twistedkv.state.v2.requests import decode_entry

_FORMAT: Final = 1
_RECORD: Final = struct.Struct(">qQBI")
# The field's tag, without the length.
_LOGIN_TAG: Final = InternalRaftRequest(authenticate={}).SerializeToString()[:-1]
_OPTIONS: Final = (
    "election_timeout_ms",
    "heartbeat_interval_ms",
    "max_learners",
    "history_authors",
)  # 1.5.0 lacks the last.


@dataclass(slots=True)  # The class is not frozen, because that would make it slower to create after each batch.
class AppliedBatch:
    """Consecutive entries that a member has applied together."""

    entries: Sequence[Entry]  # There is at least one entry.
    time_ms: int  # In milliseconds since 1970.
    is_exact: bool  # If this is false, the entries were committed at time_ms or at any time before.
    revision: int  # The revision after the entries.
    term: int  # Entries from this term on were committed soon after they were proposed.

    @property
    def first(self) -> int:
        """The index of the first entry."""
        return self.entries[0].index

    @property
    def last(self) -> int:
        """The index of the last entry."""
        return self.entries[-1].index


class LoggedEntry(NamedTuple):
    """An entry that was read from a segment, and its time as in :class:`AppliedBatch`."""

    entry: Entry
    time_ms: int
    is_exact: bool


class SegmentContent(NamedTuple):
    """The decoded content of a log segment."""

    options: dict[str, int]  # See options_of().
    changes: Iterator[LoggedEntry]


def options_of(config: Config) -> dict[str, int]:
    """The fields of ``config`` on which the results of entries depend, by their names."""
    return {name: getattr(config, name) for name in _OPTIONS}


def checksum_of(entry: Entry) -> int:
    """A checksum that distinguishes an entry from the one that another history has at the same index."""
    return zlib.crc32(_without_token(entry), entry.term & 0xFFFFFFFF)


def write_segment(
    archive: BackupArchive, batches: Sequence[AppliedBatch], *, series: str, member_id: int, options: Mapping[str, int]
) -> LogSegment:
    """Store consecutive batches as one segment.

    Args:
        options: see :func:`options_of`.
    """
    newest = batches[-1]
    segment = LogSegment(
        last=newest.last,
        first=batches[0].first,
        revision=newest.revision,
        time_ms=newest.time_ms,
        checksum=checksum_of(newest.entries[-1]),
        member=member_id,
    )
    name = folder_of(series) + segment.name
    head = json.dumps({"format": _FORMAT, "name": name, "options": options})
    # Reading each change back would cost as much CPU time as writing it.
    archive.write(name, _encoded(head, batches), reread=False)
    return segment


def read_segment(archive: BackupArchive, series: str, segment: LogSegment) -> SegmentContent:
    """Read a segment.

    Raises:
        BackupError: the segment cannot be read, or is corrupt.
    """
    name = folder_of(series) + segment.name
    line, _, body = b"".join(archive.read(name)).partition(b"\n")
    records_bytes = _RECORD.size * (segment.last - segment.first + 1)
    records = body[:records_bytes]
    try:
        head = json.loads(line)
        if head["format"] != _FORMAT:
            raise BackupError(f"{archive.store}/{name} was written by a later release of twistedkv; use that one")
        data_bytes = sum(size for _time, _term, _kind, size in _RECORD.iter_unpack(records))
        if head["name"] != name or records_bytes + data_bytes != len(body):
            raise ValueError("its content does not fit its name")
        options = {option: int(head["options"][option]) for option in _OPTIONS if option in head["options"]}
    except (ValueError, KeyError, TypeError, struct.error) as error:
        raise DamagedBackupError(f"{archive.store}/{name} is damaged: {error}") from error
    return SegmentContent(options, _decoded(segment.first, records, body))


def read_links(archive: BackupArchive, series: str) -> list[SeriesLink]:
    """The links of a series, oldest first."""
    found = map(SeriesLink.named, archive.store.names(folder_of(series), after=BEFORE_BASES))
    return sorted((link for link in found if link is not None), key=lambda link: link.time_ms)


def write_link(archive: BackupArchive, series: str, link: SeriesLink) -> None:
    """Store a link between two series, unless an existing link already covers it."""
    if not any(known.parent == link.parent and known.last >= link.last for known in read_links(archive, series)):
        archive.store.write(folder_of(series) + link.name, (), reread=False)


def _encoded(head: str, batches: Sequence[AppliedBatch]) -> Iterator[bytes]:
    records = [head.encode() + b"\n"]
    contents = []
    reached_ms = 0  # The last exact time.
    for batch in batches:
        for entry in batch.entries:
            data = entry.data
            if batch.is_exact:
                stored_time = reached_ms = batch.time_ms
            elif entry.term >= batch.term and (second := second_in(data)):
                stored_time = reached_ms = min(max(second * 1000 + 999, reached_ms), batch.time_ms)
            else:
                stored_time = -batch.time_ms
            if _LOGIN_TAG in data:  # This test saves decoding nearly all entries.
                data = _without_token(entry)
            records.append(_RECORD.pack(stored_time, entry.term, entry.type, len(data)))
            contents.append(data)
    yield b"".join(records)
    joined = b"".join(contents)
    for start in range(0, len(joined), PART_BYTES):
        yield joined[start : start + PART_BYTES]


def _decoded(first: int, records: bytes, body: bytes) -> Iterator[LoggedEntry]:
    start = len(records)
    for index, (stored_time, term, kind, size) in enumerate(_RECORD.iter_unpack(records), first):
        entry = Entry(term, index, body[start : start + size], EntryType(kind))
        yield LoggedEntry(entry, time_ms=abs(stored_time), is_exact=stored_time >= 0)
        start += size


def _without_token(entry: Entry) -> bytes:
    """The data of an entry, or empty bytes for a login.

    A login changes nothing that is restored, and its token may still be valid.
    """
    if entry.type is not EntryType.NORMAL or not entry.data:
        return entry.data
    request = decode_entry(entry.data)
    is_login = isinstance(request, InternalRaftRequest) and request.HasField("authenticate")
    return b"" if is_login else entry.data
