"""Applying log entries: every member gets the same state, also after a restart."""

from random import Random

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.examples import examples
from tests.support.storage.hashes import hash_kv
from tests.support.storage.requests import Requests
from tests.support.storage.steps import answered
from tests.unit.state.appliers import LEASES, new_applier, random_entry
from twistedkv.errors import (
    Code,
    CompactedError,
    CorruptError,
    KVError,
    LeaseNotFoundError,
    MemberNotFoundError,
    NoSpaceError,
    RPCError,
    UserEmptyError,
)
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.quotas_pb2 import Quota, SetQuotaRequest
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest, RequestHeader
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeAddNode, ConfChangeRemoveNode, ConfChangeUpdateNode
from twistedkv.pb.rpc_pb2 import (
    CORRUPT,
    NONE,
    NOSPACE,
    AlarmMember,
    AlarmRequest,
    AlarmResponse,
    AuthEnableRequest,
    AuthenticateResponse,
    AuthUserAddRequest,
    AuthUserGrantRoleRequest,
    CompactionRequest,
    DeleteRangeRequest,
    LeaseGrantRequest,
    LeaseRevokeRequest,
    PutRequest,
    PutResponse,
    RangeRequest,
    RequestOp,
    TxnRequest,
)
from twistedkv.raft.messages import ConfState, SnapshotMeta
from twistedkv.state.apply import CLUSTER_VERSION, DOWNGRADE, Alarms, Applier, LoadedState
from twistedkv.state.auth.store import AuthStore
from twistedkv.state.cluster.certificates import CertificateRegistry
from twistedkv.state.cluster.downgrade import Downgrade
from twistedkv.state.cluster.levels import QUOTAS, NewerClusterError, level_entry
from twistedkv.state.cluster.members import MemberInfo, Membership, bootstrap_changes
from twistedkv.state.cluster.quotas import QuotaStore, key_of, quota_entry
from twistedkv.state.lease import Lessor
from twistedkv.state.operations import Transaction
from twistedkv.state.responses import ApplyResult
from twistedkv.state.v2.clusternodes import read_cluster
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub
from twistedkv.storage.backend import MAX_MAIN, Bucket, RevisionRow, pack
from twistedkv.storage.memory import MemoryBackend
from twistedkv.storage.mvcc.index import KeyIndex
from twistedkv.storage.mvcc.loading import load
from twistedkv.storage.mvcc.store import Store

MEMBER = MemberInfo(10, ("http://a:2380",))


class World:
    """An applier with its database, used in the same way as by the server."""

    def __init__(self, limit_bytes: int) -> None:
        self.limit_bytes = limit_bytes
        self.backend = MemoryBackend()
        self.applier = new_applier(Store(KeyIndex(limit_bytes)))
        self.answers: list[ApplyResult | type[KVError]] = []

    def feed(self, entry: bytes) -> None:
        """Apply one log entry."""
        request = InternalRaftRequest.FromString(entry)
        applier = self.applier
        try:
            self.answers.append(answered(applier.apply(request), applier.store, self.backend))
        except KVError as error:
            self.answers.append(type(error))
        applier.store.index.evict()

    def flush(self) -> None:
        """Write pending changes to the database."""
        self.backend.write(self.applier.store.take_batch())

    def restart(self) -> None:
        """Load a new applier from the database, and attach the keys to their leases."""
        self.flush()
        records = self.backend.records
        self.applier = Applier(
            load(self.backend, self.limit_bytes),
            self.applier.lessor,
            Alarms(records(Bucket.ALARMS)),
            Membership.from_records(records(Bucket.MEMBERS)),
            records(Bucket.CLUSTER).get(CLUSTER_VERSION, b"").decode(),
        )

    def state(self) -> tuple[list[RevisionRow], list[dict[bytes, bytes]], int, list[AlarmMember]]:
        """The whole replicated state as stored in the database, and its hash."""
        self.flush()
        store = self.applier.store
        rows = self.backend.scan(0, pack(MAX_MAIN), 1 << 20)
        records = [self.backend.records(bucket) for bucket in Bucket]
        return rows, records, hash_kv(self.backend, store.revision, store.compacted), self.applier.alarms.listed()


