"""Decides a new member's identity and initial log, from its configuration and the answers of other members.

There are three cases: creating a new cluster, joining a running one, and forcing a new single-member cluster with the
data of one that has lost its quorum.

Unlike etcd, this compares URLs as text and does not resolve their host names. So a member can start before its name
resolves, and names with several addresses cause no mismatch. Sources: etcd
``server/etcdserver/{bootstrap,cluster_util}.go``, ``server/config/config.go``,
``server/etcdserver/api/membership/cluster.go``, ``server/storage/util.go``.
"""

import json
from collections.abc import Iterable, Iterator, Mapping, Sequence, Set
from typing import Final, NamedTuple

from twistedkv.config.urls import InitialCluster, MemberURL
from twistedkv.errors import KVError
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeAddNode, ConfChangeRemoveNode
from twistedkv.raft import confchange
from twistedkv.raft.messages import Entry, EntryType, HardState, SnapshotMeta
from twistedkv.state.cluster.levels import FIRST_LEVEL
from twistedkv.state.cluster.members import MemberInfo, Membership, bootstrap_changes, cluster_id, member_id, promotion
from twistedkv.state.cluster.versions import MIN_PEER_VERSION, is_too_old, major_minor, too_old

FIRST_TERM: Final = 1  # The term of the initial membership changes (etcd raft/bootstrap.go).

_OLDEST: Final = (3, 0)  # The oldest and the newest cluster version that this release supports.
_NEWEST: Final = (3, 7)


class BootstrapError(Exception):
    """The member cannot start with its configuration. The text is one line that gives the reason."""


class BootstrapPlan(NamedTuple):
    """The identity and initial log of a new member."""

    member_id: int
    cluster_id: int
    # The initial log, which is all committed. It is empty if the member joins a running cluster.
    entries: Sequence[Entry]
    hard_state: HardState
    remotes: Mapping[int, tuple[str, ...]]  # The other members' peer URLs, by id.
    history: bytes = b""  # See twistedkv.server.ids.new_history.
    encryption_keys: Sequence[str] = ()  # The IDs of the current encryption keys of the cluster's other members.


class VersionResponse(NamedTuple):
    """A member's answer to ``GET /version``."""

    server: str = ""  # For example, ``3.5.33``.
    cluster: str = ""  # For example, ``3.5.0`` or ``not_decided``.
    feature_level: int = FIRST_LEVEL  # See twistedkv.state.cluster.levels.
    max_learners: int = 0  # The member's --max-learners, or 0 if it does not report that.
    # The ID of the member's current key. It is empty if the member has none, or does not report it.
    encryption_key: str = ""


class RunningCluster(NamedTuple):
    """A cluster as one of its members describes it. Facts that the member did not report have their default values."""

    cluster_id: int
    members: Sequence[MemberInfo]  # This is never empty.
    url: str = ""  # The URL at which the member has answered.
    versions: VersionResponse = VersionResponse()


# --- the configuration -----------------------------------------------------------------------------------------------


def other_urls(cluster: InitialCluster, name: str) -> list[MemberURL]:
    """The peer URLs of all members except ``name``, sorted."""
    return sorted((url for other, urls in cluster.items() if other != name for url in urls), key=str)


def check_named(cluster: InitialCluster, name: str) -> None:
    """Check that the cluster includes this member.

    Raises:
        BootstrapError: the cluster has no member with this name.
    """
    if name not in cluster:
        raise BootstrapError(f"--initial-cluster is '{cluster}': expected it to include this member's name, {name}")


def check_advertised(cluster: InitialCluster, name: str, advertised: Iterable[MemberURL]) -> None:
    """Check that the cluster has the URLs that this member advertises.

    Raises:
        BootstrapError: the cluster has other URLs for this member.
    """
    wanted = set(advertised)
    if set(cluster[name]) != wanted:
        urls = ",".join(map(str, sorted(wanted)))
        raise BootstrapError(
            f"--initial-cluster is '{cluster}': expected for {name} the URLs of --initial-advertise-peer-urls, {urls}"
        )


# --- a new cluster ---------------------------------------------------------------------------------------------------


