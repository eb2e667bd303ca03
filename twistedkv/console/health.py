"""Summarizes the cluster's health in one word and one sentence."""

from collections.abc import Sequence
from typing import Literal, NamedTuple

from twistedkv.admin.facts import MemberFacts, count_votes
from twistedkv.admin.servers import ALARM
from twistedkv.console.outages import describe_text
from twistedkv.errors import AuthFailedError, KVError, UserEmptyError


class ClusterHealth(NamedTuple):
    """The cluster's health as one word for the header of the page, and the reason for it."""

    state: Literal["healthy", "degraded", "no quorum", "alarm", "unreachable", "not signed in"]
    text: str


def health_after(error: KVError) -> ClusterHealth:
    """The health of a cluster that has not even listed its members."""
    if isinstance(error, UserEmptyError):
        return ClusterHealth("not signed in", "The cluster requires a user. Start the console again with --user NAME.")
    if isinstance(error, AuthFailedError):
        return ClusterHealth("not signed in", "The cluster does not accept this user name and password.")
    return ClusterHealth("unreachable", describe_text(error.text))


def health_of(members: Sequence[MemberFacts]) -> ClusterHealth:
    """The health of a cluster that has listed its members."""
    voters, up, quorum = count_votes(members)
    responding = "the only voting member is up" if voters == up == 1 else f"{up} of {voters} voting members are up"
    if up < quorum:
        # A leader without a quorum resigns. So if there is one, only this console cannot reach the other members.
        if {member.has_leader for member in members} - {None} == {False}:
            text = f"No quorum: {responding}, and {quorum} are needed. Writes are unavailable."
            return ClusterHealth("no quorum", text)
        responding = f"this console reaches {up} of {voters} voting members"
    if alarms := sorted({alarm for _, alarm in alarms_of(members)}):
        return ClusterHealth("alarm", f"{', '.join(alarms)}: an alarm is active; {responding}.")
    leaders = {member.status.leader for member in members if member.status is not None}
    if leaders == {0}:
        return ClusterHealth("no quorum", f"There is no leader, but {responding}.")
    leader = next((member for member in members if member.member_id in leaders and member.is_up), None)
    if not leaders:
        details = "but you do not have permission to see the status"
    else:
        details = f"{leader.name} is the leader" if leader else "the leader does not respond to this console"
    if down := ", ".join(sorted(member.name for member in members if not member.is_up)):
        return ClusterHealth("degraded", f"No response from {down}; {responding}, {details}.")
    stuck = ", ".join(sorted(member.name for member in members if member.is_stuck))
    if stuck:
        return ClusterHealth("degraded", f"{stuck} cannot write or apply changes; {responding}, {details}.")
    return ClusterHealth(
        "healthy", f"The cluster is healthy: {responding}, {details}{', no alarms' if leaders else ''}."
    )


def alarms_of(members: Sequence[MemberFacts]) -> list[tuple[str, str]]:
    """The alarms that members report with their status, as pairs of member ID and alarm.

    The Alarm call is not used, because each call would add an entry to the log.
    """
    errors = [error for member in members if member.status is not None for error in member.status.errors]
    return sorted({(f"{int(alarm[1]):x}", alarm[2]) for error in errors for alarm in ALARM.finditer(error)})
