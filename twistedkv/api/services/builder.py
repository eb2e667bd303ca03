"""Builds the gRPC services, and gives each of them the parts of the member that it needs."""

from collections.abc import Callable, Iterable
from functools import partial

from twistedkv.api.access import AccessControl, Identify
from twistedkv.api.services.auth import AuthService, DeleteUser
from twistedkv.api.services.changes import ChangesService
from twistedkv.api.services.cluster import ClusterService
from twistedkv.api.services.coordination.election import election_methods
from twistedkv.api.services.coordination.innercalls import KeyServices
from twistedkv.api.services.coordination.lock import lock_methods
from twistedkv.api.services.diagnosis import DiagnosisService
from twistedkv.api.services.health import health_methods
from twistedkv.api.services.history import HistoryService
from twistedkv.api.services.kv import KVService
from twistedkv.api.services.lease import LeaseService
from twistedkv.api.services.maintenance import MaintenanceService
from twistedkv.api.services.rangestream import RangeStreamService
from twistedkv.api.services.reader import ReadRunner
from twistedkv.api.services.reflection import ReflectionService
from twistedkv.api.services.snapshot import SnapshotStreams
from twistedkv.api.services.watch import WatchService
from twistedkv.protocols.rpc import Call, MethodTable, ServerMethod
from twistedkv.quotas.builder import MemberQuotas
from twistedkv.server.auth.passwords import PasswordHasher
from twistedkv.server.auth.tokens import TokenProvider
from twistedkv.server.diagnosis.backupverifier import BackupVerifier
from twistedkv.server.diagnosis.links import LinkTester
from twistedkv.server.member import Member
from twistedkv.server.membership.reconfiguration import Reconfiguration
from twistedkv.server.membership.transfer import transfer
from twistedkv.server.replies import ResponseHeaders
from twistedkv.server.tasks.corruption import hash_at

OnDenied = Callable[[Call, bytes, bytes], None]  # See WatchService.on_denied.


def response_headers(member: Member) -> ResponseHeaders:
    """Build the encoder of this member's response headers."""
    return ResponseHeaders(member.cluster.header, member.state.applier.store, member.wal.node)


def reader_of(member: Member, identify: Identify) -> ReadRunner:
    """Build the runner for the reads of clients. All runners of a member share its memory for reads."""
    return ReadRunner(
        applier=member.state.applier,
        database=member.state.database,
        identify=identify,
        memory=member.requests.read_memory,
        slicer=member.host.slicer,
        sweeper=member.state.sweeper,
    )


def key_methods(
    member: Member, identify: Identify, max_txn_ops: int, quotas: MemberQuotas, on_denied: OnDenied | None = None
) -> list[ServerMethod]:
    """The methods for keys, leases, watches, locks and elections."""
    applier, requests, headers = member.state.applier, member.requests, response_headers(member)
    kv = KVService(
        applier=applier,
        header=member.cluster.header,
        node=member.wal.node,
        prefixes=quotas.prefixes,
        proposer=requests.proposer,
        quota=requests.quota,
        reader=reader_of(member, identify),
        reads=requests.reads,
        max_txn_ops=max_txn_ops,
    )
    lease = LeaseService(
        applier=applier,
        clock=requests.leases,
        forward=member.leases.forward,
        headers=headers,
        keys=member.leases.keys,
        memory=requests.read_memory,
        new_id=requests.ids.next_lease,
        proposer=requests.proposer,
        quota=requests.quota,
        reads=requests.reads,
        identify=identify,
        slicer=member.host.slicer,
    )
    watch = WatchService(requests.hub, applier.auth, identify, on_denied, quotas.users.count_watches)
    methods = [*kv.methods(), *lease.methods()]
    services = KeyServices(methods, requests.hub, headers, on_denied)
    return [*methods, *watch.methods(), *lock_methods(services), *election_methods(services)]


def all_methods(
    member: Member,
    *,
    access: AccessControl,
    max_txn_ops: int,
    on_denied: OnDenied | None,
    passwords: PasswordHasher,
    quotas: MemberQuotas,
    reconfiguration: Reconfiguration,
    tokens: TokenProvider,
    certificates: Iterable[ServerMethod],
    delete_user: DeleteUser,
    verifier: BackupVerifier | None = None,
) -> MethodTable:
    """All methods that a member serves. The caller creates those in ``certificates``, which use the member's files."""
    applier, database, requests = member.state.applier, member.state.database, member.requests
    headers, readable = response_headers(member), requests.reads.until_readable
    reader = reader_of(member, access.identify)
    cluster = ClusterService(
        headers=headers, membership=applier.membership, reconfiguration=reconfiguration, until_readable=readable
    )
    auth = AuthService(
        applier=applier,
        delete_user=delete_user,
        proposer=requests.proposer,
        headers=headers,
        until_readable=readable,
        passwords=passwords,
        tokens=tokens,
    )
    range_stream = RangeStreamService(
        applier=applier,
        headers=headers,
        reactor=member.reactor,
        reader=reader,
        reads=requests.reads,
        view_sizes=requests.read_memory.views,
        part_bytes=member.config.max_request_bytes,
    )
    history = HistoryService(store=applier.store, database=database, headers=headers, reads=requests.reads)
    changes = ChangesService(applier=applier, headers=headers, reader=reader, reads=requests.reads)
    diagnosis = DiagnosisService(
        headers=headers,
        links=LinkTester(member.cluster, member.host.reactor),
        config=member.config,
        database=database,
        applier=member.state.applier,
        keyring=database.keyring,
        verifier=verifier,
    )
    methods = [
        *key_methods(member, access.identify, max_txn_ops, quotas, on_denied),
        *range_stream.methods(),
        *cluster.methods(),
        *_maintenance(member, headers).methods(),
        *auth.methods(),
        *history.methods(),
        *changes.methods(),
        *diagnosis.methods(),
        *quotas.service.methods(),
        *certificates,
        *health_methods(is_serving=lambda: not member.watchdog.is_stuck, observe=member.events.observe_leader),
    ]
    reflection = ReflectionService(method.path.split("/")[1] for method in methods)
    return MethodTable([*methods, *reflection.methods()])


def _maintenance(member: Member, headers: ResponseHeaders) -> MaintenanceService:
    state, requests = member.state, member.requests
    return MaintenanceService(
        applier=state.applier,
        clock=member.reactor,
        database=state.database,
        guard=member.cluster.guard,
        hash_at=partial(hash_at, member),
        headers=headers,
        metrics=member.metrics,
        node=member.wal.node,
        on_leader_chosen=member.leadership.operator_chose,
        proposer=requests.proposer,
        quota=requests.quota,
        reads=requests.reads,
        release=member.cluster.release,
        send_snapshot=SnapshotStreams(state, member.requests.reads, member.config.data_dir).send,
        sweeper=state.sweeper,
        transfer=lambda target: transfer(member, target, requests.timeout_s),
        wal_writer=member.wal.writer,
        watchdog=member.watchdog,
    )
