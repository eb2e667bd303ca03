"""Checks how much of its quota and its memory each member uses, and how much of its files is unused."""

from collections.abc import Iterator
from typing import Final

from twistedkv.admin.facts import ClusterFacts, Finding, MemberFacts, Severity, only_on, with_status
from twistedkv.config.memory import mib_text
from twistedkv.config.memoryaccount import NEARLY_FULL
from twistedkv.gocompat.sizes import size_text
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.storage.volumes import volume_warning
from twistedkv.text.ages import age_text

_FULL: Final = 0.8  # A warning is given when this fraction of the quota is used.
# A warning is given when more than this fraction of the files is unused, and that is also more than the same fraction
# of the quota, or more than _WASTED_BYTES.
_WASTED: Final = 0.5
_WASTED_BYTES: Final = 100_000_000
_LARGE_WRITE_BYTES: Final = 1_600_000  # A little more than the default of --max-request-bytes.
_CUT_LATELY_S: Final = 86_400.0

THRESHOLD: Final = "twistedkv_auto_compaction_threshold"


def quota_used_bytes(member: MemberFacts, status: pb.StatusResponse) -> int:
    """How much of a database counts against its quota. In etcd, all of it does."""
    return int(member.metrics.get("twistedkv_database_quota_used_bytes", status.dbSize))


def commands_to_free_space(facts: ClusterFacts) -> str:
    """The commands that free the space of all old revisions, for a sentence."""
    compacted = max(member.metrics.get("etcd_debugging_mvcc_compact_revision", -1) for member in facts.members)
    # A second compaction at the same revision would fail.
    compaction = f"`tkv compaction {facts.revision}` and " if compacted < facts.revision else ""
    return f"{compaction}`tkv defrag --cluster`"


def advice_for_alarm(member_id: int, facts: ClusterFacts) -> str:
    """What is left to do about a member's NOSPACE alarm."""
    disarm = "run `tkv alarm disarm`"
    member = next((member for member in facts.members if member.member_id == member_id), None)
    if member is None:
        return f"That member has been removed, so {disarm}"
    if member.status is None or not (quota := _quota_bytes(member, member.status)):
        return f"Its space could not be checked. Once it has room, {disarm}; see tkv help maintenance"
    if quota < 0 or quota_used_bytes(member, member.status) < max(_FULL * quota, 0.99 * quota - _LARGE_WRITE_BYTES):
        return f"It has room again, so {disarm}"
    return f"{_advice_to_make_room(member, member.status, facts)}. Then {disarm}"


def memory_use(member: MemberFacts) -> tuple[int, int]:
    """The memory of a member's data, and the room for them. The room is 0 if it is unlimited or unknown."""
    used, room = (member.metrics.get(f"twistedkv_memory_data_{name}", 0) for name in ("bytes", "room_bytes"))
    return int(used), int(room)


def with_full_memory(facts: ClusterFacts) -> set[int]:
    """The IDs of the members whose NOSPACE alarm is caused by full memory. All members report them."""
    samples = (sample for member in facts.members for sample in member.metrics.samples("twistedkv_memory_full"))
    return {int(sample.labels["server_id"], 16) for sample in samples}


def check_memory(facts: ClusterFacts) -> Iterator[Finding]:
    """Report members whose data fill, or nearly fill, their memory limit."""
    limited = [member for member in facts.members if memory_use(member)[1]]
    highest = 0.0
    for member in limited:
        used, room = memory_use(member)
        highest = max(highest, used / room)
        text = f"the data of {member.label} take {used / room:.0%} of their {mib_text(room)} of memory"
        samples = sorted(member.metrics.samples("twistedkv_memory_used_bytes"), key=lambda sample: -sample.value)
        parts = ", ".join(f"{sample.labels['part']} {mib_text(int(sample.value))}" for sample in samples[:3])
        if used > NEARLY_FULL * room:
            yield Finding(Severity.WARNING, text, f"Raise its memory limit, or delete keys. Its largest parts: {parts}")
    if limited and highest <= NEARLY_FULL:
        yield Finding(Severity.OK, f"at most {highest:.0%} of the memory for data is used{only_on(limited, facts)}")


