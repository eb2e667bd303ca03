"""The revisions of a key."""

from collections.abc import AsyncGenerator, Mapping
from contextlib import aclosing
from typing import Any

from twistedkv.client.kv.history import KeyHistory, KeyRevision
from twistedkv.client.kv.times import known_times
from twistedkv.console.encoding import bytes_of, numbers_of, preview_of
from twistedkv.console.sessions import ConsoleSession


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


async def read_times(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """When ``revisions`` were reached, as seconds since 1970. Those that the server does not know are left out."""
    times = await known_times(session.channel, numbers_of(parameters, "revisions"))
    return {str(revision): time.timestamp() for revision, time in times.items()}


def _revision_of(entry: KeyRevision) -> object:
    pair = entry.event.kv
    return {
        "revision": str(pair.mod_revision),
        "time": entry.time.timestamp() if entry.time else 0,
        "change": entry.change,
        "bytes": len(pair.value),
        "preview": preview_of(pair.value),
    }
