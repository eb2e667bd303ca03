"""Copies keys from the v2 API to the v3 API, and back."""

import itertools
import math
import re
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import partial
from typing import Final
from uuid import uuid4

import click
from twisted.internet.defer import Deferred, FirstError, gatherResults

from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.keyspace.review import PlanReview
from twistedkv.cli.keyspace.scan import RangeScan
from twistedkv.cli.terminal import progress
from twistedkv.cli.v2.client import (
    COMPARE_FAILED,
    KEY_EXISTS,
    KEY_NOT_FOUND,
    NOT_DIRECTORY,
    NOT_FILE,
    V2Client,
    V2Key,
    V2RequestError,
    is_text,
)
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.keyspace.plans.executor import PlanStoppedError
from twistedkv.keyspace.plans.kinds import plan_import
from twistedkv.keyspace.plans.plan import ExpiringKey, OmissionReason, Plan, PlannedChange
from twistedkv.keyspace.plans.planner import Planner
from twistedkv.keyspace.validity import broken_format
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.kv_pb2 import KeyValue
from twistedkv.text.plurals import counted
from twistedkv.text.printable import printable

# Writes run in parallel, because each one waits for the disk and the v2 API has no transactions.
_CONNECTIONS: Final = 16
_MAX_NAMED: Final = 20
# POST names a key or a directory after the store's index, in 20 digits. No cluster makes 10**15 changes.
_NUMBERED: Final = re.compile(r"/0{5}([0-9]{15})(?=/|\Z)")
_MAX_INDEX_GAP: Final = 1_000_000  # Each write raises the index by one, so this gap can take half an hour.
_NOT_UTF8: Final = "not UTF-8"
_EMPTY: Final = "empty directory"


class SkippedKeys:
    """Counts the keys that cannot be copied by the reason, and remembers the first names."""

    def __init__(self) -> None:
        self._counts: dict[str, int] = {}
        self._names: dict[str, list[str]] = {}

    def add(self, reason: str, name: str) -> None:
        """Add a key."""
        self._counts[reason] = self._counts.get(reason, 0) + 1
        names = self._names.setdefault(reason, [])
        if len(names) < _MAX_NAMED:
            names.append(name)

    def report(self) -> bool:
        """Print a line for each reason, and return whether any value is missing from the copy."""
        for reason, count in self._counts.items():
            more = ", …" if count > _MAX_NAMED else ""
            click.echo(f"Skipped {counted(count, 'key')} ({reason}): {', '.join(self._names[reason])}{more}")
        return any(reason != _EMPTY for reason in self._counts)


async def plan_export(keys: AsyncIterator[V2Key], prefix: bytes, skipped: SkippedKeys, planner: Planner) -> Plan:
    """Write v2 keys to the v3 API. Their names there are ``prefix`` and the path."""

    async def batches() -> AsyncIterator[Sequence[ExpiringKey]]:
        read = 0
        async for found in keys:
            if not is_text(found.path + (found.value or "")):
                reason = _NOT_UTF8 if found.value is not None else "directory that is not UTF-8, with all its keys"
                skipped.add(reason, found.shown_path)
            elif found.value is None:
                skipped.add(_EMPTY, found.shown_path)
            else:
                yield [ExpiringKey(prefix + found.path.encode(), found.value.encode(), found.end_s)]
            read += 1
            planner.report(read, 0)

    return await plan_import(planner, batches())


