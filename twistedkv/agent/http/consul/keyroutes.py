"""``/v1/kv/``: Consul's reads and writes of keys."""

from __future__ import annotations

from base64 import b64encode
from dataclasses import dataclass
from functools import lru_cache
from typing import Final

import orjson

from twistedkv.agent.http.consul.exposedkeys import ExposedKeys, KeyEntry, KeyOrPrefix
from twistedkv.agent.http.consul.query import ConsulQuery, ConsulRequestError
from twistedkv.client.kv.txn import Key
from twistedkv.pb.keys import prefix_end
from twistedkv.pb.methods import TXN
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest, RangeRequest, RequestOp, TxnRequest

_CACHED_LISTS: Final = 16  # The queries that one change ends share a body.


@dataclass(frozen=True, slots=True)
class KeyAnswer:
    """The result of a read.

    Attributes:
        body: None if no key matches.
        is_raw: the body is a value, and not JSON.
    """

    index: int
    body: bytes | None
    is_raw: bool = False


@dataclass(slots=True)
class _EncodedKeys:
    index: int = 0
    body: bytes | None = None


class KeyRoutes:
    """Serves ``/v1/kv/``. The methods get the rest of the path, and raise ConsulRequestError or a KVError."""

    def __init__(self, keys: ExposedKeys) -> None:
        self._keys = keys
        self._cached = lru_cache(_CACHED_LISTS)(lambda _selection, _separator: _EncodedKeys())

    async def get(self, key: bytes, query: ConsulQuery, wait_s: float) -> KeyAnswer:
        """Read a key, the keys with a prefix, or their names. A blocking query waits up to ``wait_s`` for a change."""
        selection = _selection(key, query.has("recurse") or query.has("keys"))
        revision = await self._revision(selection, query)
        before = self._keys.index(selection)
        # A higher index than this agent's is from another agent. One that the cluster has not reached is from Consul.
        is_known = before <= query.index <= max(before, revision)
        has_timed_out = is_known and not await self._keys.until_changed(selection, wait_s)
        index = self._keys.index(selection)
        echoed = query.index if has_timed_out else index
        if selection.is_prefix:
            separator = (query.text("separator") or query.text("seperator")).encode()  # Consul accepts both.
            return KeyAnswer(echoed, self._list(selection, separator if query.has("keys") else None, index))
        for _, entry in self._keys.entries(selection):
            if query.has("raw"):
                return KeyAnswer(index, entry.value, is_raw=True)
            return KeyAnswer(index, orjson.dumps([_fields(key, entry)]))
        return KeyAnswer(echoed, None)

    async def put(self, key: bytes, query: ConsulQuery, value: bytes) -> bool:
        """Set a key, and return False if ``cas`` prevents that. As in Consul, the same value keeps its index."""
        self._keys.parts(_selection(key, False))
        target = Key(key)
        request = TxnRequest(compare=[target.value == value, target.lease == 0], failure=[target.put(value)])
        if query.has("cas"):
            is_unchanged = target.mod_revision == query.number("cas")
            request = TxnRequest(compare=[is_unchanged], success=[RequestOp(request_txn=request)])
        response = await self._keys.channel.unary(TXN, request)
        return response.succeeded or not query.has("cas")

    async def delete(self, key: bytes, query: ConsulQuery) -> bool:
        """Delete a key or the exposed keys with a prefix, and return False if ``cas`` prevents that."""
        if query.has("recurse") and query.has("cas"):
            raise ConsulRequestError("Conflicting flags: use either recurse or cas")
        request = TxnRequest()
        for _, part in self._keys.parts(_selection(key, query.has("recurse"))):
            end = prefix_end(part.key) if part.is_prefix else b""
            request.success.add(request_delete_range=DeleteRangeRequest(key=part.key, range_end=end))
        if query.has("cas"):
            request.compare.append(Key(key).mod_revision == query.number("cas"))
            request.failure.add(request_range=RangeRequest(key=key, count_only=True))
        response = await self._keys.channel.unary(TXN, request)
        return response.succeeded or not response.responses[0].response_range.count

    async def _revision(self, selection: KeyOrPrefix, query: ConsulQuery) -> int:
        """Make the mirrors as new as the query requires, and return a revision that the cluster has reached."""
        allows_stale = query.index or query.has("stale") or query.has("max_stale")
        revision = 0
        for mirror, part in self._keys.parts(selection):
            await mirror.until_readable()
            revision = max(revision, mirror.revision)
            if query.has("consistent") or not allows_stale or (query.index > revision and mirror.is_current):
                revision = await mirror.catch_up(part)
        return revision

    def _list(self, selection: KeyOrPrefix, separator: bytes | None, index: int) -> bytes | None:
        cached = self._cached(selection, separator)
        if cached.index != index:
            cached.index, cached.body = index, self._encode(selection, separator)
        return cached.body

    def _encode(self, selection: KeyOrPrefix, separator: bytes | None) -> bytes | None:
        """Encode the keys with a prefix, or only their names if there is a ``separator``, which may be empty."""
        entries = self._keys.entries(selection)
        if separator is None:
            return orjson.dumps([_fields(key, entry) for key, entry in entries]) if entries else None
        names = dict.fromkeys(_folded(key, len(selection.key), separator) for key, _ in entries)
        return orjson.dumps(list(names)) if names or not selection.key else None


def _selection(key: bytes, is_prefix: bool) -> KeyOrPrefix:
    if not (key or is_prefix):
        raise ConsulRequestError("Missing key name")
    return KeyOrPrefix(key, is_prefix)


def _folded(key: bytes, start: int, separator: bytes) -> str:
    """The key up to and including the first separator from ``start`` on."""
    position = key.find(separator, start) if separator else -1
    return (key if position < 0 else key[: position + len(separator)]).decode(errors="replace")


def _fields(key: bytes, entry: KeyEntry) -> dict[str, object]:
    return {
        "LockIndex": 0,
        "Key": key.decode(errors="replace"),
        "Flags": 0,
        "Value": b64encode(entry.value).decode() or None,
        "CreateIndex": entry.create_revision,
        "ModifyIndex": entry.mod_revision,
    }
