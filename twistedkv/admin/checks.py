"""Checks a cluster for problems. Each check yields findings.

A finding of the level OK claims only what was seen: it names the members if some could not be checked.
"""

import shlex
from collections.abc import Callable, Iterable, Iterator, Sequence
from datetime import timedelta
from typing import Final

from twistedkv.admin.encryption import check_keys
from twistedkv.admin.facts import (
    CERTIFICATE_ENDS,
    ClusterFacts,
    Finding,
    MemberFacts,
    Severity,
    count_votes,
    label_of,
    names_of,
    only_on,
    with_status,
)
from twistedkv.admin.latency import check_disks, check_distances, check_round_trips
from twistedkv.admin.links import as_peers_see, check_links, is_running
from twistedkv.admin.probe import STANDBY_WAITS
from twistedkv.admin.quotas import HIGH, QuotaKind
from twistedkv.admin.slowmembers import check_cpu, check_packet_loss
from twistedkv.admin.space import advice_for_alarm, check_memory, check_space, with_full_memory
from twistedkv.admin.stuck import check_stuck
from twistedkv.admin.workloads import check_workload_cas
from twistedkv.client.transport.endpoints import LOOPBACK_HOSTS
from twistedkv.config.joining import REPLICA_SUFFIX
from twistedkv.errors import MEMBER_WAITS
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.text.ages import age_text

_MIN_SKEW_S: Final = 1.0  # Smaller differences cannot be measured.
_EXPIRES_SOON: Final = timedelta(days=30)
_FULL: Final = 0.8  # A warning is given when this fraction of the limit of open files is used.
_MAX_LAG: Final = 5000  # A warning is given when a member is more than this many entries behind.
_MIN_LEADER_CHANGES: Final = 3
_HOUR_S: Final = 3600.0
_MAX_BACKUP_INTERVALS: Final = 2
_MAX_CHANGES_WAIT_S: Final = 60
_MAX_QUOTA_WARNINGS: Final = 10
_MAX_CLIENT_WARNINGS: Final = 10


def run_checks(facts: ClusterFacts) -> list[Finding]:
    """Run all checks, and return their findings."""
    return [finding for check in _CHECKS for finding in check(facts)]


def replacement_command(name: str, urls: Sequence[str]) -> str:
    """The command that replaces a member by a new one with the same name, or resumes doing so."""
    return shlex.join(["tkv", "member", "replace", name, f"--peer-urls={','.join(urls)}"])


def waits_for_v2(member_id: int, statuses: Iterable[pb.StatusResponse]) -> bool:
    """Whether others report that this new member is running, but gets no data until the v2 keys are deleted."""
    return any(error.startswith(f"{MEMBER_WAITS}: {member_id:x} ") for status in statuses for error in status.errors)


def status_refused(member: MemberFacts) -> Finding:
    """The finding for a member that responds, but not with its status."""
    advice = "Check the permissions of the user, and the member's log"
    return Finding(Severity.PROBLEM, f"{member.label} does not return its status: {member.error}", advice)


def _check_members(facts: ClusterFacts) -> Iterator[Finding]:
    voters, up, quorum = count_votes(facts.members)
    running = sum(is_running(member, facts.members) for member in facts.members if not member.is_learner)
    statuses = [status for _, status in with_status(facts)]
    for member in facts.members:
        if member.is_replica and not member.is_up:
            continue  # The cluster does not depend on a replica; see _check_learners().
        if member.is_up and member.status is None:
            yield status_refused(member)
        elif not member.is_up and not facts.standbys.keys().isdisjoint(member.endpoints):
            advice = "Add the URL of the process that serves to --endpoints, and to --advertise-client-urls"
            yield Finding(Severity.PROBLEM, f"only a standby of {member.label} responds", advice)
        elif not member.is_up and not waits_for_v2(member.member_id, statuses):
            advice = as_peers_see(member, facts)
            if member.has_started and is_running(member, facts.members):
                advice += (
                    "Check that this machine can reach its client URL, and check its log, which says if it refuses "
                    "connections for lack of open files or memory"
                )
            else:
                advice += _advice_to_start(member, can_change_members=up >= quorum)
            yield Finding(Severity.PROBLEM, f"{member.label} does not respond: {member.error}", advice)
    if up < quorum:
        yield _too_few_respond(facts, running)
    elif voters == 1 and STANDBY_WAITS in facts.standbys.values():
        yield Finding(Severity.OK, "the only member responds, and has a standby")
    elif voters == 1:
        text = "the cluster has only one member, so it does not survive a failure"
        standby = "" if facts.standbys or facts.unreachable else ". If there is a standby, add it to --endpoints"
        yield Finding(
            Severity.WARNING, text, f"Add two members with `tkv member invite NAME`, unless this is a test{standby}"
        )
    elif running == quorum and running < voters:
        yield Finding(Severity.WARNING, "the cluster does not survive another failure", "Start the other members first")
    elif voters % 2 == 0:
        survived = (voters - 1) // 2
        text = f"{voters} voting members survive {_failure_count(survived)}, just like {voters - 1}"
        yield Finding(Severity.WARNING, text, f"Add a member to survive {_failure_count(survived + 1)}")
    elif up == voters:
        yield Finding(Severity.OK, f"all {voters} voting members respond")


