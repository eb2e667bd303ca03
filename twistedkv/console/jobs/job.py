"""Background jobs that apply one plan each, and track their progress."""

from collections.abc import Callable
from contextlib import aclosing
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger

from twistedkv.client.transport.channel import Channel
from twistedkv.console.outages import describe_failure
from twistedkv.errors import KVError
from twistedkv.keyspace.plans.executor import PlanExecutor, PlanReceipt, UncertainError
from twistedkv.keyspace.plans.plan import KeyAction, Plan
from twistedkv.protocols.status import for_client
from twistedkv.scheduling.deferreds import DeferredGroup
from twistedkv.text.printable import printable

CONSOLE_STOPPED: Final = "the console was stopped"
_ABORTED: Final = f"{CONSOLE_STOPPED} before the cluster responded, so one more transaction may have been applied"

_log = Logger()


class JobKind(StrEnum):
    """The kind of change that a job makes."""

    REVERT = "revert"
    BRING_BACK = "bring-back"
    COPY = "copy"
    RENAME = "rename"
    DELETE = "delete"
    IMPORT = "import"
    SAVE = "save"
    UPDATE = "update"  # Some keys are copied, and others are deleted.


@dataclass(frozen=True, slots=True)
class JobSubject:
    """The kind of a plan or a job, and the names by which the page describes it.

    Attributes:
        undone: 0 for the change itself, 1 for its undo, 2 for the redo, and so on.
        undoes: the ID of the job that it takes back.
        source, target: the old and the new name, if a key or a folder is renamed, or copied to a new name.
    """

    kind: JobKind
    undone: int = 0
    undoes: str = ""
    source: bytes = b""
    target: bytes = b""

    def fitted_to(self, plan: Plan) -> JobSubject:
        """The subject with a kind that is true of the plan. A copy deletes the chosen keys that its source lacks."""
        deleted = plan.counts[KeyAction.DELETE]
        if self.kind is not JobKind.COPY or self.undone or not deleted:
            return self
        return replace(self, kind=JobKind.DELETE if deleted == plan.count else JobKind.UPDATE)


class JobState(StrEnum):
    """The state of a job. It begins as running, and changes once."""

    RUNNING = "running"
    DONE = "done"
    STOPPED = "stopped"


class PlanJob:
    """A plan that is being applied, or has been. It does not keep the plan after it has ended.

    Attributes:
        id: the ID of its plan.
        done, count: the number of keys that it has changed, and that the plan changes.
        is_uncertain: it may have changed more keys than ``done``, which its undo covers.
        problem: why it has stopped; empty if the user has stopped it.
        revision_before: the revision at which its keys had their former values.
        last_revision: the revision of its last transaction.
        receipt: the data for an undo; None while the job runs, and after the receipt was evicted.
        changed_s: when it last made progress.
        progress: fires after each transaction, and at the end.
    """

    def __init__(self, channel: Channel, plan_id: str, subject: JobSubject, plan: Plan) -> None:
        self._channel = channel
        self.id = plan_id
        self.subject = subject
        self.place = plan.place
        self.omitted = plan.omitted
        self.count = plan.count
        self.revision_before = plan.revision
        self.state = JobState.RUNNING
        self.problem = ""
        self.done = 0
        self.is_uncertain = False
        self.last_revision = 0
        self.receipt: PlanReceipt | None = None
        self.changed_s = channel.reactor.seconds()
        self.progress = DeferredGroup[None]()
        self._transactions_left = len(plan.parts)
        self._stop_reason: str | None = None  # This is None until the job is told to stop.
        self._running: Deferred[None] | None = None

    def start(self, plan: Plan, message: bytes, on_ended: Callable[[PlanJob], None]) -> None:
        """Apply the plan. Each call to the cluster has a time limit, so the job ends even if the cluster is down."""
        self._running = Deferred.fromCoroutine(self._run(PlanExecutor(self._channel, plan, message=message), on_ended))

    def stop(self, problem: str = "") -> None:
        """Stop after the current transaction."""
        if self._stop_reason is None:
            self._stop_reason = problem

    def abort(self) -> None:
        """Stop without waiting for the cluster's answer."""
        if self._running is not None:
            self._running.cancel()

    def drop_receipt(self) -> None:
        """Free the job's memory. It cannot be undone any more."""
        self.receipt = None
        for group in self.omitted.values():
            group.keys.clear()

    def describe_stop(self) -> str:
        """Describe how far a stopped job got, and how to undo it without the console."""
        name = "undo of the " * (self.subject.undone % 2) + self.subject.kind
        place = f" in {printable(self.place)}" if self.place else ""
        reason = self.problem or "the user has stopped it"
        return (
            f"The {name}{place} was cut off after {self.done:,} of {self.count:,} keys: {reason}. "
            f"Repeat it, or use `tkv revert` to return to revision {self.revision_before}, "
            "which also reverts later changes."
        )

    async def _run(self, executor: PlanExecutor, on_ended: Callable[[PlanJob], None]) -> None:
        try:
            await self._apply(executor)
        except CancelledError:
            self.problem = _ABORTED
        except Exception as error:  # A job that stayed "running" would keep its session and its memory forever.
            _log.failure("a change in the console has failed")
            self.problem = for_client(error).text
        self._note(executor)
        self.receipt = executor.receipt
        self.state = JobState.STOPPED if self._transactions_left else JobState.DONE
        on_ended(self)
        self.progress.fire(None)

    async def _apply(self, executor: PlanExecutor) -> None:
        try:
            async with aclosing(executor.transactions()) as transactions:
                async for _ in transactions:
                    self._transactions_left -= 1
                    self._note(executor)
                    if self._transactions_left and self._stop_reason is not None:
                        self.problem = self._stop_reason
                        return
                    self.progress.fire(None)
        except KVError as error:
            self.is_uncertain = isinstance(error, UncertainError)
            self.problem = await describe_failure(self._channel, error)

    def _note(self, executor: PlanExecutor) -> None:
        self.done = executor.done
        self.revision_before = executor.receipt.revision
        self.last_revision = executor.receipt.last_revision
        self.changed_s = self._channel.reactor.seconds()
