"""Copies, moves and deletes keys and whole levels. Each transaction yields a ``step`` with which it can be undone."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from typing import Any, Final

from twistedkv.client import methods
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.kv.txn import split_into_txns
from twistedkv.console.actions.restoring import step_of
from twistedkv.console.encoding import base64_of, bytes_of, parameter_of
from twistedkv.console.sessions import Session
from twistedkv.errors import Code, RPCError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import created_at
from twistedkv.pb.kv_pb2 import KeyValue

_MAX_KEYS: Final = 50  # in one transaction; etcd's limit is 128 operations, and a move needs two for each key


async def copy_keys(session: Session, parameters: Mapping[str, Any]) -> AsyncGenerator[object, None]:
    """Copy a key, or all keys with a prefix, and yield how many are ``done`` of how many.

    Never replaces a key. Each transaction copies or moves some keys completely, so none is lost if this is interrupted.

    Args:
        parameters: ``from`` and ``to``; ``isLevel`` if they are prefixes; ``moves`` to delete the originals.
    """
    session.check_may_change()
    source, target = bytes_of(parameters, "from"), bytes_of(parameters, "to")
    is_level, moves = (parameter_of(parameters, name, bool, default=False) for name in ("isLevel", "moves"))
    if not target:
        raise RPCError(Code.INVALID_ARGUMENT, "the new name is empty")
    reader = RangeReader(session.channel, source, is_prefix=is_level)
    done = 0
    async with aclosing(reader.pages()) as pages:
        async for page in pages:
            for pairs in split_into_txns(page, lambda pair: len(pair.key) + len(pair.value), _MAX_KEYS):
                step = await _copy(session, pairs, source, target, moves)
                done += len(pairs)
                yield {"done": done, "of": reader.count, "step": step}


async def _copy(session: Session, pairs: list[KeyValue], source: bytes, target: bytes, moves: bool) -> object:
    names = [target + pair.key[len(source) :] for pair in pairs]
    conditions = [created_at(name, 0) for name in names]
    changes = [
        pb.RequestOp(request_put=pb.PutRequest(key=name, value=pair.value, lease=pair.lease))
        for name, pair in zip(names, pairs, strict=True)
    ]
    if moves:
        for pair in pairs:
            unchanged = pb.Compare(key=pair.key, target=pb.Compare.MOD, mod_revision=pair.mod_revision)
            conditions.append(unchanged)
            changes.append(pb.RequestOp(request_delete_range=pb.DeleteRangeRequest(key=pair.key)))
    response = await session.channel.unary(methods.TXN, pb.TxnRequest(compare=conditions, success=changes))
    if not response.succeeded:
        raise RPCError(Code.FAILED_PRECONDITION, await _reason(session, names))
    return step_of(response.header.revision, (each.key for each in conditions)) | {"isMove": moves}


async def _reason(session: Session, names: list[bytes]) -> str:
    """Why keys were not copied."""
    for name in names:
        found = await session.channel.unary(methods.RANGE, pb.RangeRequest(key=name, keys_only=True))
        if found.kvs:
            return f"{name.decode(errors='backslashreplace')} already exists; the keys after it were not copied"
    return "a key has changed in the meantime; that key and the keys after it were not moved"


async def delete_level(session: Session, parameters: Mapping[str, Any]) -> AsyncGenerator[object, None]:
    """Delete all keys with ``prefix``, some at a time, and yield how many are ``done`` of how many."""
    session.check_may_change()
    reader = RangeReader(session.channel, bytes_of(parameters, "prefix"), keys_only=True)
    done = 0
    async with aclosing(reader.pages()) as pages:
        async for page in pages:
            request = pb.DeleteRangeRequest(key=page[0].key, range_end=page[-1].key + b"\0")
            response = await session.channel.unary(methods.DELETE_RANGE, request)
            done += response.deleted
            span = {"first": base64_of(request.key), "end": base64_of(request.range_end)}
            step = {"revision": str(response.header.revision), **span} if response.deleted else None
            yield {"done": done, "of": reader.count, "step": step}
