"""The format of a piece: committed entries of the Raft log, each with its time.

A piece is a line of JSON, then a record of fixed size for each entry, and then the data of all entries. Entries are
stored instead of their effects, because the one :class:`~twistedkv.state.apply.Applier` turns them into every kind of
state, and because a member has them encoded already.
"""

from __future__ import annotations

import json
import struct
import zlib
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from twistedkv.config.options import Config
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.raft.messages import Entry, EntryType
from twistedkv.server.backup.archive import Archive, Piece, folder_of
from twistedkv.server.backup.place import PART_BYTES, BackupError
from twistedkv.state.v2.requests import decode_entry

_FORMAT: Final = 1
_RECORD: Final = struct.Struct(">qQBI")  # time, term, type, bytes of data
_LOGIN: Final = InternalRaftRequest(authenticate={}).SerializeToString()[:-1]  # the tag of that field
_OPTIONS: Final = ("election_timeout_ms", "heartbeat_interval_ms", "max_learners")  # the results depend on them


class Applied(NamedTuple):
    """Entries that a member has applied together."""

    entries: Sequence[Entry]
    time_ms: int  # since 1970; negative if they were applied at this time or at any time before
    revision: int  # after them


def checksum_of(entry: Entry) -> int:
    """Tells an entry from the one that another history has at the same index."""
    return zlib.crc32(_without_token(entry), entry.term & 0xFFFFFFFF)


def write_piece(archive: Archive, series: str, member_id: int, config: Config, batches: Sequence[Applied]) -> None:
    """Store consecutive entries as one piece."""
    entries, time_ms, revision = batches[-1]
    last = entries[-1]
    piece = Piece(last.index, batches[0].entries[0].index, revision, abs(time_ms), checksum_of(last), member_id)
    name = folder_of(series) + piece.name
    head = {"format": _FORMAT, "name": name, "options": {each: getattr(config, each) for each in _OPTIONS}}
    records, contents, pack = [json.dumps(head).encode() + b"\n"], [], _RECORD.pack
    for entries, time_ms, _ in batches:
        for entry in entries:
            term, _, data, kind = entry
            if _LOGIN in data:
                data = _without_token(entry)
            records.append(pack(time_ms, term, kind, len(data)))
            contents.append(data)
    data = b"".join(contents)
    parts = [b"".join(records), *(data[at : at + PART_BYTES] for at in range(0, len(data), PART_BYTES))]
    archive.write(name, parts, reread=False)  # reading each change back would cost as much CPU time as writing it


def read_piece(archive: Archive, series: str, piece: Piece) -> tuple[dict[str, int], Iterator[tuple[Entry, int]]]:
    """The fields of Config with which a piece was applied, and its entries with their times, as in :class:`Applied`.

    Raises:
        BackupError: it cannot be read, or is damaged.
    """
    name = folder_of(series) + piece.name
    line, _, body = b"".join(archive.read(name)).partition(b"\n")
    start = _RECORD.size * (piece.last - piece.first + 1)
    try:
        head = json.loads(line)
        if head["format"] != _FORMAT:
            raise BackupError(f"{archive.place}/{name} was written by a later release of twistedkv; use that one")
        if head["name"] != name or start + sum(each[-1] for each in _RECORD.iter_unpack(body[:start])) != len(body):
            raise ValueError("its content does not fit its name")
        options = {each: int(head["options"][each]) for each in _OPTIONS}
    except (ValueError, KeyError, TypeError, struct.error) as error:
        raise BackupError(f"{archive.place}/{name} is damaged: {error}") from error

    def entries(at: int) -> Iterator[tuple[Entry, int]]:
        for index, (time_ms, term, kind, size) in enumerate(_RECORD.iter_unpack(body[:at]), piece.first):
            yield Entry(term, index, body[at : at + size], EntryType(kind)), time_ms
            at += size

    return options, entries(start)


def _without_token(entry: Entry) -> bytes:
    """The data of an entry; none for a login. It changes nothing that is restored, and its token may still be valid."""
    request = decode_entry(entry.data) if entry.type is EntryType.NORMAL and entry.data else None
    return b"" if isinstance(request, InternalRaftRequest) and request.HasField("authenticate") else entry.data
