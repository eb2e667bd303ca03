"""The revisions of a key, and the changes in a folder."""

from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from typing import Any, Final

from twistedkv.client import methods
from twistedkv.client.kv.changelog import ChangeEntry, Changelog
from twistedkv.client.kv.history import KeyHistory, KeyRevision, readable_revision
from twistedkv.client.kv.times import known_times
from twistedkv.console.encoding import base64_of, bytes_of, number_of, numbers_of, preview_of
from twistedkv.console.sessions import ConsoleSession
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.rpc_pb2 import RangeRequest

PAGE_ENTRIES: Final = 25  # A page of a folder's history ends with the group that reaches this number of entries.
NAMED_KEYS: Final = 5  # An entry names this many of its keys.


async def read_history(session: ConsoleSession, parameters: Mapping[str, Any]) -> AsyncGenerator[object]:
    """Yield the revisions of ``key`` that are left, oldest first, with the beginnings of their values.

    The last line has the revision ``compacted``, before which the history is lost. It is "0" if nothing is lost.
    """
    history = KeyHistory(session.channel, bytes_of(parameters, "key"))
    async with aclosing(history.pages()) as pages:
        async for page in pages:
            yield [_revision_of(change) for change in page]
    times = await known_times(session.channel, [history.compacted] if history.compacted else [])
    when = times.get(history.compacted)
    yield {"compacted": str(history.compacted), "time": when.timestamp() if when else 0}


async def read_value(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """The value that ``key`` had at a ``revision`` of its history; None if it did not exist."""
    key = bytes_of(parameters, "key")
    revision = await readable_revision(session.channel, key, number_of(parameters, "revision"))
    pairs = (await session.channel.unary(methods.RANGE, RangeRequest(key=key, revision=revision))).kvs
    return base64_of(pairs[0].value) if pairs else None


async def read_times(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """When ``revisions`` were reached, as seconds since 1970. Those that the server does not know are left out."""
    times = await known_times(session.channel, numbers_of(parameters, "revisions"))
    return {str(revision): time.timestamp() for revision, time in times.items()}


async def read_folder_history(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """A page of the changes below ``prefix``, newest first. ``before`` is "0", or ``next`` of the previous page."""
    prefix, before = bytes_of(parameters, "prefix"), number_of(parameters, "before", 0)
    changelog = Changelog(session.channel, *prefix_range(prefix), before, NAMED_KEYS)
    changes: list[object] = []
    async with aclosing(changelog.groups()) as groups:
        async for group in groups:
            changes += map(_change_of, group)
            if len(changes) >= PAGE_ENTRIES:
                return {"changes": changes, "next": str(min(entry.first_revision for entry in group))}
    return {"changes": changes, "compacted": changelog.compacted}


def _change_of(entry: ChangeEntry) -> object:
    return {
        "revisions": [str(revision) for revision in sorted({entry.first_revision, entry.revision})],
        "time": entry.time.timestamp() if entry.time else 0,
        "author": entry.author,
        "message": entry.message,
        "keys": [{"name": base64_of(key), "change": entry.keys[key]} for key in sorted(entry.keys)],
        "isPartial": entry.is_partial,
        "count": len(entry.keys) + entry.omitted,
    }


def _revision_of(entry: KeyRevision) -> object:
    pair = entry.event.kv
    return {
        "revision": str(pair.mod_revision),
        "time": entry.time.timestamp() if entry.time else 0,
        "author": entry.author,
        "message": entry.message,
        "change": entry.change,
        "bytes": len(pair.value),
        "preview": preview_of(pair.value),
    }
