"""Starts, follows, lists and stops jobs. A page that hangs up only stops following."""

from collections.abc import AsyncGenerator, Mapping
from typing import Any

from twistedkv.console.actions.plans.previews import describe_omitted, describe_subject
from twistedkv.console.encoding import bytes_of, parameter_of
from twistedkv.console.jobs.job import JobState, PlanJob
from twistedkv.console.sessions import ConsoleSession


def apply_plan(session: ConsoleSession, parameters: Mapping[str, Any]) -> AsyncGenerator[object]:
    """Apply the ``plan`` that a preview has shown, at most once, with an optional ``message``, and follow its job."""
    session.check_may_change()
    return follow(
        session, session.jobs.apply(parameter_of(parameters, "plan", str), bytes_of(parameters, "message", ""))
    )


def follow_job(session: ConsoleSession, parameters: Mapping[str, Any]) -> AsyncGenerator[object]:
    """Follow a ``job`` again, for example after the page was reloaded."""
    session.check_may_change()
    return follow(session, session.jobs.find(parameter_of(parameters, "job", str)))


async def stop_job(session: ConsoleSession, parameters: Mapping[str, Any]) -> None:
    """Stop a ``job`` after its current transaction."""
    session.check_may_change()
    session.jobs.find(parameter_of(parameters, "job", str)).stop()


async def list_jobs(session: ConsoleSession, parameters: Mapping[str, Any]) -> object:
    """The session's latest jobs, the newest first. A read-only session has none."""
    return [_describe(session, job) for job in session.jobs.latest()]


async def follow(session: ConsoleSession, job: PlanJob) -> AsyncGenerator[object]:
    """Yield the state of a job until it has ended. A slow page misses states in between, but not the last one."""
    while job.state is JobState.RUNNING:
        done = job.done
        yield _describe(session, job)
        if job.state is JobState.RUNNING and job.done == done:
            await job.progress.add()
    yield _describe(session, job)


def _describe(session: ConsoleSession, job: PlanJob) -> object:
    return {
        **describe_subject(job.subject, job.place),
        "job": job.id,
        "state": job.state.value,
        "problem": job.problem,
        "done": job.done,
        "of": job.count,
        "isUncertain": job.is_uncertain,
        "omitted": describe_omitted(job.omitted),
        "revision": str(job.last_revision),
        "ageS": session.channel.reactor.seconds() - job.changed_s,
        "undoes": job.subject.undoes,
        "isUndone": session.jobs.is_undone(job.id),
    }
