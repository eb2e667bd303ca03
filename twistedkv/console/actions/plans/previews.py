"""Describes a plan for the page."""

from collections.abc import Mapping
from functools import partial
from typing import Final

from twistedkv.console.encoding import base64_of
from twistedkv.console.jobs.job import JobSubject
from twistedkv.console.sessions import ConsoleSession
from twistedkv.keyspace.linediff import line_diff
from twistedkv.keyspace.plans.plan import KeyAction, OmissionReason, OmittedKeys, Plan, PlannedChange
from twistedkv.keyspace.redaction import looks_secret

# A preview compares up to this many bytes of values in the reactor's thread, where it delays other work.
_INLINE_BYTES: Final = 8000


async def describe_plan(session: ConsoleSession, subject: JobSubject, plan: Plan) -> dict[str, object]:
    """The preview, without the plan's ID."""
    changes, compared_bytes = [], 0
    for change in plan.shown:
        describe = partial(_describe_change, change, plan.warnings.get(change.key, ""))
        compared_bytes += sum(len(pair.value) for pair in (change.before, change.after) if pair is not None)
        if compared_bytes <= _INLINE_BYTES:
            changes.append(describe())
        else:
            changes.append(await session.resources.in_thread(session.channel.reactor, describe))
    return {
        **describe_subject(subject, plan.place),
        **{action.value: plan.counts[action] for action in KeyAction},
        "changes": changes,
        "same": plan.same,
        "omitted": describe_omitted(plan.omitted),
        "warnings": [{"name": base64_of(key), "text": text} for key, text in plan.warnings.items()],
        "warningCount": plan.warning_count,
        "transactions": len(plan.parts),
    }


def describe_subject(subject: JobSubject, place: bytes) -> dict[str, object]:
    """The JSON fields from which the console builds the title of a plan or a job: its kind, and its prefixes."""
    names = {"place": base64_of(place), "from": base64_of(subject.source), "to": base64_of(subject.target)}
    return {"kind": subject.kind.value, "undone": subject.undone, **names}


def describe_omitted(omitted: Mapping[OmissionReason, OmittedKeys]) -> list[object]:
    """The keys that are left out, for each reason."""
    return [
        {"reason": reason.value, "count": group.count, "names": [base64_of(key) for key in group.keys]}
        for reason, group in omitted.items()
    ]


def _describe_change(change: PlannedChange, warning: str) -> object:
    before, after = (None if pair is None else pair.value for pair in (change.before, change.after))
    return {
        "name": base64_of(change.key),
        "action": change.action.value,
        "lines": [{"mark": line.mark.value, "pieces": line.pieces} for line in line_diff(before, after)],
        "isSecret": any(looks_secret(change.key, value) for value in (before, after) if value is not None),
        "lease": _lease_of(change),
        "warning": warning,
    }


def _lease_of(change: PlannedChange) -> str:
    """What happens to the lease of a key."""
    had_lease = change.before is not None and change.before.lease != 0
    if change.after is None:
        return "had" if had_lease else ""
    if change.after.lease:
        return "keeps" if had_lease else "gets"
    return "loses" if change.loses_lease else ""
