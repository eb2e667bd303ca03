"""Finds members that run but cannot write or apply, from their status and from a request that goes through the log."""

import re
from collections.abc import Iterator
from typing import Final

from twistedkv.admin.facts import ClusterFacts, Finding, MemberFacts, Severity, count_votes
from twistedkv.errors import APPLY_WAITS, DATABASE_FAILS, INSTALLS_SNAPSHOT, LOG_FAILS
from twistedkv.gocompat.sizes import size_text
from twistedkv.storage.backend import BACKLOG_BYTES, BACKLOG_ROWS
from twistedkv.storage.volumes import MUST_BE_FREE

# These phrases occur in the errors of members, the operating system, SQLite, PostgreSQL and MySQL.
_DISK_FULL: Final = re.compile(
    rf"{MUST_BE_FREE}|no room|no space left|disk (is )?full|table .* is full|disk quota exceeded", re.IGNORECASE
)
_DISK_FULL_ADVICE: Final = (
    "Find the full disk with `df -h`, and enlarge it or delete other files, but none of the member's. It then recovers "
    "without a restart. If the database itself has filled the disk, see tkv help maintenance"
)


def check_stuck(facts: ClusterFacts) -> Iterator[Finding]:
    """Report stuck members, once each, because a member's log and database are usually on the same disk or server."""
    for member in facts.members:
        finding = _reported_by(member)
        if finding is not None:
            yield finding
    voters, up, quorum = count_votes(facts.members)
    stuck = [member.label for member in facts.members if member.is_stuck and not member.is_learner]
    if up - len(stuck) < quorum <= up and voters > 1:
        text = f"{up - len(stuck)} of {voters} voting members can write and apply changes, but {quorum} are needed"
        advice = (
            f"Follow the advice for {' or '.join(stuck)}. Until then, writes fail, at the latest when their buffers "
            "are full"
        )
        yield Finding(Severity.PROBLEM, text, advice)
        return  # That explains why requests fail at the other members.
    for member in facts.members:
        if member.write_error and not member.is_stuck:
            advice = (
                "Run this again. If the problem remains, check its log, its disk and its connection to the leader. If "
                "all members have it, begin with the leader"
            )
            level = Severity.WARNING if member.is_replica else Severity.PROBLEM
            yield Finding(level, f"{member.label} responds, but a write through it fails: {member.write_error}", advice)


def _reported_by(member: MemberFacts) -> Finding | None:
    name = member.label
    database = member.reason_for(DATABASE_FAILS)
    log = member.reason_for(LOG_FAILS)
    applying = member.reason_for(APPLY_WAITS)
    if applying == INSTALLS_SNAPSHOT:
        text = f"{name} is installing a snapshot from the leader, and serves clients again when that is done"
        if not database:
            return Finding(Severity.WARNING, text, "Run this again in a minute")
        return Finding(
            Severity.PROBLEM, text, f"If this remains, check its database, which is busy or fails: {database}"
        )
    if database:
        advice = f"Repair the database. There is no need to restart {name}, which recovers automatically"
        if _DISK_FULL.search(database):
            advice = _DISK_FULL_ADVICE
        advice += f". Until it recovers, the member {_without_database(member)}"
        return Finding(Severity.PROBLEM, f"the database of {name} rejects writes: {database}", advice)
    if log:
        advice = (
            "If its disk is full, free some space. If it does not respond, see dmesg and check the volume. If the log "
            "is in a database, start that and its standby. It then recovers automatically"
        )
        if _DISK_FULL.search(log):
            advice = _DISK_FULL_ADVICE
        return Finding(Severity.PROBLEM, f"{name} cannot write its write-ahead log: {log}", advice)
    if applying:
        advice = "Check its database, and see its log. The member recovers automatically when the database responds"
        return Finding(Severity.PROBLEM, f"{name} cannot apply changes: {applying}", advice)
    return None


def _without_database(member: MemberFacts) -> str:
    """What the member does while its database fails."""
    if member.reason_for(LOG_FAILS):
        return "accepts no writes"
    if member.reason_for(APPLY_WAITS):
        return "applies no changes, so its clients should use other members. Afterwards, it catches up automatically"
    limits = f"{BACKLOG_ROWS:,} changes or {size_text(BACKLOG_BYTES)}"
    return f"keeps up to {limits} in memory and in its log, and cannot read old revisions"