class DeterminismTests(SynchronousTestCase):
    """Members with the same log have the same state."""

    @examples(20)
    @given(seed=st.integers(0, 1 << 32), length=st.integers(1, 60))
    def test_equal_logs_give_equal_state(self, seed: int, length: int) -> None:
        """Two members with different caches and restarts have equal rows, records, responses and hashes."""
        dice = Random(seed)
        steady, shaken = World(1 << 20), World(0)
        for world in (steady, shaken):
            world.applier.apply_conf_change(ConfChange.FromString(bootstrap_changes([MEMBER])[0]))
        requests = Requests(Random(seed))
        for _ in range(length):
            requests.revision = steady.applier.store.revision
            entry = random_entry(requests)
            steady.feed(entry)
            shaken.feed(entry)
            match dice.randint(0, 7):
                case 0:
                    shaken.restart()
                case 1:
                    shaken.flush()
        self.assertEqual(shaken.answers, steady.answers)
        self.assertEqual(shaken.state(), steady.state())
        shaken.restart()
        self.assertEqual(shaken.applier.cluster_version, steady.applier.cluster_version)
        self.assertEqual(shaken.applier.membership.listed(), steady.applier.membership.listed())
        self.assertEqual(shaken.applier.store.compacted, steady.applier.store.compacted)
        self.assertEqual(shaken.state(), steady.state())


