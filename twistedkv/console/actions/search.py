"""Searches the names and values of all keys.

No server can search, so everything is read: in small requests with pauses, and only while the page waits for it.
"""

from bisect import bisect_left
from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from contextlib import aclosing
from itertools import batched
from typing import Any, Final

from twisted.internet.task import deferLater

from twistedkv.client import methods
from twistedkv.client.kv.rangereader import exceeds_memory
from twistedkv.client.transport.channel import Channel
from twistedkv.console.actions.levels import PAGE_ENTRIES, key_entries
from twistedkv.console.actions.textmatch import excerpt_of, matches, words_of
from twistedkv.console.encoding import base64_of, bytes_list_of, bytes_of
from twistedkv.console.history.deletions import common_prefix, folder_of
from twistedkv.console.permissions import readable_ranges
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import KVError
from twistedkv.keyspace.redaction import looks_secret
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import FROM_KEY, prefix_end
from twistedkv.pb.kv_pb2 import KeyValue

# Requests for names are kept this short, because other clients may have to wait while the server reads.
_REQUEST_S: Final = 0.025
_MIN_KEYS: Final = 1000  # A request for names asks for at least this many keys.
_MAX_KEYS: Final = 20_000
_FIRST_VALUES: Final = 4  # A request asks for this many values while their size is unknown.
MAX_VALUES: Final = 256  # A request asks for at most this many values, because any of them may turn out to be large.
PAGE_BYTES: Final = 512 << 10
_CHECKED_AT_ONCE: Final = 16  # The number of single keys in a request.

# A page consists of some keys, and the number of keys that follow in their range.
Page = tuple[Sequence[KeyValue], int]


async def search_keys(session: ConsoleSession, parameters: Mapping[str, Any]) -> AsyncGenerator[object]:
    """Yield the keys that have each of ``words`` in their name or value, in upper or lower case, while all are read.

    A line has the new ``entries``, the ``last`` key that was read, and how many keys are ``left``. An entry has the
    ``piece`` of its value that matches. After :data:`PAGE_ENTRIES` entries the search stops, and its last line has
    ``more``.

    Args:
        parameters: ``words``, or ``part`` to search only the names for one text; ``after`` to continue after a key.
    """
    words = words_of(bytes_of(parameters, "words")) if "words" in parameters else None
    part = bytes_of(parameters, "part").lower() if words is None else b""
    channel, last = session.channel, bytes_of(parameters, "after", "")
    readable = await readable_ranges(session)
    ranges = [(max(start, last + b"\0"), end or start + b"\0") for start, end in readable]
    ranges = [(start, end) for start, end in ranges if end == FROM_KEY or start < end]
    began_s = channel.reactor.seconds()
    counts = [await _count(channel, start, end) for start, end in ranges]
    longest_s = _REQUEST_S + 2 * (channel.reactor.seconds() - began_s)
    yield _line([], last, sum(counts))
    found = 0
    for at, (start, end) in enumerate(ranges, 1):
        names = _names(channel, start, end, longest_s)
        async with aclosing(names), aclosing(names if words is None else _with_values(channel, names)) as pages:
            async for pairs, left in pages:
                entries: Iterable[object]
                if words is None:
                    matching = [pair for pair in pairs if part in pair.key.lower()][: PAGE_ENTRIES - found]
                    entries = (await key_entries(channel, matching)).values()
                else:
                    matching = [pair for pair in pairs if matches(words, pair.key, pair.value)][: PAGE_ENTRIES - found]
                    entries = [_entry(pair, words) for pair in matching]
                found += len(matching)
                if found == PAGE_ENTRIES:
                    yield _line(entries, matching[-1].key, 0) | {"more": True}
                    return
                yield _line(entries, pairs[-1].key, left + sum(counts[at:]))