def _too_few_respond(facts: ClusterFacts, running: int) -> Finding:
    """The finding if no majority responds to us, which alone does not show that the quorum is lost."""
    voters, up, quorum = count_votes(facts.members)
    responding = f"only {up} of {voters} voting members respond"
    elsewhere = "Run this on a machine that reaches the client URLs of all members, or add them to --endpoints"
    if facts.alarms is not None:
        return Finding(Severity.WARNING, f"the cluster has a quorum and commits requests, but {responding}", elsewhere)
    witnesses = [member for member in facts.members if member.has_leader is False or member.write_error]
    if not witnesses:
        return Finding(Severity.PROBLEM, f"{responding}, and the quorum could not be tested", elsewhere)
    text = f"no quorum: {responding}, and writes through {names_of(witnesses)} are impossible"
    if running >= quorum:
        return Finding(Severity.PROBLEM, text, "Enough members are running. Check their logs, and run this again")
    advice = (
        "Check the other members on their own machines: behind a network partition, they may have a quorum. Start "
        f"members until {quorum} are running. Only if their data is lost, start a remaining member once with "
        "--force-new-cluster, or restore a snapshot: see tkv help clustering quorum"
    )
    return Finding(Severity.PROBLEM, text, advice)


def _check_learners(facts: ClusterFacts) -> Iterator[Finding]:
    has_leader = any(status.leader for _, status in with_status(facts))
    for member in facts.members:
        name, remove = label_of(member.name.removesuffix(REPLICA_SUFFIX)), f"`tkv member remove {member.member_id:x}`"
        if member.is_plain_learner and member.is_up:
            yield Finding(Severity.OK, f"{name} is a learner, which serves no writes or watches until it is promoted")
        elif not member.is_learner and member.name.endswith(REPLICA_SUFFIX):
            advice = f"Run {remove} and add it again with --replica, or restart it without --replica"
            yield Finding(
                Severity.WARNING, f"the replica {name} has been promoted, so the quorum depends on it", advice
            )
        elif not member.is_replica:
            continue
        elif any(other is not member and set(other.endpoints) & set(member.endpoints) for other in facts.members):
            advice = "Let it also listen on a port of its own, and put only that into --advertise-client-urls"
            yield Finding(
                Severity.WARNING, f"the replica {name} shares its client URL, so it cannot be examined", advice
            )
        elif not member.is_up:
            advice = f"The other members do not need it. Start it, or run {remove}"
            if is_running(member, facts.members):
                advice = "The other members reach it. Check that this machine can reach its client URL"
            yield Finding(Severity.WARNING, f"the replica {name} does not respond: {member.error}", advice)
        elif member.is_stuck or member.write_error:
            continue  # check_stuck() reports this.
        elif member.status is not None and member.status.leader:
            yield Finding(Severity.OK, f"{name} is a replica, which serves all requests and does not vote")
        elif member.status is not None and has_leader:
            advice = "Check that it and the leader can reach each other at their peer URLs"
            yield Finding(Severity.WARNING, f"the replica {name} is cut off from the leader", advice)


