"""The first start of a member: queries the other members, determines the member's identity and creates its WAL.

This module sends the queries; :mod:`twistedkv.server.bootstrap.plan` decides what follows from the answers. On
later starts, the identity and the members come from the WAL, and the bootstrap options are ignored. The exception is
``--force-new-cluster``, which changes an existing WAL.

Sources: etcd ``server/etcdserver/{bootstrap,cluster_util}.go``. Unlike etcd, this queries all members in parallel.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import Final

from twisted.internet.defer import CancelledError, Deferred
from twisted.logger import Logger

from twistedkv.config.invitations import JoinRecord
from twistedkv.config.options import ClusterState, Config
from twistedkv.config.urls import InitialCluster, MemberURL, parse_url
from twistedkv.pb.etcdserver_pb2 import Metadata
from twistedkv.protocols.peer.client import PeerDialer, PersistentConnection, UrlPicker
from twistedkv.protocols.peer.identity import MEMBERS_PATH, VERSION_PATH, get_request, parse_id
from twistedkv.protocols.sockets.reasons import connection_reason
from twistedkv.protocols.tls.layer import ClientContext
from twistedkv.raft.messages import HardState, SnapshotMeta
from twistedkv.scheduling.deferreds import all_of
from twistedkv.scheduling.reactor import Reactor
from twistedkv.scheduling.threads import in_thread
from twistedkv.server.bootstrap.plan import (
    BootstrapError,
    BootstrapPlan,
    RunningCluster,
    VersionResponse,
    check_advertised,
    check_named,
    check_not_started,
    check_replica,
    force_new_cluster,
    joined,
    lacks_key,
    new_cluster,
    other_urls,
    parse_members,
    parse_versions,
)
from twistedkv.state.cluster.members import Membership
from twistedkv.storage.keyring import Keyring
from twistedkv.storage.wal.base import DurableWAL, WALLocation
from twistedkv.storage.wal.format import RecoveredLog

ANSWER_TIMEOUT_S: Final = 3.0

_log = Logger()


async def bootstrap_or_join(
    config: Config,
    reactor: Reactor,
    client_tls: ClientContext | None,
    *,
    discover: Callable[[], Awaitable[InitialCluster]] | None = None,
) -> BootstrapPlan:
    """Determine the identity and the initial WAL of a member that has no WAL yet.

    Writes nothing. Takes at most a few seconds if other members do not answer, except with ``--discovery-token``, which
    waits for them.

    Args:
        client_tls: the TLS context for https URLs of peers; it must offer only the protocol ``http/1.1``.
        discover: with ``--discovery-token``, registers this member and returns all members of the new cluster.

    Raises:
        BootstrapError: the member cannot start with this configuration.
    """
    if config.replica and config.initial_cluster_state is not ClusterState.EXISTING:
        raise BootstrapError(
            "--replica requires --initial-cluster-state=existing at the first start, because the members of a new "
            "cluster vote: run `tkv member add --replica` on a running cluster, and use the settings that it prints"
        )
    cluster, token = config.initial_cluster, config.initial_cluster_token
    if discover:
        cluster, token = await discover(), config.discovery_token
        _log.info("discovered the members {cluster}", cluster=str(cluster))
    if config.discovery_srv:
        from twistedkv.server.bootstrap.dns import discover_members  # Only this needs dnspython.

        cluster = await in_thread(reactor, lambda: discover_members(config))
        _log.info("discovered the members {cluster} from {domain}", domain=config.discovery_srv, cluster=str(cluster))
    if config.join and (record := JoinRecord.read(config.data_dir)):
        return await _join_invited(config, PeerDialer(reactor, client_tls), record)
    check_named(cluster, config.name)
    others = partial(_survey, PeerDialer(reactor, client_tls), other_urls(cluster, config.name))
    if config.initial_cluster_state is ClusterState.EXISTING:
        answers = await others(everything=True)
        plan = joined(cluster, config.name, answers)
        if config.replica:
            same = [answer for answer in answers if answer.cluster_id == plan.cluster_id]
            check_replica(plan.member_id, same, config.max_learners)
        return plan
    if not config.discovery_srv:  # Discovery has already matched our URLs.
        check_advertised(cluster, config.name, config.initial_advertise_peer_urls)
    plan = new_cluster(cluster, config.name, token)
    check_not_started(plan.member_id, await others(everything=False))
    return plan


async def _join_invited(config: Config, dialer: PeerDialer, record: JoinRecord) -> BootstrapPlan:
    """Join the cluster that has added this member for its invitation. Others may have joined or left since then."""
    own = config.initial_advertise_peer_urls
    answers = await _survey(dialer, [parse_url(url) for url in record.peer_urls], everything=True)
    if not answers:
        raise BootstrapError(
            f"no member answers at {', '.join(record.peer_urls)}; start this member again when one does"
        )
    for answer in answers:
        if any(set(member.peer_urls) == set(map(str, own)) for member in answer.members):
            others = {f"{member.id:x}": tuple(map(parse_url, member.peer_urls)) for member in answer.members}
            cluster = InitialCluster({name: urls for name, urls in others.items() if set(urls) != set(own)})
            return joined(InitialCluster(cluster | {config.name: own}), config.name, answers)
    raise BootstrapError(
        f"the cluster has no member at {','.join(map(str, own))}: use the --address and ports of the first attempt, "
        f"or remove {config.data_dir} and get a new invitation"
    )


def check_encryption(plan: BootstrapPlan, keyring: Keyring | None) -> None:
    """Compare the keys of a new member with those of the cluster that it joins. A different key causes only a warning.

    Raises:
        BootstrapError: the member would store the data of an encrypted cluster in the clear.
    """
    if not plan.encryption_keys:
        return
    if keyring is None:
        raise BootstrapError(lacks_key(plan.encryption_keys[0], ()))
    if set(plan.encryption_keys).isdisjoint(keyring.ids):
        _log.warn("{problem}", problem=lacks_key(plan.encryption_keys[0], keyring.ids))


def create_wal(location: WALLocation, plan: BootstrapPlan, begin: SnapshotMeta | None = None) -> None:
    """Create the initial WAL atomically: after a crash it is either complete or missing. Blocks.

    Args:
        begin: describes the state in the database, after which the WAL begins; by default it begins with entry 1.

    Raises:
        FileExistsError: there is a WAL already.
        BackendError, OSError, WALError: it cannot be written.
    """
    metadata = Metadata(NodeID=plan.member_id, ClusterID=plan.cluster_id, History=plan.history or None)
    identity = metadata.SerializeToString()
    location.create(RecoveredLog(identity, begin or SnapshotMeta(), plan.hard_state, list(plan.entries)))


def continue_from_database(wal: DurableWAL, recovered: RecoveredLog, applied: SnapshotMeta) -> RecoveredLog:
    """Restart a WAL that is behind the database after the database's state, and return its new contents. Blocks.

    Only for ``--force-new-cluster``: other members may rely on the entries and the vote that this WAL has lost.

    Raises:
        WALError: the WAL cannot be written.
    """
    _log.warn(
        "the log ends at index {last}, so changes that were not in the database yet are lost: it is at index {index}",
        last=recovered.last_index,
        index=applied.index,
    )
    state = recovered.hard_state
    if state.term < applied.term:
        state = HardState(applied.term, 0, state.commit)
        wal.append(state, ())
    wal.save_snapshot(applied)
    return replace(recovered, snapshot=applied, hard_state=state, entries=[])


def force_alone(
    wal: DurableWAL, recovered: RecoveredLog, membership: Membership, applied: int, me: int, urls: Sequence[str]
) -> RecoveredLog:
    """Make this member the only one of its cluster, and return the new contents of the WAL. Blocks.

    Repeating this changes nothing. For the arguments see :func:`twistedkv.server.bootstrap.plan.force_new_cluster`.

    Raises:
        BootstrapError: this member was removed.
        WALError: the WAL cannot be written. It is either unchanged or no longer usable.
    """
    old = recovered.entries
    forced = force_new_cluster(old, recovered.hard_state, recovered.snapshot, membership, applied, me, urls)
    if forced.entries or forced.hard_state != recovered.hard_state:
        wal.append(forced.hard_state, forced.entries)
    first = forced.entries[0].index if forced.entries else wal.last_index + 1
    _log.warn(
        "member {member:x} is now the only member, at index {commit}; do not restart the others with their old data",
        member=me,
        commit=forced.hard_state.commit,
    )
    kept = [entry for entry in old if entry.index < first]
    return replace(recovered, hard_state=forced.hard_state, entries=[*kept, *forced.entries])


async def _survey(dialer: PeerDialer, urls: Sequence[MemberURL], everything: bool) -> list[RunningCluster]:
    """Query the members at these URLs, and return their answers in this order, without those that do not answer.

    Args:
        everything: whether to ask for more than the members; needed to join their cluster.
    """
    answers = await all_of([Deferred.fromCoroutine(_ask_all(dialer, url, everything)) for url in urls])
    return [answer for answer in answers if answer is not None]


async def _ask_all(dialer: PeerDialer, url: MemberURL, everything: bool) -> RunningCluster | None:
    connection = PersistentConnection(dialer, UrlPicker([url]))
    try:
        cluster = await _ask(connection, url, MEMBERS_PATH, _running_cluster)
        if cluster is None or not everything:
            return cluster
        version = await _ask(connection, url, VERSION_PATH, lambda _, body: parse_versions(body))
        return cluster._replace(url=str(url), versions=version or VersionResponse())
    finally:
        connection.close()


async def _ask[T](
    connection: PersistentConnection,
    url: MemberURL,
    path: str,
    read: Callable[[str, bytes], T],
) -> T | None:
    """Send a GET request, and return ``read(cluster_id, body)``; ``None`` if there is no valid answer."""
    try:
        reply = await connection.ask(partial(get_request, path), ANSWER_TIMEOUT_S)
        if reply.status != 200:
            raise ValueError(f"status {reply.status}")
        return read(reply.fields.get("x-etcd-cluster-id", ""), reply.body)
    except CancelledError:
        raise
    except Exception as error:  # This catches any error of the connection, TLS or the parser.
        _log.info("no answer from {url}{path}: {error}", url=str(url), path=path, error=connection_reason(error))
        return None


def _running_cluster(cluster_id: str, body: bytes) -> RunningCluster:
    known = parse_id(cluster_id)
    if known is None:
        raise ValueError("no cluster id")
    return RunningCluster(known, parse_members(body))
