"""Prints quota usage and limits as tables and as JSON."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

import click

from twistedkv.admin.quotas import QuotaKind, QuotaReport, QuotaSubject, QuotaUsage
from twistedkv.cli.encoding import readable
from twistedkv.cli.output import show
from twistedkv.cli.terminal import styled, table_lines
from twistedkv.text.printable import printable

_BAR_WIDTH: Final = 10
_TITLES: Final = ("QUOTA", "OF", "USED", "LIMIT", "SHARE", "NOTES")
_USER_TITLES: Final = ("USER", "WRITES/S", "READS/S", "WATCHES", "LEASES", "REFUSED", "WARNED")


def show_report(report: QuotaReport) -> None:
    """Print a row for each limit, with colours for those that are nearly or fully used."""
    subjects = [subject for subject in report.subjects if subject.has_quota or subject.limited]
    rows: list[Sequence[str]] = []
    colours: list[str] = []
    for subject in subjects:
        for at, usage in enumerate(subject.limited):
            rows.append(_row(subject, usage, is_first=at == 0))
            colours.append("red" if usage.share >= 1 or usage.is_over else "yellow" if usage.is_high else "")
        if subject.is_exempt:
            rows.append((_name(subject), "", "", "", "", "exempt, because it has the role root"))
            colours.append("")
    titles = _TITLES if any(row[-1] for row in rows) else _TITLES[:-1]
    rows = [row[: len(titles)] for row in rows]
    lines = zip(table_lines(titles, rows, numbers=(2, 3)), ["", *colours], strict=True)
    coloured = [styled(line, fg=colour) if colour else line for line, colour in lines]
    notes = [*report.notes, *report.gaps]
    value = {"quotas": [subject_value(subject) for subject in subjects], "notes": notes}
    show(None, coloured if rows else ["No quotas."], value, table=(titles, rows))
    show_notes(notes)


def show_notes(notes: Iterable[str]) -> None:
    """Print sentences on standard error. They may contain the names of members, so they are escaped."""
    for note in notes:
        click.echo(f"Note: {printable(note.encode())}", err=True)


def subject_value(subject: QuotaSubject) -> dict[str, object]:
    """A quota subject for the format "json". As in ``ls``, a name is text."""
    is_default = subject.kind is QuotaKind.EVERY_USER
    value: dict[str, object] = {
        subject.kind.value: True if is_default else subject.name.decode("utf-8", "backslashreplace"),
        "warn": subject.warn,
        "limits": {usage.name: usage.limit for usage in subject.limited},
    }
    if not is_default:
        value["use"] = {usage.name: round(usage.used, 1) for usage in subject.usages}
        value |= {"refused": subject.refused, "warned": subject.warned}
    return value | ({"exempt": True} if subject.is_exempt else {})


def user_value(user: QuotaSubject) -> dict[str, object]:
    """A line of :func:`user_lines` for the format "json"."""
    return subject_value(user) | {"total": {usage.name: round(usage.total, 1) for usage in user.usages}}


def busiest_users(report: QuotaReport) -> list[QuotaSubject]:
    """The users, those with the most requests first."""

    def order(user: QuotaSubject) -> tuple[float, float]:
        writes, reads, watches, _ = (usage.total for usage in user.usages)
        return -writes - reads, -watches

    return sorted((subject for subject in report.subjects if subject.kind is QuotaKind.USER), key=order)


def user_lines(users: Sequence[QuotaSubject]) -> Iterator[str]:
    """A table with a line for each user."""
    rows = [
        (printable(user.name), *map(_used_of_limit, user.usages), f"{user.refused:,}", f"{user.warned:,}")
        for user in users
    ]
    lines = table_lines(_USER_TITLES, rows, numbers=range(1, len(_USER_TITLES)))
    yield next(lines)
    for user, line in zip(users, lines, strict=True):
        yield styled(line, fg="yellow") if any(usage.is_high for usage in user.usages) else line


def _used_of_limit(usage: QuotaUsage) -> str:
    """The total use. A limit that applies per member is compared with the use at the busiest one."""
    total = usage.amount_text(usage.total)
    if usage.limit is None:
        return total
    share = f"{usage.amount_text(usage.used)} of {usage.amount_text(usage.limit)}"
    return f"{total} ({share} at {printable(usage.member.encode())})" if usage.member else share


def _name(subject: QuotaSubject) -> str:
    return "every user" if subject.kind is QuotaKind.EVERY_USER else f"{subject.kind.value} {readable(subject.name)}"


def _row(subject: QuotaSubject, usage: QuotaUsage, *, is_first: bool) -> tuple[str, ...]:
    """A row of the table. A subject's first row also has its request counts, which cover all its limits."""
    limit = usage.amount_text(usage.limit or 0)
    scope = " (all limits)" if len(subject.limited) > 1 else ""
    notes = [
        "only warns" if usage.only_warns else "",
        "default" if usage.is_default else "",
        f"at {printable(usage.member.encode())}" if usage.member else "",
        f"{subject.refused:,} refused{scope}" if is_first and subject.refused else "",
        f"{subject.warned:,} warned{scope}" if is_first and subject.warned else "",
    ]
    used, share = ("", "") if subject.kind is QuotaKind.EVERY_USER else (usage.amount_text(usage.used), _bar(usage))
    return _name(subject), usage.label, used, limit, share, ", ".join(filter(None, notes))


def _bar(usage: QuotaUsage) -> str:
    if usage.limit == 0:
        return "allows none"
    filled = min(int(usage.share * _BAR_WIDTH), _BAR_WIDTH)
    return f"{'█' * filled}{'░' * (_BAR_WIDTH - filled)} {usage.percent:>3}%"