def new_cluster(cluster: InitialCluster, name: str, token: str) -> BootstrapPlan:
    """Create a new cluster. The result is the same on each member except for the member's own id."""
    members = {
        member: MemberInfo(member_id(map(str, urls), token), tuple(sorted(map(str, urls))), member)
        for member, urls in cluster.items()
    }
    changes = bootstrap_changes(members.values())
    entries = [Entry(FIRST_TERM, index, change, EntryType.CONF_CHANGE) for index, change in enumerate(changes, 1)]
    return BootstrapPlan(
        members[name].id,
        cluster_id(member.id for member in members.values()),
        entries,
        HardState(FIRST_TERM, 0, len(entries)),
        _remotes(members.values(), members[name].id),
    )


def check_not_started(member: int, clusters: Iterable[RunningCluster]) -> None:
    """Check that this member was never started in this cluster. Otherwise it has lost its log, and could vote twice.

    Raises:
        BootstrapError: another member knows its client URLs.
    """
    for cluster in clusters:
        for info in cluster.members:
            if info.id == member and info.client_urls:
                raise BootstrapError(  # Scripts look for the first words, which are etcd's.
                    f"member {member:x} has already been bootstrapped, but has no data here. Correct --data-dir, or "
                    f"add --import-etcd if it ran etcd. If its data is lost, run `tkv member replace {info.name}`; "
                    "for a replica, or without a quorum, see `tkv help cannot rejoin`"
                )


# --- a running cluster -----------------------------------------------------------------------------------------------


def joined(cluster: InitialCluster, name: str, answers: Sequence[RunningCluster]) -> BootstrapPlan:
    """Join a running cluster to which this member was added.

    Uses the first answer that matches the configuration, because members that lag behind may not know this one yet.

    Raises:
        BootstrapError: no answer matches the configuration, this member was started before, or the version of the
            cluster or of a member is incompatible.
    """
    if not answers:
        raise BootstrapError(
            "cannot fetch cluster info from peer urls: could not retrieve cluster information from the given URLs: "
            f"no other member in --initial-cluster answers; start one first, or correct the URLs: '{cluster}'"
        )
    misfits = []
    for running in answers:
        misfit = _misfit(cluster, running)
        if not misfit:
            break
        misfits.append(f"--initial-cluster is '{cluster}': {misfit}: the cluster has {_listing(running)}")
    else:
        raise BootstrapError(misfits[0])
    ours = {str(url) for url in cluster[name]}
    me = next(member.id for member in running.members if set(member.peer_urls) == ours)
    answers = [answer for answer in answers if answer.cluster_id == running.cluster_id]
    check_not_started(me, answers)
    _check_members([member for member in running.members if member.id != me], answers)
    _check_cluster_version({answer.versions.cluster for answer in answers if answer.versions.cluster})
    keys = tuple(answer.versions.encryption_key for answer in answers if answer.versions.encryption_key)
    return BootstrapPlan(me, running.cluster_id, (), HardState(), _remotes(running.members, me), encryption_keys=keys)


def lacks_key(key_id: str, own_ids: Sequence[str]) -> str:
    """The message for a new member that lacks the cluster's encryption key. ``own_ids`` are the IDs of its own keys."""
    return (
        f"the cluster encrypts its data with the key {key_id}, but this member has "
        f"{'only ' + ', '.join(own_ids) if own_ids else 'no key'}; copy the other members' key file, and pass it with "
        "--encryption-key-file, or use their --encryption-key-command"
    )


def check_replica(me: int, answers: Iterable[RunningCluster], max_learners: int) -> None:
    """Check that a member that joins as a replica was added as a learner, and has the cluster's limit on learners.

    With another limit it would refuse a learner that the others accept, possibly itself.

    Raises:
        BootstrapError: the member is a voter, or its limit on learners differs.
    """
    for running in answers:
        for member in running.members:
            if member.id == me and not member.is_learner:
                raise voter_as_replica(me)
        theirs, learners = running.versions.max_learners, sum(member.is_learner for member in running.members)
        if theirs not in (0, max_learners) or learners > max_learners:
            raise BootstrapError(
                f"--max-learners is {max_learners}, but it must be the same on all members, and the member at "
                f"{running.url} has {theirs or f'at least {learners}'}"
            )


