"""Recognises which revisions belong to one deletion. The history does not record that.

Revisions belong together if they follow each other closely, delete in the same folder, and all their keys had their
last values before the first of them. So the revision before a deletion always has all of its keys, as they were lost.
Keys with a lease are left out, because they were meant to vanish.
"""

from bisect import bisect_left
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import aclosing
from dataclasses import dataclass
from itertools import batched, takewhile
from typing import Final

from twisted.internet.task import deferLater

from twistedkv.client import methods
from twistedkv.client.kv.rangereader import RangeReader
from twistedkv.client.transport.channel import Channel
from twistedkv.console.history.search import PAUSE_S, SLICE, KeyRange, SearchTopic, slices_of
from twistedkv.console.permissions import within
from twistedkv.errors import CompactedError
from twistedkv.keyspace.comparing import MAX_TXN_OPS, read_keys, side_by_side
from twistedkv.keyspace.plans.kinds import missing_in
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import Event

MAX_REVISIONS: Final = 150_000  # One search keeps at most this many revisions with deletions.
MAX_NAMES: Final = 1000  # A deletion with more keys is known only by their common prefix.
MAX_GAP_S: Final = 30  # The maximum time between two revisions of one deletion.
# The maximum distance between two revisions of one deletion, if the server records no times.
MAX_GAP_REVISIONS: Final = 1000
# One search keeps at most this many bytes of names, besides the first and last name of each revision.
_MAX_NAME_BYTES: Final = 4 << 20
_MAX_SIBLINGS: Final = 10  # Deletions in more subfolders than this count as one deletion of their parent folder.
_MAX_CHECKS: Final = 50  # One grouping checks at most this many times whether a folder was left empty.
_CHECKED_KEYS: Final = 100


@dataclass(slots=True)
class _Allowance:
    name_bytes: int = _MAX_NAME_BYTES


@dataclass(slots=True, eq=False)
class DeletionStep:
    """The keys that one revision has deleted in one range."""

    revision: int
    keys: KeyRange
    allowance: _Allowance
    count: int = 0
    lowest: bytes = b""
    highest: bytes = b""
    written: int = 0  # The last revision that changed one of the keys before they were deleted.
    time_s: float = 0  # The time of the revision; 0 if it is not known.
    others: tuple[bytes, ...] | None = ()  # The names between the lowest and the highest; None if there are too many.

    def add(self, event: Event) -> None:
        """See :class:`~twistedkv.console.history.search.RevisionSummary`."""
        key = event.kv.key
        self.count += 1
        self.written = max(self.written, event.prev_kv.mod_revision)
        if self.count == 1:
            self.lowest = self.highest = key
            return
        if key > self.highest:
            key, self.highest = self.highest, key
        elif key < self.lowest:
            key, self.lowest = self.lowest, key
        if self.count > 2 and self.others is not None:
            self.allowance.name_bytes -= len(key)
            fits = self.count <= MAX_NAMES and self.allowance.name_bytes >= 0
            self.others = (*self.others, key) if fits else None


def lost_keys() -> SearchTopic[DeletionStep]:
    """The search topic for deleted keys that can be restored. Each search needs a new one."""
    allowance = _Allowance()
    return SearchTopic(
        summary=lambda revision, keys: DeletionStep(revision, keys, allowance),
        kept=MAX_REVISIONS,
        selects=_is_loss,
        prev_kv=True,
        only_deletions=True,
    )


def _is_loss(event: Event) -> bool:
    """Whether an event deletes a restorable key without a lease. A compacted value has no previous pair."""
    return event.type == Event.DELETE and event.HasField("prev_kv") and not event.prev_kv.lease


