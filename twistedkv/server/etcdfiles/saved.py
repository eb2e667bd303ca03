"""Checks files written by ``etcdctl snapshot save``: an etcd database followed by its SHA-256.

Sources: etcd ``etcdutl/snapshot/v3_snapshot.go``, ``etcdutl/etcdutl/hashkv_command.go``.
"""

import hashlib
import os
from collections.abc import Callable
from pathlib import Path
from typing import Final, NamedTuple

import google_crc32c

from twistedkv.errors import CompactedError, FutureRevisionError
from twistedkv.server.etcdfiles.database import KEYS, EtcdFile, SnapshotCorruptError, parse_rows
from twistedkv.storage.backend import main_of
from twistedkv.storage.encryption.scratch import open_content
from twistedkv.storage.mvcc.encoding import interleaved
from twistedkv.storage.mvcc.hashkv import hash_rows

OnProgress = Callable[[int, int], None]  # It is called with the bytes done so far, and the total.

_DIGEST_BYTES: Final = 32
_PART_BYTES: Final = 1 << 20
_SECTOR_BYTES: Final = 512  # The size of a database is a multiple of this.


class SnapshotStatus(NamedTuple):
    """The result of ``snapshot status``."""

    hash: int  # The CRC-32C of the names of all buckets, their keys and values.
    revision: int
    keys: int  # The number of keys that exist at this revision.
    size_bytes: int
    version: str  # The version of the schema. It is empty before etcd 3.6.


class HashKV(NamedTuple):
    """A hash of the keys' history; see :mod:`twistedkv.storage.mvcc.hashkv`."""

    hash: int
    revision: int
    compacted: int


def verify_checksum(path: Path, progress: OnProgress) -> None:
    """Compare a file with the checksum at its end.

    Raises:
        SnapshotCorruptError: they differ, or the file has no checksum.
        OSError: the file cannot be read.
    """
    with open_content(path) as file:
        total = file.seek(0, os.SEEK_END) - _DIGEST_BYTES
    if total % _SECTOR_BYTES:
        raise SnapshotCorruptError(
            "snapshot missing hash but --skip-hash-check=false; a file from a data directory has none"
        )
    digest = hashlib.sha256()
    with open_content(path) as file:
        file.seek(0)  # On some systems, a path in /dev/fd shares its position.
        done = 0
        while part := file.read(min(total - done, _PART_BYTES)):
            digest.update(part)
            done += len(part)
            progress(done, total)
        expected = file.read()
    if digest.digest() != expected:
        difference = f"expected sha256 {expected.hex()}, got {digest.hexdigest()}"
        raise SnapshotCorruptError(f"{difference}; the file is damaged, so use another backup")


def snapshot_status(file: EtcdFile, progress: OnProgress) -> SnapshotStatus:
    """Read a whole database for its status. Needs memory for all keys, but not for their values.

    Raises:
        SnapshotCorruptError: it is corrupt.
    """
    crc, revision, done = 0, 0, 0
    live: set[bytes] = set()
    for name in file.buckets:
        crc = google_crc32c.extend(crc, name.encode("latin-1"))
        for keys, values in file.leaves(name):
            content = b"".join(interleaved(keys, values))
            crc = google_crc32c.extend(crc, content)
            for row in parse_rows(keys, values) if name == KEYS else ():
                revision = main_of(row.revision)
                (live.discard if row.tombstone else live.add)(row.key)
            done += len(content)
            progress(done, file.size_bytes)
    return SnapshotStatus(int(crc), revision, len(live), file.size_bytes, file.storage_version)


def revision_of(file: EtcdFile) -> int:
    """The last revision of a database."""
    return max(1, file.compacted, *(int.from_bytes(keys[-1][:8], "big") for keys, _ in file.leaves(KEYS)))


def hash_kv_of(file: EtcdFile, revision: int = 0) -> HashKV:
    """The hash at ``revision``; 0 means the last one.

    Raises:
        CompactedError, FutureRevisionError: the file does not have this revision.
        SnapshotCorruptError: the file is corrupt.
    """
    current = revision_of(file)
    if revision > current:
        raise FutureRevisionError
    if 0 < revision < file.compacted:
        raise CompactedError
    revision = revision or current
    return HashKV(hash_rows(file.rows, revision, file.compacted), revision, file.compacted)