def voter_as_replica(me: int) -> BootstrapError:
    """The error for a voter that is started with ``--replica``."""
    return BootstrapError(
        f"--replica requires a learner, but member {me:x} has a vote: start it without --replica. To make it a "
        "replica, remove it, and add it again with `tkv member add --replica`"
    )


def _check_members(others: Iterable[MemberInfo], answers: Iterable[RunningCluster]) -> None:
    """Check that no other member is too old: such a member would crash when this one joins, and at each restart.

    A member that does not answer is new enough if the cluster version implies it, or if the cluster already has another
    member that runs twistedkv. Members that were added but not started yet are ignored.

    Raises:
        BootstrapError: a member is too old, or may be.
    """
    by_url = {answer.url: answer.versions for answer in answers}
    known = [versions.cluster for versions in by_url.values() if major_minor(versions.cluster)]
    has_ours = any(versions.feature_level > FIRST_LEVEL for versions in by_url.values())
    is_new = has_ours or any(not is_too_old(version) for version in known)
    for member in others:
        reported = [by_url[url].server for url in member.peer_urls if url in by_url and by_url[url].server]
        what = f"member {member.name or '?'} ({member.id:x}) at {','.join(member.peer_urls)}"
        for version in filter(is_too_old, reported):
            raise BootstrapError(f"cannot join this cluster because of {what}: {too_old(version)}")
        if member.name and known and not reported and not is_new:
            raise BootstrapError(
                f"cannot join this cluster because of {what}: it does not answer, and may be older than "
                f"{MIN_PEER_VERSION}, because the cluster's version is {known[0]}; start it first"
            )


def _check_cluster_version(versions: Set[str]) -> None:
    """Check that this release supports the cluster's version. During a change, members may report different ones.

    Raises:
        BootstrapError: the version is unsupported or unknown.
    """
    known = [version for version in map(major_minor, versions) if version is not None]
    if not known:
        raise BootstrapError("the cluster has not decided on its version yet; try again when it has a leader")
    if not all(_OLDEST <= version <= _NEWEST for version in known):
        raise BootstrapError(
            f"incompatible with current running cluster: its version is {', '.join(sorted(versions))}, and this "
            f"release supports up to {_NEWEST[0]}.{_NEWEST[1]}; install a later release, or downgrade the cluster first"
        )


def parse_members(body: bytes) -> list[MemberInfo]:
    """Parse the answer to ``GET /members``.

    Raises:
        ValueError: it is invalid or has no members.
    """
    listed = json.loads(body)
    if not isinstance(listed, list) or not listed:
        raise ValueError("no members")
    return [MemberInfo.from_json(json.dumps(member).encode()) for member in listed]


def parse_versions(body: bytes) -> VersionResponse:
    """Parse the answer to ``GET /version``.

    Raises:
        ValueError: it is invalid.
    """
    try:
        reported = json.loads(body)
        level = int(reported.get("feature_level", FIRST_LEVEL))
        max_learners = int(reported.get("max_learners", 0))
        server, cluster = str(reported.get("etcdserver", "")), str(reported["etcdcluster"])
        return VersionResponse(server, cluster, level, max_learners, str(reported.get("encryption_key", "")))
    except (AttributeError, KeyError, TypeError) as error:
        raise ValueError("invalid versions") from error


def _misfit(cluster: InitialCluster, running: RunningCluster) -> str:
    """How a running cluster differs from the configured one, in etcd's words; empty if they match."""
    if len(cluster) != len(running.members):
        return "member count is unequal"
    configured = {frozenset(map(str, urls)) for urls in cluster.values()}
    if configured != {frozenset(member.peer_urls) for member in running.members}:
        return "unmatched member while checking PeerURLs"
    return ""


def _listing(running: RunningCluster) -> str:
    return ",".join(
        f"{member.name or f'{member.id:x}'}={url}" for member in running.members for url in member.peer_urls
    )


def _remotes(members: Iterable[MemberInfo], me: int) -> dict[int, tuple[str, ...]]:
    return {member.id: member.peer_urls for member in members if member.id != me}


# --- a forced new cluster --------------------------------------------------------------------------------------------