class V2Importer:
    """Writes v3 keys to the v2 API, by the rules of a plan. A TTL counts as a live lease.

    Args:
        connect: opens a connection to the v2 API.
        prefix: the part of the keys before the path.
    """

    def __init__(
        self, channel: Channel, connect: Callable[[], V2Client], prefix: bytes, review: PlanReview, skipped: SkippedKeys
    ) -> None:
        self.clients = [connect() for _ in range(_CONNECTIONS)]
        self._channel = channel
        self._prefix = prefix
        self._review = review
        self._skipped = skipped
        self._paths: set[str] = set()  # The paths of the keys that have been accepted so far.
        self._ends_s: dict[int, int] = {}  # The time at which each lease ends, by ID; 0 if it has ended.
        self._plan = Plan()  # This plan is only for the preview, and has no transactions.
        self._writes: list[V2Key] = []  # The keys to write, each with the modified index of the key that it replaces.
        self._done = 0

    async def aclose(self) -> None:
        """Close all connections."""
        for client in self.clients:
            await client.aclose()

    async def run(self, keeps_index: bool) -> ExitStatus:
        """Compare all keys, and write those that differ if the user agrees."""
        scan = RangeScan(self._channel, self._prefix and self._prefix + b"/")
        read = 0
        with progress("Comparing", "keys") as report:
            async for page in scan.pages():
                keys = [key for key in [await self._key_of(pair) for pair in page] if key]
                found = await self._for_each(keys, _existing)
                for key in keys:
                    self._compare(key, found[key.path])
                read += len(page)
                report(read, scan.count)
        gap = 0 if keeps_index else await self._index_gap()
        return await self._review.carry_out(self._plan, partial(self._apply, gap))

    async def _index_gap(self) -> int:
        """By how much the store's index must rise, so that POST numbers new keys after the imported ones."""
        numbers = ((int(number), path) for path in self._paths for number in _NUMBERED.findall(path))
        highest, path = max(numbers, default=(0, ""))
        if (gap := highest and highest - await self.clients[0].index()) > _MAX_INDEX_GAP:
            raise CommandError(
                f"nothing was changed: POST would number the next {gap:,} keys before {printable(path.encode())}",
                hint="move the old cluster with `tkv member replace`, which keeps its numbering; or delete the "
                "queue's v3 keys with `tkv del`, import the rest, and POST the jobs again; "
                "if it is no queue, add --keep-index",
            )
        return gap

    async def _raise_index(self, gap: int) -> None:
        """Write a hidden key ``gap`` times, which all members and etcd count alike. It expires if it is left behind."""
        key, done = V2Key(f"/_{uuid4()}", ""), itertools.count(1)

        async def write(client: V2Client, key: V2Key) -> None:
            await client.request("PUT", f"/v2/keys{key.path}", "ttl=60")
            report(next(done), gap)

        with progress("Raising the v2 index", "writes") as report:
            await self._for_each([key] * gap, write)
        await self.clients[0].delete(key.path)

    async def _key_of(self, pair: KeyValue) -> V2Key | None:
        """The v2 key for a v3 key. None if there cannot be one, or if its lease has just ended."""
        try:
            path, value = pair.key[len(self._prefix) :].decode(), pair.value.decode()
        except UnicodeDecodeError:
            self._skipped.add(_NOT_UTF8, printable(pair.key))
            return None
        names = path.split("/")
        if names[0] or len(names) < 2 or not all(names[1:]) or "." in names or ".." in names:
            self._skipped.add("not a path such as /a/b", printable(pair.key))
        elif any(path[: slash.start()] in self._paths for slash in re.finditer("/", path)):
            self._skipped.add("its directory is a key, too", printable(pair.key))
        elif not pair.lease:
            self._paths.add(path)
            return V2Key(path, value)
        elif end_s := await self._end_s(pair.lease):
            self._paths.add(path)
            return V2Key(path, value, end_s)
        return None

    async def _end_s(self, lease: int) -> int:
        if lease not in self._ends_s:
            response = await self._channel.unary(methods.LEASE_TIME_TO_LIVE, pb.LeaseTimeToLiveRequest(ID=lease))
            self._ends_s[lease] = math.ceil(time.monotonic()) + response.TTL if response.TTL > 0 else 0
        return self._ends_s[lease]

    def _compare(self, key: V2Key, existing: V2Key | None) -> None:
        if existing is None:
            self._add(key, None)
        elif existing.value is None:
            self._skipped.add("a v2 key is in the way", printable(self._prefix) + key.shown_path)
        elif existing.value == key.value and (existing.end_s or not key.end_s):
            self._plan.same += 1
        elif existing.end_s and not self._review.flags.live_leases:
            self._plan.omit(key.path.encode(), OmissionReason.LIVE_LEASE)
        else:
            end_s = existing.end_s or key.end_s
            self._add(key._replace(end_s=end_s, modified_index=existing.modified_index), existing)

    def _add(self, key: V2Key, existing: V2Key | None) -> None:
        change = PlannedChange(key.path.encode(), None if existing is None else _pair_of(existing), _pair_of(key))
        self._plan.note(change)
        warning = broken_format(change.key, None if change.before is None else change.before.value, _pair_of(key).value)
        if warning:
            self._plan.warn(change.key, warning)
        self._review.note(change)
        self._writes.append(key)

    async def _apply(self, index_gap: int) -> None:
        async def write(client: V2Client, key: V2Key) -> None:
            await client.set(key.path, _pair_of(key).value, key.end_s, key.modified_index)
            self._done += 1
            report()

        if index_gap > 0:  # This comes first, so that an interrupted import leaves no queue that is ahead of the index.
            await self._raise_index(index_gap)
        with self._review.applying(self._plan, lambda: self._done) as report:
            try:
                await self._for_each(self._writes, write)
            except V2RequestError as error:
                if error.number not in (KEY_NOT_FOUND, COMPARE_FAILED, NOT_FILE, NOT_DIRECTORY, KEY_EXISTS):
                    raise
                raise PlanStoppedError(
                    self._done, self._plan.count, "somebody else has changed one of the keys"
                ) from None
        click.echo(self._review.messages.applied(self._plan, 0))

    async def _for_each[T](
        self, keys: Sequence[V2Key], call: Callable[[V2Client, V2Key], Awaitable[T]]
    ) -> dict[str, T]:
        """Run ``call`` for each key, on all connections concurrently, and return the results by path.

        After a refusal, the calls that have begun are completed, so that it is known what they have changed.
        """
        results: dict[str, T] = {}
        refusals: list[V2RequestError] = []
        waiting = iter(keys)

        async def work(client: V2Client) -> None:
            for key in waiting:
                try:
                    results[key.path] = await call(client, key)
                except V2RequestError as error:
                    refusals.append(error)
                if refusals:
                    return

        working = [Deferred.fromCoroutine(work(client)) for client in self.clients]
        try:
            await gatherResults(working, consumeErrors=True)
        except FirstError as error:
            for worker in working:
                worker.cancel()
            error.subFailure.raiseException()
        if refusals:
            raise refusals[0]
        return results


async def _existing(client: V2Client, key: V2Key) -> V2Key | None:
    """The v2 node with the key's name. It counts as a directory if one of the key's directories is a key."""
    try:
        return await client.get(key.path)
    except V2RequestError as error:
        if error.number in (NOT_FILE, NOT_DIRECTORY):
            return V2Key(key.path, None)
        raise


def _pair_of(key: V2Key) -> KeyValue:
    """A v2 key as a preview needs it."""
    return KeyValue(value=(key.value or "").encode(errors="replace"), lease=int(bool(key.end_s)))
