"""Applies committed log entries to the replicated state. Nothing else changes that state.

The result depends only on the state and the entry, never on a clock, random numbers or local knowledge, so members with
the same log have the same state. Source: etcd ``server/etcdserver/apply.go`` and ``server.go``.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import ClassVar, NamedTuple, Self

from google.protobuf.message import Message

from twistedkv.errors import (
    Code,
    CompactedError,
    CorruptError,
    FutureRevisionError,
    MemoryFullError,
    NoSpaceError,
    RPCError,
)
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange
from twistedkv.raft.messages import SnapshotMeta
from twistedkv.scheduling.slices import Steps
from twistedkv.state.auth.caller import identified
from twistedkv.state.auth.checks import PermissionChecker, auth_field
from twistedkv.state.auth.store import ROOT, AuthStore
from twistedkv.state.cluster.certificates import CertificateRegistry
from twistedkv.state.cluster.downgrade import Downgrade
from twistedkv.state.cluster.levels import (
    CERTIFICATE_REGISTRY,
    FIRST_LEVEL,
    QUOTAS,
    RANGES_CHECKED_BY_ALL,
    NewerClusterError,
    check_known,
    level_in,
    series_in,
)
from twistedkv.state.cluster.members import Membership
from twistedkv.state.cluster.quotas import QuotaStore
from twistedkv.state.lease import Lessor, encode_record, record_key
from twistedkv.state.oldreads import are_checked_by_all, without_ranges
from twistedkv.state.operations import Transaction, txn_cost
from twistedkv.state.responses import ApplyResult
from twistedkv.state.txn import RequestExecutor
from twistedkv.state.v2.clusternodes import add_member, remove_member, set_attributes, set_version, update_member
from twistedkv.state.v2.events import V2Event
from twistedkv.state.v2.large import apply_in_slices
from twistedkv.state.v2.records import record_if_many
from twistedkv.state.v2.requests import ValueSet, apply_request
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub
from twistedkv.storage.backend import Bucket
from twistedkv.storage.mvcc.store import META_COMPACTION_DONE, Store

# The key of the applied index in Bucket.META. The value is decimal, and is written with that entry's changes.
META_APPLIED_INDEX = b"applied_index"
META_APPLIED_TERM = b"applied_term"
# The key of the index of the last snapshot that replaced the whole state. The value is decimal.
META_INSTALLED = b"installed_snapshot"
# The key of the cluster's series, see twistedkv.state.cluster.levels. It is not in Bucket.CLUSTER, whose hash has to
# equal that of earlier releases.
META_SERIES = b"series"
# This prefix is followed by a former series of this data. The value is the index at which that series was left.
META_PARENT = b"parent/"
CLUSTER_VERSION = b"clusterVersion"  # A key in Bucket.CLUSTER, with a value such as "3.5.0".
DOWNGRADE = b"downgrade"  # A key in Bucket.CLUSTER, whose value is Downgrade.to_json().
FEATURE_LEVEL = b"twistedkvFeatureLevel"  # A key in Bucket.CLUSTER with a decimal value. etcd ignores it.
FOR_MEMORY = b"memory"  # The value of an alarm in Bucket.ALARMS whose cause is full memory. etcd reads only the keys.

# etcd server/etcdserver/apply.go: applierV3Corrupt and applierV3Capped
_REFUSED_WHEN_CORRUPT = ("put", "delete_range", "txn", "compaction", "lease_grant", "lease_revoke")
_AUTH_FIELDS = [name for name in InternalRaftRequest.DESCRIPTOR.fields_by_name if name.startswith("auth_")]

_Applied = ApplyResult | Steps[ApplyResult]


class Alarms:
    """The active alarms of each member, from the records of ``Bucket.ALARMS``.

    Attributes:
        for_memory: the members that have raised NOSPACE because their memory is full.
    """

    def __init__(self, records: Mapping[bytes, bytes] | None = None) -> None:
        self._raised: dict[tuple[int, int], pb.AlarmMember] = {}  # The key is the kind and the member.
        self.for_memory: set[int] = set()
        for key, value in (records or {}).items():
            alarm = pb.AlarmMember.FromString(key)
            self.activate(alarm.memberID, alarm.alarm, for_memory=value == FOR_MEMORY)

    def __bool__(self) -> bool:
        return bool(self._raised)

    def restore(self, other: Alarms) -> None:
        """Take over the alarms of ``other``; do not use ``other`` afterwards."""
        self._raised, self.for_memory = other._raised, other.for_memory

    def listed(self, kind: int = pb.NONE) -> list[pb.AlarmMember]:
        """The active alarms of one kind (NONE: of every kind), sorted by kind and member."""
        return [self._raised[key] for key in sorted(self._raised) if kind in (pb.NONE, key[0])]

    def raised(self, kind: int) -> bool:
        """Whether any member has raised this kind of alarm."""
        return any(raised == kind for raised, _ in self._raised)

    def activate(self, member: int, kind: pb.AlarmType, *, for_memory: bool = False) -> pb.AlarmMember:
        """Raise an alarm. Raising it again changes only its cause."""
        if kind == pb.NOSPACE:
            (self.for_memory.add if for_memory else self.for_memory.discard)(member)
        return self._raised.setdefault((kind, member), pb.AlarmMember(memberID=member, alarm=kind))

    def deactivate(self, member: int, kind: int) -> pb.AlarmMember | None:
        """Clear an alarm; returns None if it was not active."""
        if kind == pb.NOSPACE:
            self.for_memory.discard(member)
        return self._raised.pop((kind, member), None)


class LoadedState(NamedTuple):
    """A complete replicated state, loaded from a database into new objects: the arguments of Applier, and more."""

    store: Store
    lessor: Lessor
    alarms: Alarms
    membership: Membership
    cluster_version: str  # This is empty until the cluster has decided on a version.
    downgrade: Downgrade
    v2: V2Store
    auth: AuthStore
    feature_level: int
    registry: CertificateRegistry
    quotas: QuotaStore
    meta: dict[bytes, bytes]  # All records of Bucket.META.
    last_second: int  # The Unix time of the last change of the store; 0 if it is unknown.

    @property
    def applied_meta(self) -> SnapshotMeta:
        """Index, term and members of the state; index 0 for an empty database."""
        index, term = (int(self.meta.get(name, b"0")) for name in (META_APPLIED_INDEX, META_APPLIED_TERM))
        return SnapshotMeta(index, term, self.membership.conf_state())

    @property
    def installed(self) -> int:
        """The index of the last installed snapshot; 0 if there was none."""
        return int(self.meta.get(META_INSTALLED, b"0"))

    @property
    def series(self) -> str:
        """The series of the cluster; empty if it has none yet."""
        return self.meta.get(META_SERIES, b"").decode("latin-1")

    @property
    def compaction_done(self) -> int:
        """The last compact revision whose rows were completely deleted; -1 if there is none."""
        return int(self.meta.get(META_COMPACTION_DONE, b"-1"))


class Applier:
    """The replicated state, and the only code that changes it.

    Args:
        cluster_version: empty until the cluster has decided on one.
        v2: the tree of the v2 API; a new, empty one by default.
        auth: users and roles; none by default.
        feature_level: see :mod:`twistedkv.state.cluster.levels`.
        registry: the certificate registry; an empty one by default.
        quotas: the quotas of prefixes and users; none by default.
    """

    def __init__(
        self,
        store: Store,
        lessor: Lessor,
        alarms: Alarms,
        membership: Membership,
        cluster_version: str = "",
        downgrade: Downgrade = Downgrade(),  # noqa: B008 - a frozen value
        v2: V2Store | None = None,
        auth: AuthStore | None = None,
        feature_level: int = FIRST_LEVEL,
        registry: CertificateRegistry | None = None,
        quotas: QuotaStore | None = None,
    ) -> None:
        self.store = store
        self.lessor = lessor
        self.alarms = alarms
        self.membership = membership
        self.cluster_version = cluster_version
        self.downgrade = downgrade
        self.v2 = v2 or V2Store(V2Hub())
        self.auth = auth or AuthStore(store.record)
        self.feature_level = feature_level
        self.registry = registry or CertificateRegistry()
        self.quotas = quotas or QuotaStore()
        self.records_authors = True
        self.series = ""  # The series is empty until an entry sets it.
        self.checks = PermissionChecker(self.auth, lessor)
        self._downgrade_observers: list[Callable[[], object]] = []
        self._issue_token: Callable[[str, str], str] = lambda user, token: token
        self.executor = RequestExecutor(store, lessor)
        self.applied_index = 0  # The index of the last applied entry.
        self.applied_term = 0  # The term of the last applied entry.
        self.revision_before = store.revision  # The store's revision before the last request was applied.
        self.is_applying = False  # This is true between the steps of the next entry, when leases may lack keys.

    @classmethod
    def of(cls, state: LoadedState) -> Self:
        """An applier that takes over ``state``; do not use ``state`` afterwards."""
        applier = cls(
            store=state.store,
            lessor=state.lessor,
            alarms=state.alarms,
            membership=state.membership,
            cluster_version=state.cluster_version,
            downgrade=state.downgrade,
            v2=state.v2,
            auth=state.auth,
            feature_level=state.feature_level,
            registry=state.registry,
            quotas=state.quotas,
        )
        applier.applied_index, applier.applied_term, _ = state.applied_meta
        applier.series = state.series
        return applier

    def set_token_issuer(self, issue: Callable[[str, str], str]) -> None:
        """Call ``issue`` with the user and the new token when a login is applied; it returns the client's token."""
        self._issue_token = issue

    def observe_downgrade(self, observer: Callable[[], object]) -> Callable[[], None]:
        """Call ``observer`` after a downgrade has started or ended. Returns a function that removes the observer."""
        self._downgrade_observers.append(observer)
        return partial(self._downgrade_observers.remove, observer)

    def describe(self) -> SnapshotMeta:
        """Index, term and members of the current state."""
        return SnapshotMeta(self.applied_index, self.applied_term, self.membership.conf_state())

    @property
    def is_restricted(self) -> bool:
        """Whether requests may be refused because of an alarm or their sender."""
        return bool(self.alarms) or self.auth.enabled

    def apply(self, request: InternalRaftRequest | pb.PutRequest | Transaction) -> _Applied:
        """Apply one request.

        Puts and transactions need no ``InternalRaftRequest`` around them, unless :attr:`is_restricted` is true or they
        have a message.

        A request that may be large returns steps, of which the last one makes the change. Nothing else may be applied
        until then.

        Raises:
            KVError: the request was refused; nothing has changed.
            MustStopError: a later release of twistedkv has written the entry.
        """
        store = self.store
        self.revision_before, store.origin = store.revision, None
        executor = self.executor
        if type(request) is pb.PutRequest:
            return executor.put(request)
        if type(request) is Transaction:
            return self._txn(request)
        assert isinstance(request, InternalRaftRequest)
        if self.alarms:
            self._check_alarms(request)
        if request.HasField("put"):  # This path is as fast as possible, because most entries are puts.
            put = request.put
            if self.auth.enabled:
                header = request.header
                user = header.username
                self.checks.put(identified(user, header.auth_revision), put)
                self._set_origin(user, put.message)
            elif put.message:
                self._set_origin("", put.message)
            return executor.put(put)
        if request.HasField("txn"):
            return self._apply_txn(request)
        if self.auth.enabled:
            self.checks.entry(request)
        for field, apply in self._METHOD_OF_FIELD.items():
            if request.HasField(field):
                return apply(self, request)
        # Skipping an unknown entry could make this member differ from the others permanently.
        raise NewerClusterError("its log has an unknown kind of entry")

    def apply_v2(self, request: Request | ValueSet) -> V2Event | None:
        """Apply one request of the v2 API. Returns its event, or None for SYNC, which only expires keys."""
        record_if_many(self.v2, self.store.record)
        return apply_request(request, self.v2)

    def apply_large_v2(self, request: Request) -> Steps[V2Event | None]:
        """Like :meth:`apply_v2`, in slices; see :mod:`twistedkv.state.v2.large`."""
        return apply_in_slices(request, self.v2, self.store, self.store.slice)

    def apply_conf_change(self, change: ConfChange) -> None:
        """Apply one membership change.

        Raises:
            KVError, ValueError: the change does not fit the current members; nothing has changed.
        """
        self.membership.check(change)
        is_new = change.node_id not in self.membership.members
        member = self.membership.apply(change)
        key = b"%x" % change.node_id
        if member is None:
            self.store.record(Bucket.MEMBERS, key, None)
            self.store.record(Bucket.MEMBERS_REMOVED, key, b"removed")
            remove_member(self.v2, change.node_id)
            self.registry.remove_member(change.node_id, self.membership.members, self.store.record)
            return
        self.store.record(Bucket.MEMBERS, key, member.to_json())
        if is_new:
            add_member(self.v2, member)
        else:
            update_member(self.v2, member)

    def restore(self, state: LoadedState) -> None:
        """Replace the content with ``state``, a later state of the same cluster; do not use ``state`` afterwards.

        Store, lessor, alarms, membership, executor and v2 remain the same objects; only their content is replaced. If
        ``state`` is older than the current one, this raises InvariantError and changes nothing.
        """
        self.store.restore(state.store)
        self.lessor.restore(state.lessor)
        for_memory = self.alarms.for_memory - state.alarms.for_memory
        self.alarms.restore(state.alarms)
        for alarm in self.alarms.listed(pb.NOSPACE):
            if alarm.memberID in for_memory:  # A snapshot from a member of etcd lacks the cause.
                request = pb.AlarmRequest(action=pb.AlarmRequest.ACTIVATE, memberID=alarm.memberID, alarm=pb.NOSPACE)
                self._change_alarms(request, for_memory=True)
        self.membership.restore(state.membership)
        self.cluster_version = state.cluster_version
        self.downgrade = state.downgrade
        self.v2.restore(state.v2)
        self.v2.hub.restored(state.v2.hub.history)
        self.registry.restore(state.registry)
        self.auth.restore(state.auth)  # This checks open calls again, so it needs the revoked certificates.
        if self.feature_level >= QUOTAS and (state.feature_level < QUOTAS or not state.series):
            # A snapshot from a member of etcd has no quotas, or those of a snapshot that it received long ago.
            self.quotas.keep(state.quotas, self.auth.has_user, self.store.record)
        else:
            self.quotas.restore(state.quotas)
        before, self.feature_level = self.feature_level, state.feature_level
        self._raise_level(before)  # A snapshot from a member of etcd lacks the level.
        self._set_series(state.series or self.series)  # Such a snapshot lacks the series, too.
        self.applied_index, self.applied_term, _ = state.applied_meta

    def _check_alarms(self, request: InternalRaftRequest) -> None:
        if self.alarms.raised(pb.CORRUPT) and any(request.HasField(name) for name in _REFUSED_WHEN_CORRUPT):
            raise CorruptError
        if self.alarms.raised(pb.NOSPACE) and (
            request.HasField("put")
            or request.HasField("lease_grant")
            or (request.HasField("txn") and txn_cost(Transaction.of(request.txn)))
        ):
            raise MemoryFullError if self.alarms.for_memory else NoSpaceError

    def _set_origin(self, user: str, message: bytes = b"", continues: int = 0) -> None:
        author = user if self.records_authors else ""
        if author or message or continues:
            self.store.origin = author, message, continues

    def _txn(self, txn: Transaction) -> Steps[ApplyResult]:
        if txn.has_revision and self.feature_level < RANGES_CHECKED_BY_ALL:
            return self._txn_of_older_member(txn)
        return self.executor.txn(txn)

    def _txn_of_older_member(self, txn: Transaction) -> Steps[ApplyResult]:
        """Apply a transaction whose ranges at old revisions not every member may check.

        See :mod:`twistedkv.state.oldreads`.
        """
        try:
            return (yield from self.executor.txn(txn))
        except CompactedError, FutureRevisionError:
            if are_checked_by_all(self.cluster_version):
                raise
        return (yield from self.executor.txn(without_ranges(txn)))

    def _raise_level(self, level: int) -> None:
        if level > self.feature_level:
            self.feature_level = check_known(level)
            self.store.record(Bucket.CLUSTER, FEATURE_LEVEL, b"%d" % level)

    def _set_series(self, series: str) -> None:
        if self.series and series not in ("", self.series):
            self.store.record(Bucket.META, META_PARENT + self.series.encode(), b"%d" % self.applied_index)
        if series:
            self.series = series
            self.store.record(Bucket.META, META_SERIES, series.encode())

    def _result(self, response: Message | None = None) -> ApplyResult:
        return ApplyResult(self.store.revision, b"" if response is None else response.SerializeToString())

    # --- the kinds of entries ----------------------------------------------------------------------

    def _apply_txn(self, entry: InternalRaftRequest) -> Steps[ApplyResult]:
        request, header = entry.txn, entry.header
        txn, user = Transaction.of(request), header.username
        if self.auth.enabled:
            self.checks.txn(identified(user, header.auth_revision), txn)
        self._set_origin(user, request.message, request.continues)
        return self._txn(txn)

    def _delete(self, entry: InternalRaftRequest) -> _Applied:
        self._set_origin(entry.header.username, entry.delete_range.message)
        return self.executor.delete(entry.delete_range)

    def _grant(self, entry: InternalRaftRequest) -> ApplyResult:
        owner = entry.header.username if self.feature_level >= QUOTAS else ""
        lease = self.lessor.grant(entry.lease_grant.ID, entry.lease_grant.TTL, owner)
        self.store.record(Bucket.LEASES, record_key(lease.id), encode_record(lease))
        return self._result(pb.LeaseGrantResponse(ID=lease.id, TTL=lease.ttl_s))

    def _revoke(self, entry: InternalRaftRequest) -> Steps[ApplyResult]:
        lease_id = entry.lease_revoke.ID
        if entry.header.username != ROOT:  # The leader revokes an expired lease as root.
            self._set_origin(entry.header.username)
        revision = yield from self.executor.delete_keys(self.lessor.get(lease_id).keys)
        self.lessor.revoke(lease_id)
        self.store.record(Bucket.LEASES, record_key(lease_id), None)
        return ApplyResult(revision, b"")

    def _checkpoint(self, entry: InternalRaftRequest) -> ApplyResult:
        for checkpoint in entry.lease_checkpoint.checkpoints:
            lease = self.lessor.checkpoint(checkpoint.ID, checkpoint.remaining_TTL)
            if lease is not None:
                self.store.record(Bucket.LEASES, record_key(lease.id), encode_record(lease))
        return self._result()

    def _compact(self, entry: InternalRaftRequest) -> ApplyResult:
        self.store.compact(entry.compaction.revision)
        return self._result()

    def _set_attributes(self, entry: InternalRaftRequest) -> ApplyResult:
        request = entry.cluster_member_attr_set
        attributes = request.member_attributes
        member = self.membership.set_attributes(request.member_ID, attributes.name, attributes.client_urls)
        if member is not None:
            self.store.record(Bucket.MEMBERS, b"%x" % member.id, member.to_json())
            set_attributes(self.v2, member)
        return self._result()

    def _set_version(self, entry: InternalRaftRequest) -> ApplyResult:
        self.cluster_version = entry.cluster_version_set.ver
        self.store.record(Bucket.CLUSTER, CLUSTER_VERSION, self.cluster_version.encode())
        set_version(self.v2, self.cluster_version)
        return self._result()

    def _set_downgrade(self, entry: InternalRaftRequest) -> ApplyResult:
        change = entry.downgrade_info_set
        self.downgrade = Downgrade(change.ver, True) if change.enabled else Downgrade()
        self.store.record(Bucket.CLUSTER, DOWNGRADE, self.downgrade.to_json())
        for notify in self._downgrade_observers:
            notify()
        return self._result()

    def _login(self, entry: InternalRaftRequest) -> ApplyResult:
        request = entry.authenticate
        self.auth.check_login(request.name)
        token = f"{request.simple_token}.{self.applied_index - 1}"  # etcd uses the index of the previous entry.
        return self._result(pb.AuthenticateResponse(token=self._issue_token(request.name, token)))

    def _apply_auth(self, entry: InternalRaftRequest) -> ApplyResult:
        field = auth_field(entry)
        response = self.auth.apply(getattr(entry, field))
        if field == "auth_user_delete":  # Below the level QUOTAS, no user has a quota.
            self.quotas.remove_user(entry.auth_user_delete.name, self.store.record)
        return self._result(response)

    def _apply_extension(self, entry: InternalRaftRequest) -> ApplyResult:
        """Apply one of twistedkv's own entries, which are encoded as range requests.

        etcd applies a range request without a change to its state, whereas an unknown kind of entry would stop it.
        The request's ``key`` names the feature, and ``range_end`` has the payload. Each feature ignores the keys of the
        others. DESIGN.md lists all extensions of etcd's formats.
        """
        request = entry.range
        self._raise_level(level_in(request))
        self._set_series(series_in(request))
        if self.feature_level >= CERTIFICATE_REGISTRY:
            self.registry.apply(request, self.store.record)
        if self.feature_level >= QUOTAS:
            self.quotas.apply(request, self.auth.has_user, self.store.record)
        return self._result()

    def _alarm(self, entry: InternalRaftRequest) -> ApplyResult:
        return self._result(self._change_alarms(entry.alarm, for_memory=entry.for_memory))

    def _change_alarms(self, request: pb.AlarmRequest, *, for_memory: bool) -> pb.AlarmResponse:
        alarm: pb.AlarmMember | None
        match request.action:
            case pb.AlarmRequest.GET:
                return pb.AlarmResponse(alarms=self.alarms.listed(request.alarm))
            case pb.AlarmRequest.ACTIVATE:
                if request.alarm not in pb.AlarmType.values():
                    # etcd 3.5 crashes on an unknown alarm type.
                    raise RPCError(Code.INVALID_ARGUMENT, "etcdserver: unknown alarm type")
                if request.alarm == pb.NONE:
                    return pb.AlarmResponse()
                alarm = self.alarms.activate(request.memberID, request.alarm, for_memory=for_memory)
            case pb.AlarmRequest.DEACTIVATE:
                alarm = self.alarms.deactivate(request.memberID, request.alarm)
            case _:
                raise RPCError(Code.INVALID_ARGUMENT, "etcdserver: unknown alarm action")
        if alarm is None:
            return pb.AlarmResponse()
        value = (FOR_MEMORY if for_memory else b"") if request.action == pb.AlarmRequest.ACTIVATE else None
        self.store.record(Bucket.ALARMS, alarm.SerializeToString(deterministic=True), value)
        return pb.AlarmResponse(alarms=[alarm])

    # The method for each field of an entry other than "put" and "txn". They are tried in this order.
    _METHOD_OF_FIELD: ClassVar[Mapping[str, Callable[[Applier, InternalRaftRequest], _Applied]]] = {
        "delete_range": _delete,
        "lease_revoke": _revoke,
        "lease_grant": _grant,
        "lease_checkpoint": _checkpoint,
        "compaction": _compact,
        "alarm": _alarm,
        "cluster_member_attr_set": _set_attributes,
        "cluster_version_set": _set_version,
        "downgrade_info_set": _set_downgrade,
        "authenticate": _login,
        **dict.fromkeys(_AUTH_FIELDS, _apply_auth),
        "range": _apply_extension,
    }
