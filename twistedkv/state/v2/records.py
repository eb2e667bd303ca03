"""The format of the v2 store's records in the database.

- ``Bucket.DIRECTORY`` has a record for each node. The key is the path, or ``#`` and the path's SHA-256 if the path is
  too long for a database index. :mod:`twistedkv.storage.columns` has the layout of the record.
- ``Bucket.DIRECTORY_EVENTS`` has the recent events. The events of one write form one or more records, the *chunks*. The
  key of a chunk is the index of its first event, in 20 digits. It is deleted when its last event leaves the history.
- ``directory_index`` in ``Bucket.META`` is the store's index, in decimal. Databases from before these records lack it.

Invalid UTF-8 is preserved.
"""

import struct
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from hashlib import sha256
from itertools import islice
from struct import Struct
from typing import Final

from twistedkv.scheduling.slices import drained
from twistedkv.state.cluster.members import Membership
from twistedkv.state.v2.clusternodes import create_nodes
from twistedkv.state.v2.events import PERMANENT, NodeView, V2Action, V2Event
from twistedkv.state.v2.history import HistoryChunk, V2History
from twistedkv.state.v2.nodes import V2Node
from twistedkv.state.v2.tree import CLUSTER, KEYS, V2Store
from twistedkv.state.v2.watch import V2Hub
from twistedkv.storage.backend import Bucket
from twistedkv.storage.columns import NODE
from twistedkv.storage.mvcc.cleared import MAX_KEY_BYTES

META_DIRECTORY_INDEX: Final = b"directory_index"

# Changes are encoded before they are due when they reach one of these limits. Each stands for about 30 ms of encoding.
MAX_CHANGED_NODES: Final = 10_000
MAX_CHANGED_BYTES: Final = 16 << 20

_IN_A_NEW_TREE: Final = ("/", CLUSTER, KEYS)
# A chunk of several events has at most this fraction of the history's limit. So the events that have left the history,
# and are still in its first chunk, take no more than that.
_CHUNKS_IN_FULL_HISTORY: Final = 8
_SHOWN: Final = 200  # An error message shows this many bytes of a key.

# An event: action, flags (see _encode_event), lengths of key, value and previous value, then modified, created and
# expires_ns of the node and of the previous node; then the three strings.
_EVENT: Final = Struct(">BBIIIQQqQQq")
_NOTHING: Final = NodeView("", None, False, PERMANENT, (), 0, 0)
_ACTIONS: Final = tuple(V2Action)
_CODES: Final = {action: code for code, action in enumerate(_ACTIONS)}

Record = Callable[[Bucket, bytes, bytes | None], None]
"""Adds a record to the next write of the database; the value None deletes it."""


def load_or_create(
    nodes: Mapping[bytes, bytes],
    events: Mapping[bytes, bytes],
    index: bytes | None,
    membership: Membership,
    cluster_version: str,
    *,
    consume: bool = False,
) -> V2Store:
    """Load the store from a database. An older database has none; then create a store with the cluster's own nodes.

    Args:
        nodes, events: the records of ``Bucket.DIRECTORY`` and ``Bucket.DIRECTORY_EVENTS``.
        index: the record ``directory_index`` of ``Bucket.META``; None if there is none.
        consume: empty these two dictionaries while loading, so that the data is not in memory twice.

    Raises:
        ValueError: the records are corrupt; the message has one line.
    """
    if index is not None:
        return load_store(nodes, events, _decimal(index), consume=consume)
    if nodes or events:
        raise ValueError("the v2 store has nodes but no index")
    store = V2Store(V2Hub())
    create_nodes(store, membership, cluster_version)
    return store


def load_store(
    nodes: Mapping[bytes, bytes], events: Mapping[bytes, bytes], index: int, *, consume: bool = False
) -> V2Store:
    """Load a store from its records, like :func:`load_or_create`. Nothing in it is marked as changed."""
    if not (consume and isinstance(nodes, dict) and isinstance(events, dict)):
        nodes, events = dict(nodes), dict(events)
    store = V2Store(V2Hub(_load_history(events, index)))
    # The nodes are not sorted, because a long sort on the storage thread would stall the reactor.
    by_depth = defaultdict(list)
    for key in drained(list(nodes)):
        node = _decode_node(key, nodes.pop(key))
        by_depth[node[0].count("/")].append(node)
    nodes.clear()  # This frees its table.
    for depth in sorted(by_depth):  # Every directory comes before its content.
        for path, value, created, modified, expires_ns in drained(by_depth[depth]):
            if modified > index:
                shown = path[:_SHOWN]
                raise ValueError(f"the node {shown!r} was modified at {modified}, and the v2 store is at {index}")
            store.load(path, value, created, modified, expires_ns)
    store.index = index
    return store


