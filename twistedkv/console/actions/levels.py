"""Reads the key space level by level, without reading what is below a level."""

from collections.abc import AsyncGenerator, Iterator, Mapping, Sequence
from itertools import batched
from typing import Any, Final

from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.console.encoding import base64_of, bytes_list_of, bytes_of, parameter_of
from twistedkv.console.permissions import readable_below, split_into_prefixes
from twistedkv.console.sessions import ConsoleSession
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import prefix_end, prefix_range
from twistedkv.pb.kv_pb2 import KeyValue

SEPARATOR: Final = b"/"
PAGE_ENTRIES: Final = 200  # The number of entries on a page of a flat list.
LEVEL_ENTRIES: Final = 30  # A page of a level has fewer entries, because each entry may need a request.
_BY_VALUE: Final = pb.RangeRequest.VALUE
_MAX_OPERATIONS: Final = 100  # The maximum number of operations in a transaction. etcd's limit is 128.
_STEPS: Final = (2, 16)  # _range_ends() adds these steps to a character of the last entry.
_NEAR_CHARACTERS: Final = 3
# One request measures this many levels, because it costs the server less than several requests.
_MEASURED_AT_ONCE: Final = 10
_FIRST_MEASURED: Final = 10  # The values of this many keys are read first, to see whether a level is small.
_SMALL_BYTES: Final = 65536  # The size of a level is only measured if it seems to be within these two limits.
_SMALL_KEYS: Final = 1000


