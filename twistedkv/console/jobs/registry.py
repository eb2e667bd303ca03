"""The plans that a session has previewed, and the jobs that it has started."""

import secrets
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from twisted.internet.interfaces import IDelayedCall
from twisted.logger import Logger

from twistedkv.client.transport.channel import Channel
from twistedkv.console.jobs.job import CONSOLE_STOPPED, JobState, JobSubject, PlanJob
from twistedkv.console.jobs.resources import BusyError, JobResources, MemoryClaim
from twistedkv.errors import Code, KVError, RPCError
from twistedkv.keyspace.plans.executor import PlanReceipt
from twistedkv.keyspace.plans.plan import Plan
from twistedkv.keyspace.plans.planner import PlanTooLargeError

MAX_JOBS: Final = 20  # A session keeps at most this many jobs.
MAX_PREVIEWS: Final = 10  # A session keeps at most this many previews.
PREVIEW_TTL_S: Final = 30 * 60.0

_log = Logger()


class PlanGoneError(KVError):
    """The plan has expired or was evicted, or its job is too old."""

    code, text = Code.NOT_FOUND, "this preview has expired; open it again to see what would change now"


class JobGoneError(KVError):
    """The job is not among the session's latest."""

    code = Code.NOT_FOUND
    text = "the console no longer remembers this change; to undo it and all later ones, revert its folder"


class UndoneError(KVError):
    """Another job has taken this one back, or is doing so."""

    code, text = Code.FAILED_PRECONDITION, "this change has already been undone, perhaps in another tab"


@dataclass(frozen=True, slots=True)
class _Preview:
    subject: JobSubject
    plan: Plan
    claim: MemoryClaim
    expiry: IDelayedCall


@dataclass(frozen=True, slots=True)
class _Entry:
    job: PlanJob
    plan_claim: MemoryClaim
    receipt_claim: MemoryClaim = field(default_factory=MemoryClaim)


class JobRegistry:
    """A session's plans and jobs. A plan and its job have the same ID, so a plan that is applied twice is one job."""

    def __init__(self, channel: Channel, resources: JobResources) -> None:
        self._channel = channel
        self._resources = resources
        self._previews: dict[str, _Preview] = {}  # The previews by plan ID, oldest first.
        self._entries: dict[str, _Entry] = {}  # The jobs by ID, oldest first.
        self._is_closing = False

    def keep(self, subject: JobSubject, plan: Plan, claim: MemoryClaim) -> str:
        """Keep a plan for :meth:`apply`, take over its claim, and return its ID."""
        if self._is_closing:
            raise RPCError(Code.CANCELLED, "nothing was changed: the session has expired, or the console is stopping")
        if len(self._previews) == MAX_PREVIEWS:
            self._drop_preview(next(iter(self._previews)))
        plan_id = secrets.token_urlsafe(12)
        drop = partial(self._drop_preview, plan_id)
        self._previews[plan_id] = _Preview(subject, plan, claim, self._channel.reactor.callLater(PREVIEW_TTL_S, drop))
        self._resources.plans.mark_idle(claim, drop)
        return plan_id

    def apply(self, plan_id: str, message: bytes = b"") -> PlanJob:
        """Start the job of a plan, unless that has been done, and return it.

        Raises:
            PlanGoneError: the plan is not kept any more.
            UndoneError: it undoes a job that has been undone since.
            BusyError: too many jobs are running.
        """
        if plan_id in self._entries:
            return self._entries[plan_id].job
        preview = self._previews.get(plan_id)
        if preview is None:
            raise PlanGoneError
        if preview.subject.undoes and self.is_undone(preview.subject.undoes):
            raise UndoneError
        job = PlanJob(self._channel, plan_id, preview.subject, preview.plan)
        # An empty job is not recorded, because it must not push a job that can be undone out of the list.
        if not job.count:
            job.start(preview.plan, message, lambda job: None)
            return job
        self._make_room()
        del self._previews[plan_id]
        preview.expiry.cancel()
        self._resources.plans.mark_used(preview.claim)
        self._entries[plan_id] = _Entry(job, preview.claim)
        job.start(preview.plan, message, self._ended)
        return job

    def latest(self) -> list[PlanJob]:
        """The jobs, the newest first."""
        return [entry.job for entry in reversed(self._entries.values())]

    def running(self) -> list[PlanJob]:
        """The jobs that have not ended."""
        return [job for job in self.latest() if job.state is JobState.RUNNING]

    def find(self, job_id: str) -> PlanJob:
        """Return a job, or raise :class:`JobGoneError`."""
        if job_id not in self._entries:
            raise JobGoneError
        return self._entries[job_id].job

    def is_undone(self, job_id: str) -> bool:
        """Whether a job has been undone, or is being undone. After an undo has stopped, the rest can be undone."""
        return any(job.subject.undoes == job_id and job.state is not JobState.STOPPED for job in self.latest())

    def receipt_of(self, job: PlanJob) -> PlanReceipt:
        """What is needed to undo a job.

        Raises:
            KVError: the job cannot be undone.
        """
        if job.state is JobState.RUNNING:
            raise RPCError(Code.FAILED_PRECONDITION, "this change is still running; stop it, or wait for it to finish")
        if self.is_undone(job.id):
            raise UndoneError
        if job.receipt is None:
            advice = f"revert its keys to revision {job.revision_before} instead"
            raise RPCError(Code.NOT_FOUND, f"the undo data for this change was discarded to free memory; {advice}")
        return job.receipt

    def stop_jobs(self) -> None:
        """Start no more jobs, and stop those that run after their current transactions."""
        self._refuse_plans()
        for job in self.running():
            job.stop(CONSOLE_STOPPED)

    def abort_jobs(self) -> None:
        """End all jobs now."""
        self.stop_jobs()
        for job in self.running():
            job.abort()

    async def close(self) -> None:
        """Start no more jobs, wait for those that run, and free all memory."""
        self._refuse_plans()
        for job in self.running():
            while job.state is JobState.RUNNING:
                await job.progress.add()
        for job_id in list(self._entries):
            self._drop_job(job_id)

    def _refuse_plans(self) -> None:
        self._is_closing = True
        for plan_id in list(self._previews):
            self._drop_preview(plan_id)

    def _make_room(self) -> None:
        if len(self._entries) < MAX_JOBS:
            return
        ended = [job for job in self.latest() if job.state is not JobState.RUNNING]
        if not ended:
            raise BusyError
        self._drop_job(ended[-1].id)

    def _ended(self, job: PlanJob) -> None:
        entry, receipts = self._entries[job.id], self._resources.receipts
        self._resources.plans.release(entry.plan_claim)
        if self._is_closing and job.state is JobState.STOPPED:  # No page can show the result any more.
            _log.warn("a change in the console is incomplete. {details}", details=job.describe_stop())
        try:
            receipts.resize(entry.receipt_claim, _size_of(job))
        except PlanTooLargeError:
            job.drop_receipt()
        else:
            receipts.mark_idle(entry.receipt_claim, job.drop_receipt)

    def _drop_preview(self, plan_id: str) -> None:
        preview = self._previews.pop(plan_id)
        self._resources.plans.release(preview.claim)
        if preview.expiry.active():
            preview.expiry.cancel()

    def _drop_job(self, job_id: str) -> None:
        self._resources.receipts.release(self._entries.pop(job_id).receipt_claim)


def _size_of(job: PlanJob) -> int:
    """About how much memory :meth:`PlanJob.drop_receipt` frees."""
    assert job.receipt is not None
    return job.receipt.size_bytes + sum(len(key) for group in job.omitted.values() for key in group.keys)
