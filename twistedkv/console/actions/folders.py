"""All keys with a prefix as a table, alone or beside another prefix or an earlier revision."""

from collections.abc import AsyncGenerator, Callable, Mapping
from contextlib import aclosing
from datetime import UTC, datetime
from operator import itemgetter
from typing import Any, Final

from twisted.internet.task import deferLater

from twistedkv.client import methods
from twistedkv.client.kv.history import oldest_revision
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.kv.times import TooEarlyError, known_times, revision_at
from twistedkv.client.transport.channel import Channel
from twistedkv.console.actions.textmatch import matches, words_of
from twistedkv.console.encoding import base64_of, bytes_of, number_of, parameter_of, preview_of
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import Code, CompactedError, RPCError
from twistedkv.keyspace.comparing import KeyDifference, side_by_side
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.kv_pb2 import KeyValue

_CELL_BYTES: Final = 1000  # A cell shows at most this much of a value. Longer values are edited on their own page.
_MAX_ROWS: Final = 5000
# After this many keys, the page gets the progress, and the server gets a pause to serve other clients.
_PAUSE_KEYS: Final = 2000
_PAUSE_S: Final = 0.005
_LAST_SECOND: Final = 1 << 33  # Later times may not fit into a datetime.
_ORDERS: Final[Mapping[str, Callable[[KeyValue], object]]] = {
    "name": lambda pair: 0,
    "value": lambda pair: pair.value[:_CELL_BYTES].lower(),
    "changed": lambda pair: pair.mod_revision,
}


async def read_table(session: ConsoleSession, parameters: Mapping[str, Any]) -> AsyncGenerator[object]:
    """Yield how many keys are ``done`` of how many, and then the first ``rows``, and the ``count`` of all that match.

    Args:
        parameters: ``prefix``, ``limit``, ``filter``, ``order`` and ``isDescending``. With ``otherPrefix`` and
            ``otherRevision``, each row has two sides, and the rows that differ come first and are counted.
    """
    channel, words = session.channel, bytes_of(parameters, "filter", "")
    limit = min(max(number_of(parameters, "limit"), 1), _MAX_ROWS)
    order, is_descending = parameter_of(parameters, "order", str), parameter_of(parameters, "isDescending", bool)
    if order not in _ORDERS:
        raise RPCError(Code.INVALID_ARGUMENT, f"the parameter order is not one of {', '.join(_ORDERS)}")
    left, right = RangeReader(channel, bytes_of(parameters, "prefix")), None
    if "otherPrefix" in parameters:
        right = RangeReader(channel, bytes_of(parameters, "otherPrefix"), number_of(parameters, "otherRevision"))
    # If the keys are read in the requested order and none is filtered out, the first ones read are those to show.
    is_in_order = order == "name" and not (is_descending or words or right)
    found: list[tuple[Any, dict[str, Any]]] = []
    count = differing = 0

    def keep_first() -> None:
        found.sort(key=itemgetter(0), reverse=is_descending)
        del found[limit:]

    async with aclosing(matching_keys(channel, left, right, words)) as keys:
        async for entry in keys:
            if not isinstance(entry, KeyDifference):
                keep_first()
                yield entry
                continue
            differs = right is not None and entry.differs
            count, differing = count + 1, differing + differs
            rank = differs == is_descending, _ORDERS[order](entry.left or entry.right or KeyValue()), entry.key
            found.append((rank, row_of(entry) | {"differs": differs}))
            if is_in_order and count == limit:
                count = left.count
                break
    keep_first()
    rows = [row for _, row in found]
    times = await known_times(channel, {int(row["left"]["revision"]) for row in rows if row["left"]})
    seconds = {str(revision): time.timestamp() for revision, time in times.items()}
    yield {"rows": rows, "count": count, "differing": differing, "times": seconds}


async def matching_keys(
    channel: Channel, left: RangeReader, right: RangeReader | None, text: bytes
) -> AsyncGenerator[KeyDifference | dict[str, int]]:
    """The keys whose name or values contain all words of a text, and between them the progress for the page."""
    words, done = words_of(text), 0
    async with aclosing(side_by_side(left, right)) as keys:
        async for difference in keys:
            if not words or is_shown(words, difference):
                yield difference
            done += 1
            if done % _PAUSE_KEYS == 0:
                yield {"done": done, "of": max(left.count, right.count if right else 0, done)}
                await deferLater(channel.reactor, _PAUSE_S)


def is_shown(words: list[str], diff: KeyDifference) -> bool:
    """Whether a key passes the table's filter."""
    return matches(words, diff.key, *(pair.value for pair in (diff.left, diff.right) if pair))


def row_of(diff: KeyDifference) -> dict[str, Any]:
    """A key for the page, with the beginning of its value on each side."""
    return {"name": base64_of(diff.key), "left": _cell_of(diff.left), "right": _cell_of(diff.right)}


def _cell_of(pair: KeyValue | None) -> object:
    if pair is None:
        return None
    value, lease = pair.value, str(pair.lease or "")
    start = preview_of(value, _CELL_BYTES)
    return {"start": start, "bytes": len(value), "revision": str(pair.mod_revision), "lease": lease}


async def read_timeline(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """The ``oldest`` and the ``newest`` revision at which ``prefix`` can be read, and whether the server has times."""
    key, end = prefix_range(bytes_of(parameters, "prefix"))
    request, oldest = pb.RangeRequest(key=key, count_only=True), 1
    newest = (await session.channel.unary(methods.RANGE, request)).header.revision
    request.revision = oldest
    try:
        await session.channel.unary(methods.RANGE, request)
    except CompactedError:
        oldest = await oldest_revision(session.channel, key, end)
    return {"oldest": oldest, "newest": newest, "hasTimes": bool(await known_times(session.channel, [newest]))}


async def find_revision(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """The revision at ``time``, in seconds since 1970; the oldest one if the history begins later."""
    time = datetime.fromtimestamp(min(max(number_of(parameters, "time"), 1), _LAST_SECOND), UTC)
    try:
        return await revision_at(session.channel, time)
    except TooEarlyError as error:
        if error.oldest is None:  # The revision at that time may be any of those without a time.
            raise
        return error.revision
