"""Checks whether a cluster is ready for production use.

A missing safeguard is a problem, and a safeguard that cannot be checked is a warning.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from twistedkv.admin.facts import RENEWAL_ENABLED, ClusterFacts, Finding, MemberFacts, Severity, count_votes, names_of
from twistedkv.admin.probe import STANDBY_WAITS
from twistedkv.admin.space import THRESHOLD
from twistedkv.admin.v2 import V2_ADVICE, V2_RISK
from twistedkv.client.transport.endpoints import LOOPBACK_HOSTS, Endpoint

# A compaction within this time counts as recent. Kubernetes compacts every five minutes.
_COMPACTED_LATELY_S: Final = 86_400


def check_production(facts: ClusterFacts, *, has_users: bool | None) -> list[Finding]:
    """One finding each for backups, compaction, users, encryption, redundancy and certificates.

    Args:
        has_users: whether authentication is enabled; None if the cluster did not say.
    """
    known = [member for member in facts.members if member.probe is not None]
    if not known:
        text = "no member returns its metrics, so backups, compaction, encryption and certificates were not checked"
        return [Finding(Severity.WARNING, text, "Run this again when they do"), _users(has_users), _redundancy(facts)]
    unknown = names_of(member for member in facts.members if member.probe is None)

    def limited(finding: Finding) -> Finding:
        """The finding, without a claim about the members that were not checked."""
        is_partial = unknown and finding.level is Severity.OK
        return replace(finding, text=f"{finding.text} (not checked on {unknown})") if is_partial else finding

    findings = [
        limited(_backups(known)),
        limited(_compaction(known, facts.now.timestamp())),
        _users(has_users),
        limited(_encryption(known)),
        _redundancy(facts),
        limited(_certificates(known)),
    ]
    if unknown:
        text = f"backups, compaction, encryption and certificates were not checked on {unknown}, for lack of metrics"
        findings.append(Finding(Severity.WARNING, text, "Run this again when all members return them"))
    return findings


def check_exposure(facts: ClusterFacts, *, has_users: bool | None, with_v2: Collection[Endpoint]) -> Iterator[Finding]:
    """Report a problem for each way in which a client can bypass certificates, users or quotas.

    Args:
        has_users: see :func:`check_production`.
        with_v2: the endpoints that serve the v2 API to all clients.
    """
    if has_users is False and (names := _exposing(facts.members, "client")):
        text = f"anyone on the network can read and change all keys at {names}, without a certificate or a user"
        advice = "Restart each with https:// URLs and, for your own certificates, --trusted-ca-file"
        yield Finding(Severity.PROBLEM, text, f"{advice}, or run `tkv auth enable`")
    if names := _exposing(facts.members, "peer"):
        text = f"anyone on the network can act as a member at the peer port of {names}, without a certificate"
        advice = "Restart each with https:// peer URLs and, for your own certificates, --peer-trusted-ca-file"
        yield Finding(Severity.PROBLEM, text, f"{advice}: see tkv help certificates")
    if names := names_of(member for member in facts.members if any(url in with_v2 for url in member.endpoints)):
        yield Finding(Severity.PROBLEM, f"the v2 API of {names} {V2_RISK}", V2_ADVICE)


def _exposing(members: Iterable[MemberFacts], port: str) -> str:
    """The names of the members at which other machines can connect to this port without a certificate."""
    return names_of(
        member
        for member in members
        for sample in member.metrics.samples("twistedkv_port_exposed")
        if sample.value and sample.labels.get("port") == port
    )


def _backups(members: Sequence[MemberFacts]) -> Finding:
    voters = [member for member in members if not member.is_learner]
    if missing := _without(voters, "twistedkv_backup_interval_seconds"):
        advice = "Restart each with --backup-dir=s3://BUCKET/PREFIX, or with a directory on another machine"
        return Finding(Severity.PROBLEM, f"there are no automatic backups on {missing}", advice)
    if not any(member.metrics.get("twistedkv_backup_last_success_timestamp_seconds", 0) for member in members):
        return Finding(Severity.PROBLEM, "no automatic backup has been written yet", "The members' logs say why")
    return Finding(Severity.OK, "automatic backups are on")


def _compaction(members: Sequence[MemberFacts], now_s: float) -> Finding:
    voters = [member for member in members if not member.is_learner and not member.metrics.get(THRESHOLD, 0)]
    missing = _without(voters, "twistedkv_auto_compaction_retention")
    disabled = names_of(member for member in voters if member.metrics.get(THRESHOLD, None) == 0)
    if not missing and disabled:
        text = f"automatic compaction is on, but frequent writes can fill the quota of {disabled} within the retention"
        advice = "Set --auto-compaction-threshold=80, which then deletes the oldest history instead of stopping writes"
        return Finding(Severity.OK, text, advice)
    if not missing:
        return Finding(Severity.OK, "automatic compaction is on")
    last_s = max(member.metrics.get("etcd_debugging_mvcc_db_compaction_last", 0) for member in members)
    if now_s - last_s < _COMPACTED_LATELY_S:
        text = f"the history was compacted within the last day, but not by an option of {missing}"
        return Finding(
            Severity.WARNING, text, "Unless a client such as Kubernetes does it, set --auto-compaction-retention"
        )
    text = f"there is no automatic compaction on {missing}, so the history grows until the quota stops all writes"
    advice = "Restart each with --auto-compaction-retention=168h, which keeps a week"
    return Finding(Severity.PROBLEM, text, advice + (", and --auto-compaction-threshold=80" if disabled else ""))


def _users(has_users: bool | None) -> Finding:
    if has_users is None:
        return Finding(Severity.WARNING, "the cluster does not say whether it has users", "Run this again as root")
    if has_users:
        return Finding(Severity.OK, "authentication is enabled")
    text = "authentication is disabled, so every client that can connect can change everything"
    return Finding(Severity.PROBLEM, text, "Run `tkv user add root` and `tkv auth enable`: see tkv help security")


def _encryption(members: Sequence[MemberFacts]) -> Finding:
    if missing := _without(members, "twistedkv_encryption_enabled"):
        is_new = missing == names_of(members)
        key = "Run `openssl rand -base64 32 > FILE` only once" if is_new else "Take the file with the cluster's key"
        advice = f"{key}, copy that same file to all members, and restart them with --encryption-key-file=FILE"
        return Finding(
            Severity.PROBLEM, f"the data is not encrypted on {missing}", f"{advice}: see tkv help security encrypt data"
        )
    if pending := names_of(member for member in members if member.metrics.get("twistedkv_encryption_pending", 0)):
        text = f"some data does not have the newest key yet on {pending}"
        return Finding(Severity.WARNING, text, "Keep the former keys until this warning is gone")
    return Finding(Severity.OK, "the data is encrypted")


def _redundancy(facts: ClusterFacts) -> Finding:
    """Check that the cluster survives the loss of a machine. Different addresses may still belong to one machine."""
    voters, _, quorum = count_votes(facts.members)
    if voters == 1 and STANDBY_WAITS in facts.standbys.values():
        return Finding(Severity.OK, "the only member has a standby")
    if voters >= 3:
        hosts = Counter(host for member in facts.members if not member.is_learner for host in _peer_hosts(member))
        if shared := ", ".join(sorted(host for host, count in hosts.items() if voters - count < quorum)):
            text = f"the loss of one machine stops the cluster, because too many members run on {shared}"
            return Finding(Severity.PROBLEM, text, "Run each member on a machine of its own")
        return Finding(
            Severity.OK, f"by the peer URLs of the {voters} voting members, the quorum depends on no single host"
        )
    advice = "Run `tkv member invite NAME` until there are three members"
    if voters == 1:
        advice += (
            ", or start a second process with --standby (see tkv help databases standby), and add it to --endpoints"
        )
    return Finding(Severity.PROBLEM, "the loss of one machine stops the cluster", advice)


def _peer_hosts(member: MemberFacts) -> set[str]:
    """The hosts in a member's peer URLs. All loopback addresses count as one."""
    hosts = (Endpoint.parse(url).host for url in member.peer_urls)
    return {"localhost" if host in LOOPBACK_HOSTS or host.startswith("127.") else host for host in hosts}


def _certificates(members: Sequence[MemberFacts]) -> Finding:
    if plain := names_of(member for member in members if not member.endpoints[0].secure):
        advice = "Restart each with https:// URLs, for which it makes its own certificates: see tkv help certificates"
        return Finding(Severity.PROBLEM, f"clients connect without TLS to {plain}", advice)
    if keyless := names_of(member for member in members if member.metrics.get(RENEWAL_ENABLED, None) == 0):
        text = f"the certificates of {keyless} are not renewed, for lack of the CA's key"
        return Finding(Severity.PROBLEM, text, "Run `tkv certs adopt DIRECTORY`, with the directory that has ca.key")
    if foreign := _without(members, RENEWAL_ENABLED):
        text = f"twistedkv does not renew the certificates of {foreign}"
        return Finding(Severity.WARNING, text, "Make sure that something else does: see tkv help certificates")
    return Finding(Severity.OK, "the members have the CA's key, to renew their certificates")


def _without(members: Iterable[MemberFacts], metric: str) -> str:
    """The names of the members at which this metric is 0 or missing."""
    return names_of(member for member in members if not member.metrics.get(metric, 0))