def _check_standbys(facts: ClusterFacts) -> Iterator[Finding]:
    for endpoint, state in facts.standbys.items():
        if state == STANDBY_WAITS:
            yield Finding(Severity.OK, f"{endpoint} is a standby: {state}")
        else:
            advice = "Run this again. If the warning remains, the standby's log says why it cannot take over"
            yield Finding(Severity.WARNING, f"{endpoint} is a standby that is not ready: {state}", advice)
    # Otherwise, the unreachable endpoints may be other names of the missing members.
    if all(member.is_up for member in facts.members):
        for endpoint, reason in facts.unreachable.items():
            advice = "If it is a standby, start it. Otherwise, remove it from --endpoints"
            yield Finding(Severity.WARNING, f"all members respond, but {endpoint} does not: {reason}", advice)


def _advice_to_start(member: MemberFacts, *, can_change_members: bool) -> str:
    remove = f"`tkv member remove {member.member_id:x}`"
    if not member.has_started:
        settings = f"`tkv member settings NAME --peer-urls={','.join(member.peer_urls)}`"
        advice = f"Start it with the settings that {settings} prints"
        advice += " (for a replica, add --replica)" if member.is_learner else ""
        return f"{advice}, or run {remove}" if can_change_members else advice
    if member.is_pod:
        advice = f"`kubectl describe pod {member.name}` and `kubectl logs {member.name}` show why"
        return f"{advice}. If its data is lost, see tkv help helm lost volume" if can_change_members else advice
    if not can_change_members:
        return "Start it"
    replace = replacement_command(member.name, member.peer_urls)
    return (
        f"Start it, or check its disk if it runs. If its data is lost, run `{replace}`, or {remove} if you no longer "
        "need it"
    )


def _failure_count(count: int) -> str:
    return {0: "no failure", 1: "one failure"}.get(count, f"{count} failures")


def _check_leader(facts: ClusterFacts) -> Iterator[Finding]:
    views = [(member, status.leader) for member, status in with_status(facts) if not member.is_replica]
    # A member that is stuck may not have heard of its successor.
    leaders = {leader for member, leader in views if not member.is_stuck} or {leader for _, leader in views}
    names = {member.member_id: member.label for member in facts.members}
    _, up, quorum = count_votes(facts.members)
    if up < quorum and facts.alarms is None:
        return  # The lost quorum has been reported already, and explains why there is no leader.
    if leaders == {0} or not leaders:
        advice = "Check that the members can reach each other at their peer URLs, and check their logs"
        yield Finding(Severity.PROBLEM, "there is no leader", advice)
    elif len(leaders) > 1:
        text = f"the members disagree about the leader: {', '.join(names.get(leader, 'none') for leader in leaders)}"
        yield Finding(Severity.WARNING, text, "Run this again. If the warning remains, check the network between them")
    else:
        leader = leaders.pop()
        is_stuck = any(member.member_id == leader and member.is_stuck for member in facts.members)
        if not is_stuck:
            has_confirmed = any(member.member_id == leader for member, _ in views)
            source = "" if has_confirmed else ", according to the other members"
            yield Finding(Severity.OK, f"{names.get(leader, 'an unknown member')} is the leader{source}")
        elif quorum > 1:
            advice = "It hands over automatically as soon as another member can take over"
            yield Finding(Severity.WARNING, f"{names[leader]} is the leader, although it is stuck", advice)
    for member, _ in with_status(facts):
        changes = member.metrics.get("etcd_server_leader_changes_seen_total", 0)
        started_s = member.metrics.get("process_start_time_seconds", 0)
        hours = max(1.0, (facts.now.timestamp() - started_s) / _HOUR_S)
        if changes >= _MIN_LEADER_CHANGES and changes / hours >= 1:
            text = f"{member.label} has seen {changes:.0f} leader changes in {hours:.0f} h"
            advice = (
                "Unless members were restarted or the leadership was moved, check for slow disks or networks, or "
                "increase --heartbeat-interval and --election-timeout"
            )
            yield Finding(Severity.WARNING, text, advice)