async def open_level(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """List the keys and levels directly below a prefix, at ``revision``.

    A user who may read only some keys below the prefix gets the prefixes and keys with permissions, and
    ``isRestricted``.

    Args:
        parameters: ``prefix``; ``after`` to continue after an entry; ``flat`` to list all keys instead.
    """
    prefix, after = bytes_of(parameters, "prefix", ""), bytes_of(parameters, "after", "")
    flat = parameter_of(parameters, "flat", bool, default=False)
    start, end = prefix_range(prefix)
    if not after and (readable := await readable_below(session, prefix)) != [(start, end)]:
        parts = await _readable_parts(session.channel, readable)
        listed = [{"name": base64_of(key), "isLevel": bool(end)} for key, end in parts]
        return {"entries": listed, "more": False, "isRestricted": True}
    if flat:
        start = after + b"\0" if after else start
        request = pb.RangeRequest(key=start, range_end=end, limit=PAGE_ENTRIES, keys_only=True)
        response = await session.channel.unary(methods.RANGE, request)
        found_keys = await key_entries(session.channel, response.kvs)
        return _answer(list(found_keys.values()), response.more, response.header.revision)
    revision = 0
    entries: dict[bytes, KeyValue | None] = {}  # The value is None for a level.
    last, limit = after, 1
    while len(entries) < LEVEL_ENTRIES:
        found = await _keys_behind(session.channel, last, prefix, limit)
        revision = revision or found.header.revision
        if not found.kvs:
            break
        for pair in found.kvs:
            name = entry_of(pair.key, prefix)
            if is_level(name, prefix):
                entries.setdefault(name, None)
            else:
                entries[name] = pair
            last = name
        limit = 1 if is_level(last, prefix) else min(4 * limit, LEVEL_ENTRIES)
    keys = await key_entries(session.channel, [pair for pair in entries.values() if pair is not None])
    lines = [keys.get(name) or {"name": base64_of(name), "isLevel": True} for name in entries]
    return _answer(lines, len(entries) >= LEVEL_ENTRIES, revision)


def _answer(entries: Sequence[dict[str, object]], has_more: bool, revision: int) -> object:
    return {"entries": entries, "more": has_more, "revision": str(revision)}


async def _readable_parts(channel: Channel, readable: Sequence[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
    """The prefixes and keys that a user may read. Parts of a permission's range are left out if empty."""
    found: list[tuple[bytes, bytes]] = []
    for key, range_end in readable:
        parts = list(split_into_prefixes(key, range_end))
        if len(parts) == 1:
            found += parts
            continue
        for asked in batched(parts, _MAX_OPERATIONS):
            requests = [pb.RangeRequest(key=start, range_end=end, count_only=True) for start, end in asked]
            operations = [pb.RequestOp(request_range=request) for request in requests]
            response = await channel.unary(methods.TXN, pb.TxnRequest(success=operations))
            answers = zip(asked, response.responses, strict=True)
            found += [part for part, answer in answers if answer.response_range.count]
    return found


async def _keys_behind(channel: Channel, entry: bytes, prefix: bytes, limit: int) -> pb.RangeResponse:
    """The first keys below ``prefix`` that come after an entry and all that is below it."""
    response = pb.RangeResponse()
    start, end = prefix_range(prefix)
    if entry:
        start = prefix_end(entry) if is_level(entry, prefix) else entry + b"\0"
    for range_end in (*_range_ends(entry, len(prefix)), end):
        if end != b"\0" and start >= end:
            break
        if range_end <= start and range_end != b"\0":
            continue
        request = pb.RangeRequest(key=start, range_end=range_end, limit=limit, keys_only=True)
        response = await channel.unary(methods.RANGE, request)
        if response.kvs:
            break
        start = range_end
    return response


def _range_ends(entry: bytes, prefix_bytes: int) -> Iterator[bytes]:
    """Ends of larger and larger ranges in which the next entry may be, which often has a similar name.

    etcd visits all keys of a range, even to return only the first one, which takes 100 ms for a million keys.
    """
    name = entry.rstrip(SEPARATOR)
    for at in range(len(name) - 1, max(prefix_bytes, len(name) - _NEAR_CHARACTERS) - 1, -1):
        for step in _STEPS:
            if name[at] + step <= 0xFF:
                yield name[:at] + bytes((name[at] + step,))


async def measure_levels(session: ConsoleSession, parameters: Mapping[str, Any]) -> AsyncGenerator[object]:
    """Yield the ``count`` of the keys below each of ``prefixes``, and their ``bytes``.

    A size is only known after all values were read, so it is None for a large level.
    """
    for prefixes in batched(bytes_list_of(parameters, "prefixes"), _MEASURED_AT_ONCE):
        read = await _first_keys(session.channel, prefixes, _FIRST_MEASURED)
        small = [prefix for prefix, response in read.items() if response.more and _seems_small(response)]
        if small:
            read |= await _first_keys(session.channel, small, _SMALL_KEYS)
        for prefix, response in read.items():
            size = None if response.more else _bytes_in(response)
            yield {"name": base64_of(prefix), "count": response.count, "bytes": size}


async def _first_keys(channel: Channel, prefixes: Sequence[bytes], limit: int) -> dict[bytes, pb.RangeResponse]:
    requests = [pb.RangeRequest(key=start, range_end=end, limit=limit) for start, end in map(prefix_range, prefixes)]
    operations = [pb.RequestOp(request_range=request) for request in requests]
    response = await channel.unary(methods.TXN, pb.TxnRequest(success=operations))
    return {prefix: answer.response_range for prefix, answer in zip(prefixes, response.responses, strict=True)}


def _seems_small(first: pb.RangeResponse) -> bool:
    return first.count <= _SMALL_KEYS and _bytes_in(first) * first.count <= _SMALL_BYTES * len(first.kvs)


def _bytes_in(response: pb.RangeResponse) -> int:
    return sum(len(pair.key) + len(pair.value) for pair in response.kvs)


async def key_entries(channel: Channel, pairs: Sequence[KeyValue]) -> dict[bytes, dict[str, object]]:
    """Keys as entries of a level or list, by their names.

    etcd 3.7 returns no leases with ``keys_only``, unless it sorts by values:
    https://github.com/etcd-io/etcd/issues/22209
    """
    leases = {pair.key: pair.lease for pair in pairs}
    if not any(leases.values()):
        for some in batched(pairs, _MAX_OPERATIONS):
            operations = [
                pb.RequestOp(request_range=pb.RangeRequest(key=pair.key, keys_only=True, sort_target=_BY_VALUE))
                for pair in some
            ]
            response = await channel.unary(methods.TXN, pb.TxnRequest(success=operations))
            leases |= {pair.key: pair.lease for result in response.responses for pair in result.response_range.kvs}
    return {key: {"name": base64_of(key), "lease": str(lease) if lease else ""} for key, lease in leases.items()}


def is_level(entry: bytes, prefix: bytes) -> bool:
    """Whether an entry below ``prefix`` contains others. A name of nothing but separators is a key."""
    return entry[len(prefix) :].lstrip(SEPARATOR).endswith(SEPARATOR)


def entry_of(key: bytes, prefix: bytes) -> bytes:
    """The key itself, or the level directly below ``prefix`` that contains it, which ends with a separator."""
    named = len(prefix)
    while key.startswith(SEPARATOR, named):
        named += 1  # Leading separators belong to the name that follows.
    end = key.find(SEPARATOR, named)
    return key if end < 0 else key[: end + 1]
