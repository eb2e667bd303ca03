"""Finds recent changes and deletions, at a cost that does not grow with the size of the cluster.

Each answer has the ``changes``, newest first, the current ``revision``, and in ``searched`` how far back it has looked
and why it has stopped there; see :meth:`HistorySearch.answer`. An action returns one such answer. A stream yields
better and better ones, and looks at the revisions ``before`` the parameter of that name.
"""

from collections import defaultdict
from collections.abc import AsyncGenerator, Mapping, Sequence
from contextlib import aclosing
from dataclasses import dataclass, field
from heapq import nlargest
from typing import Any, Final

from twisted.internet.interfaces import IReactorTime

from twistedkv.client import methods
from twistedkv.client.kv.history import KeyRevision
from twistedkv.client.kv.times import known_times
from twistedkv.client.transport.channel import Channel
from twistedkv.console.encoding import base64_of, bytes_of, number_of, preview_of
from twistedkv.console.history.deletions import (
    Deletion,
    DeletionGrouper,
    DeletionStep,
    common_prefix,
    folder_of,
    lost_keys,
)
from twistedkv.console.history.search import (
    QUICK_SEARCH,
    SEARCH,
    HistorySearch,
    KeyRange,
    SearchLimits,
    SearchTopic,
    StopReason,
    slices_of,
)
from twistedkv.console.permissions import readable_ranges, within
from twistedkv.console.sessions import ConsoleSession
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import prefix_range
from twistedkv.pb.kv_pb2 import Event

# An answer lists this many changes. For deletions, it lists this many of the latest and this many of the largest.
SHOWN: Final = 10
# The marks include up to this many of the latest revisions, and up to this many revisions of existing keys.
MAX_MARKS: Final = 200
_MAX_GROUPED: Final = 5000  # One search reads at most this many revisions to find changes that are not repetitions.
_LISTED: Final = 3  # If a revision changes more than this many keys in the same way, they share one line.

Answer = dict[str, Any]


@dataclass(slots=True)
class _Group:
    """The keys that one revision has changed in the same way."""

    count: int = 0
    lowest: bytes = b""
    highest: bytes = b""
    listed: list[dict[str, object]] = field(default_factory=list)  # The descriptions of the first keys.

    def add(self, event: Event) -> None:
        key = event.kv.key
        self.count += 1
        self.lowest, self.highest = min(self.lowest or key, key), max(self.highest, key)
        if self.count <= _LISTED:
            self.listed.append(_describe(key, 1, event.kv.value))

    def lines(self) -> list[dict[str, object]]:
        if self.count <= _LISTED:
            return self.listed
        return [_describe(folder_of(common_prefix(self.lowest, self.highest)), self.count)]


class _Changes:
    """The groups of one revision, by :attr:`KeyRevision.change`."""

    def __init__(self, revision: int, keys: KeyRange) -> None:
        self.revision = revision
        self.groups: dict[str, _Group] = defaultdict(_Group)

    def add(self, event: Event) -> None:
        self.groups["deleted" if event.type == Event.DELETE else KeyRevision(event, None, b"").change].add(event)


@dataclass(slots=True)
class _Mark:
    revision: int
    keys: KeyRange

    def add(self, event: Event) -> None:
        """Ignore the event, because only its revision matters."""