def records_of(store: V2Store) -> Iterator[tuple[Bucket, bytes, bytes]]:
    """All records of a store except its index, for an empty database. Do not change the store while iterating."""
    for node in store.nodes():
        if node.modified or node.path not in _IN_A_NEW_TREE:
            yield Bucket.DIRECTORY, *_encode_node(node)
    history = store.hub.history
    for first, record in _event_records(history.events, _max_chunk_bytes(history)):
        yield Bucket.DIRECTORY_EVENTS, _events_key(first), record


def count_changes(store: V2Store) -> int:
    """Approximate number of records that :func:`record_changes` will write; 0 if there are none."""
    if store.is_changing:
        return 0
    history = store.hub.history
    has_chunks_to_change = history.fresh > 0 or _is_first_chunk_obsolete(history) or _is_first_chunk_wasteful(history)
    return len(store.changed) + int(has_chunks_to_change)


def record_changes(store: V2Store, record: Record) -> None:
    """Call ``record`` for each record that has changed since the last time.

    Nodes and events are encoded here, not when they change, so a node that changes a thousand times between two writes
    is encoded once.
    """
    if not count_changes(store):
        return
    _record_nodes(store, record)
    _record_events(store.hub.history, record)
    record(Bucket.META, META_DIRECTORY_INDEX, b"%d" % store.index)


def _record_events(history: V2History, record: Record) -> None:
    """Write the fresh events, and delete those that have left the history."""
    fresh = islice(history.events, len(history.events) - history.fresh, None)
    history.chunks.extend(_write_chunks(history, fresh, record))
    history.mark_recorded()
    while _is_first_chunk_obsolete(history):
        _delete_first_chunk(history, record)
    if _is_first_chunk_wasteful(history):
        _delete_first_chunk(history, record)
        end = history.chunks[0].first if history.chunks else history.last + 1
        remaining = islice(history.events, end - history.first)
        history.chunks.extendleft(reversed(_write_chunks(history, remaining, record)))


def _is_first_chunk_obsolete(history: V2History) -> bool:
    """Whether all events of the first chunk have left the history."""
    return len(history.chunks) > 1 and history.chunks[1].first <= history.first


def _is_first_chunk_wasteful(history: V2History) -> bool:
    """Whether the first chunk has events that have left the history, and was written with a higher limit or none."""
    if not history.chunks:
        return False
    chunk = history.chunks[0]
    return chunk.first < history.first and chunk.size_bytes > _max_chunk_bytes(history)


def _write_chunks(history: V2History, events: Iterable[V2Event], record: Record) -> list[HistoryChunk]:
    chunks = []
    for first, encoded in _event_records(events, _max_chunk_bytes(history)):
        record(Bucket.DIRECTORY_EVENTS, _events_key(first), encoded)
        history.stored_bytes += len(encoded)
        chunks.append(HistoryChunk(first, len(encoded)))
    return chunks


def _delete_first_chunk(history: V2History, record: Record) -> None:
    chunk = history.chunks.popleft()
    history.stored_bytes -= chunk.size_bytes
    record(Bucket.DIRECTORY_EVENTS, _events_key(chunk.first), None)


def _max_chunk_bytes(history: V2History) -> int:
    return history.limit_bytes // _CHUNKS_IN_FULL_HISTORY


def _record_nodes(store: V2Store, record: Record) -> None:
    bucket = Bucket.DIRECTORY
    for path in store.changed:
        node = store.node(path)
        key, value = (node_key(path), None) if node is None else _encode_node(node)
        record(bucket, key, value)
    store.changed.clear()


def record_if_many(store: V2Store, record: Record) -> None:
    """Record changes early, so that they do not pile up for one long turn while the database is slow."""
    if store.hub.history.fresh_bytes > MAX_CHANGED_BYTES:
        record_changes(store, record)
    elif len(store.changed) > MAX_CHANGED_NODES:
        _record_nodes(store, record)


def node_key(path: str) -> bytes:
    """The key of a node's record."""
    key = path.encode("utf-8", "surrogateescape")
    return key if len(key) <= MAX_KEY_BYTES else b"#" + sha256(key).hexdigest().encode()


def _encode_node(node: V2Node) -> tuple[bytes, bytes]:
    """Returns the key and the record."""
    key, path = node.path.encode("utf-8", "surrogateescape"), b""
    if len(key) > MAX_KEY_BYTES:
        key, path = node_key(node.path), key
    head = NODE.pack(node.children is not None, node.created, node.modified, node.expires_ns, len(path))
    return key, head + path + node.value.encode("utf-8", "surrogateescape")


