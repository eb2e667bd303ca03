"""Applies the log entries that remove very many nodes of the v2 store in slices.

These are a recursive delete, and a SYNC that expires many nodes or a large directory. Readers do not wait. For them a
directory is gone from the first slice on, and each expiry is a change with an index of its own, so they always see the
tree of one index. The database gets all records of the entry in one batch, after the last slice. It can delete
those of a large directory by their prefix.
"""

from collections.abc import Iterable, Iterator, MutableMapping
from typing import Any, Final

from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.scheduling.slices import SliceSize, Steps
from twistedkv.state.v2.events import V2Event
from twistedkv.state.v2.records import node_key, record_changes
from twistedkv.state.v2.requests import ValueSet, text_of
from twistedkv.state.v2.tree import V2Store
from twistedkv.storage.backend import Bucket
from twistedkv.storage.mvcc.cleared import ClearedPrefix, RecordKey
from twistedkv.storage.mvcc.store import Store

_SHARDS: Final = 256


def is_large(request: Request | ValueSet, tree: V2Store, size: SliceSize) -> bool:
    """Whether a request removes more nodes than one slice may. Such a request is never refused."""
    if isinstance(request, ValueSet):
        return False
    if request.Method == "SYNC":
        return tree.expires_more_than(size.items, request.Time)
    if request.Method != "DELETE" or not request.Recursive or request.PrevIndex or request.PrevValue:
        return False
    return tree.deletes_more_than(size.items, text_of(request.Path))


def apply_in_slices(request: Request, tree: V2Store, store: Store, size: SliceSize) -> Steps[V2Event | None]:
    """Apply a request that :func:`is_large`; returns its event, or None for SYNC.

    No other entry may be applied meanwhile. If the steps are closed early, no later change of ``tree`` is recorded.

    Args:
        store: the MVCC store, which collects the batch for the database.
    """
    record_changes(tree, store.record)  # A batch that is taken meanwhile must contain all earlier entries.
    tree.is_changing = True
    event = None
    if request.Method == "SYNC":
        removal = tree.expire_one_by_one(request.Time)
    else:
        event, removal = tree.delete_one_by_one(text_of(request.Path))
    records = _Removals(store.trash)
    cleared: list[ClearedPrefix] = []
    keys: list[bytes] = []  # The keys of the current slice.
    path_bytes = all_bytes = 0
    for path in removal:
        keys.append(node_key(path))
        path_bytes += len(path)
        if len(keys) >= size.items or path_bytes >= size.bytes:
            cleared += _divide(keys, tree.removed_prefix, records)
            keys, path_bytes, all_bytes = [], 0, all_bytes + path_bytes
            yield
            yield from tree.hub.deliver_postponed()
    records.add(keys)
    tree.is_changing = False
    store.clear_records(cleared)
    store.record_all(records, all_bytes + path_bytes)
    record_changes(tree, store.record)
    return event


def _divide(keys: list[bytes], directory: str, others: _Removals) -> list[ClearedPrefix]:
    """Return the keys that the prefix of a removed directory covers, if any. Adds the rest to ``others``.

    The rest are the hashes of long paths, the directory itself, and nodes that have expired before it.
    """
    prefix = directory.encode("utf-8", "surrogateescape")
    covered = [key for key in keys if key.startswith(prefix)]
    if len(covered) < len(keys):
        others.add(key for key in keys if not key.startswith(prefix))
    return [ClearedPrefix(prefix, covered)] if covered else []


class _Removals(MutableMapping[RecordKey, bytes | None]):
    """The records of a batch that deletes very many single nodes. A dict would need one long call each time it grows.

    Args:
        trash: gets the keys when the batch is dropped, because freeing them all at once takes too long.
    """

    def __init__(self, trash: list[Any]) -> None:
        self._trash = trash
        self._removed = [set[bytes]() for _ in range(_SHARDS)]  # The keys in Bucket.DIRECTORY, sharded by their hash.
        self._others: dict[RecordKey, bytes | None] = {}

    def __del__(self) -> None:
        self._trash.extend(filter(None, self._removed))

    def add(self, keys: Iterable[bytes]) -> None:
        """Delete the records of nodes. Call this before any other method."""
        for key in keys:
            self._shard(key).add(key)

    def __getitem__(self, record_key: RecordKey) -> bytes | None:
        bucket, key = record_key
        return None if bucket is Bucket.DIRECTORY and key in self._shard(key) else self._others[record_key]

    def __setitem__(self, record_key: RecordKey, value: bytes | None) -> None:
        bucket, key = record_key
        if bucket is Bucket.DIRECTORY:
            self._shard(key).discard(key)
        self._others[record_key] = value

    def __delitem__(self, record_key: RecordKey) -> None:
        self[record_key] = self[record_key]
        del self._others[record_key]

    def __iter__(self) -> Iterator[RecordKey]:
        yield from self._others
        yield from ((Bucket.DIRECTORY, key) for shard in self._removed for key in shard)

    def __len__(self) -> int:
        return len(self._others) + sum(map(len, self._removed))

    def _shard(self, key: bytes) -> set[bytes]:
        return self._removed[(hash(key) >> 32) % _SHARDS]  # The sets themselves use the low bits.