def _check_versions(facts: ClusterFacts) -> Iterator[Finding]:
    releases = {member.label: member.release for member, _ in with_status(facts)}
    listed = ", ".join(f"{name} {release}" for name, release in releases.items())
    targets = {status.downgradeInfo.targetVersion for _, status in with_status(facts) if status.downgradeInfo.enabled}
    if targets:
        target = min(targets)
        advice = "Install that version on one member at a time, or run `tkv downgrade cancel`"
        newer = [member.label for member, status in with_status(facts) if status.storageVersion not in ("", target)]
        if newer:  # The older etcd would refuse to start.
            advice = f"Do not install it yet. Start all members, and wait for the storage version of {', '.join(newer)}"
        yield Finding(Severity.WARNING, f"the cluster is being downgraded to {target}: {listed}", advice)
    elif len(set(releases.values())) > 1:
        advice = "Install the same release on all of them: see tkv help upgrading"
        if {"etcd", "twistedkv"} <= {release.partition(" ")[0] for release in releases.values()}:
            advice = "Finish replacing the members: see tkv help from-etcd"
        yield Finding(Severity.WARNING, f"the members run different releases: {listed}", advice)
    elif releases:
        release = next(iter(releases.values()))
        # A status has only etcd's version, so the release is known only from the metrics.
        known = [member for member, _ in with_status(facts) if member.probe is not None]
        if len(known) == len(facts.members):
            yield Finding(Severity.OK, f"all members run {release}")
        elif known:
            yield Finding(Severity.OK, f"the release is {release}{only_on(known, facts)}")


def _check_v2(facts: ClusterFacts) -> Iterator[Finding]:
    errors = (error for _, status in with_status(facts) for error in status.errors)
    waiting = next((error for error in errors if error.startswith(MEMBER_WAITS)), "")
    if waiting:
        advice = "Copy the keys to the v3 API with `tkv v2 export`, and then run `tkv v2 delete`"
        yield Finding(Severity.PROBLEM, waiting.removeprefix("twistedkv: "), advice)
    elif facts.has_v2_keys:
        text = "there are keys of the v2 API, which etcd 3.6 and later do not have"
        advice = "Before you add such a member, copy the keys to v3 with `tkv v2 export`, and run `tkv v2 delete`"
        yield Finding(Severity.OK, text, advice)


def _check_alarms(facts: ClusterFacts) -> Iterator[Finding]:
    names = {member.member_id: member.label for member in facts.members}
    full_memory = with_full_memory(facts)
    for alarm in facts.alarms or ():
        name = names.get(alarm.memberID, f"{alarm.memberID:x}")
        if alarm.alarm == pb.NOSPACE and alarm.memberID in full_memory:
            advice = (
                "Raise its memory limit, or delete keys. It then clears the alarm. If it is down, start it, remove it, "
                "or run `tkv alarm disarm`"
            )
            yield Finding(Severity.PROBLEM, f"the memory of {name} is full, so the cluster rejects writes", advice)
        elif alarm.alarm == pb.NOSPACE:
            text = f"{name} has exceeded its quota, so the cluster rejects writes"
            yield Finding(Severity.PROBLEM, text, advice_for_alarm(alarm.memberID, facts))
        elif alarm.alarm == pb.CORRUPT:
            # The periodic check names each member that differs from the leader, even if the leader is the corrupt one.
            text = f"the data of {name if alarm.memberID else 'a member'} differs from that of another member"
            advice = (
                "The alarm does not show which data is right, so run `tkv endpoint hashkv --cluster`. If a member "
                "differs from the majority, stop it, keep a copy of its data, and run `tkv member replace NAME`. Then "
                "run `tkv alarm disarm`"
            )
            yield Finding(Severity.PROBLEM, text, advice)
    if facts.alarms is not None and not facts.alarms:
        yield Finding(Severity.OK, "no alarms")


