"""The v2 store as JSON, in etcd's format. Every snapshot that members send each other contains it.

The JSON has the tree of nodes, the recent events in a ring buffer, the index and the request counters. We read
the output of every etcd 3.x, and write what etcd 3.5 would write for the same store. etcd cannot decode more than 5,000
levels of directories; here there is no limit.

Nodes in events have a remaining TTL, which is computed when the JSON is written. Counters are written but not read.

This runs on the storage thread. It avoids long calls into C, during which the reactor cannot get the interpreter lock.

Invalid UTF-8 is preserved between our own members (see :mod:`twistedkv.gocompat.jsontext`). etcd writes U+FFFD instead,
so of two children whose names differ only in such bytes, one is lost.

Sources: etcd ``server/etcdserver/api/v2store/{store,node,node_extern,event,event_queue,event_history}.go``; Go 1.16
``time/format.go``, RFC3339Nano; snapshots written by etcd 3.5.
"""

import re
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta
from io import BytesIO
from itertools import chain
from typing import Any, Final, NamedTuple

from twistedkv.gocompat.jsontext import loads, quoted, timestamp
from twistedkv.state.v2.clusternodes import StoredCluster, read_cluster
from twistedkv.state.v2.events import PERMANENT, NodeView, V2Action, V2Event
from twistedkv.state.v2.history import CAPACITY, V2History
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub

_NO_END: Final = "0001-01-01T00:00:00Z"
_FORMAT: Final = 2  # v2store/store.go, defaultVersion
_SECOND_NS: Final = 1_000_000_000
_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_TIME: Final = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?(Z|[+-]\d\d:\d\d)", re.ASCII)
_NO_BYTE: Final = re.compile("[\ud800-\udc7f\udd00-\udfff]")  # Matches surrogates that do not stand for a byte.
_MAX_INDEX: Final = (1 << 64) - 1
_SHOWN: Final = 200  # An error message shows this many characters of bad input.


class DecodedStore(NamedTuple):
    """A v2 store that :func:`decode` has read from JSON."""

    cluster: StoredCluster
    store: V2Store


def encode(store: V2Store, now_ns: int = 0) -> bytes:
    """Encode a store as JSON, with children sorted by name.

    Args:
        now_ns: the Unix time for computing the remaining TTLs of nodes in events; 0 leaves them out.
    """
    history = store.hub.history
    size = len(history.events)
    slots = chain((_event(event, now_ns) for event in history.events), ["null"] * (CAPACITY - size))
    counts = ",".join(f'"{name}":{count}' for name, count in store.counters.counts.items())
    end = (
        f'],"Size":{size},"Front":0,"Back":{size % CAPACITY},"Capacity":{CAPACITY}}},'
        f'"StartIndex":{history.first},"LastIndex":{history.last}}}}},'
        f'"CurrentIndex":{store.index},"Stats":{{{counts},"watchers":0}},"CurrentVersion":{_FORMAT}}}'
    )
    queue = [',"WatcherHub":{"EventHistory":{"Queue":{"Events":[', next(slots)]
    text = BytesIO()  # Joining the pieces would take twice the memory.
    for piece in chain(['{"Root":'], _tree(store), queue, (f",{slot}" for slot in slots), [end]):
        text.write(piece.encode())
    return text.getvalue()


def decode(text: bytes) -> DecodedStore:
    """Decode a store written by any member.

    Raises:
        ValueError: the text is malformed; the message has one line.
    """
    try:
        fields = loads(text.decode())
    except ValueError as error:
        raise ValueError(f"it is not JSON: {error}") from error
    root = _field(fields, "Root")
    if root is None:
        raise ValueError("it has no root")
    index = _index(fields, "CurrentIndex")
    store = V2Store(V2Hub(V2History(_events(_field(fields, "WatcherHub"), index))))
    for path, node in _walk(root):
        is_file = _field(node, "Children") is None
        modified = _index(node, "ModifiedIndex")
        if modified > index:
            raise ValueError(f"the node {path[:_SHOWN]!r} was modified at {modified}, and the store is at {index}")
        value = _value(node) if is_file else None
        end = node.get("ExpireTime", _NO_END)
        store.load(path, value, _index(node, "CreatedIndex"), modified, PERMANENT if end == _NO_END else _ns(end))
    store.index = index
    return DecodedStore(read_cluster(store), store)


def _tree(store: V2Store) -> Iterator[str]:
    """Yields the JSON of the root and everything below it, in pieces."""
    above: list[str] = []  # The directories whose JSON is not yet closed.
    separator = ""  # The text to write before the next child.
    for node in store.nodes():
        path = node.path
        if path != "/":
            slash = path.rfind("/")
            parent = path[:slash] or "/"
            while above[-1] != parent:
                above.pop()
                yield "}}"
                separator = ","
            yield f"{separator}{quoted(path[slash + 1 :])}:"
        end = timestamp(node.expires_ns) if node.expires_ns else _NO_END
        indexes = f'"CreatedIndex":{node.created},"ModifiedIndex":{node.modified}'
        head = f'{{"Path":{quoted(path)},{indexes},"ExpireTime":"{end}"'
        if node.children is None:
            yield f'{head},"Value":{quoted(node.value)},"Children":null}}'
            separator = ","
        else:
            yield f'{head},"Value":"","Children":{{'
            above.append(path)
            separator = ""
    yield "}}" * len(above)


