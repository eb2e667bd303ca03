"""Reads etcd's write-ahead log, without changing it.

A file is a sequence of records. Before each are 8 bytes, little-endian: the lower 56 bits are its length, and the
highest one says that the number of padding bytes after it is in the next lower ones. A length of 0 ends the file. Each
checksum continues the one before it, over the data alone. Source: etcd ``server/storage/wal/{wal,decoder}.go``.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Final

import google_crc32c
from google.protobuf.message import DecodeError

from twistedkv.pb.etcdfiles_pb2 import Record
from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.pb.raft_pb2 import HardState as EncodedHardState
from twistedkv.raft.messages import Entry, HardState
from twistedkv.raft.wire import decode_entry
from twistedkv.server.etcdfiles.database import SnapshotCorruptError

_METADATA, _ENTRY, _HARD_STATE, _CHECKSUM = 1, 2, 3, 4  # The types of records. Type 5 marks a snapshot.

_LENGTH_BYTES: Final = 8
_SECTOR_BYTES: Final = 512


@dataclass(slots=True)
class EtcdWAL:
    """The content of etcd's write-ahead log."""

    metadata: Metadata = field(default_factory=Metadata)
    hard_state: HardState = field(default_factory=HardState)
    entries: list[Entry] = field(default_factory=list)  # The entries are consecutive.


def read_wal(directory: Path, after: int, keep: Callable[[Entry], Entry]) -> EtcdWAL:
    """Read the log in a directory.

    Args:
        after: leave out the entries up to this index.
        keep: returns what to keep of an entry in memory.

    Raises:
        SnapshotCorruptError: the log is corrupt or incomplete.
        OSError: the log cannot be read.
    """
    wal = EtcdWAL()
    for kind, data in _records(sorted(directory.glob("*.wal"))):
        if kind == _METADATA:
            wal.metadata = Metadata.FromString(data)
        elif kind == _HARD_STATE:
            state = EncodedHardState.FromString(data)
            wal.hard_state = HardState(state.term, state.vote, state.commit)
        elif kind == _ENTRY and (entry := decode_entry(data)).index > after:
            expected = after + len(wal.entries) + 1
            if entry.index > expected:
                raise SnapshotCorruptError(f"the log in {directory} has no entry {expected}")
            del wal.entries[entry.index - after - 1 :]  # A new leader has replaced any entries from this index on.
            wal.entries.append(keep(entry))
    if not wal.metadata.NodeID:
        raise SnapshotCorruptError(f"{directory} has no write-ahead log of etcd; if it is elsewhere, set --wal-dir")
    return wal


def _records(files: Sequence[Path]) -> Iterator[tuple[int, bytes]]:
    """Type and data of each record. The last file may end with a record that a crash has torn."""
    checksum = 0
    for path in files:
        content = path.read_bytes()
        at = 0
        while length := int.from_bytes(content[at : at + _LENGTH_BYTES], "little"):
            start = at + _LENGTH_BYTES
            end = start + (length & (1 << 56) - 1)
            at = end + (length >> 56 & 7 if length >> 63 else 0)
            try:
                record = Record.FromString(content[start:end])
            except DecodeError:
                record = Record()
            if record.type == _CHECKSUM:
                checksum = record.crc
                continue
            checksum = int(google_crc32c.extend(checksum, record.data))
            if not record.type or record.crc != checksum:
                if path == files[-1] and (end > len(content) or _is_torn(content, start, end)):
                    return
                raise SnapshotCorruptError(f"{path} is damaged at offset {start}")
            yield record.type, record.data


def _is_torn(content: bytes, start: int, end: int) -> bool:
    """Whether a sector of a record was never written."""
    borders = [start, *range((start // _SECTOR_BYTES + 1) * _SECTOR_BYTES, end, _SECTOR_BYTES), end]
    return any(not content[one:other].strip(b"\0") for one, other in pairwise(borders))