class ForcedNewCluster(NamedTuple):
    """The changes to the log that make this member the only one."""

    entries: Sequence[Entry]  # The new end of the log. It replaces all entries from its first index on.
    hard_state: HardState


def force_new_cluster(
    entries: Sequence[Entry],
    hard_state: HardState,
    snapshot: SnapshotMeta,
    membership: Membership,
    applied: int,
    me: int,
    urls: Sequence[str],
) -> ForcedNewCluster:
    """Compute the changes to the log that make this member the only voter of its cluster, without losing data.

    All entries in the log become committed. etcd drops entries above the recorded commit index, but that index is only
    written with the next batch, so some of them may have been acknowledged. Applying an entry that was never committed
    is harmless; it can also happen after a normal change of leader. There is one exception: a removal of this member
    that may not be committed is replaced with an empty entry.

    Args:
        entries: the log after ``snapshot``.
        hard_state: has the recorded commit index.
        membership: the members as of ``applied``; not modified.
        applied: the database's applied index.
        urls: this member's peer URLs, used if the log does not have it as a member.

    Raises:
        BootstrapError: this member was removed, or the log has membership changes that etcd never makes.
    """
    members = membership.copy()
    known = max(hard_state.commit, applied)
    replaced: dict[int, Entry] = {}
    for entry in entries:
        change = _change_in(entry) if entry.index > applied else None
        if change is None:
            continue
        if change.type == ConfChangeRemoveNode and change.node_id == me and entry.index > known:
            replaced[entry.index] = Entry(entry.term, entry.index, b"")
        else:
            _apply_if_valid(members, change)
    if me in members.removed:
        raise BootstrapError(
            f"member {me:x} has been permanently removed from the cluster, and cannot become its only member"
        )
    last, last_term = (entries[-1].index, entries[-1].term) if entries else (snapshot.index, snapshot.term)
    term = max(hard_state.term, last_term, FIRST_TERM)
    added = [
        Entry(term, index, change.SerializeToString(), EntryType.CONF_CHANGE)
        for index, change in enumerate(_to_be_alone(members, me, urls), last + 1)
    ]
    first = min(replaced, default=last + 1)
    rewritten = [replaced.get(entry.index, entry) for entry in entries if entry.index >= first]
    vote = hard_state.vote if term == hard_state.term else 0
    return ForcedNewCluster([*rewritten, *added], HardState(term, vote, last + len(added)))


def _change_in(entry: Entry) -> ConfChange | None:
    if entry.type is EntryType.NORMAL:
        return None
    try:
        change = confchange.decode(entry)
    except ValueError as error:
        raise BootstrapError(f"the log has an invalid membership change: {error}") from error
    if not isinstance(change, ConfChange):
        raise BootstrapError(
            f"the log has an unsupported membership change: entry {entry.index} changes several members at once"
        )
    return change


def _apply_if_valid(members: Membership, change: ConfChange) -> bool:
    """Apply a change like :meth:`twistedkv.state.apply.Applier.apply_conf_change`; returns whether it was valid."""
    try:
        members.check(change)
    except KVError, ValueError:
        return False  # All members ignore an invalid change.
    members.apply(change)
    return True


def _to_be_alone(members: Membership, me: int, urls: Sequence[str]) -> Iterator[ConfChange]:
    """The changes that remove all other members. Each is valid when it is applied, and there is always a voter."""
    voters = [member.id for member in members.voters() if member.id != me]
    learners = [member.id for member in members.listed() if member.is_learner and member.id != me]
    changes = [ConfChange(type=ConfChangeRemoveNode, node_id=node_id) for node_id in (*learners, *voters)]
    ours = members.members.get(me)
    if ours is None or ours.is_learner:
        context = MemberInfo(me, tuple(urls)).to_json() if ours is None else promotion(me)
        become = ConfChange(type=ConfChangeAddNode, node_id=me, context=context)
        # This member becomes a voter before the last other voter is removed.
        changes.insert(max(len(changes) - 1, 0), become)
    for change in changes:
        if not _apply_if_valid(members, change):
            raise BootstrapError(
                f"member {me:x} cannot become the only member: another member has its URLs, {','.join(urls)}"
            )
        yield change
