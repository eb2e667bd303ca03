"""Replicas among members in memory: they are not promoted, and the others do not depend on them."""

from typing import Any

from twisted.internet.defer import Deferred

from tests.support.members.station import RecordedResult, Station
from tests.support.members.wires import WiredCase, founder, learner
from twistedkv.errors import (
    LearnerNotReadyError,
    NoSpaceError,
    ReplicaPromotionError,
    RequestTimeoutError,
    TooManyLearnersError,
)
from twistedkv.pb.membership_pb2 import ClusterMemberAttrSetRequest
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import ConfChange, ConfChangeAddNode
from twistedkv.pb.rpc_pb2 import Compare, PutRequest, RequestOp, TxnRequest
from twistedkv.protocols.peer.interfaces import PeerReply
from twistedkv.raft.messages import MessageType
from twistedkv.server.bootstrap.plan import BootstrapError, RunningCluster, VersionResponse, check_replica
from twistedkv.server.membership.reconfiguration import NOT_LEARNER_TEXT, PROMOTE_PATH, Reconfiguration, promoted_by
from twistedkv.server.tasks.background import BackgroundTasks, peer_site
from twistedkv.state.cluster.levels import AUTOMATIC_LEVEL
from twistedkv.state.cluster.members import MemberInfo, promotion

REPLICA = 9


