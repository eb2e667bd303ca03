"""Quotas in a cluster: which members allow the first one, how far writes overshoot, and what keeps the quotas."""

import json

from tests.support.members.wires import WiredCase
from tests.support.protocols.calls import RecordedCall
from twistedkv.api.services.builder import key_methods
from twistedkv.errors import QuotaExceededError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import DELETE_RANGE, LEASE_GRANT, LIST_QUOTAS, PUT, SET_QUOTA, TXN
from twistedkv.pb.quotas_pb2 import ListQuotasRequest, Quota, SetQuotaRequest
from twistedkv.protocols.peer.interfaces import PeerVersion
from twistedkv.protocols.rpc import MethodTable
from twistedkv.quotas.builder import MemberQuotas
from twistedkv.state.auth.caller import Caller
from twistedkv.storage.backend import Batch, Bucket


class ClusterCase(WiredCase):
    def setUp(self):
        super().setUp()
        self.tables = {}
        self.cluster(snapshot_count="10", snapshot_catchup_entries="5")
        self.first, (self.second, self.third) = self.leader(), self.followers()

    def start(self, station):
        member = super().start(station)
        quotas = MemberQuotas(member)
        quotas.start()
        methods = key_methods(member, lambda call: call.caller, 128, quotas)
        self.tables[station] = MethodTable([*methods, *quotas.service.methods()])
        return member

    def begin(self, station, method, request):
        return RecordedCall(self.tables[station].by_path[method.path], request.SerializeToString()).run()

    def call(self, station, method, request):
        call = self.begin(station, method, request)
        self.done(call)
        return call

    def limit(self, keys, prefix=b"a/"):
        return self.call(self.first, SET_QUOTA, SetQuotaRequest(quota=Quota(prefix=prefix, keys=keys)))

    def listed(self, station):
        return LIST_QUOTAS.decode(self.call(station, LIST_QUOTAS, ListQuotasRequest()).sent[0])

    def burst(self, station, count):
        keys = (b"a/%d/%d" % (station.member_id, number) for number in range(count))
        return [self.begin(station, PUT, pb.PutRequest(key=key)) for key in keys]


class FirstQuotaTests(ClusterCase):
    def report(self, member_id, **fields):
        """Let a member report other fields of its version."""
        self.wires.change_version = lambda sender, answer: (
            json.dumps(json.loads(answer) | fields).encode() if sender == member_id else answer
        )

    def test_a_member_that_is_down_gets_the_quota_later(self):
        self.stop(self.third)
        self.assertIsNone(self.limit(1).error)
        self.start(self.third)
        self.assert_equal_states()
        self.assertEqual(self.listed(self.third).quotas, self.listed(self.first).quotas)

    def test_a_member_of_etcd(self):
        self.report(self.third.member_id, feature_level=1)
        self.wires.versions[self.third.member_id] = PeerVersion(3, 5)
        self.assertEqual(self.listed(self.first).notes, [])
        note = SET_QUOTA.decode(self.limit(1).sent[0]).notes[0]
        self.assertEqual([each for each in self.running() if f"m{each.member_id}" in note], [self.third])


class OvershootTests(ClusterCase):
    def test_bursts_at_all_members(self):
        """Each member may fill the room that it sees, but no more."""
        self.limit(10)
        self.assert_equal_states()
        self.done(*(call for station in self.running() for call in self.burst(station, 100)))
        self.assertEqual([self.listed(each).quotas[0].use.keys for each in self.running()], [30] * 3)
        for station in self.running():
            self.assert_error(self.call(station, PUT, pb.PutRequest(key=b"a/x")), QuotaExceededError)

    def test_one_delete_makes_room_at_each_member(self):
        """Transactions that move the same key at several members at once all pass, even in a full prefix."""
        self.limit(1)
        self.call(self.first, PUT, pb.PutRequest(key=b"a/old"))
        self.assert_equal_states()
        calls = []
        for station in self.running():
            move = [{"request_delete_range": {"key": b"a/old"}}, {"request_put": {"key": b"a/%d" % station.member_id}}]
            calls.append(self.begin(station, TXN, pb.TxnRequest(success=move)))
        self.done(*calls)
        self.assertEqual(self.listed(self.first).quotas[0].use.keys, 3)

    def test_a_lagging_member_fills_the_room_once(self):
        self.limit(10)
        self.assert_equal_states()
        self.wires.isolate(self.third.member_id)
        self.done(*self.burst(self.first, 10))
        self.wires.heal()
        self.done(*self.burst(self.third, 100))
        self.assertEqual(self.listed(self.first).quotas[0].use.keys, 20)

    def test_a_lagging_member_catches_up_before_it_refuses(self):
        self.limit(1)
        self.call(self.third, PUT, pb.PutRequest(key=b"a/1"))
        self.wires.isolate(self.third.member_id)
        self.call(self.first, DELETE_RANGE, pb.DeleteRangeRequest(key=b"a/1"))
        self.wires.heal()
        self.assertIsNone(self.call(self.third, PUT, pb.PutRequest(key=b"a/2")).error)


