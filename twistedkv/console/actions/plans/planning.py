"""Makes a plan for a page, within the console's memory, and then previews or applies it."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedkv.client.kv.history import oldest_revision
from twistedkv.console.actions.plans.following import follow
from twistedkv.console.actions.plans.previews import describe_plan
from twistedkv.console.encoding import parameter_of
from twistedkv.console.jobs.job import Signal, Subject
from twistedkv.console.jobs.ledger import KEY_OVERHEAD_BYTES
from twistedkv.console.jobs.resources import Claim
from twistedkv.console.sessions import Session
from twistedkv.errors import CompactedError, KVError, RPCError
from twistedkv.keyspace.plans.plan import MAX_SHOWN, Change, Plan
from twistedkv.keyspace.plans.planner import Leases, Planner, PlanTooLargeError

_PAUSE_S: Final = 0.005  # now and then, so that a member has time for other clients
_BACKUPS: Final = "Older values are only in backups: see `tkv backup --help`"


@dataclass(frozen=True, slots=True)
class Past:
    """The earlier revision that a plan reads, and a key that the user may read."""

    revision: int
    key: bytes


class Planning:
    """One request for a plan.

    Args:
        parameters: ``isPreview``, ``liveLeases`` and ``endedLeases``.

    Raises:
        ReadOnlyError: the session may only read.
    """

    def __init__(self, session: Session, parameters: Mapping[str, Any]) -> None:
        session.check_may_change()
        self._session = session
        self._is_preview = parameter_of(parameters, "isPreview", bool, default=False)
        self._leases = Leases(
            live=parameter_of(parameters, "liveLeases", bool, default=False),
            ended=parameter_of(parameters, "endedLeases", bool, default=False),
        )
        self._claim = Claim()
        self._changes = 0
        self._progress: object = None  # that the page has not got yet
        self._outcome: dict[str, Any] | Failure | None = None
        self._news = Signal()

    async def lines(
        self, subject: Subject, make: Callable[[Planner], Awaitable[Plan]], past: Past | None = None
    ) -> AsyncGenerator[object, None]:
        """Yield the progress of ``make``, and then the preview, or the states of the job.

        If the page hangs up before the plan is complete, the plan is cancelled.
        """
        making = Deferred.fromCoroutine(self._make(subject, make, past))
        making.addBoth(self._finish)
        try:
            while self._outcome is None:
                progress, self._progress = self._progress, None
                if progress is None:
                    await self._news.wait()
                else:
                    yield progress
        finally:
            making.cancel()
        line = self._outcome
        if isinstance(line, Failure):
            line.raiseException()
        if self._is_preview:
            yield line
            return
        async with aclosing(follow(self._session, self._session.jobs.apply(line["plan"]))) as states:
            async for each in states:
                yield each

    def reserve(self, size_bytes: int) -> None:
        """Account for memory that the plan needs. Raises an error if the console does not have it."""
        self._session.resources.plans.grow(self._claim, size_bytes)

    async def _make(
        self, subject: Subject, make: Callable[[Planner], Awaitable[Plan]], past: Past | None
    ) -> dict[str, Any]:
        session = self._session
        planner = Planner(
            channel=session.channel,
            leases=self._leases,
            limit_bytes=None,  # the claim has the limit
            pause_s=_PAUSE_S,
            on_change=self._reserve_for,
            report=self._report,
        )
        try:
            plan = await self._explained(make(planner), past)
            preview = await describe_plan(session, subject, plan) if self._is_preview else {}
            plan.shown.clear()  # each of them keeps a whole response of the server in memory
            return {**preview, "plan": session.jobs.keep(subject, plan, self._claim)}
        except BaseException:
            session.resources.plans.release(self._claim)
            raise

    async def _explained(self, making: Awaitable[Plan], past: Past | None) -> Plan:
        """Add to an error what the user can still do."""
        try:
            return await making
        except CompactedError as error:
            raise RPCError(error.code, await self._describe_compaction(past)) from None
        except PlanTooLargeError as error:
            command = "`tkv import` or `tkv del`" if past is None else f"`tkv revert` with revision {past.revision}"
            text = f"that is too much data for the console; choose fewer keys, or use {command}"
            raise RPCError(error.code, text) from None

    async def _describe_compaction(self, past: Past | None) -> str:
        meanwhile = "the history was compacted while the keys were read; nothing was changed, so try again"
        if past is None:
            return meanwhile
        gone = f"this needs the keys as they were at revision {past.revision}, which has been compacted"
        try:
            oldest = await oldest_revision(self._session.channel, past.key or b"\0")
        except KVError:
            return f"{gone}. You can still revert to a later revision. {_BACKUPS}"
        if oldest <= past.revision:
            return meanwhile
        return f"{gone}. You can still revert to revision {oldest} or a later one. {_BACKUPS}"

    def _reserve_for(self, change: Change) -> None:
        """A plan has the name in a condition and in an operation, and its receipt has it again."""
        size_bytes = 3 * len(change.key) + KEY_OVERHEAD_BYTES
        if change.after is not None:
            size_bytes += len(change.after.value)
        self._changes += 1
        if change.before is not None and self._changes <= MAX_SHOWN:
            size_bytes += len(change.before.value)
        self.reserve(size_bytes)

    def _report(self, done: int, total: int) -> None:
        self._progress = {"done": done, "of": total, "isReading": True}
        self._news.notify()

    def _finish(self, outcome: dict[str, Any] | Failure) -> None:
        self._outcome = outcome
        self._news.notify()
