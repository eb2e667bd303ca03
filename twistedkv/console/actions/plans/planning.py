"""Makes a plan for a page, within the console's memory, and then previews or applies it."""

from collections.abc import AsyncGenerator, Awaitable, Callable, Mapping
from contextlib import aclosing
from dataclasses import dataclass
from typing import Any, Final

from twisted.internet.defer import Deferred
from twisted.python.failure import Failure

from twistedkv.client.kv.history import oldest_revision
from twistedkv.console.actions.plans.jobs import follow
from twistedkv.console.actions.plans.previews import describe_plan
from twistedkv.console.encoding import bytes_of, parameter_of
from twistedkv.console.jobs.job import JobSubject
from twistedkv.console.jobs.resources import MemoryClaim
from twistedkv.console.sessions import ConsoleSession
from twistedkv.errors import CompactedError, KVError, RPCError
from twistedkv.keyspace.plans.plan import ENTRY_BYTES, KeyAction, Plan, PlannedChange
from twistedkv.keyspace.plans.planner import LeasePolicy, Planner, PlanTooLargeError
from twistedkv.scheduling.deferreds import DeferredGroup

_PAUSE_S: Final = 0.005  # The planner pauses this long from time to time, so that a member can serve other clients.
_BACKUPS: Final = "`tkv revert --from-backup` can restore older values from a backup"


@dataclass(frozen=True, slots=True)
class SourceRevision:
    """The earlier revision that a plan reads, and a key that the user may read."""

    revision: int
    key: bytes


class PlanRequest:
    """Handles one request of the page for a plan: makes the plan, and then previews or applies it.

    Args:
        parameters: ``isPreview``, ``liveLeases``, ``endedLeases``, and the ``message`` if it is no preview.

    Attributes:
        facts: further fields for the preview, which are added while the plan is made.

    Raises:
        ReadOnlyError: the session may only read.
    """

    def __init__(self, session: ConsoleSession, parameters: Mapping[str, Any]) -> None:
        session.check_may_change()
        self.facts: dict[str, object] = {}
        self._session = session
        self._is_preview = parameter_of(parameters, "isPreview", bool, default=False)
        self._message = bytes_of(parameters, "message", "")
        leases = LeasePolicy(
            live=parameter_of(parameters, "liveLeases", bool, default=False),
            ended=parameter_of(parameters, "endedLeases", bool, default=False),
        )
        self._budget = session.resources.plans
        self._planner = Planner(
            channel=session.channel,
            leases=leases,
            limit_bytes=self._budget.claim_limit_bytes,  # Without a limit, values would go to a file, unencrypted.
            pause_s=_PAUSE_S,
            on_change=self._note,
            report=self._report,
        )
        self._claim = MemoryClaim()
        self._input_bytes = 0  # The input needs its memory only until the plan is complete.
        self._receipt_bytes = 0  # The memory that the receipt of the plan's job will need.
        self._progress: object = None  # The latest progress, if it has not been sent to the page yet.
        self._outcome: dict[str, Any] | Failure | None = None
        self._news = DeferredGroup[None]()

    async def lines(
        self,
        subject: JobSubject,
        make: Callable[[Planner], Awaitable[Plan]],
        source_revision: SourceRevision | None = None,
    ) -> AsyncGenerator[object]:
        """Yield the progress of ``make``, and then the preview, or the states of the job.

        If the page hangs up before the plan is complete, the plan is cancelled.
        """
        making = Deferred.fromCoroutine(self._make(subject, make, source_revision))
        making.addBoth(self._finish)
        try:
            while self._outcome is None:
                progress, self._progress = self._progress, None
                if progress is None:
                    await self._news.add()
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
        async with aclosing(follow(self._session, self._session.jobs.apply(line["plan"], self._message))) as states:
            async for state in states:
                yield state

    def reserve(self, size_bytes: int) -> None:
        """Account for input of the plan, such as a file. Raises an error if the console does not have the memory."""
        self._input_bytes += size_bytes
        self._resize_claim()

    async def _make(
        self, subject: JobSubject, make: Callable[[Planner], Awaitable[Plan]], source_revision: SourceRevision | None
    ) -> dict[str, Any]:
        session = self._session
        try:
            plan = await self._make_or_advise(make, source_revision)
            subject = subject.fitted_to(plan)
            preview = await describe_plan(session, subject, plan) if self._is_preview else {}
            return {**preview, **self.facts, "plan": session.jobs.keep(subject, plan, self._claim)}
        except BaseException:
            self._budget.release(self._claim)
            raise

    async def _make_or_advise(
        self, make: Callable[[Planner], Awaitable[Plan]], source_revision: SourceRevision | None
    ) -> Plan:
        """Make the plan, or add to the error what the user can still do."""
        try:
            plan = await make(self._planner)
            self._input_bytes = 0
            self._resize_claim()
        except CompactedError as error:
            raise RPCError(error.code, await self._describe_compaction(source_revision)) from None
        except PlanTooLargeError as error:
            command = (
                "`tkv import` or `tkv del`"
                if source_revision is None
                else f"`tkv revert --to={source_revision.revision}`"
            )
            text = f"that is too much data for the console; choose fewer keys, or use {command}"
            raise RPCError(error.code, text) from None
        return plan

    async def _describe_compaction(self, source_revision: SourceRevision | None) -> str:
        meanwhile = "the history was compacted while the keys were read; nothing was changed, so try again"
        if source_revision is None:
            return meanwhile
        gone = f"this needs the keys as they were at revision {source_revision.revision}, which has been compacted"
        try:
            oldest = await oldest_revision(self._session.channel, source_revision.key or b"\0")
        except KVError:
            return f"{gone}. Only later changes can still be reverted. {_BACKUPS}"
        if oldest <= source_revision.revision:
            return meanwhile
        return f"{gone}. Only later changes can still be reverted, back to revision {oldest}. {_BACKUPS}"

    def _note(self, change: PlannedChange) -> None:
        entries = 2 if change.action is KeyAction.CREATE else 1
        self._receipt_bytes += len(change.key) + entries * ENTRY_BYTES
        self._resize_claim()

    def _resize_claim(self) -> None:
        self._budget.resize(self._claim, self._input_bytes + self._planner.plan.size_bytes + self._receipt_bytes)

    def _report(self, done: int, total: int) -> None:
        self._progress = {"done": done, "of": total, "isReading": True}
        self._news.fire(None)

    def _finish(self, outcome: dict[str, Any] | Failure) -> None:
        self._outcome = outcome
        self._news.fire(None)
