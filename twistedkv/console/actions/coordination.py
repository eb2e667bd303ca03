"""Leases, and the locks and elections that depend on them.

A program that wants a lock, or wants to lead, creates the key ``NAME/LEASE``, with the id of its lease in hexadecimal.
The oldest key below ``NAME/`` is first, and the others wait in order. See
:mod:`twistedkv.client.concurrency.contender`.

A lock of Consul's API is a queue of one key, ``consul/key-locks/KEY``, which is also the name of the queue.
"""

from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any, Final

import orjson
from twisted.internet.defer import DeferredSemaphore, FirstError, gatherResults

from twistedkv.client import methods
from twistedkv.client.kv.times import NoTimesError, ask_times, times_of
from twistedkv.client.transport.channel import Channel
from twistedkv.console.encoding import base64_of, bytes_list_of, bytes_of, number_of, numbers_of, preview_of
from twistedkv.console.permissions import readable_ranges, within
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import CompactedError, LeaseNotFoundError, PermissionDeniedError
from twistedkv.keyspace.consulkeys import LOCKS, SESSIONS
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.history_pb2 import TimesRequest
from twistedkv.pb.keys import prefix_end
from twistedkv.pb.kv_pb2 import KeyValue

_CALLS_AT_ONCE: Final = 20
# At most this many keys of a lease, or programs in a queue, are listed. The others are only counted.
_MAX_LISTED: Final = 20
# Longer queues are only counted, because etcd reads all keys with their values to find the oldest keys.
_MAX_QUEUE: Final = 5_000


