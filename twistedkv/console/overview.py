"""Describes the state of a cluster as the JSON that the page shows."""

from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from itertools import count
from typing import Final

from cryptography import x509

from twistedkv.admin.facts import CERTIFICATE_ENDS, MemberFacts, count_votes
from twistedkv.admin.links import is_running
from twistedkv.admin.probe import ScrapedMetrics
from twistedkv.admin.servers import ALARM
from twistedkv.admin.space import memory_use, quota_used_bytes
from twistedkv.console.health import alarms_of, health_of
from twistedkv.console.outages import describe_text

_DATABASES: Final = {
    "sqlite": "SQLite",
    "postgres": "PostgreSQL",
    "postgresql": "PostgreSQL",
    "mysql": "MySQL or MariaDB",
    "mariadb": "MariaDB",
}


def number_members(members: Iterable[MemberFacts], before: Mapping[int, int]) -> Mapping[int, int]:
    """Number members by their IDs, so that each keeps its colour in plots when others are added or removed.

    Args:
        before: the last numbers. Those of removed members are used again.
    """
    ordered = sorted(members, key=lambda member: member.name)
    kept = {member.member_id: before[member.member_id] for member in ordered if member.member_id in before}
    unused = (number for number in count() if number not in kept.values())
    return kept | {member.member_id: next(unused) for member in ordered if member.member_id not in kept}


def describe_cluster(members: Sequence[MemberFacts], numbers: Mapping[int, int]) -> dict[str, object]:
    """The state of a cluster for the page.

    Args:
        numbers: the number of each member, by ID.
    """
    voters, up, quorum = count_votes(members)
    newest = max((member.status.raftIndex for member in members if member.status is not None), default=0)
    return {
        "health": health_of(members)._asdict(),
        "votes": {"voters": voters, "up": up, "quorum": quorum},
        "alarms": [{"member": member, "alarm": alarm} for member, alarm in alarms_of(members)],
        "members": [
            {
                "number": numbers[member.member_id],
                "isRunning": is_running(member, members),
                **_describe_member(member, newest),
            }
            for member in sorted(members, key=lambda facts: facts.name)
        ],
    }


def _describe_member(member: MemberFacts, newest: int) -> dict[str, object]:
    # If the member has answered, its first endpoint is the one that we use, and the advertised ones follow.
    advertised = member.endpoints if member.status is None else member.endpoints[1:]
    known: dict[str, object] = {
        "id": f"{member.member_id:x}",
        "name": member.name,
        "isLearner": member.is_learner,
        "isReplica": member.is_replica,
        "isUp": member.is_up,
        "error": describe_text(member.error),
        "urls": sorted(endpoint.text for endpoint in advertised),
    }
    status = member.status
    if status is None:
        return known
    certificate = member.probe.certificate if member.probe is not None else None
    ends = [sample.value for sample in member.metrics.samples(CERTIFICATE_ENDS)]
    return known | {
        "isLeader": status.leader == member.member_id,
        "hasLeader": status.leader != 0,
        "release": member.release,
        "database": _database_of(member.metrics),
        "size": status.dbSize,
        "used": status.dbSizeInUse,
        "quota": status.dbSizeQuota or member.metrics.get("etcd_server_quota_backend_bytes", 0),
        "quotaUsed": quota_used_bytes(member, status),
        "memory": dict(zip(("used", "room"), memory_use(member), strict=True)),
        "term": status.raftTerm,
        "index": status.raftAppliedIndex,
        "lag": max(0, newest - status.raftAppliedIndex),
        "errors": [error for error in status.errors if not ALARM.search(error)],
        "certificateEnd": min(ends, default=None) if certificate is None else _end_of(certificate),
        "metricsError": member.probe_error,
        "protection": _describe_protection(member.metrics) if member.release.startswith("twistedkv") else None,
    }


def _database_of(metrics: ScrapedMetrics) -> str:
    """The kind of a member's database; empty if the member does not report it."""
    for sample in metrics.samples("twistedkv_storage_info"):
        scheme = sample.labels.get("scheme", "").partition("+")[0]  # The part after "+" names the driver.
        return _DATABASES.get(scheme, scheme)
    return ""


def _describe_protection(metrics: ScrapedMetrics) -> dict[str, object]:
    """What the metrics of twistedkv say about backups, encryption and the renewal of certificates."""
    return {
        "backupEvery": metrics.get("twistedkv_backup_interval_seconds", 0),
        "backupTime": metrics.get("twistedkv_backup_last_success_timestamp_seconds", 0),
        "backupBytes": metrics.get("twistedkv_backup_last_size_bytes", 0),
        "changesWaiting": metrics.get("twistedkv_backup_changes_waiting_seconds", None),
        "isEncrypted": bool(metrics.get("twistedkv_encryption_enabled", 0)),
        "renews": bool(metrics.get("twistedkv_certificate_renewal_enabled", 0)),
    }


@lru_cache
def _end_of(certificate: bytes) -> float:
    """When a certificate expires, in seconds since 1970."""
    return x509.load_der_x509_certificate(certificate).not_valid_after_utc.timestamp()