def _decode_node(key: bytes, record: bytes) -> tuple[str, str | None, int, int, int]:
    """Returns path, value (None for a directory), created, modified and expires_ns."""
    try:
        is_dir, created, modified, expires_ns, size = NODE.unpack_from(record)
    except struct.error as error:
        raise _corrupt(key, "is too short") from error
    end = NODE.size + size
    path = (record[NODE.size : end] or key).decode("utf-8", "surrogateescape")
    if is_dir > 1 or len(record) < end or (is_dir and len(record) > end) or (size and node_key(path) != key):
        raise _corrupt(key, "is inconsistent")
    value = None if is_dir else record[end:].decode("utf-8", "surrogateescape")
    return path, value, created, modified, expires_ns


def _events_key(first: int) -> bytes:
    return b"%020d" % first


def _event_records(events: Iterable[V2Event], max_bytes: int) -> Iterator[tuple[int, bytes]]:
    """Encode events into chunks; yields the index of each chunk's first event, and its record.

    Args:
        max_bytes: the size limit of a chunk. Only a chunk with a single event may be larger.
    """
    parts: list[bytes] = []
    first = size = 0
    for event in events:
        encoded = _encode_event(event)
        if parts and size + len(encoded) > max_bytes:
            yield first, b"".join(parts)
            parts = []
        if not parts:
            first = event.index
            size = 0
        parts.append(encoded)
        size += len(encoded)
    if parts:
        yield first, b"".join(parts)


def _load_history(records: dict[bytes, bytes], index: int) -> V2History:
    """Load the history from its chunks, and remove them from ``records``.

    Earlier releases stored a thousand events of any size. Events beyond the limit are dropped while they are read.
    """
    keys = sorted(records)
    chunks = [HistoryChunk(_decimal(key), len(records[key])) for key in keys]
    history = V2History(_stored_events(keys, records), chunks)
    if history.events and history.last != index:
        raise ValueError(f"the last event of the v2 store is {history.last}, and the store is at {index}")
    return history


def _stored_events(keys: Iterable[bytes], records: dict[bytes, bytes]) -> Iterator[V2Event]:
    """Decode chunks, and check that their events are consecutive."""
    last = 0
    for key in keys:
        wanted = _decimal(key)
        if last and wanted != last + 1:
            raise _corrupt(key, f"does not follow event {last}")
        for event in _decode_events(key, records.pop(key)):
            if event.index != wanted:
                raise _corrupt(key, f"has event {event.index} instead of {wanted}")
            yield event
            last = wanted
            wanted += 1


def _encode_event(event: V2Event) -> bytes:
    node, previous = event.node, event.previous or _NOTHING
    texts = [text.encode("utf-8", "surrogateescape") for text in (node.key, node.value or "", previous.value or "")]
    numbers = [number for view in (node, previous) for number in (view.modified, view.created, view.expires_ns)]
    bits = (
        event.refresh
        | node.is_dir << 1
        | (node.value is not None) << 2
        | (event.previous is not None) << 3
        | previous.is_dir << 4
        | (previous.value is not None) << 5
    )
    head = _EVENT.pack(_CODES[event.action], bits, *map(len, texts), *numbers)
    return b"".join((head, *texts))


def _decode_events(key: bytes, record: bytes) -> Iterator[V2Event]:
    position = 0
    while position < len(record):
        try:
            code, flags, *numbers = _EVENT.unpack_from(record, position)
        except struct.error as error:
            raise _corrupt(key, "ends in the middle of an event") from error
        texts = []
        position += _EVENT.size
        for size in numbers[:3]:
            texts.append(record[position : position + size].decode("utf-8", "surrogateescape"))
            position += size
        if code >= len(_ACTIONS) or position > len(record):
            raise _corrupt(key, "ends in the middle of an event")
        path, value, before = texts
        refresh, is_dir, has_value, has_previous, was_dir, had_value = (bool(flags >> bit & 1) for bit in range(6))
        modified, created, expires_ns = numbers[3:6]
        node = NodeView(path, value if has_value else None, is_dir, expires_ns, (), modified, created)
        modified, created, expires_ns = numbers[6:]
        previous = NodeView(path, before if had_value else None, was_dir, expires_ns, (), modified, created)
        yield V2Event(_ACTIONS[code], node, previous if has_previous else None, node.modified, refresh)


def _decimal(text: bytes) -> int:
    if not text.isdigit() or len(text) > 20:
        raise ValueError(f"{text[:_SHOWN]!r} is not an index of the v2 store")
    return int(text)


def _corrupt(key: bytes, what: str) -> ValueError:
    return ValueError(f"the record {key[:_SHOWN]!r} of the v2 store {what}")