class ApplyTests(SynchronousTestCase):
    """One entry of each kind."""

    def setUp(self) -> None:
        self.applier = new_applier()
        self.store = self.applier.store

    def apply(self, **fields: object) -> ApplyResult:
        """Apply one request."""
        return answered(self.applier.apply(InternalRaftRequest(**fields)))  # type: ignore[arg-type]

    def test_keys(self) -> None:
        """Puts, deletes and transactions change the store and return its revision."""
        self.assertEqual(self.apply(put=PutRequest(key=b"a")), ApplyResult(2, b""))
        put = RequestOp(request_put=PutRequest(key=b"b"))
        self.assertEqual(self.apply(txn=TxnRequest(success=[put])).revision, 3)
        deleted = self.apply(delete_range=DeleteRangeRequest(key=b"a", range_end=b"\0"))
        self.assertEqual(deleted, ApplyResult(4, b"\x10\x02"))

    def test_decoded_requests(self) -> None:
        """The proposer's own put or transaction has the effect of the entry that the other members decode."""
        put, other = PutRequest(key=b"a", value=b"v" * 200, prev_kv=True), new_applier()
        txn = TxnRequest(success=[RequestOp(request_put=put)])
        for decoded, entry in (
            (put, InternalRaftRequest(put=put)),
            (Transaction.of(txn), InternalRaftRequest(txn=txn)),
        ):
            self.assertEqual(answered(self.applier.apply(decoded)), answered(other.apply(entry)))

    def test_permissions(self) -> None:
        """Once authentication is enabled, each entry is checked. A login gets a token with the previous index."""
        self.apply(auth_user_add=AuthUserAddRequest(name="root"))
        self.apply(auth_user_grant_role=AuthUserGrantRoleRequest(user="root", role="root"))
        self.assertFalse(self.applier.is_restricted)
        self.apply(auth_enable=AuthEnableRequest())
        self.assertTrue(self.applier.is_restricted)
        root = RequestHeader(username="root", auth_revision=self.applier.auth.revision)
        txn = {"success": [{"request_put": {"key": b"a"}}]}
        for revision, body in enumerate(({"put": {"key": b"a"}}, {"delete_range": {"key": b"a"}}, {"txn": txn}), 2):
            self.assertRaises(UserEmptyError, self.apply, **body)
            self.assertEqual(self.apply(header=root, **body).revision, revision)
        self.applier.applied_index = 6
        self.applier.set_token_issuer(lambda user, token: f"{token} of {user}")
        login = self.apply(authenticate={"name": "root", "simple_token": "abc"})
        self.assertEqual(AuthenticateResponse.FromString(login.body).token, "abc.5 of root")

    def test_origin_without_users(self) -> None:
        """A put's message is its origin. The leader's revocation of an expired lease, as root, has none."""
        self.apply(put=PutRequest(key=b"a", lease=LEASES[0], message=b"why"))
        self.assertEqual(self.store.origin, ("", b"why", 0))
        revoked = self.apply(header={"username": "root"}, lease_revoke={"ID": LEASES[0]})
        self.assertEqual((revoked.revision, self.store.origin), (3, None))

    def test_v2_keys(self) -> None:
        """Requests of the v2 API change the tree."""
        self.applier.apply_v2(Request(Method="PUT", Path=b"/1/k", Val=b"v"))
        self.assertEqual(self.applier.v2.get("/1/k").node.value, "v")

    def test_downgrade(self) -> None:
        """The start and the end of a downgrade are recorded, and listeners are told."""
        told: list[Downgrade] = []
        self.applier.observe_downgrade(lambda: told.append(self.applier.downgrade))
        for enabled in (True, False):
            self.apply(downgrade_info_set={"enabled": enabled, "ver": "3.6.0"})
            self.assertEqual(self.store.batch.records, {(Bucket.CLUSTER, DOWNGRADE): told[-1].to_json()})
        self.assertEqual(told, [Downgrade("3.6.0", True), Downgrade()])

    def test_changed_and_removed_member(self) -> None:
        """The records and the v2 nodes follow a member's new URLs, and its removal."""
        moved = MemberInfo(10, ("http://b:2380",))
        for kind, member in ((ConfChangeAddNode, MEMBER), (ConfChangeUpdateNode, moved)):
            self.applier.apply_conf_change(ConfChange(type=kind, node_id=10, context=member.to_json()))
            self.assertEqual(self.store.batch.records, {(Bucket.MEMBERS, b"a"): member.to_json()})
            self.assertEqual(read_cluster(self.applier.v2).membership.listed(), [member])
        self.applier.apply_conf_change(ConfChange(type=ConfChangeRemoveNode, node_id=10))
        self.assertEqual(
            self.store.batch.records, {(Bucket.MEMBERS, b"a"): None, (Bucket.MEMBERS_REMOVED, b"a"): b"removed"}
        )
        self.assertEqual(read_cluster(self.applier.v2).membership.removed, {10})

    def test_refusal_changes_nothing(self) -> None:
        """No-op: a failed request does not increase the revision."""
        self.assertRaises(LeaseNotFoundError, self.apply, put=PutRequest(key=b"a", lease=9))
        self.assertEqual((self.store.revision, bool(self.store.batch)), (1, False))

    def test_compaction(self) -> None:
        """A compaction returns the current revision and does not increase it."""
        self.apply(put=PutRequest(key=b"a"))
        self.assertEqual(self.apply(compaction=CompactionRequest(revision=2)), ApplyResult(2, b""))
        self.assertRaises(CompactedError, self.apply, compaction=CompactionRequest(revision=2))

    def test_members(self) -> None:
        """A new member and its attributes are recorded under its id in hex. Unknown members are ignored."""
        self.applier.apply_conf_change(ConfChange.FromString(bootstrap_changes([MEMBER])[0]))
        self.assertEqual(self.store.take_batch().records[Bucket.MEMBERS, b"a"], MEMBER.to_json())
        request = InternalRaftRequest()
        request.cluster_member_attr_set.member_ID = 10
        request.cluster_member_attr_set.member_attributes.name = "a"
        request.cluster_member_attr_set.member_attributes.client_urls.append("http://a:2379")
        self.applier.apply(request)
        started = MemberInfo(10, MEMBER.peer_urls, "a", ("http://a:2379",))
        self.assertEqual(self.applier.membership.listed(), [started])
        self.assertEqual(self.store.take_batch().records[Bucket.MEMBERS, b"a"], started.to_json())
        request.cluster_member_attr_set.member_ID = 11
        self.assertEqual(self.applier.apply(request), ApplyResult(1, b""))
        self.assertFalse(self.store.batch)

    def test_refused_change_of_membership(self) -> None:
        """A refused membership change records nothing."""
        change = ConfChange(type=ConfChangeRemoveNode, node_id=10)
        self.assertRaises(MemberNotFoundError, self.applier.apply_conf_change, change)
        self.assertFalse(self.store.batch)

    def test_cluster_version(self) -> None:
        """The cluster version is kept and recorded."""
        request = InternalRaftRequest()
        request.cluster_version_set.ver = "3.5.0"
        self.assertEqual(self.applier.apply(request), ApplyResult(1, b""))
        self.assertEqual(self.applier.cluster_version, "3.5.0")
        self.assertEqual(self.store.batch.records, {(Bucket.CLUSTER, CLUSTER_VERSION): b"3.5.0"})

    def test_unknown_request(self) -> None:
        """A request from a later release stops the member, which would otherwise miss a change that others make."""
        self.assertRaises(NewerClusterError, self.apply)