async def find_matching_keys(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """The entries that :func:`search_keys` would find for ``words`` among the keys with these ``names``."""
    words, entries = words_of(bytes_of(parameters, "words")), []
    for names in batched(bytes_list_of(parameters, "names"), _CHECKED_AT_ONCE):
        operations = [pb.RequestOp(request_range=pb.RangeRequest(key=name)) for name in names]
        response = await session.channel.unary(methods.TXN, pb.TxnRequest(success=operations))
        pairs = [pair for answer in response.responses for pair in answer.response_range.kvs]
        entries += [_entry(pair, words) for pair in pairs if matches(words, pair.key, pair.value)]
    return entries


async def _names(channel: Channel, start: bytes, end: bytes, longest_s: float) -> AsyncGenerator[Page]:
    """Read a range in pages, whose size is adjusted so that a request takes about ``longest_s``.

    For each request, etcd visits all keys that are left. So large pages save time with etcd, but not with twistedkv.
    """
    limit, has_more = _MIN_KEYS, True
    while has_more:
        began_s = channel.reactor.seconds()
        request = pb.RangeRequest(key=start, range_end=end, limit=limit, keys_only=True)
        response = await channel.unary(methods.RANGE, request)
        is_slow = channel.reactor.seconds() - began_s > longest_s
        limit = max(limit // 2, _MIN_KEYS) if is_slow else min(limit * 2, _MAX_KEYS)
        has_more = response.more
        if response.kvs:
            start = response.kvs[-1].key + b"\0"
            yield response.kvs, response.count - len(response.kvs)


async def _with_values(channel: Channel, pages: AsyncGenerator[Page]) -> AsyncGenerator[Page]:
    """Read the values of the keys in ``pages``, in requests of about :data:`PAGE_BYTES`.

    After each request, this pauses for as long as the request took, so that the server is idle half of the time.

    A request can only limit the number of keys, so the size of the next values is estimated from the last ones. Its
    range ends at a known name, or etcd would visit all keys that are left.
    """
    clock = channel.reactor
    limit, folder_end = _FIRST_VALUES, FROM_KEY
    async for page, left in pages:
        names = [pair.key for pair in page]
        at, start = 0, names[0]
        while at < len(names):
            if folder_end != FROM_KEY and names[at] >= folder_end:
                limit, folder_end = _FIRST_VALUES, FROM_KEY  # Another folder may have values of another size.
            stop = len(names) if folder_end == FROM_KEY else bisect_left(names, folder_end)
            end = names[min(at + limit, stop) - 1] + b"\0"
            began_s = clock.seconds()
            request = pb.RangeRequest(key=start, range_end=end, limit=limit, serializable=True)
            try:
                response = await channel.unary(methods.RANGE, request)
            except KVError as error:
                if limit == 1 or not exceeds_memory(error):
                    raise
                limit = 1
                continue
            pairs = response.kvs
            # `more` is set if keys were created in the meantime.
            start = pairs[-1].key + b"\0" if response.more else end
            at = bisect_left(names, start)
            if not pairs:
                continue
            if len(pairs) == MAX_VALUES:
                folder_end = prefix_end(folder_of(common_prefix(pairs[0].key, pairs[-1].key)))
            largest_bytes = max(len(pair.value) for pair in pairs)
            limit = max(min(2 * limit, MAX_VALUES, PAGE_BYTES // (largest_bytes + 1)), 1)
            busy_s = clock.seconds() - began_s
            yield pairs, left + len(names) - at
            if busy_s > 0:
                await deferLater(clock, busy_s)


async def _count(channel: Channel, start: bytes, end: bytes) -> int:
    request = pb.RangeRequest(key=start, range_end=end, count_only=True)
    return (await channel.unary(methods.RANGE, request)).count


def _entry(pair: KeyValue, words: Sequence[str]) -> object:
    piece = excerpt_of(words, pair.value)
    # The page cannot tell from an excerpt whether the value is a secret.
    is_secret = bool(piece) and looks_secret(pair.key, pair.value)
    return {"name": base64_of(pair.key), "lease": str(pair.lease or ""), "piece": piece, "isSecret": is_secret}


def _line(entries: Iterable[object], last: bytes, left: int) -> dict[str, object]:
    return {"entries": list(entries), "last": base64_of(last), "left": left}