class KeepingTests(ClusterCase):
    def assert_enforced(self, station, keys):
        (row,) = self.listed(station).quotas
        self.assertEqual((row.quota.keys, row.use.keys), (keys, keys))
        self.assertEqual(row.use.size_bytes, self.listed(self.first).quotas[0].use.size_bytes)
        self.assert_error(self.call(station, PUT, pb.PutRequest(key=b"a/x")), QuotaExceededError)

    def test_snapshot_and_restart(self):
        self.limit(1_000)
        self.call(self.third, PUT, pb.PutRequest(key=b"a/1"))
        self.wires.isolate(self.third.member_id)
        self.limit(51)
        self.done(*self.burst(self.first, 50))
        self.run_for(15)
        self.wires.heal()
        self.assert_equal_states()
        self.assertIn((self.third.member_id, True), self.wires.snapshots)
        self.assert_enforced(self.third, 51)
        self.crash(self.third)
        self.start(self.third)
        self.leader()
        self.assert_enforced(self.third, 51)

    def install_snapshot_without_quotas(self, change):
        """The third member misses ``change``, and gets a snapshot as etcd sends it: without records of twistedkv."""
        self.assert_equal_states()
        self.wires.isolate(self.third.member_id)
        self.assertIsNone(self.call(self.first, SET_QUOTA, change).error)
        self.done(*[self.first.put(b"other") for _ in range(50)])
        self.run_for(15)
        stored = self.first.backend.records(Bucket.CLUSTER)
        self.first.backend.write(Batch(records={(Bucket.CLUSTER, key): None for key in stored if b"twistedkv" in key}))
        self.wires.heal()
        self.until(lambda: self.third.member.installer.count)

    def test_a_snapshot_from_etcd_and_a_crash(self):
        """The member writes the quotas that it keeps to its new database, also if nothing else changes."""
        self.limit(0)
        self.install_snapshot_without_quotas(SetQuotaRequest(quota=Quota(prefix=b"a/", keys=0)))
        self.run_for(0.1)
        self.crash(self.third)
        self.start(self.third)
        self.leader()
        self.assert_enforced(self.third, 0)

    def test_a_missed_removal_can_be_repeated(self):
        """A removal that one member has missed can be repeated at a member that no longer has the quota."""
        removal = SetQuotaRequest(quota=Quota(prefix=b"a/"), lifted=["keys"])
        self.limit(0)
        self.install_snapshot_without_quotas(removal)
        self.assertEqual(len(self.listed(self.third).quotas), 1)
        self.call(self.first, SET_QUOTA, removal)
        self.assertEqual(len(self.listed(self.third).quotas), 0)

    def test_owners_of_leases(self):
        """From the first quota on, each member knows who has granted a lease, also after a snapshot and a restart."""

        def grant():
            call = RecordedCall(self.tables[self.first].by_path[LEASE_GRANT.path])
            call.message, call.caller = pb.LeaseGrantRequest(TTL=600).SerializeToString(), Caller("shop", 1)
            self.done(call.run())

        grant()
        self.limit(1_000)
        self.wires.isolate(self.third.member_id)
        grant()
        self.done(*self.burst(self.first, 50))
        self.run_for(15)
        self.wires.heal()
        self.assert_equal_states()
        self.assertIn((self.third.member_id, True), self.wires.snapshots)
        self.assertEqual(self.third.member.state.applier.lessor.owned, {"shop": 1})
        self.crash(self.third)
        lessor = self.start(self.third).state.applier.lessor
        self.leader()
        self.assertEqual((len(lessor), lessor.owned), (2, {"shop": 1}))

    def test_list_without_a_leader(self):
        self.limit(1)
        self.assert_equal_states()
        self.wires.isolate(self.third.member_id)
        self.until(lambda: not self.third.member.leader)
        self.assertEqual(len(self.listed(self.third).quotas), 1)
