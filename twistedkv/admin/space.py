"""Checks how much of its quota each database uses, and how much of its files is unused."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from twistedkv.admin.facts import ClusterFacts, Finding, MemberFacts, Severity, only_on, with_status
from twistedkv.gocompat.sizes import size_text
from twistedkv.pb import rpc_pb2 as pb

_FULL: Final = 0.8  # A warning is given when this fraction of the quota is used.
# A warning is given when more than this fraction of the files is unused, and that is also more than the same fraction
# of the quota, or more than _WASTED_BYTES.
_WASTED: Final = 0.5
_WASTED_BYTES: Final = 100_000_000


def quota_used_bytes(member: MemberFacts, status: pb.StatusResponse) -> int:
    """How much of a database counts against its quota. In etcd and in releases before 1.2, all of it does."""
    return int(member.metrics.get("twistedkv_database_quota_used_bytes", status.dbSize))


def commands_to_free_space(facts: ClusterFacts) -> str:
    """The commands that free the space of all old revisions, for a sentence."""
    compacted = max(member.metrics.get("etcd_debugging_mvcc_compact_revision", -1) for member in facts.members)
    # A second compaction at the same revision would fail.
    compaction = f"`tkv compaction {facts.revision}` and " if compacted < facts.revision else ""
    return f"{compaction}`tkv defrag --cluster`"


def check_space(facts: ClusterFacts) -> Iterator[Finding]:
    """Report databases that are nearly full, or bloated."""
    highest = 0.0
    measured = []
    for member, status in with_status(facts):
        quota = status.dbSizeQuota or member.metrics.get("etcd_server_quota_backend_bytes", 0)
        share = quota_used_bytes(member, status) / quota if quota > 0 else 0.0
        highest = max(highest, share)
        if quota > 0:
            measured.append(member)
        if share >= _FULL:
            text = f"{member.label} uses {share:.0%} of its quota of {size_text(int(quota))}"
            advice = f"Run {commands_to_free_space(facts)}, or increase --quota-backend-bytes"
            yield Finding(Severity.WARNING, text, advice)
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
