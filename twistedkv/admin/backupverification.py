"""Asks members to verify their newest backup by a test restore.

Only the members are sure to have the credentials and the encryption key.
"""

import math
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from twistedkv.admin.facts import Finding, MemberFacts, Severity, names_of
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.client.transport.fanout import ask_all
from twistedkv.errors import Code, KVError, UserEmptyError
from twistedkv.pb.diagnosis_pb2 import BackupVerification, RehearseRequest, RehearseResponse
from twistedkv.text.ages import age_text

VERIFY_WAIT_S: Final = 30.0  # The time to wait for a result, for callers that do not want to wait for a large store.

_REPLY_S: Final = 10.0  # The call's timeout exceeds by this much the time that the member waits for its result.
_LONGEST_S: Final = 3900.0  # The timeout for waiting until a new result is ready. A member gives up after an hour.
_VERIFY: Final = "run `tkv snapshot verify LOCATION` on a machine that has the credentials and the key"


class _NewestBackup(NamedTuple):
    """Identifies a member's newest backup. Members that report the same one share a backup store."""

    time_s: float
    size_bytes: float


async def verify_backups(channel: Channel, members: Sequence[MemberFacts], wait_s: float) -> list[Finding]:
    """Have one member for each backup store verify it. There are no findings if no member makes backups.

    Args:
        wait_s: see ``RehearseRequest`` in ``diagnosis.proto``; 0 waits for a new result.
    """
    with_backups = [member for member in members if member.metrics.get("twistedkv_backup_interval_seconds", 0)]
    verifiers = {member.endpoints[0]: member for member in choose_members(with_backups)}
    if with_backups and not verifiers:
        text = f"no restore was tested, because there is no backup on {names_of(with_backups)} yet"
        return [Finding(Severity.WARNING, text, "Run this again in a minute. If the warning remains, the logs say why")]
    request = RehearseRequest(patience_seconds=wait_s)
    timeout_s = wait_s + _REPLY_S if wait_s else _LONGEST_S
    answers, errors = await ask_all(
        channel, verifiers, lambda server_channel: server_channel.unary(methods.REHEARSE, request, timeout_s)
    )
    findings = [
        finding for endpoint, response in answers for finding in verification_findings(verifiers[endpoint], response)
    ]
    return findings + [_refused(verifiers[endpoint], error) for endpoint, error in errors]


def choose_members(members: Sequence[MemberFacts]) -> list[MemberFacts]:
    """Choose one member for each backup store that has a backup.

    The choice is the same each time, because that member remembers its result.
    """
    by_store: dict[_NewestBackup, list[MemberFacts]] = defaultdict(list)
    for member in members:
        newest = _NewestBackup(
            time_s=member.metrics.get("twistedkv_backup_last_success_timestamp_seconds", 0),
            size_bytes=member.metrics.get("twistedkv_backup_last_size_bytes", 0),
        )
        if newest.time_s:
            by_store[newest].append(member)
    return [min(sharing, key=_unsuitability) for sharing in by_store.values()]


def _unsuitability(member: MemberFacts) -> tuple[bool, ...]:
    is_leader = member.status is not None and member.status.leader == member.member_id
    return member.inspection is None, member.is_plain_learner, member.is_stuck, is_leader


def verification_findings(member: MemberFacts, response: RehearseResponse) -> Iterator[Finding]:
    """The findings about the verification of one backup store."""
    backup = f"the newest backup in {response.place}"
    if response.HasField("last"):
        yield _last_result(member, response, backup)
    if response.is_running:
        text = f"{member.label} is still testing whether {backup} can be restored"
        yield Finding(
            Severity.WARNING, text, "Run this again later for the result. `tkv doctor --production` waits for it"
        )


def _last_result(member: MemberFacts, response: RehearseResponse, backup: str) -> Finding:
    name, last = member.label, response.last
    when = f" {age_text(response.age_seconds)} ago" if response.age_seconds else ""
    again = ". doctor --production tests it again" if when else ""
    if last.outcome == BackupVerification.FAILED:
        text = f"{name} failed to restore {backup}{when}: {last.reason}"
        advice = "Until this is repaired, keep a copy of the data elsewhere: `tkv snapshot save FILE`"
        return Finding(Severity.PROBLEM, text, advice + again)
    if last.outcome != BackupVerification.RESTORED:
        text = f"{name} could not test a restore of {backup}{when}: {last.reason}"
        return Finding(Severity.WARNING, text, f"Instead, {_VERIFY}{again}")
    shipped = _shipped_revision(member)
    if not when and last.revision < shipped:
        text = f"a restore of {backup} ends at revision {last.revision}, but {name} has reached {shipped}"
        advice = "The newest changes are missing there until the next backup. Check what else deletes files there"
        return Finding(Severity.WARNING, text, advice)
    took = age_text(math.ceil(last.took_seconds))
    return Finding(Severity.OK, f"{name} restored {backup} as a test{when}, up to revision {last.revision}, in {took}")


def _shipped_revision(member: MemberFacts) -> int:
    """A revision that the member considers backed up; 0 if none is known.

    The status was read before the metrics, so its revision is backed up if the metrics show no waiting changes.
    """
    has_shipped_all = member.metrics.get("twistedkv_backup_changes_waiting_seconds", None) == 0
    return member.status.header.revision if member.status is not None and has_shipped_all else 0


def _refused(member: MemberFacts, error: KVError) -> Finding:
    advice = "Run this again"
    if error.code is Code.PERMISSION_DENIED or error.text == UserEmptyError.text:
        advice = "Run this as a user with the role root"
    text = f"no restore was tested on {member.label}: {error.text}"
    return Finding(Severity.WARNING, text, f"{advice}, or {_VERIFY}")
