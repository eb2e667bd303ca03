"""The lines that show a plan: its changes, its warnings, and the keys that it leaves out."""

import time
from collections.abc import Iterator
from typing import Final

from twistedkv.cli.encoding import readable
from twistedkv.cli.keyspace.diff import difference_lines, has_secret
from twistedkv.cli.terminal import styled
from twistedkv.keyspace.comparing import KeyDifference
from twistedkv.keyspace.plans.plan import OmittedKeys, Plan, PlannedChange
from twistedkv.text.plurals import counted

_INDENT: Final = "    "


def change_lines(change: PlannedChange, *, hides_secrets: bool) -> Iterator[str]:
    """A change as ``diff`` prints it, and what happens to the key's lease."""
    sides = [side for side in (change.before, change.after) if side is not None]
    is_hidden = hides_secrets and _has_secret(change)
    is_same = len(sides) == 2 and sides[0].value == sides[1].value  # Only the key's lease changes.
    yield from difference_lines(KeyDifference(change.key, change.before, change.after), is_same, is_hidden)
    note = _lease_note(change)
    if note:
        yield styled(f"{_INDENT}({note})", fg="cyan")


def change_value(change: PlannedChange, *, hides_secrets: bool) -> dict[str, object]:
    """A change for the format "json". As for ``diff``, a missing side is left out, and a hidden value is None."""
    is_hidden = hides_secrets and _has_secret(change)
    sides = {"before": change.before, "after": change.after}
    values = {name: None if is_hidden else readable(pair.value) for name, pair in sides.items() if pair is not None}
    return {"key": readable(change.key), "action": change.action, **values}


def _has_secret(change: PlannedChange) -> bool:
    return has_secret(change.key, *(side.value for side in (change.before, change.after) if side is not None))


def _lease_note(change: PlannedChange) -> str:
    has_lease = change.before is not None and bool(change.before.lease)
    if change.after is None:
        return "has a live lease; its program may lose a lock or a registration" if has_lease else ""
    if change.loses_lease:
        return "had a lease, but will never expire"
    if change.end_s:
        return f"gets a new lease, and expires in {max(change.end_s - time.monotonic(), 1):,.0f} s"
    if change.after.lease:
        return "keeps its lease" if has_lease else "gets a lease, and expires with it"
    return ""


def warning_lines(plan: Plan) -> Iterator[str]:
    """The warnings about values that the plan would break."""
    for key, warning in plan.warnings.items():
        yield f"Warning: {readable(key)}: {warning}"
    others = plan.warning_count - len(plan.warnings)
    if others:
        yield f"Warning: the same kind of problem affects another {counted(others, 'key')}."


def omitted_names(omitted: OmittedKeys) -> Iterator[str]:
    """The first keys that are left out for one reason."""
    for key in omitted.keys:
        yield _INDENT + readable(key)
    if omitted.count > len(omitted.keys):
        yield f"{_INDENT}… and {omitted.count - len(omitted.keys):,} more"