class LoadedTests(SynchronousTestCase):
    """A whole state, from the database or from a snapshot."""

    SERIES = "0123456789abcdef"

    def loaded(self, meta: dict[bytes, bytes], feature_level: int = 1) -> LoadedState:
        """A state that differs from a new one in every part."""
        store, alarms, tree = Store(KeyIndex(0), revision=5), Alarms(), V2Store(V2Hub())
        alarms.activate(10, NOSPACE)
        tree.set("/1/k", False, "v")
        auth = AuthStore(store.record, {b"authEnabled": b"\1"})
        cluster = Membership({10: MEMBER}), "3.7.0", Downgrade("3.6.0", True)
        return LoadedState(
            store, Lessor(), alarms, *cluster, tree, auth, feature_level, CertificateRegistry(), QuotaStore(), meta, 0
        )

    def test_marks(self) -> None:
        """The marks have defaults, because a new database has none."""
        new, used = self.loaded({}), self.loaded({b"installed_snapshot": b"4", b"finished_compact_revision": b"3"})
        self.assertEqual((new.applied_meta.index, new.installed, new.compaction_done, new.series), (0, 0, -1, ""))
        self.assertEqual((used.installed, used.compaction_done), (4, 3))

    def test_start_and_restore(self) -> None:
        """A member that starts and one that installs a snapshot get every part of the state."""
        meta = {b"applied_index": b"9", b"applied_term": b"2", b"series": self.SERIES.encode()}
        restored = new_applier()
        restored.restore(self.loaded(meta, 2))
        for each in (Applier.of(self.loaded(meta, 2)), restored):
            self.assertEqual(each.describe(), SnapshotMeta(9, 2, ConfState((10,))))
            self.assertEqual((each.store.revision, len(each.lessor), each.alarms.raised(NOSPACE)), (5, 0, True))
            self.assertEqual((each.cluster_version, each.downgrade.target), ("3.7.0", "3.6.0"))
            self.assertEqual((each.v2.index, each.v2.hub.history.last, each.auth.enabled), (1, 1, True))
            self.assertEqual((each.feature_level, each.series), (2, self.SERIES))

    def test_a_former_series(self) -> None:
        """A series that is replaced by another one is recorded with the index at which it was left."""
        applier = new_applier()
        for index, series in enumerate((self.SERIES, self.SERIES, "", "f" * 16), 1):
            applier.applied_index = index
            applier.apply(level_entry(1, series))
        records = applier.store.batch.records
        parents = {key: value for (_, key), value in records.items() if key.startswith(b"parent/")}
        self.assertEqual(parents, {b"parent/" + self.SERIES.encode(): b"4"})

    def test_snapshot_of_etcd(self) -> None:
        """etcd's snapshots lack the feature level and the series, so the member keeps and records its own."""
        applier = new_applier()
        applier.apply(level_entry(2, self.SERIES))
        records = dict(applier.store.batch.records)
        applier.restore(self.loaded({}))
        self.assertEqual(
            (applier.feature_level, applier.series, applier.store.batch.records), (2, self.SERIES, records)
        )

    def test_cause_of_an_alarm_after_a_snapshot(self) -> None:
        """etcd's snapshots do not say that an alarm is for memory, so the member keeps that."""
        applier = new_applier()
        applier.alarms.activate(10, NOSPACE, for_memory=True)
        applier.restore(self.loaded({}))
        self.assertEqual(applier.alarms.for_memory, {10})

    def test_quotas_after_a_snapshot(self) -> None:
        """Ours replaces the quotas. One of etcd has none or outdated ones, so the member keeps and records its own."""
        own, other = Quota(prefix=b"own", keys=1), Quota(prefix=b"other", keys=2)
        for meta, level, expected in (
            ({b"series": self.SERIES.encode()}, QUOTAS, other),
            ({}, QUOTAS, own),
            ({}, 1, own),
        ):
            applier = new_applier()
            applier.apply(level_entry(QUOTAS, self.SERIES))
            applier.apply(InternalRaftRequest(auth_user_add={"name": "missing in the snapshot"}))
            for quota in (own, Quota(user="missing in the snapshot", reads=1)):
                applier.apply(quota_entry(SetQuotaRequest(quota=quota)))
            self.assertEqual(len(applier.quotas), 2)
            stored = {key_of(other): other.SerializeToString()} if level == QUOTAS else {}
            applier.restore(self.loaded(meta, level)._replace(quotas=QuotaStore(stored)))
            stored |= {key: value for (_, key), value in applier.store.batch.records.items()}
            restarted = QuotaStore({key: value for key, value in stored.items() if value is not None})
            self.assertEqual((applier.quotas.all(), restarted.all()), ([expected], [expected]))