class Deletion:
    """The :class:`DeletionStep` objects that belong to one deletion, oldest first."""

    __slots__ = ("count", "steps")

    def __init__(self, steps: Sequence[DeletionStep]) -> None:
        self.steps = steps
        self.count = sum(step.count for step in steps)

    @property
    def first(self) -> DeletionStep:
        return self.steps[0]

    @property
    def last(self) -> DeletionStep:
        return self.steps[-1]

    def may_begin_before(self, revision: int, time_s: float) -> bool:
        """Whether the deletion may have steps before ``revision``, which was reached at ``time_s``."""
        return _is_near(revision, time_s, self.first) and all(step.written < revision for step in self.steps)

    def prefix(self) -> bytes:
        """The longest prefix of all deleted keys."""
        return _prefix_of(self.steps)

    def names(self) -> list[bytes] | None:
        """The deleted keys; None if they are too many."""
        if self.count > MAX_NAMES or any(step.others is None for step in self.steps):
            return None
        return sorted({key for step in self.steps for key in (step.lowest, *(step.others or ()), step.highest)})

    async def is_back(self, channel: Channel) -> bool:
        """Whether all deleted keys exist again, with the values that they had."""
        names, before = self.names(), self.first.revision - 1
        try:
            if names is not None:
                return await _are_as_at(channel, names, before)
            if not await _are_as_at(channel, [self.first.lowest, self.last.highest], before):
                return False
            then = RangeReader(channel, self.prefix(), before)
            spared = RangeReader(channel, then.prefix, self.last.revision, keys_only=True)
            async with aclosing(missing_in(spared, side_by_side(then, RangeReader(channel, then.prefix)))) as keys:
                async for difference in keys:
                    if difference.differs and difference.left is not None and not difference.left.lease:
                        return False
        except CompactedError:
            return False
        return True


def _is_near(earlier: int, earlier_s: float, step: DeletionStep) -> bool:
    """Whether a step follows a revision so closely that both can belong to one deletion."""
    if earlier_s and step.time_s:
        return step.time_s - earlier_s <= MAX_GAP_S
    return step.revision - earlier <= MAX_GAP_REVISIONS


def folder_of(prefix: bytes) -> bytes:
    """The deepest folder that contains all keys with a prefix; empty if there is none."""
    return prefix[: prefix.rfind(b"/") + 1]


def common_prefix(one: bytes, other: bytes) -> bytes:
    """The longest prefix of both keys."""
    return one[: len(list(takewhile(bool, map(int.__eq__, one, other))))]


