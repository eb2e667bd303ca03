"""``/v1/kv/`` and ``/v1/txn``: Consul's reads and writes of keys."""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from http import HTTPStatus
from typing import Final

import orjson

from twistedkv.agent.http.consul.changequeue import ChangeQueue
from twistedkv.agent.http.consul.keys.exposed import ExposedKeys
from twistedkv.agent.http.consul.keys.operations import UNCOMMITTED, Draft, Operation, parse_operations
from twistedkv.agent.http.consul.keys.table import KeyOrPrefix
from twistedkv.agent.http.consul.keys.transactions import KeyTransaction
from twistedkv.agent.http.consul.query import ConsulQuery, ConsulRequestError
from twistedkv.client.kv.txn import Key
from twistedkv.pb.methods import TXN
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest, RangeRequest, RequestOp, TxnRequest, TxnResponse

_CACHED_LISTS: Final = 16  # The queries that one change ends share a body.
_PUT_VERBS: Final = {"cas": "cas", "acquire": "lock", "release": "unlock"}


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
    """Serves keys. The methods get the path below ``/v1/kv/``, and raise ConsulRequestError or a KVError."""

    def __init__(self, keys: ExposedKeys) -> None:
        self._keys = keys
        self._by_session = ChangeQueue(lambda names: names)
        self._cached = lru_cache(_CACHED_LISTS)(lambda _selection, _separator, _rewinds: _EncodedKeys())

    def must_fail_in_outage(self, key: bytes, query: ConsulQuery) -> bool:
        """Whether a read may be that of a holder, which must learn that its agent is cut off."""
        return query.has("consistent") or (not _is_stale(query) and self._keys.has_locks(_read_selection(key, query)))

    async def get(self, key: bytes, query: ConsulQuery, wait_s: float) -> KeyAnswer:
        """Read a key, the keys with a prefix, or their names. A blocking query waits up to ``wait_s`` for a change."""
        selection = _read_selection(key, query)
        revision = await self._revision(selection, query)
        before = self._keys.index(selection)
        # A higher index than this agent's is from another agent. One that the cluster has not reached is from Consul.
        is_known = before <= query.index <= max(before, revision)
        is_known = is_known and not self._keys.may_be_undone(selection, query.index)
        has_timed_out = is_known and not await self._keys.until_changed(selection, wait_s)
        if query.index and not has_timed_out and self.must_fail_in_outage(key, query):
            # A watch that lags can hide a lock for a moment, and Go's semaphore would then take its holder's place.
            for mirror, part in self._keys.parts(selection):
                await mirror.catch_up(part)
        index = self._keys.index(selection)
        echoed = query.index if has_timed_out else index
        if selection.is_prefix:
            separator = (query.text("separator") or query.text("seperator")).encode()  # Consul accepts both.
            return KeyAnswer(echoed, self._list(selection, separator if query.has("keys") else None, index))
        for _, entry in self._keys.entries(selection):
            if query.has("raw"):
                return KeyAnswer(index, entry.value, is_raw=True)
            return KeyAnswer(index, orjson.dumps([entry.fields(key)]))
        return KeyAnswer(echoed, None)

    async def put(self, key: bytes, query: ConsulQuery, value: bytes) -> bool:
        """Set, acquire or release a key, and return whether that was done. The same value keeps its index."""
        verbs = [verb for name, verb in _PUT_VERBS.items() if query.has(name)] or ["set"]
        if len(verbs) > 1:
            raise ConsulRequestError("Conflicting flags: use only one of cas, acquire and release")
        session = (query.text("acquire") or query.text("release")).lower()
        operation = Operation(verbs[0], _selection(key, False).key, value, query.flags(), _cas(query), session)
        if not operation.needs_attributes:
            target = Key(key)
            request = TxnRequest(compare=[target.value == value, target.lease == 0], failure=[target.put(value)])
            if query.has("cas"):
                is_unchanged = target.mod_revision == operation.modify_index
                request = TxnRequest(compare=[is_unchanged], success=[RequestOp(request_txn=request)])
            if (response := await self._write_plain(operation.selection, request)) is not None:
                return response.succeeded or not query.has("cas")
        return await self._write(operation)

    async def delete(self, key: bytes, query: ConsulQuery) -> bool:
        """Delete a key or the exposed keys with a prefix, and return False if ``cas`` prevents that."""
        if query.has("recurse") and query.has("cas"):
            raise ConsulRequestError("Conflicting flags: use either recurse or cas")
        selection, request = _selection(key, query.has("recurse")), TxnRequest()
        for _, part in self._keys.parts(selection):
            request.success.add(request_delete_range=DeleteRangeRequest(key=part.key, range_end=part.range_end))
        if query.has("cas"):
            request.compare.append(Key(key).mod_revision == _cas(query))
            request.failure.add(request_range=RangeRequest(key=key, count_only=True))
        if (response := await self._write_plain(selection, request)) is not None:
            return response.succeeded or not response.responses[0].response_range.count
        verb = "delete-tree" if selection.is_prefix else "delete-cas" if query.has("cas") else "delete"
        return await self._write(Operation(verb, key, modify_index=_cas(query)))

    async def transact(self, body: bytes) -> tuple[HTTPStatus, dict[str, object]]:
        """Run the transaction in the body of a request, and return the status and the JSON of the response."""
        operations = parse_operations(body)
        draft, revision = await self._run(operations)
        errors = [{"OpIndex": position, "What": str(error)} for position, error in draft.errors.items()]
        results = [entry.fields(key) for key, entry in draft.results]
        for result in results:
            result |= {name: revision for name in ("CreateIndex", "ModifyIndex") if result[name] == UNCOMMITTED}
        fields: dict[str, object] = {
            "Results": None if errors else [{"KV": result} for result in results],
            "Errors": errors or None,
        }
        if not any(operation.is_write for operation in operations):
            fields |= {"Index": 0, "LastContact": 0, "KnownLeader": True, "ConsistencyLevel": ""}
        return HTTPStatus.CONFLICT if errors else HTTPStatus.OK, fields

    async def _write_plain(self, selection: KeyOrPrefix, request: TxnRequest) -> TxnResponse | None:
        """Write keys in one round trip. Returns None and writes nothing if one of them has attributes or a lock."""
        guarded = TxnRequest(success=[RequestOp(request_txn=request)])
        for mirror, part in self._keys.parts(selection):
            await mirror.until_readable()
            for other in mirror.stored(part)[1:]:
                guarded.compare.append(Key(other.key).is_missing)
                guarded.compare[-1].range_end = other.range_end
        response = await self._keys.channel.unary(TXN, guarded)
        return response.responses[0].response_txn if response.succeeded else None

    async def _write(self, operation: Operation) -> bool:
        draft, _ = await self._run([operation])
        if draft.errors and draft.errors[0].status != HTTPStatus.CONFLICT:
            raise draft.errors[0]
        return not draft.errors

    async def _run(self, operations: Sequence[Operation]) -> tuple[Draft, int]:
        """Run a transaction after those that lock or unlock the same key for the same session.

        A client may send a release, close the connection, and acquire the key again. If the release were applied last,
        the client would believe that it holds a lock that is free.
        """
        transaction = KeyTransaction(self._keys, operations)
        locks = {(each.session, each.key) for each in operations if each.verb in ("lock", "unlock")}
        return await (self._by_session.run(locks, transaction.run) if locks else transaction.run())

    async def _revision(self, selection: KeyOrPrefix, query: ConsulQuery) -> int:
        """Make the mirrors as new as the query requires, and return a revision that the cluster has reached."""
        revision = 0
        for mirror, part in self._keys.parts(selection):
            await mirror.until_readable()
            revision = max(revision, mirror.revision)
            if query.has("consistent") or not allows_stale(query) or (query.index > revision and mirror.is_current):
                revision = await mirror.catch_up(part)
        return revision

    def _list(self, selection: KeyOrPrefix, separator: bytes | None, index: int) -> bytes | None:
        cached = self._cached(selection, separator, self._keys.rewinds)
        if cached.index != index:
            cached.index, cached.body = index, self._encode(selection, separator)
        return cached.body

    def _encode(self, selection: KeyOrPrefix, separator: bytes | None) -> bytes | None:
        """Encode the keys with a prefix, or only their names if there is a ``separator``, which may be empty."""
        if separator is None:
            entries = self._keys.entries(selection)
            return orjson.dumps([entry.fields(key) for key, entry in entries]) if entries else None
        names = dict.fromkeys(
            name.decode(errors="replace")
            for mirror, part in self._keys.parts(selection)
            for name in mirror.table.folded_names(part.key, separator, len(selection.key))
        )
        return orjson.dumps(list(names)) if names or not selection.key else None


def _selection(key: bytes, is_prefix: bool) -> KeyOrPrefix:
    if not (key or is_prefix):
        raise ConsulRequestError("Missing key name")
    return KeyOrPrefix(key, is_prefix)


def _read_selection(key: bytes, query: ConsulQuery) -> KeyOrPrefix:
    return _selection(key, query.has("recurse") or query.has("keys"))


def allows_stale(query: ConsulQuery) -> bool:
    """Whether a read may be answered from memory, unless it has ``consistent``."""
    return bool(query.index) or _is_stale(query)


def _is_stale(query: ConsulQuery) -> bool:
    return query.has("stale") or query.has("max_stale")


def _cas(query: ConsulQuery) -> int:
    return query.number("cas") if query.has("cas") else 0