def _check_quotas(facts: ClusterFacts) -> Iterator[Finding]:
    report = facts.quotas
    if facts.quotas_error:
        yield Finding(Severity.WARNING, f"the quotas of prefixes and users are unknown: {facts.quotas_error}")
    if not report.has_limits:
        return
    for note in report.notes:
        yield Finding(Severity.WARNING, note.removesuffix("."), "See tkv help limits quotas")
    for name, why in report.unanswered.items():
        text = f"the use of quotas at {label_of(name)} is unknown: {why}"
        yield Finding(Severity.WARNING, text, "Run this again, or check that member's log")
    usages = [
        (subject, usage)
        for subject in report.subjects
        if subject.kind is not QuotaKind.EVERY_USER
        for usage in subject.limited
    ]
    high = sorted((pair for pair in usages if pair[1].is_high), key=lambda pair: -pair[1].share)
    for subject, usage in high[:_MAX_QUOTA_WARNINGS]:
        amounts = f"{usage.amount_text(usage.used)} of {usage.amount_text(usage.limit or 0)}"
        where = f" at {label_of(usage.member)}" if usage.member else ""
        text = f"{subject.text} has used {usage.percent}% of its limit of {usage.label}{where}: {amounts}"
        remedy = "Delete keys" if subject.kind is QuotaKind.PREFIX else "Check that user's clients"
        advice = f"{remedy}, or raise the limit with `tkv quota set`"
        yield Finding(Severity.WARNING, f"{text}; the quota only warns" if usage.only_warns else text, advice)
    if len(high) > _MAX_QUOTA_WARNINGS:
        text = f"{HIGH:.0%} or more is also used of {len(high) - _MAX_QUOTA_WARNINGS:,} other limits"
        yield Finding(Severity.WARNING, text, "Run `tkv quota list`")
    if usages and not high:
        # Without the role root, the members show only some quotas.
        text = f"all prefixes and users that you may see are below {HIGH:.0%} of their limits"
        yield Finding(
            Severity.OK, text + only_on([member for member in facts.members if member.name in report.members], facts)
        )


def _check_clocks(facts: ClusterFacts) -> Iterator[Finding]:
    measured = []
    is_skewed = False
    for member in facts.members:
        skew_s = member.probe.skew_s if member.probe is not None else None
        if skew_s is None:
            continue
        measured.append(member)
        if abs(skew_s) >= _MIN_SKEW_S:
            is_skewed = True
            side = "ahead of" if skew_s > 0 else "behind"
            text = f"the clock of {member.label} is {abs(skew_s):.0f} s {side} the clock of this machine"
            yield Finding(Severity.WARNING, text, "Synchronize both with NTP, for example with chrony")
    if measured and not is_skewed:
        yield Finding(Severity.OK, f"the clocks are synchronized{only_on(measured, facts)}")


def _check_certificates(facts: ClusterFacts) -> Iterator[Finding]:
    advice = (
        "Renew it. If it is from twistedkv: `tkv certs renew` for a client, `tkv certs adopt DIRECTORY` for members"
    )
    for name, end in facts.certificates.items():
        left = end - facts.now
        if left <= timedelta():
            yield Finding(Severity.PROBLEM, f"{name} expired on {end:%Y-%m-%d}", advice)
        elif left < _EXPIRES_SOON:
            yield Finding(Severity.WARNING, f"{name} expires in {left.days} days", advice)
    expiring = sorted((end, name) for name, end in facts.clients.items() if end - facts.now < _EXPIRES_SOON)
    advice = (
        "Renew its files, or invite it again if it has a TTL, or revoke it if it is unused: see tkv help certificates"
    )
    for end, name in expiring[:_MAX_CLIENT_WARNINGS]:
        when = f"expires in {(end - facts.now).days} days" if end > facts.now else f"expired on {end:%Y-%m-%d}"
        yield Finding(Severity.WARNING, f"the certificate of {name} {when}", advice)
    if len(expiring) > _MAX_CLIENT_WARNINGS:
        text = f"the certificates of {len(expiring) - _MAX_CLIENT_WARNINGS:,} other clients expire soon, too"
        yield Finding(Severity.WARNING, text, "Run `tkv certs list`")
    soonest = min(facts.certificates.values(), default=None)
    if soonest is not None and soonest - facts.now >= _EXPIRES_SOON and not expiring:
        soonest = min([soonest, *facts.clients.values()])
        unseen = names_of(member for member in facts.members if _has_unseen_certificates(member))
        exception = f", except perhaps some of {unseen}, which could not be read" if unseen else ""
        others = " except the workloads' CAs" if any(member.workload_ca_file for member in facts.members) else ""
        yield Finding(Severity.OK, f"all certificates{others} are valid until {soonest:%Y-%m-%d}{exception}")
    plain = [
        member.label
        for member, _ in with_status(facts)
        if any(not url.secure and url.host not in LOOPBACK_HOSTS for url in member.endpoints)
    ]
    if plain:
        text = f"{', '.join(plain)} accepts connections without TLS, so others on the network can read all keys"
        yield Finding(Severity.WARNING, text, "Create certificates for the members: see `tkv certs --help`")