class DeletionGrouper:
    """Turns the steps of one search into deletions."""

    def __init__(self, channel: Channel) -> None:
        self._channel = channel
        self._checks_left = _MAX_CHECKS
        self._handled = 0  # The number of steps since the last pause.
        self._found: list[Deletion] = []

    async def deletions(self, steps: Sequence[DeletionStep]) -> list[Deletion]:
        """Group steps into deletions. Both are ordered newest first.

        A deletion never spans several ranges, so the user may read its prefix.
        """
        for related in (await self._sorted_by(steps[::-1], lambda step: step.keys)).values():
            await self._group(related)
        return sorted(self._found, key=lambda deletion: deletion.last.revision, reverse=True)

    async def _group(self, steps: Sequence[DeletionStep]) -> None:
        """Divide steps, oldest first, until no rule divides them any further."""
        bursts = await self._cut(steps, lambda run, step: _is_near(run[-1].revision, run[-1].time_s, step))
        for burst in reversed(bursts):
            parts = [burst] if len(burst) == 1 else await self._by_folder(burst) or await self._by_lifetime(burst)
            if len(parts) == 1:
                self._found.append(Deletion(burst))
            else:
                for part in parts:
                    await self._group(part)
            await self._pace(len(burst))

    async def _by_folder(self, steps: Sequence[DeletionStep]) -> list[list[DeletionStep]] | None:
        """Split the steps by subfolder. Returns None if they seem to be one deletion of the parent folder."""
        folder = folder_of(_prefix_of(steps))

        def subfolder_of(step: DeletionStep) -> bytes | None:
            """The step's subfolder: empty for the folder's own keys, and None if it spans several subfolders."""
            low, high = (key[: key.find(b"/", len(folder)) + 1] for key in (step.lowest, step.highest))
            return low if low == high else None

        parts = await self._sorted_by(steps, subfolder_of)
        if len(parts) == 1:
            return None
        if folder.strip(b"/"):
            are_separate = None not in parts and len(parts) <= _MAX_SIBLINGS and await self._lives_on(folder, steps)
        else:  # Top-level folders have nothing in common.
            are_separate = None not in parts or await self._lives_on(folder, steps)
        return list(parts.values()) if are_separate else None

    async def _by_lifetime(self, steps: Sequence[DeletionStep]) -> list[Sequence[DeletionStep]]:
        """Split off the largest set of steps whose keys all existed at the same time.

        The other steps are, for example, those of a queue.
        """
        written = sorted(step.written for step in steps)
        if written[-1] < steps[0].revision:
            return [steps]
        # For each step, the number of steps whose keys had been written, and not yet deleted, just before it.
        existing: list[int] = []
        async for some in slices_of(range(len(steps)), self._channel.reactor):
            existing += (bisect_left(written, steps[index].revision) - index for index in some)
        start = steps[existing.index(max(existing))].revision
        parts = await self._sorted_by(steps, lambda step: step.written < start <= step.revision)
        most, others = parts[True], parts[False]
        if len(most) * 10 >= len(steps):
            return [most, others]
        # Repeatedly splitting so few steps off a long list would take quadratic time.
        return [most, *await self._cut(others, lambda run, step: step.written < run[0].revision)]

    async def _lives_on(self, folder: bytes, steps: Sequence[DeletionStep]) -> bool:
        """Whether a folder still has older keys without a lease after the steps. Returns True if that is not known."""
        if not self._checks_left:
            return True
        self._checks_left -= 1
        ((key, range_end),) = within([steps[0].keys], folder)
        request = pb.RangeRequest(key=key, range_end=range_end, keys_only=True, limit=_CHECKED_KEYS)
        request.revision = steps[-1].revision
        try:
            left = await self._channel.unary(methods.RANGE, request)
            if left.kvs and not left.more:  # etcd 3.7 returns the leases only if it sorts, which reads all values.
                request.sort_target = pb.RangeRequest.VALUE
                left = await self._channel.unary(methods.RANGE, request)
        except CompactedError:
            return True
        return left.more or any(not pair.lease and pair.create_revision < steps[0].revision for pair in left.kvs)

    async def _cut(
        self, steps: Sequence[DeletionStep], continues: Callable[[list[DeletionStep], DeletionStep], bool]
    ) -> list[list[DeletionStep]]:
        runs: list[list[DeletionStep]] = []
        async for some in slices_of(steps, self._channel.reactor):
            for step in some:
                if runs and continues(runs[-1], step):
                    runs[-1].append(step)
                else:
                    runs.append([step])
        return runs

    async def _sorted_by(
        self, steps: Sequence[DeletionStep], kind_of: Callable[[DeletionStep], object]
    ) -> dict[object, list[DeletionStep]]:
        parts: dict[object, list[DeletionStep]] = defaultdict(list)
        async for some in slices_of(steps, self._channel.reactor):
            for step in some:
                parts[kind_of(step)].append(step)
        return parts

    async def _pace(self, steps: int) -> None:
        self._handled += steps
        if self._handled >= SLICE:
            self._handled = 0
            await deferLater(self._channel.reactor, PAUSE_S)


def _prefix_of(steps: Sequence[DeletionStep]) -> bytes:
    return common_prefix(min(step.lowest for step in steps), max(step.highest for step in steps))


async def _are_as_at(channel: Channel, keys: Sequence[bytes], revision: int) -> bool:
    """Whether all these keys exist, and have the values that they had at a revision."""
    for batch in batched(keys, MAX_TXN_OPS):
        now = await read_keys(channel, batch)
        if now.keys() != set(batch):
            return False
        if any(pair.value != now[key].value for key, pair in (await read_keys(channel, batch, revision)).items()):
            return False
    return True