class ReplicaTests(WiredCase):
    def settled(self, work: Any) -> Deferred[Any]:
        """Advance the clock until a coroutine or a Deferred has its result."""
        done, ended = Deferred.fromCoroutine(work) if not isinstance(work, Deferred) else work, []
        done.addBoth(lambda result: (ended.append(True), result)[1])
        self.until(lambda: ended)
        return done

    def publish(self, station: Station) -> Deferred[Any]:
        return self.settled(BackgroundTasks(station.member).become_ready())

    def restart(self, station: Station, **options: str) -> Deferred[Any]:
        self.stop(station)
        station.options |= options
        self.start(station)
        return self.publish(station)

    def with_replica(self, voters: int, **options: str) -> tuple[Station, Station]:
        """Start a cluster with a replica. Returns the leader and the replica."""
        self.cluster(voters, strict_reconfig_check="false")
        leader = self.leader()
        self.successResultOf(self.settled(leader.member.requests.proposer.change_members(learner(REPLICA))))
        replica = self.station(REPLICA, **{"replica": "true", **options})
        self.start(replica)
        self.successResultOf(self.publish(replica))
        self.run_for(0.1)
        return leader, replica

    def changes(self, station: Station) -> Reconfiguration:
        return Reconfiguration(station.member, self.clock.seconds)

    def test_no_member_promotes_it(self) -> None:
        """Each member refuses a promotion, and the leader does so in words at which a member of etcd stops trying."""
        leader, _ = self.with_replica(3)
        for each in self.running():
            self.failureResultOf(self.settled(self.changes(each).promote(REPLICA, lambda: True)), ReplicaPromotionError)
        site = peer_site(leader.member, self.changes(leader))
        answer = self.successResultOf(self.settled(site.answer("POST", f"{PROMOTE_PATH}{REPLICA}", b"")))
        self.assertIn(NOT_LEARNER_TEXT.encode(), answer.body)
        self.assertRaises(ReplicaPromotionError, promoted_by, PeerReply(answer.status, {}, answer.body))

    def test_not_promoted_before_it_has_a_name(self) -> None:
        """A replica that has no name yet is not promoted, although it has the whole log and looks like any learner."""
        self.cluster(3, strict_reconfig_check="false")
        self.successResultOf(self.settled(self.leader().member.requests.proposer.change_members(learner(REPLICA))))
        replica = self.station(REPLICA, replica="true")
        self.start(replica)
        unnamed = InternalRaftRequest(cluster_member_attr_set=ClusterMemberAttrSetRequest(member_ID=REPLICA))
        self.done(self.leader().propose(unnamed))
        self.run_for(1.0)
        for each in self.running():
            self.failureResultOf(self.settled(self.changes(each).promote(REPLICA, lambda: True)), LearnerNotReadyError)

    def test_restart_without_the_option_makes_a_plain_learner(self) -> None:
        """A replica that restarts without the option is a plain learner, and can be promoted.

        As a voter, it cannot become a replica again.
        """
        leader, replica = self.with_replica(3)
        self.assertFalse(replica.member.is_plain_learner)
        self.successResultOf(self.restart(replica, replica="false"))
        self.assertTrue(replica.member.is_plain_learner)
        self.successResultOf(self.settled(self.changes(leader).promote(REPLICA, lambda: True)))
        self.failureResultOf(self.restart(replica, replica="true"), BootstrapError)

    def test_name_of_a_replica_needs_the_option(self) -> None:
        """A replica's name is refused without the option, or a plain learner would be listed as a replica."""
        _, replica = self.with_replica(1)
        self.failureResultOf(self.restart(replica, replica="false", name="m@replica"), BootstrapError)

    def test_replica_promoted_by_mistake_still_starts(self) -> None:
        """A replica promoted by a leader that knows no replicas still starts: the cluster has no quorum without it."""
        leader, replica = self.with_replica(1)
        change = ConfChange(type=ConfChangeAddNode, node_id=REPLICA, context=promotion(REPLICA))
        self.successResultOf(self.settled(leader.member.requests.proposer.change_members(change)))
        self.successResultOf(self.restart(replica))
        self.done(put := leader.put(b"k"))
        self.assertIsNone(put.error)

    def test_only_voter_reads_what_a_replica_has_acknowledged(self) -> None:
        """A replica may apply a write before the leader, which then must not read from its own state at once."""
        leader, replica = self.with_replica(1)
        leader.member.state.applier.store.index.limit_bytes = 0
        self.done(leader.put(b"k", b"old"))
        self.run_for(2)
        database = leader.slow_database()  # which has the value to compare
        is_old = Compare(key=b"k", target=Compare.VALUE, value=b"old")
        txn = TxnRequest(compare=[is_old], success=[RequestOp(request_put=PutRequest(key=b"k", value=b"new"))])
        self.done(put := replica.propose(InternalRaftRequest(txn=txn)))
        self.assertLess(leader.member.state.applier.store.revision, put.revision)
        read = leader.read()
        self.run_for(0.5)
        self.assertFalse(read.done)
        database.release()
        self.done(read)
        self.assertEqual((read.error, leader.member.state.applier.store.revision), (None, put.revision))
        self.assertTrue(leader.read().done)  # at once again

    def test_isolated_replica_confirms_no_read(self) -> None:
        """An isolated replica knows that it has no leader and confirms no read, while the others continue.

        Later it catches up.
        """
        leader, replica = self.with_replica(3)
        self.wires.isolate(REPLICA)
        self.done(put := leader.put(b"k"), read := replica.read())
        self.assertIsNone(put.error)
        self.assert_error(read, RequestTimeoutError)
        self.assertFalse(replica.member.has_usable_leader)
        read = replica.read()
        self.wires.heal()
        self.done(read)
        self.assertEqual((read.error, replica.get(b"k")), (None, leader.get(b"k")))

    def test_plain_learner_keeps_its_leader(self) -> None:
        """As in etcd, a plain learner does not notice that it is cut off."""
        leader, plain = self.with_replica(1, replica="false")
        self.wires.isolate(REPLICA)
        self.run_for(3)
        self.assertEqual(plain.member.leader, leader.member_id)

    def test_reads_are_confirmed_by_voters_only(self) -> None:
        """The leader's work for a read does not grow with the number of replicas."""
        leader, _ = self.with_replica(3)
        node = leader.member.wal.node
        node.read_index(b"context")
        ready = node.ready()
        node.advance(ready)
        asked = {each.to for each in ready.messages if each.type is MessageType.HEARTBEAT}
        self.assertEqual(asked, {1, 2, 3} - {leader.member_id})

    def test_cluster_decides_without_it(self) -> None:
        """The cluster version and the feature level rise while a replica is down."""
        leader, replica = self.with_replica(3)
        self.stop(replica)
        tasks = BackgroundTasks(leader.member)
        tasks.startService()
        applier = leader.member.state.applier
        self.until(lambda: (applier.feature_level, applier.cluster_version) == (AUTOMATIC_LEVEL, "3.5.0"))
        tasks.stopService()

    def test_quota_raises_no_alarm(self) -> None:
        """A full replica refuses the writes of its clients, and the other members accept theirs."""
        leader, replica = self.with_replica(1, quota_backend_bytes="1")
        refused = RecordedResult()
        self.assertFalse(replica.member.requests.quota.admits(10, refused))
        self.run_for(0.1)
        self.assert_error(refused, NoSpaceError)
        self.done(put := leader.put(b"k"))
        self.assertIsNone(put.error)

    def test_too_many_learners_leave_no_entry(self) -> None:
        """A member that joins after the limit was raised would accept that entry, unlike the others."""
        leader, _ = self.with_replica(1)
        last = leader.member.wal.node.log.last_index
        self.failureResultOf(self.settled(self.changes(leader).add(["http://192.0.2.8:1"], True)), TooManyLearnersError)
        self.assertEqual(leader.member.wal.node.log.last_index, last)

    def test_first_start(self) -> None:
        """A replica joins only as a learner, and only with a limit on learners that fits the cluster."""
        learners = [MemberInfo(each, (f"http://192.0.2.{each}:1",), is_learner=True) for each in (2, 3)]
        etcd = RunningCluster(1, [founder(1), *learners])
        ours = etcd._replace(versions=VersionResponse(max_learners=3))
        check_replica(2, [etcd, ours], 3)
        for me, answer, limit in ((1, ours, 3), (2, ours, 2), (2, ours, 4), (2, etcd, 1)):
            self.assertRaises(BootstrapError, check_replica, me, [answer], limit)