def _has_unseen_certificates(member: MemberFacts) -> bool:
    """Whether a member uses TLS, but does not report its certificates.

    Only twistedkv reports the certificates that a client does not get to see.
    """
    has_tls = any(url.secure for url in member.endpoints) or any(url.startswith("https") for url in member.peer_urls)
    return has_tls and not member.metrics.samples(CERTIFICATE_ENDS)


def _check_load(facts: ClusterFacts) -> Iterator[Finding]:
    newest = max((status.raftIndex for _, status in with_status(facts)), default=0)
    for member, status in with_status(facts):
        lag = newest - status.raftAppliedIndex
        if lag > _MAX_LAG:
            advice = "It may still be catching up. Otherwise, check its disk, CPU and network"
            yield Finding(Severity.WARNING, f"{member.label} is {lag:,} entries behind", advice)
        files, limit = member.metrics.get("process_open_fds", 0), member.metrics.get("process_max_fds", 0)
        reached = member.metrics.samples("twistedkv_client_limits_reached_total")
        refused = sum(sample.value for sample in reached if sample.labels.get("limit") == "open_files")
        if limit and (refused or files > _FULL * limit):
            text = f"{member.label} has {files:.0f} open files and connections; the limit is {limit:.0f}"
            text += f", at which it has refused {refused:,.0f} connections since it started" if refused else ""
            advice = "Reduce the clients' connections, or raise the hard limit: see tkv help troubleshooting open files"
            yield Finding(Severity.WARNING, text, advice)


def _check_primaries(facts: ClusterFacts) -> Iterator[Finding]:
    for member in facts.members:
        if member.metrics.get("twistedkv_storage_several_primaries", 0):
            text = f"several database servers of {member.label} are writable, so it cannot restart or fail over"
            advice = (
                f"The log of {member.label} names them, and the one that it uses. Stop the others, or make them "
                "read-only: see tkv help reference/databases several servers"
            )
            yield Finding(Severity.PROBLEM, text, advice)


def _check_backups(facts: ClusterFacts) -> Iterator[Finding]:
    ages_s: list[float] = []
    for member in facts.members:
        if (waiting_s := member.metrics.get("twistedkv_backup_changes_waiting_seconds", 0)) > _MAX_CHANGES_WAIT_S:
            text = f"the changes of {member.label} have not reached the backups for {age_text(waiting_s)}"
            yield Finding(Severity.WARNING, text, f"The log of {member.label} says why")
        every_s = member.metrics.get("twistedkv_backup_interval_seconds", 0)
        if not every_s:
            continue
        newest_s = member.metrics.get("twistedkv_backup_last_success_timestamp_seconds", 0)
        now_s = facts.now.timestamp()
        # macOS lacks the metric for the start time.
        age_s = now_s - (newest_s or member.metrics.get("process_start_time_seconds", now_s))
        if age_s > _MAX_BACKUP_INTERVALS * every_s:
            found = f"is {age_text(age_s)} old" if newest_s else "does not exist"
            text = f"the newest automatic backup of {member.label} {found}; --backup-every is {age_text(every_s)}"
            yield Finding(Severity.WARNING, text, f"The log of {member.label} says why")
        elif newest_s:
            ages_s.append(age_s)
    if ages_s:
        yield Finding(Severity.OK, f"the newest automatic backup is {age_text(max(min(ages_s), 0))} old")


_CHECKS: Final[tuple[Callable[[ClusterFacts], Iterator[Finding]], ...]] = (
    _check_members,
    _check_learners,
    _check_standbys,
    _check_leader,
    check_links,
    check_round_trips,
    check_distances,
    check_packet_loss,
    check_cpu,
    _check_versions,
    _check_v2,
    _check_alarms,
    check_stuck,
    _check_primaries,
    check_space,
    check_memory,
    _check_quotas,
    _check_clocks,
    _check_certificates,
    check_workload_cas,
    check_keys,
    check_disks,
    _check_load,
    _check_backups,
)