class AlarmTests(SynchronousTestCase):
    """Alarms."""

    def setUp(self) -> None:
        self.applier = new_applier()
        self.apply(put=PutRequest(key=b"a", value=b"v"))

    def apply(self, **fields: object) -> ApplyResult:
        """Apply one request."""
        return answered(self.applier.apply(InternalRaftRequest(**fields)))  # type: ignore[arg-type]

    def alarm(self, action: int, member: int = 0, kind: int = NONE) -> list[tuple[int, int]]:
        """Apply one alarm request; returns the alarms in the response."""
        request = AlarmRequest(action=action, memberID=member, alarm=kind)  # type: ignore[arg-type]
        done = self.apply(alarm=request)
        self.assertEqual(done.revision, 2)
        return [(each.memberID, each.alarm) for each in AlarmResponse.FromString(done.body).alarms]

    def test_activate_and_deactivate(self) -> None:
        """Alarm: NONE lists all; raising twice has no effect; clearing needs the exact member and kind."""
        self.assertEqual(self.alarm(AlarmRequest.ACTIVATE, 2, NOSPACE), [(2, NOSPACE)])
        self.assertEqual(self.alarm(AlarmRequest.ACTIVATE, 2, NOSPACE), [(2, NOSPACE)])
        self.alarm(AlarmRequest.ACTIVATE, 1, CORRUPT)
        self.assertEqual(self.alarm(AlarmRequest.GET), [(2, NOSPACE), (1, CORRUPT)])
        self.assertEqual(self.alarm(AlarmRequest.GET, kind=CORRUPT), [(1, CORRUPT)])
        self.assertEqual(self.alarm(AlarmRequest.ACTIVATE, 3, NONE), [])
        self.assertEqual(self.alarm(AlarmRequest.DEACTIVATE, 1, NOSPACE), [])
        self.assertEqual(self.alarm(AlarmRequest.DEACTIVATE, 2, NOSPACE), [(2, NOSPACE)])
        self.assertEqual(self.alarm(AlarmRequest.GET), [(1, CORRUPT)])

    def test_alarms_survive(self) -> None:
        """An alarm is recorded as in etcd (the message is the key), loaded again, and deleted when it is cleared."""
        backend = MemoryBackend()
        self.alarm(AlarmRequest.ACTIVATE, 2, NOSPACE)
        backend.write(self.applier.store.take_batch())
        records = backend.records(Bucket.ALARMS)
        self.assertEqual(records, {AlarmMember(memberID=2, alarm=NOSPACE).SerializeToString(): b""})
        self.assertTrue(Alarms(records).raised(NOSPACE))
        self.alarm(AlarmRequest.DEACTIVATE, 2, NOSPACE)
        backend.write(self.applier.store.take_batch())
        self.assertFalse(Alarms(backend.records(Bucket.ALARMS)))

    def test_unknown_action(self) -> None:
        """An unknown action or kind is refused; etcd 3.5 crashes on it."""
        for arguments in ((3,), (AlarmRequest.ACTIVATE, 1, 9)):
            self.assertEqual(self.assertRaises(RPCError, self.alarm, *arguments).code, Code.INVALID_ARGUMENT)

    def test_no_space_refuses_writes(self) -> None:
        """NOSPACE: refuses puts, transactions that put, and grants, but not what reads or frees space."""
        self.alarm(AlarmRequest.ACTIVATE, 1, NOSPACE)
        put = RequestOp(request_put=PutRequest(key=b"b"))
        get = RequestOp(request_range=RangeRequest(key=b"a"))
        for refused in (
            {"put": PutRequest(key=b"b")},
            {"txn": TxnRequest(failure=[put])},
            {"lease_grant": LeaseGrantRequest(TTL=1)},
        ):
            self.assertRaises(NoSpaceError, self.apply, **refused)
        self.apply(txn=TxnRequest(success=[get]))
        self.apply(compaction=CompactionRequest(revision=1))
        self.assertEqual(self.apply(delete_range=DeleteRangeRequest(key=b"a")).revision, 3)

    def test_corrupt_refuses_changes(self) -> None:
        """CORRUPT: refuses all writes except alarms; once the alarm is cleared, writes work again."""
        self.alarm(AlarmRequest.ACTIVATE, 1, CORRUPT)
        for refused in (
            {"put": PutRequest(key=b"b", prev_kv=True)},
            {"txn": TxnRequest()},
            {"delete_range": DeleteRangeRequest(key=b"a")},
            {"compaction": CompactionRequest(revision=1)},
            {"lease_grant": LeaseGrantRequest(TTL=1)},
            {"lease_revoke": LeaseRevokeRequest(ID=1)},
        ):
            self.assertRaises(CorruptError, self.apply, **refused)
        self.alarm(AlarmRequest.DEACTIVATE, 1, CORRUPT)
        done = self.apply(put=PutRequest(key=b"a", prev_kv=True))
        self.assertEqual(PutResponse.FromString(done.body).prev_kv.value, b"v")