async def read_latest(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """The latest changes ``after`` a revision that the user may read.

    A change with a ``count`` above 1 stands for that many keys, and is named after the folder that contains them.
    It also stands for the earlier changes of the same kind and name: ``repeats`` in all, ``since`` a revision.

    Args:
        parameters: with ``deletedIn``, a prefix, this is the last answer of :func:`find_deletions` for it.
    """
    if "deletedIn" in parameters:
        return await last_of(find_deletions(session, {**parameters, "prefix": parameters["deletedIn"]}))
    return await last_of(_latest(session, parameters, search_limits_for(parameters)))


def find_earlier_changes(session: ConsoleSession, parameters: Mapping[str, Any]) -> AsyncGenerator[Answer]:
    """Like :func:`read_latest`, but looks much further."""
    return _latest(session, parameters, SEARCH)


async def _latest(
    session: ConsoleSession, parameters: Mapping[str, Any], limits: SearchLimits
) -> AsyncGenerator[Answer]:
    search = HistorySearch(
        session.channel, await readable_ranges(session), SearchTopic(summary=_Changes, kept=_MAX_GROUPED), limits
    )
    await search.begin(after=number_of(parameters, "after", 0), before=number_of(parameters, "before", 0))
    async for _ in search.windows():
        changes = await _grouped(search.found, session.channel.reactor)
        if len(changes) == SHOWN and search.end is None:
            search.end = StopReason.FULL
        times = await known_times(session.channel, {int(line["revision"]) for line in changes})
        for line in changes:
            time = times.get(int(line["revision"]))
            line["time"] = time.timestamp() if time else 0
        yield search.answer(changes)


async def _grouped(summaries: Sequence[_Changes], clock: IReactorTime) -> list[Answer]:
    """The first :data:`SHOWN` different lines. Deletions of folders stay apart, because each can be restored."""
    lines: dict[object, Answer] = {}
    async for some in slices_of(summaries, clock):
        for summary in some:
            revision = str(summary.revision)
            for change, group in summary.groups.items():
                for line in group.lines():
                    is_folder_gone = change == "deleted" and line["count"] != 1
                    identity = (change, line["name"], line["count"], is_folder_gone and revision)
                    if identity not in lines and len(lines) == SHOWN:
                        return list(lines.values())
                    first = lines.setdefault(identity, line | {"revision": revision, "change": change, "repeats": 0})
                    first.update(repeats=first["repeats"] + 1, since=revision)
    return list(lines.values())


async def find_deletions(session: ConsoleSession, parameters: Mapping[str, Any]) -> AsyncGenerator[Answer]:
    """The latest and the largest deletions of keys without a lease below ``prefix``, and how many are ``unlisted``.

    A deletion lasts from its ``revision`` to its ``lastRevision``, and ``isCut`` if it may have begun before the
    revisions that were read. Its keys have the common ``prefix``, and unless they are many, their ``names`` without it
    are given. It ``isBack`` if they all exist again with their former values.

    Args:
        parameters: with ``after``, only later revisions are read.
    """
    channel = session.channel
    search = HistorySearch(channel, await _ranges_below(session, bytes_of(parameters, "prefix")), lost_keys(), SEARCH)
    await search.begin(after=number_of(parameters, "after", 0), before=number_of(parameters, "before", 0))
    steps = unlisted = 0
    lines: dict[Deletion, dict[str, object]] = {}

    def is_cut(deletion: Deletion) -> bool:
        if search.end is StopReason.COMPLETE or (search.end is StopReason.COMPACTED and len(deletion.steps) == 1):
            return False
        return deletion.may_begin_before(search.oldest, search.oldest_s)

    def has_cut_deletion() -> bool:
        return any(map(is_cut, lines))

    async for _ in search.windows(goes_on=has_cut_deletion):
        if len(search.found) > steps:
            await _add_times(channel, search.found[steps:])
            steps = len(search.found)
            deletions = await DeletionGrouper(channel).deletions(search.found)
            lines = {deletion: await _describe_deletion(channel, deletion) for deletion in _listed(deletions)}
            unlisted = len(deletions) - len(lines)
        changes = [line | {"isCut": is_cut(deletion)} for deletion, line in lines.items()]
        yield search.answer(changes) | {"unlisted": unlisted}


async def read_marks(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """``revisions`` that have changed keys below ``prefix``, oldest first, and whether that list ``isComplete``."""
    ranges = await _ranges_below(session, bytes_of(parameters, "prefix"))
    search = HistorySearch(session.channel, ranges, SearchTopic(summary=_Mark, kept=MAX_MARKS), QUICK_SEARCH)
    await search.begin()
    async for _ in search.windows():
        pass
    revisions = {summary.revision for summary in search.found}
    is_complete = search.end in (StopReason.COMPLETE, StopReason.COMPACTED)
    if not is_complete:  # The existing keys show when they were last written, however long ago that was.
        key, range_end = ranges[0]
        request = pb.RangeRequest(key=key, range_end=range_end, keys_only=True, limit=MAX_MARKS)
        revisions |= {pair.mod_revision for pair in (await session.channel.unary(methods.RANGE, request)).kvs}
    return {"revisions": [str(revision) for revision in sorted(revisions)], "isComplete": is_complete}


def search_limits_for(parameters: Mapping[str, Any]) -> SearchLimits:
    """The search limits for an action. A search that continues ``after`` a revision goes further, to leave no gap."""
    return QUICK_SEARCH._replace(revisions=SEARCH.revisions) if number_of(parameters, "after", 0) else QUICK_SEARCH


async def last_of(answers: AsyncGenerator[Answer]) -> Answer:
    """The final answer of a search."""
    async with aclosing(answers):
        return [answer async for answer in answers][-1]


async def _ranges_below(session: ConsoleSession, prefix: bytes) -> list[KeyRange]:
    """The ranges below a prefix that the user may read.

    If there are none, or the user is unknown, this returns the whole prefix, and the server checks the permission.
    """
    readable = within(await readable_ranges(session), prefix) if session.user else []
    return readable or [prefix_range(prefix)]


async def _add_times(channel: Channel, steps: Sequence[DeletionStep]) -> None:
    async for some in slices_of(steps, channel.reactor):
        times = await known_times(channel, [deletion.revision for deletion in some])
        for step in some:
            step.time_s = times[step.revision].timestamp() if step.revision in times else 0


def _listed(deletions: Sequence[Deletion]) -> list[Deletion]:
    """Select the latest deletions, and the largest of the others.

    Otherwise keys that a program deletes all the time could hide the deletion of a folder.
    """
    largest = nlargest(SHOWN, deletions[SHOWN:], key=lambda deletion: deletion.count)
    return [*deletions[:SHOWN], *sorted(largest, key=lambda deletion: deletion.last.revision, reverse=True)]


async def _describe_deletion(channel: Channel, deletion: Deletion) -> dict[str, object]:
    prefix, names = deletion.prefix(), deletion.names()
    line = _describe(prefix if deletion.count == 1 else folder_of(prefix), deletion.count) | {
        "change": "deleted",
        "revision": str(deletion.first.revision),
        "lastRevision": str(deletion.last.revision),
        "time": deletion.first.time_s,
        "prefix": base64_of(prefix),
        "isBack": await deletion.is_back(channel),
    }
    return line if names is None else line | {"names": [base64_of(name[len(prefix) :]) for name in names]}


def _describe(name: bytes, count: int, value: bytes = b"") -> dict[str, object]:
    return {"name": base64_of(name), "count": count, "bytes": len(value), "preview": preview_of(value)}
