"""Reverts keys, copies them across, exports and imports them, and undoes changes.

Streams that change keys yield how many are ``done`` of how many, with a ``step`` for :func:`undo` after each
transaction. With ``isPreview``, they change nothing, and their last line describes the ``changes``.
"""

from __future__ import annotations

import io
from collections.abc import AsyncGenerator, Iterable, Mapping
from contextlib import aclosing
from itertools import islice
from typing import Any, Final

from twisted.internet.threads import deferToThreadPool

from twistedkv.client import methods
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.kv.txn import split_into_txns
from twistedkv.client.transport.channel import Channel
from twistedkv.console.actions.folders import matching_keys, row_of
from twistedkv.console.encoding import base64_of, bytes_list_of, bytes_of, number_of, parameter_of
from twistedkv.console.sessions import Session
from twistedkv.errors import Code, RPCError
from twistedkv.keyspace.comparing import Difference, read_keys
from twistedkv.keyspace.records import RecordError, json_format, yaml_format
from twistedkv.keyspace.reverting import USUAL_TXN_OPS, Reversal
from twistedkv.keyspace.secrecy import looks_secret
from twistedkv.keyspace.transfer import Item, KeyWriter, Source, batches_of, export_keys
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue

_SHOWN: Final = 100  # changes in a preview
_PARSED: Final = 1000  # keys of a file at a time; a thread cannot be cancelled
_MAX_BYTES: Final = 128_000_000  # of a revert, which is held in memory, maybe in that of a member


def step_of(revision: int, keys: Iterable[bytes]) -> dict[str, object]:
    """What :func:`undo` needs to know about a transaction."""
    return {"revision": str(revision), "keys": [base64_of(key) for key in keys]}


class _Preview:
    def __init__(self) -> None:
        self._changes: list[object] = []
        self._counts = {"created": 0, "changed": 0, "deleted": 0}

    def add(self, each: Difference) -> None:
        self._counts["created" if each.left is None else "deleted" if each.right is None else "changed"] += 1
        if len(self._changes) < _SHOWN:
            self._changes.append(row_of(each))

    def line(self, **facts: object) -> object:
        return {"changes": self._changes, **self._counts, **facts}


async def restore_keys(session: Session, parameters: Mapping[str, Any]) -> AsyncGenerator[object, None]:
    """Make the keys below ``prefix`` equal to those below ``otherPrefix`` at ``otherRevision``.

    A copy from another prefix deletes only keys that are named.

    Args:
        parameters: ``names``, without the prefix, or else a ``filter`` choose the keys. ``seen`` is the revision that
            the preview has returned; keys that have changed since then are not overwritten.
    """
    channel, is_preview = session.channel, parameter_of(parameters, "isPreview", bool, default=False)
    session.check_may_change()
    prefix, other = bytes_of(parameters, "prefix"), bytes_of(parameters, "otherPrefix")
    seen = await _seen(channel, parameters, prefix)
    left = RangeReader(channel, prefix, seen)
    right = RangeReader(channel, other, number_of(parameters, "otherRevision") or seen)
    if "names" in parameters:
        chosen = _named_keys(channel, left, right, bytes_list_of(parameters, "names"))
    else:
        chosen = matching_keys(channel, left, right, bytes_of(parameters, "filter", ""))
    reversal, preview, deletes = Reversal(channel), _Preview(), other == prefix or "names" in parameters
    async with aclosing(chosen):
        async for each in chosen:
            if not isinstance(each, Difference):
                yield each | {"isReading": True}
            elif each.differs and (key := prefix + each.key) and (deletes or each.right is not None):
                wanted = each.right
                if wanted is not None and other != prefix:  # the lease of the original is not the copy's
                    wanted = KeyValue(value=wanted.value, lease=each.left.lease if each.left else 0)
                if await reversal.add(change := Difference(key, each.left, wanted)):
                    preview.add(change)
                if reversal.size_bytes > _MAX_BYTES:
                    advice = "choose fewer keys, or use `tkv revert` or `tkv import`"
                    raise RPCError(Code.RESOURCE_EXHAUSTED, f"that is too much data for the console; {advice}")
    if is_preview:
        yield preview.line(seen=str(seen), skipped=reversal.skipped, transactions=await reversal.plan())
        return
    yield {"done": 0, "of": reversal.count}  # the user may have cancelled while the keys were read
    async for step in reversal.commit():
        yield {"done": reversal.done, "of": reversal.count, "step": step_of(*step)}


async def _seen(channel: Channel, parameters: Mapping[str, Any], key: bytes) -> int:
    """The revision of the preview, or else the current one. The user must be allowed to read ``key``."""
    newest = pb.RangeRequest(key=key or b"\0", count_only=True)
    return number_of(parameters, "seen", 0) or (await channel.unary(methods.RANGE, newest)).header.revision


async def _named_keys(
    channel: Channel, left: RangeReader, right: RangeReader, names: Iterable[bytes]
) -> AsyncGenerator[Difference | dict[str, int], None]:
    for batch in split_into_txns(dict.fromkeys(names), len, USUAL_TXN_OPS):
        here = await read_keys(channel, filter(None, (left.prefix + each for each in batch)), left.revision)
        there = await read_keys(channel, filter(None, (right.prefix + each for each in batch)), right.revision)
        for each in batch:
            yield Difference(each, here.get(left.prefix + each), there.get(right.prefix + each))