def _event(event: V2Event, now_ns: int) -> str:
    previous = "" if event.previous is None else f',"prevNode":{_view(event.previous, now_ns)}'
    refresh = ',"refresh":true' if event.refresh else ""
    return f'{{"action":"{event.action}","node":{_view(event.node, now_ns)}{previous}{refresh}}}'


def _view(node: NodeView, now_ns: int) -> str:
    """A node in an event; like Go, leaves out fields that are zero."""
    fields = [f'"key":{quoted(node.key)}']
    if node.value is not None:
        fields.append(f'"value":{quoted(node.value)}')
    if node.is_dir:
        fields.append('"dir":true')
    if node.expires_ns:
        fields.append(f'"expiration":"{timestamp(node.expires_ns)}"')
        ttl_s = -((now_ns - node.expires_ns) // _SECOND_NS) if now_ns else 0
        if ttl_s:
            fields.append(f'"ttl":{ttl_s}')
    for name, index in (("modifiedIndex", node.modified), ("createdIndex", node.created)):
        if index:
            fields.append(f'"{name}":{index}')
    return f"{{{','.join(fields)}}}"


def _walk(root: object) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """All nodes with their paths, parents before children. Empties ``root``, so that they are freed one by one."""
    if _children(root, "/") is None:
        raise ValueError("the root is not a directory")
    stack: list[tuple[str, object]] = [("/", root)]
    while stack:
        path, node = stack.pop()
        children = _children(node, path)
        assert isinstance(node, dict)
        if _text(str(node.get("Path", path))) != path:
            raise ValueError(f"the node {path[:_SHOWN]!r} has another path")
        yield path, node
        if children:
            below = "/" if path == "/" else path + "/"
            while children:
                name, child = children.popitem()
                if "/" in name:
                    raise ValueError(f"{name[:_SHOWN]!r} in {path[:_SHOWN]!r} is not a name")
                stack.append((below + _text(name), child))


def _children(node: object, path: str) -> dict[str, object] | None:
    """The children of a directory; None for a file."""
    children = _field(node, "Children")
    if children is not None and not isinstance(children, dict):
        raise ValueError(f"the children of {path[:_SHOWN]!r} are not an object")
    return children


def _events(hub: object, index: int) -> list[V2Event]:
    """The last events up to ``index``, without gaps, from the ring buffer."""
    found: list[V2Event] = []
    if hub is None:
        return found
    queue = _field(_field(hub, "EventHistory"), "Queue")
    slots, capacity = _field(queue, "Events"), _index(queue, "Capacity")
    front, size = _index(queue, "Front"), _index(queue, "Size")
    if not isinstance(slots, list) or len(slots) != capacity or size > capacity or (size and front >= capacity):
        raise ValueError("the history is not a valid ring buffer")
    for number in range(size):
        event = _event_in(slots[(front + number) % capacity])
        if found and event.index != found[-1].index + 1:
            found.clear()
        found.append(event)
    return found if found and found[-1].index == index else []


def _event_in(fields: object) -> V2Event:
    try:
        action = V2Action(str(_field(fields, "action")))
    except ValueError as error:
        raise ValueError(f"an event has an unknown action: {error}") from error
    node = _view_in(_field(fields, "node"))
    assert isinstance(fields, dict)
    before = fields.get("prevNode")
    previous = None if before is None else _view_in(before)._replace(key=node.key)
    return V2Event(action, node, previous, node.modified, fields.get("refresh") is True)


def _view_in(fields: object) -> NodeView:
    key, value, end = _field(fields, "key"), _field(fields, "value"), _field(fields, "expiration")
    if not isinstance(key, str) or not key.startswith("/") or not (value is None or isinstance(value, str)):
        raise ValueError("an event has no node")
    value = None if value is None else _text(value)
    is_dir = _field(fields, "dir") is True
    expires_ns = PERMANENT if end is None else _ns(end)
    modified, created = _index(fields, "modifiedIndex"), _index(fields, "createdIndex")
    return NodeView(_text(key), value, is_dir, expires_ns, (), modified, created)


def _field(value: object, name: str) -> Any:
    if not isinstance(value, dict):
        raise ValueError(f"expected an object with {name}")
    return value.get(name)


def _index(value: object, name: str) -> int:
    """An unsigned 64-bit number; 0 if the field is missing."""
    found = _field(value, name)
    if found is None:
        return 0
    if type(found) is not int or not 0 <= found <= _MAX_INDEX:
        raise ValueError(f"{name} is not a 64-bit number: {str(found)[:_SHOWN]!r}")
    return found


def _value(node: object) -> str:
    value = _field(node, "Value")
    if not isinstance(value, str):
        raise ValueError("a file has no value")
    return _text(value)


def _text(text: str) -> str:
    """Keep surrogates that stand for invalid UTF-8, and replace all others with U+FFFD, as Go does."""
    if text.isascii():
        return text
    return _NO_BYTE.sub("\ufffd", text).encode("utf-8", "surrogateescape").decode("utf-8", "surrogateescape")


def _ns(text: object) -> int:
    """Parse an RFC 3339 time as nanoseconds since 1970."""
    match = _TIME.fullmatch(text) if isinstance(text, str) else None
    try:
        if match is None:
            raise ValueError
        seconds, fraction, zone = match.groups()
        since = datetime.fromisoformat(seconds + zone) - _EPOCH
    except ValueError:
        raise ValueError(f"{str(text)[:_SHOWN]!r} is not a time") from None
    ns = since // timedelta(seconds=1) * _SECOND_NS + int((fraction or "").ljust(9, "0"))
    if not -(1 << 63) <= ns < 1 << 63:
        raise ValueError(f"{text!r} is out of range")
    return ns