def _quota_bytes(member: MemberFacts, status: pb.StatusResponse) -> float:
    return status.dbSizeQuota or member.metrics.get("etcd_server_quota_backend_bytes", 0)


def _advice_to_make_room(member: MemberFacts, status: pb.StatusResponse, facts: ClusterFacts) -> str:
    """The remedies for a nearly full database, beginning with those that delete the least."""
    # In etcd, unused space counts against the quota. The status lacks changes that were not written when it was taken.
    needed_bytes = max(
        status.dbSizeInUse + member.metrics.get("twistedkv_database_backlog_bytes", 0),
        quota_used_bytes(member, status) - (status.dbSize - status.dbSizeInUse),
    )
    if needed_bytes < _FULL * _quota_bytes(member, status):
        return "Run `tkv defrag --cluster`, which frees enough space and deletes nothing"
    threshold = member.metrics.get(THRESHOLD, None)  # etcd lacks the option.
    if threshold:
        return "Its history is compacted automatically. If this remains, increase --quota-backend-bytes, or delete keys"
    advice = "Increase --quota-backend-bytes"
    if threshold is not None:
        advice += ", or set --auto-compaction-threshold=80, which deletes only as much history as necessary"
    return (
        f"{advice}. If you need none of the history, run {commands_to_free_space(facts)} instead. If the keys "
        "themselves need the space, first delete some and run doctor again"
    )


def _check_history(facts: ClusterFacts) -> Iterator[Finding]:
    """Report the last compaction at a member's threshold."""
    name = "twistedkv_threshold_compaction"
    cuts = ((member.metrics.get(f"{name}_timestamp_seconds", 0), member) for member in facts.members)
    cut_s, member = max(cuts, key=lambda cut: cut[0], default=(0, None))
    ago_s = max(facts.now.timestamp() - cut_s, 0)
    if member is not None and ago_s < _CUT_LATELY_S:
        left_s = member.metrics.get(f"{name}_history_seconds", 0)
        revisions = facts.revision - member.metrics.get("etcd_debugging_mvcc_compact_revision", 0) + 1
        text = (
            f"history was cut short{f' to {age_text(left_s)}' if left_s else ''}, because {member.label} reached "
            f"--auto-compaction-threshold {age_text(ago_s)} ago; {revisions:,.0f} revisions are left"
        )
        advice = "To keep more, increase --quota-backend-bytes. `tkv top` shows which keys change most often"
        yield Finding(Severity.WARNING, text, advice)


def check_space(facts: ClusterFacts) -> Iterator[Finding]:
    """Report databases that are nearly full, bloated, or on too small a volume."""
    yield from _check_history(facts)
    highest = 0.0
    measured = []
    for member, status in with_status(facts):
        quota = _quota_bytes(member, status)
        share = quota_used_bytes(member, status) / quota if quota > 0 else 0.0
        highest = max(highest, share)
        if quota > 0:
            measured.append(member)
        if share >= max(_FULL, member.metrics.get(THRESHOLD, 0) / 100):
            text = f"{member.label} uses {share:.0%} of its quota of {size_text(int(quota))}"
            yield Finding(Severity.WARNING, text, _advice_to_make_room(member, status, facts))
        if member.inspection is not None and (warning := volume_warning(member.inspection.volume_bytes, int(quota))):
            yield Finding(Severity.WARNING, f"the volume of {member.label} {warning[0]}", warning[1])
        wasted = status.dbSize - status.dbSizeInUse
        if wasted > _WASTED * status.dbSize and (wasted > _WASTED_BYTES or wasted > _WASTED * quota > 0):
            text = f"{size_text(wasted)} of the {size_text(status.dbSize)} in the database of {member.label} are unused"
            yield Finding(Severity.WARNING, text, _advice_for_bloat(member))
    if measured and highest < _FULL:
        yield Finding(Severity.OK, f"at most {highest:.0%} of the database's quota is used{only_on(measured, facts)}")


def _advice_for_bloat(member: MemberFacts) -> str:
    if member.inspection is None or not member.inspection.oldest_transaction:
        return "Run `tkv defrag --cluster`"
    return (
        "The database keeps deleted rows while an older transaction is open. End long transactions, and run "
        f"`tkv defrag --cluster`. Oldest transaction: {member.inspection.oldest_transaction}"
    )
