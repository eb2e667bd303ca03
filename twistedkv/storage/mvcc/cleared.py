"""The records of a batch in which all records with a certain prefix are deleted, such as those of a v2 directory.

An SQL database deletes them by one statement. To any other backend they look like records that are deleted one by one.
"""

from collections.abc import Iterator, Mapping, MutableMapping, Sequence
from itertools import chain
from typing import Any, Final, NamedTuple

from twistedkv.storage.backend import Bucket

BUCKET: Final = Bucket.DIRECTORY  # This is the only large bucket.
# The maximum length of a record's key in that bucket. PostgreSQL's b-tree takes 2,704 bytes.
MAX_KEY_BYTES: Final = 1000

type RecordKey = tuple[Bucket, bytes]
"""The bucket of a record, and its key in that bucket."""


class ClearedPrefix(NamedTuple):
    """A prefix in :data:`BUCKET` whose records are all deleted, and some of their keys."""

    prefix: bytes
    keys: list[bytes]


def record_keys_within(records: Mapping[RecordKey, object], cleared: Sequence[ClearedPrefix]) -> list[RecordKey]:
    """The buckets and keys of the records that have one of the prefixes."""
    prefixes = _prefixes(cleared)
    return [(bucket, key) for bucket, key in records if bucket is BUCKET and key.startswith(prefixes)]


class ClearingRecords(MutableMapping[RecordKey, bytes | None]):
    """Deletes all records with one of the ``prefixes``, and then writes or deletes the ``others``.

    Args:
        cleared: has each stored key with one of the prefixes once, unless that key is among ``others``.
        trash: gets the keys when the batch is dropped, because freeing them all at once takes too long.
    """

    def __init__(
        self, others: MutableMapping[RecordKey, bytes | None], cleared: Sequence[ClearedPrefix], trash: list[Any]
    ) -> None:
        self.others = others
        self.prefixes = _prefixes(cleared)
        self._cleared = cleared
        self._trash = trash

    def __del__(self) -> None:
        self._trash.extend(self._cleared)

    def __getitem__(self, record_key: RecordKey) -> bytes | None:
        bucket, key = record_key
        if bucket is BUCKET and key.startswith(self.prefixes):
            return self.others.get(record_key)
        return self.others[record_key]

    def __setitem__(self, record_key: RecordKey, value: bytes | None) -> None:
        self.others[record_key] = value

    def __delitem__(self, record_key: RecordKey) -> None:
        del self.others[record_key]

    def __iter__(self) -> Iterator[RecordKey]:
        deleted = ((BUCKET, key) for cleared in self._cleared for key in cleared.keys)
        return chain(self.others, (record_key for record_key in deleted if record_key not in self.others))

    def __len__(self) -> int:
        return sum(1 for _ in self)

    def __bool__(self) -> bool:
        return True


def _prefixes(cleared: Sequence[ClearedPrefix]) -> tuple[bytes, ...]:
    return tuple(sorted({entry.prefix for entry in cleared}))