async def undo(session: Session, parameters: Mapping[str, Any]) -> AsyncGenerator[object, None]:
    """Take back the transactions in ``steps``, the last one first.

    Keys that have changed since then are ``kept``, and deleted keys whose lease has ended are ``skipped``.

    Args:
        parameters: each step has its ``revision``, and its ``keys``, or the ``first`` key and the ``end`` of a range
            that it has deleted. With ``isMove``, the keys are the new names followed by the old ones.
    """
    session.check_may_change()
    channel, steps = session.channel, parameter_of(parameters, "steps", list)
    done = kept = skipped = 0
    for step in reversed(steps):
        if not isinstance(step, dict) or (revision := number_of(step, "revision")) < 2:
            raise RPCError(Code.INVALID_ARGUMENT, "a step needs the revision of a change")
        if "keys" in step:
            keys = bytes_list_of(step, "keys")
        else:
            span = pb.RangeRequest(key=bytes_of(step, "first"), range_end=bytes_of(step, "end"), keys_only=True)
            span.revision = revision - 1
            keys = [each.key for each in (await channel.unary(methods.RANGE, span)).kvs]
        new_names = dict(zip(keys[len(keys) // 2 :], keys, strict=False)) if step.get("isMove") else {}
        for batch in split_into_txns(keys, len, USUAL_TXN_OPS):
            before, after, now = [await read_keys(channel, batch, each) for each in (revision - 1, revision, 0)]
            reversal = Reversal(channel)
            changes = [change for key in batch if (change := Difference(key, now.get(key), before.get(key))).differs]
            left_alone = {each.key for each in changes if _content(each.left) != _content(after.get(each.key))}
            left_alone |= {new_names.get(key, key) for key in left_alone}  # or the value would be under neither name
            for each in changes:
                if each.key in left_alone:
                    kept += 1
                else:
                    await reversal.add(each)
            async for _ in reversal.commit():
                pass
            done, skipped = done + reversal.done, skipped + reversal.skipped
            yield {"done": done, "kept": kept, "skipped": skipped}


def _content(pair: KeyValue | None) -> tuple[bytes, int] | None:
    return None if pair is None else (pair.value, pair.lease)


async def export_file(session: Session, parameters: Mapping[str, Any]) -> AsyncGenerator[object, None]:
    """Yield the ``text`` of an export of ``prefix`` at ``revision`` in pieces, as JSON or, with ``isYaml``, as YAML.

    A preview ends after the first keys, and has their ``names``, and that of the first one that looks ``secret``.
    """
    is_yaml, is_preview = (parameter_of(parameters, name, bool, default=False) for name in ("isYaml", "isPreview"))
    reader = RangeReader(session.channel, bytes_of(parameters, "prefix"), number_of(parameters, "revision", 0))
    done = 0
    async with aclosing(export_keys(reader, yaml_format() if is_yaml else json_format())) as pieces:
        async for text, page in pieces:
            done += len(page)
            names = [base64_of(each.key) for each in page if is_preview]
            secret = next((each.key for each in page if is_preview and looks_secret(each.key, each.value)), b"")
            yield {"text": text, "done": done, "of": reader.count, "names": names, "secret": base64_of(secret)}
            if names:
                return


async def import_file(session: Session, parameters: Mapping[str, Any]) -> AsyncGenerator[object, None]:
    """Import the ``content`` of the file ``name``, as ``tkv import`` does with ``from``, ``to`` and ``nested``.

    Keys that have changed since the revision ``seen``, which the preview has returned, are not overwritten.
    """
    session.check_may_change()
    channel, is_preview = session.channel, parameter_of(parameters, "isPreview", bool, default=False)
    name, nested = parameter_of(parameters, "name", str), parameter_of(parameters, "nested", str, "")
    source = Source(name, bytes_of(parameters, "from"), bytes_of(parameters, "to"), False, nested or None)
    file: Any = io.BufferedReader(io.BytesIO(bytes_of(parameters, "content")))
    found, reactor = source.items(file), channel.reactor
    items: dict[bytes, Item] = {}  # the last value of a key counts
    try:
        while some := await deferToThreadPool(reactor, reactor.getThreadPool(), list, islice(found, _PARSED)):
            items.update((each.key, each) for each in some)
    except RecordError as error:
        raise RPCError(Code.INVALID_ARGUMENT, f"cannot import {name}: {error}") from None
    seen = await _seen(channel, parameters, next(iter(items))) if items else 0
    writer, preview = KeyWriter(channel, seen), _Preview()
    done = same = transactions = 0
    yield {"done": 0, "of": len(items)}  # the user may have cancelled while the file was read
    for batch in batches_of(items.values()):
        written = await writer.write(batch, is_preview)
        if written.too_large:
            key = written.too_large.decode(errors="backslashreplace")
            raise RPCError(Code.INVALID_ARGUMENT, f"the value of {key} is too large; later keys were not imported")
        for each in written.changes:
            preview.add(each)
        done, same, transactions = done + len(batch), same + written.same, transactions + bool(written.changes)
        step = step_of(written.revision, (each.key for each in written.changes)) if written.revision else None
        yield {"done": done, "of": len(items), "step": step}
    if is_preview:
        yield preview.line(seen=str(seen), same=same, skipped=source.leased, transactions=transactions)
