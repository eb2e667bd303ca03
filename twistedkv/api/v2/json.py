"""Encodes events and errors of the v2 API like Go's ``encoding/json``.

Empty fields are omitted: the root has no ``key``, a directory no ``value``, and a node no ``ttl`` if that is 0. Keys
are written without the prefix ``/1`` that they have in the store. Each byte of invalid UTF-8 becomes ``\\ufffd``.

The code is not recursive, because directories may be nested deeper than Python's recursion limit.

Sources: etcd 3.5 ``server/etcdserver/api/v2store/{event,node_extern,node}.go``, ``v2error/error.go``; Go's
``encoding/json/encode.go``.
"""

from collections.abc import Iterable, Iterator
from itertools import groupby
from typing import Any, Final

import orjson

from twistedkv.gocompat.jsontext import go_object, go_string, timestamp
from twistedkv.state.v2.errors import V2Error
from twistedkv.state.v2.events import NodeView, V2Action, V2Event

KEYS_PREFIX: Final = "/1"  # In the store, all keys of clients have this prefix.

_NS: Final = 1_000_000_000  # Nanoseconds per second.
_MARK: Final = orjson.Fragment(b"\0")  # A placeholder for child nodes. Encoded text never contains this byte.
_CHILDREN: Final = b',"nodes":\0'


def event_json(event: V2Event, now_ns: int) -> bytes:
    """Encode an event without child nodes, with a newline at the end.

    Args:
        now_ns: the current time since 1970, for computing TTLs.
    """
    node, previous = event.node, event.previous
    members = {"action": event.action, "node": _members(node, now_ns)}
    if previous is not None:
        # etcd encodes an expiry when the key expires; here this may happen much later.
        then_ns = previous.expires_ns if event.action is V2Action.EXPIRE else now_ns
        members["prevNode"] = _members(previous, then_ns)
    return go_object(members) + b"\n"


def listing_json(slices: Iterable[list[tuple[int, NodeView]] | None], now_ns: int) -> Iterator[bytes]:
    """Encode the result of reading a directory, with a newline at the end. Yields a part for each slice.

    Args:
        slices: see :meth:`twistedkv.state.v2.nodes.V2Listing.slices`.
    """
    pieces = [b'{"action":"get","node":']
    ends: list[bytes] = []  # The text that closes each open directory.
    last_depth = 0
    for found in slices:
        for (depth, directory), run in groupby(found or (), _run_of):
            while len(ends) > depth:
                pieces.append(ends.pop())
            if depth > last_depth:  # This is the first child. An empty directory has no field "nodes".
                pieces.append(b',"nodes":[')
                ends[-1] = b"]" + ends[-1]
            elif depth:
                pieces.append(b",")
            last_depth = depth
            encoded = go_object({"": [_members(view, now_ns, view.is_dir) for _, view in run]})[len('{"":[') : -2]
            if directory:
                encoded, _, end = encoded.partition(_CHILDREN)
                ends.append(end)
            pieces.append(encoded)
        yield b"".join(pieces)
        pieces = []
    yield b"".join(reversed(ends)) + b"}\n"


def without_value(action: V2Action) -> bytes:
    """Encode an event with only its action (``noValueOnSuccess``), with a newline at the end."""
    return f'{{"action":"{action}"}}\n'.encode("ascii")


def error_json(error: V2Error) -> bytes:
    """Encode an error, with a newline at the end."""
    cause = error.cause.removeprefix(KEYS_PREFIX)
    shown = f',"cause":{go_string(cause)}' if cause else ""
    message = go_string(error.code.message)
    return f'{{"errorCode":{error.code.number},"message":{message}{shown},"index":{error.index}}}\n'.encode()


def _run_of(listed: tuple[int, NodeView]) -> tuple[int, str]:
    """The key by which listed nodes are grouped: neighbouring files share one, and each directory has its own.

    Each group is encoded by one call.
    """
    depth, view = listed
    return depth, view.key if view.is_dir else ""


def _members(view: NodeView, now_ns: int, marked: bool = False) -> dict[str, Any]:
    """The JSON members of a node; if ``marked``, with a mark in place of its child nodes."""
    key, value, is_dir, expires_ns, _, modified, created = view
    if value is not None and not expires_ns:  # This is the usual case.
        return {"key": key[2:], "value": value, "modifiedIndex": modified, "createdIndex": created}
    members: dict[str, Any] = {"key": key[2:]} if len(key) > 2 else {}
    if value is not None:
        members["value"] = value
    if is_dir:
        members["dir"] = True
    if expires_ns:
        members["expiration"] = timestamp(expires_ns)
        ttl_s = -((now_ns - expires_ns) // _NS)  # The TTL is rounded up.
        if ttl_s:
            members["ttl"] = ttl_s
    if marked:
        members["nodes"] = _MARK
    if modified:
        members["modifiedIndex"] = modified
    if created:
        members["createdIndex"] = created
    return members