async def read_leases(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """Read the leases with these ``ids``. Those that have ended are left out.

    ``keys`` has the first keys of a lease, ``count`` their number, and ``queues`` the names of its locks and elections.
    Keys that contain the parameter ``searched``, in upper or lower case, come first.
    """
    ids, searched = numbers_of(parameters, "ids"), _lower_case(bytes_of(parameters, "searched", ""))
    found = await _for_each(ids, lambda lease_id: _read_lease(session.channel, lease_id, searched))
    return [result for result in found if result is not None]


async def read_times_left(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """Read the seconds that each lease of ``ids`` has left; None if it has ended."""

    async def read(lease_id: int) -> int | None:
        request = pb.LeaseTimeToLiveRequest(ID=lease_id)
        response = await session.channel.unary(methods.LEASE_TIME_TO_LIVE, request)
        return response.TTL if response.TTL > 0 else None

    ids = numbers_of(parameters, "ids")
    return dict(zip(map(str, ids), await _for_each(ids, read), strict=True))


async def read_queues(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """Read who holds or leads, and who waits, in the locks and elections with these ``names``.

    ``count`` is the number of keys, and ``contenders`` has the oldest keys in order. It is empty if there are far too
    many keys for a lock. For a lock of Consul's API, ``consul`` has the locked ``key`` and describes the ``holder``.
    ``isRefused`` means that the user may not read the queue.
    """
    return await _for_each(bytes_list_of(parameters, "names"), lambda name: _read_queue(session, name))


async def find_start(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """Find out since when the first contender in the queue ``name`` has held the lock or been the leader.

    Args:
        parameters: ``revision`` is the create revision of the contender's key, at which it began to wait.

    Returns:
        ``revision``, and its ``time`` in seconds since 1970, which is 0 if the server does not know it. ``isEarlier``
        means that the contender was first even earlier, but that the history does not go back that far.
    """
    channel, name, created = session.channel, bytes_of(parameters, "name"), number_of(parameters, "revision")
    try:
        known = await ask_times(channel, TimesRequest())
        oldest = max(created, known.oldest_revision)
        revision = await _first_since(channel, name, created, oldest)
        times = await times_of(channel, [revision])
    except NoTimesError, CompactedError:
        return {"revision": "0", "time": 0, "isEarlier": False}
    time = times[revision].timestamp() if revision in times else 0
    return {"revision": str(revision), "time": time, "isEarlier": created < revision == oldest}


async def _read_lease(channel: Channel, lease_id: int, searched: str) -> object:
    try:
        lease = await channel.unary(methods.LEASE_TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=lease_id, keys=True))
    except LeaseNotFoundError:
        return None
    if not lease.grantedTTL:
        return None
    suffix = b"/%x" % lease_id
    queues = [key.removesuffix(suffix) for key in lease.keys if key.endswith(suffix) and key != suffix]
    queues += [key for key in lease.keys if key.startswith(LOCKS)]
    keys = sorted(lease.keys)
    if searched:
        keys.sort(key=lambda key: searched not in _lower_case(key))
    return {
        "id": str(lease_id),
        "ttl": max(lease.TTL, 0),
        "granted": lease.grantedTTL,
        "count": len(lease.keys),
        "keys": [base64_of(key) for key in keys[:_MAX_LISTED]],
        "queues": [base64_of(name) for name in queues],
    }


def _lower_case(data: bytes) -> str:
    return data.decode(errors="surrogateescape").lower()


async def _read_queue(session: ConsoleSession, name: bytes) -> dict[str, object]:
    channel, request = session.channel, _queue_range(name)
    request.count_only = True
    try:
        count = (await channel.unary(methods.RANGE, request)).count
    except PermissionDeniedError:
        count = None
    if not count and not name.startswith(LOCKS):  # A user who may not list leases enters the name of the locked key.
        with suppress(PermissionDeniedError):
            if within(await readable_ranges(session), LOCKS + name):
                return await _read_queue(session, LOCKS + name) | {"name": base64_of(name)}
    if count is None:
        return {"name": base64_of(name), "count": 0, "contenders": [], "isRefused": True}
    pairs: Sequence[KeyValue] = ()
    if count <= _MAX_QUEUE:
        response = await channel.unary(methods.RANGE, _queue_range(name, limit=_MAX_LISTED))
        count, pairs = response.count, response.kvs
    contenders = [
        {
            "key": base64_of(pair.key),
            "value": preview_of(pair.value),
            "bytes": len(pair.value),
            "lease": str(pair.lease) if pair.lease else "",
            "revision": str(pair.create_revision),
            "isRegular": pair.lease != 0 and pair.key.startswith(name + b"/%x" % pair.lease),
        }
        for pair in pairs
    ]
    queue: dict[str, object] = {"name": base64_of(name), "count": count, "contenders": contenders}
    if name.startswith(LOCKS):
        holder = await _describe_session(channel, pairs[0].value) if pairs and pairs[0].value else ""
        queue["consul"] = {"key": base64_of(name.removeprefix(LOCKS)), "holder": holder}
    return queue


async def _describe_session(channel: Channel, session_id: bytes) -> str:
    text = session_id.decode(errors="replace")
    with suppress(PermissionDeniedError, LookupError, TypeError, ValueError):  # It may have ended, or be malformed.
        response = await channel.unary(methods.RANGE, pb.RangeRequest(key=SESSIONS + session_id))
        fields = orjson.loads(response.kvs[0].value)
        return f"{fields['Name'] or text} on {fields['Node']}"
    return text


async def _first_since(channel: Channel, name: bytes, created: int, oldest: int) -> int:
    """The revision since which the key with this create revision is the oldest one in its queue, from ``oldest`` on.

    A key that is the oldest stays the oldest until it is deleted, so a binary search finds the revision.

    Raises:
        CompactedError: the cluster has been compacted meanwhile.
    """
    response = await channel.unary(methods.RANGE, _queue_range(name, limit=1))
    low, high = oldest, response.header.revision
    middle = low  # Try the earliest revision first, because most locks were free when they were requested.
    while low < high:
        response = await channel.unary(methods.RANGE, _queue_range(name, limit=1, revision=middle))
        if response.kvs and response.kvs[0].create_revision == created:
            high = middle
        else:
            low = middle + 1
        middle = (low + high) // 2
    return high


def _queue_range(name: bytes, **options: Any) -> pb.RangeRequest:
    if name.startswith(LOCKS):
        return pb.RangeRequest(key=name, **options)
    prefix = name + b"/"
    order, target = pb.RangeRequest.ASCEND, pb.RangeRequest.CREATE
    return pb.RangeRequest(key=prefix, range_end=prefix_end(prefix), sort_order=order, sort_target=target, **options)


async def _for_each[T](items: Iterable[T], read: Callable[[T], Coroutine[Any, Any, object]]) -> list[object]:
    """Call ``read`` for all items, a few at a time, and return the results in order."""
    slots = DeferredSemaphore(_CALLS_AT_ONCE)
    running = [slots.run(read, item) for item in items]
    try:
        return await gatherResults(running, consumeErrors=True)
    except FirstError as error:
        error.subFailure.raiseException()
    finally:
        for reading in running:
            reading.cancel()
