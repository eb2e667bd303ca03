"""Clusters of several members on one simulated clock: writes, reads, membership changes and failing disks."""

from twisted.internet.defer import Deferred

from tests.support.members.station import Station
from tests.support.members.wires import WiredCase, added, learner, removed
from twistedkv.errors import (
    LeaderFailureTimeoutError,
    LearnerNotReadyError,
    MemberExistsError,
    MemberNotFoundError,
    NoSpaceError,
    NotLeaderError,
    RemovedError,
    RequestTimeoutError,
    StoppedError,
    UserEmptyError,
)
from twistedkv.pb.etcdserver_pb2 import Request
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.pb.raft_pb2 import (
    ConfChange,
    ConfChangeAddNode,
    ConfChangeUpdateNode,
)
from twistedkv.pb.rpc_pb2 import AuthEnableRequest, AuthRoleAddRequest, AuthUserAddRequest, AuthUserGrantRoleRequest
from twistedkv.server.membership.reconfiguration import Reconfiguration
from twistedkv.state.cluster.members import MemberInfo, promotion
from twistedkv.state.v2.errors import V2Error


class WritingTests(WiredCase):
    """Elections and writes."""

    def test_a_put_is_replicated_to_all_members(self) -> None:
        """Three members elect a leader. When a put is answered, all members have it with the same revision."""
        self.cluster()
        leader = self.leader()
        answer = leader.put(b"k", b"v")
        self.done(answer)
        self.assertEqual(answer.revision, 2)
        self.run_for(0.2)
        self.assertEqual({each.get(b"k") for each in self.running()}, {leader.get(b"k")})
        self.assert_equal_states()

    def test_a_follower_forwards_a_put(self) -> None:
        """A put sent to a follower goes through the leader, and the follower returns its revision."""
        self.cluster()
        self.leader()
        for revision, station in enumerate(self.running(), 2):
            answer = station.put(b"k")
            self.done(answer)
            self.assertEqual(answer.revision, revision)
            self.assertIsNotNone(station.get(b"k"))
        self.assert_equal_states()

    def test_two_of_three_continue_and_the_third_catches_up(self) -> None:
        """While one member is down, the others serve clients. When it is back, it receives what it has missed."""
        self.cluster()
        leader, (absent, other) = self.leader(), self.followers()
        self.crash(absent)
        answers = [each.put(b"k") for each in (leader, other) for _ in range(10)]
        self.done(*answers)
        self.assertEqual(sorted(answer.revision for answer in answers), list(range(2, 22)))
        self.start(absent)
        self.until(lambda: absent.member.state.applier.store.revision == 21)
        self.assert_equal_states()

    def test_a_member_without_a_quorum_answers_nothing(self) -> None:
        """A leader without a quorum steps down, and answers neither puts nor reads."""
        self.cluster()
        leader = self.leader()
        self.wires.isolate(leader.member_id)
        put, read = leader.put(b"k"), leader.read()
        self.until(lambda: not leader.member.is_leader, limit_s=2.5)
        self.done(put, read)
        self.assert_error(read, RequestTimeoutError)
        self.assertIsNotNone(put.error)
        self.assertEqual(leader.member.state.applier.store.revision, 1)

    def test_acknowledged_puts_survive_a_crash_of_all_members(self) -> None:
        """After all members crash at once, no acknowledged put is missing, and revisions continue."""
        self.cluster()
        answers = [each.put(b"k") for _ in range(10) for each in self.running()]
        self.done(*answers)
        for station in self.running():
            self.crash(station)
        for station in self.stations.values():
            self.start(station)
        self.leader()
        answer = self.running()[0].put(b"k")
        self.done(answer)
        self.assertEqual(answer.revision, 32)
        self.assert_equal_states()


class ReadingTests(WiredCase):
    """Linearizable reads."""

    def test_a_follower_reads_what_was_written_before(self) -> None:
        """A follower confirms a read with the leader's quorum, and waits until its own state is current."""
        self.cluster()
        leader, (follower, _) = self.leader(), self.followers()
        for number in range(5):
            put = leader.put(b"k", b"%d" % number)
            self.done(put)
            read = follower.read()
            self.assertFalse(read.done)
            self.done(read)
            self.assertIsNone(read.error)
            self.assertEqual(follower.get(b"k"), leader.get(b"k"))

    def test_a_former_leader_does_not_return_old_data(self) -> None:
        """A leader that was replaced without noticing answers no reads until it notices."""
        self.cluster()
        old = self.leader()
        self.wires.isolate(old.member_id)
        read = old.read()
        rest = [each for each in self.running() if each is not old]
        self.until(lambda: any(each.member.is_leader for each in rest))
        put = rest[0].put(b"k", b"new")
        self.done(put)
        self.assertFalse(read.done)
        self.wires.heal()
        self.done(read)
        self.assertIsNone(read.error)
        self.assertIsNotNone(old.get(b"k"))

    def test_reads_wait_for_a_leader(self) -> None:
        """A read requested without a leader is confirmed by the next leader's quorum."""
        self.cluster()
        self.crash(self.leader())
        first, second = self.running()
        self.until(lambda: not first.member.leader)
        reads = [first.read(), second.read()]
        self.done(*reads)
        self.assertEqual([read.error for read in reads], [None, None])


class MembersTests(WiredCase):
    """Membership changes."""

    def change(self, station: Station, change: ConfChange) -> Deferred[None]:
        """Propose a change, and advance the clock until it is complete."""
        changed = station.member.requests.proposer.change_members(change)
        self.until(lambda: changed.called)
        return changed

    def outcome(self, changed: Deferred[None]) -> BaseException | None:
        """The error of a failed change; None if it succeeded."""
        errors: list[BaseException | None] = [None]
        changed.addErrback(lambda failure: errors.insert(0, failure.value))
        return errors[0]

    def test_a_member_is_added(self) -> None:
        """A new member gets the log and a vote. Then two of four members are not a quorum."""
        self.cluster()
        leader = self.leader()
        self.done(leader.put(b"k"))
        self.successResultOf(self.change(leader, added(4)))
        joining = self.station(4)
        self.start(joining)
        self.until(lambda: joining.member.state.applier.store.revision == 2)
        self.assertEqual(joining.member.cluster.membership.members, leader.member.cluster.membership.members)
        self.assert_equal_states()
        for each in [each for each in self.running() if each not in (leader, joining)]:
            self.crash(each)
        answer = leader.put(b"k")
        self.done(answer)
        self.assertIsNotNone(answer.error)

    def test_a_follower_accepts_a_membership_change(self) -> None:
        """A membership change requested from a follower goes through the leader, and completes when it is applied."""
        self.cluster()
        self.leader()
        follower = self.followers()[0]
        self.successResultOf(self.change(follower, added(4)))
        self.assertIn(4, follower.member.cluster.membership.members)

    def test_a_learner_is_promoted(self) -> None:
        """A learner gets all data, serves reads and forwards puts, but has no vote until it is promoted."""
        self.cluster()
        leader = self.leader()
        self.successResultOf(self.change(leader, learner(4)))
        learning = self.station(4)
        self.start(learning)
        self.until(lambda: 4 in learning.member.cluster.membership.members)
        self.assertTrue(learning.member.is_learner)
        self.assertEqual(len(leader.member.wal.node.configuration.all_voters), 3)
        put, read = learning.put(b"k"), learning.read()
        self.done(put, read)
        self.assertEqual((put.revision, read.error), (2, None))
        promote = ConfChange(type=ConfChangeAddNode, node_id=4, context=promotion(4))
        self.successResultOf(self.change(leader, promote))
        self.until(lambda: not learning.member.is_learner)
        self.assertEqual(len(leader.member.wal.node.configuration.all_voters), 4)
        self.assert_equal_states()

    def test_a_learner_without_data_is_not_promoted(self) -> None:
        """Only the leader knows how much of the log a learner has, so the other members do not decide it."""
        self.cluster()
        leader = self.leader()
        self.successResultOf(self.change(leader, learner(4)))
        self.run_for(0.5)
        for station in self.running():
            refusal = LearnerNotReadyError if station is leader else NotLeaderError
            changes = Reconfiguration(station.member, self.clock.seconds)
            self.failureResultOf(Deferred.fromCoroutine(changes.promote_here(4)), refusal)

    def test_a_removed_member_stops(self) -> None:
        """A removed member stops after a second and reports the reason. Until then, the others learn of it, too."""
        self.cluster()
        self.wires.tell_removed = False
        leader, (gone, stays) = self.leader(), self.followers()
        self.successResultOf(self.change(leader, removed(gone.member_id)))
        self.until(lambda: gone.member_id not in gone.member.cluster.membership.members)
        heard_s = self.clock.seconds()
        self.assertEqual(gone.failures, [])
        self.until(lambda: gone.failures, limit_s=1.0)
        self.assertGreater(self.clock.seconds() - heard_s, 0.9)
        self.assertIsInstance(gone.failures[0], RemovedError)
        self.assertTrue(gone.member.stopped)
        self.assertEqual(gone.clock.getDelayedCalls(), [])
        self.assert_error(gone.put(b"k"), StoppedError)
        answer = stays.put(b"k")
        self.done(answer)
        self.assertEqual(answer.revision, 2)

    def test_a_member_removed_while_it_was_down(self) -> None:
        """A member that was removed while it was down stops as soon as the others tell it."""
        self.cluster()
        leader, (away, _) = self.leader(), self.followers()
        self.wires.isolate(away.member_id)
        self.successResultOf(self.change(leader, removed(away.member_id)))
        self.run_for(2.0)
        self.assertEqual(away.failures, [])
        self.wires.heal()
        self.until(lambda: away.failures)
        self.assertEqual([type(each) for each in away.failures], [RemovedError])

    def test_a_leader_is_removed(self) -> None:
        """A removed leader stops, and the others elect a new one."""
        self.cluster()
        leader = self.leader()
        rest = self.followers()
        self.successResultOf(self.change(leader, removed(leader.member_id)))
        self.until(lambda: leader.failures, limit_s=1.5)
        self.assertIsInstance(leader.failures[0], RemovedError)
        self.wires.disconnect(leader.member_id)
        del self.stations[leader.member_id]
        self.leader()
        answer = rest[0].put(b"k")
        self.done(answer)
        self.assertEqual(answer.revision, 2)
        self.assertEqual(
            {tuple(each.member.cluster.membership.members) for each in rest}, {tuple(e.member_id for e in rest)}
        )

    def test_a_second_change_waits_for_the_first(self) -> None:
        """Concurrent membership changes are made one after the other, and none is lost."""
        self.cluster()
        leader, (follower, _) = self.leader(), self.followers()
        changes = [
            leader.member.requests.proposer.change_members(added(4)),
            leader.member.requests.proposer.change_members(removed(4)),
            leader.member.requests.proposer.change_members(added(5)),
            leader.member.requests.proposer.change_members(added(5)),
        ]
        self.until(lambda: all(changed.called for changed in changes))
        for changed in changes[:3]:
            self.successResultOf(changed)
        self.failureResultOf(changes[3], MemberExistsError)
        self.run_for(0.2)
        self.assertEqual(sorted(follower.member.cluster.membership.members), [1, 2, 3, 5])
        self.assertEqual(follower.member.cluster.membership.removed, {4})

    def test_concurrent_changes_on_several_members(self) -> None:
        """If two members request a change at once, at least one succeeds, as in etcd, and neither hangs."""
        self.cluster()
        self.leader()
        one, other = self.followers()
        changes = [
            one.member.requests.proposer.change_members(added(4)),
            other.member.requests.proposer.change_members(added(5)),
        ]
        self.until(lambda: all(changed.called for changed in changes), limit_s=one.member.requests.timeout_s + 0.2)
        refused = [failure for changed in changes for failure in [self.outcome(changed)] if failure is not None]
        self.assertLessEqual(len(refused), 1)
        for error in refused:
            self.assertIsInstance(error, RequestTimeoutError)
        self.successResultOf(self.change(one, removed(4 if 4 in one.member.cluster.membership.members else 5)))

    def test_an_invalid_change_is_refused_by_all_members(self) -> None:
        """An invalid change fails with its error and changes nothing, and the next one succeeds."""
        self.cluster()
        leader = self.leader()
        self.failureResultOf(self.change(leader, removed(9)), MemberNotFoundError)
        self.failureResultOf(self.change(leader, added(2)), MemberExistsError)
        self.run_for(0.2)
        self.assertEqual({len(each.member.wal.node.configuration.all_voters) for each in self.running()}, {3})
        self.successResultOf(self.change(leader, added(4)))

    def test_a_change_lost_with_its_leader(self) -> None:
        """A change that was lost with its leader fails, and does not delay the next one."""
        self.cluster()
        old = self.leader()
        self.wires.isolate(old.member_id)
        lost, waits = (
            old.member.requests.proposer.change_members(added(4)),
            old.member.requests.proposer.change_members(added(5)),
        )
        rest = [each for each in self.running() if each is not old]
        self.until(lambda: any(each.member.is_leader for each in rest))
        self.wires.heal()
        healed_s = self.clock.seconds()
        self.until(lambda: lost.called and waits.called)
        self.assertLess(self.clock.seconds() - healed_s, 1.0)
        self.failureResultOf(lost, LeaderFailureTimeoutError)
        self.successResultOf(waits)
        self.assertEqual(sorted(old.member.cluster.membership.members), [1, 2, 3, 5])

    def test_the_peer_urls_of_a_member_change(self) -> None:
        """When a member's peer URLs change, the others connect to the new ones."""
        self.cluster()
        leader, (follower, _) = self.leader(), self.followers()
        moved = MemberInfo(follower.member_id, ("http://198.51.100.1:2380",))
        change = ConfChange(type=ConfChangeUpdateNode, node_id=moved.id, context=moved.to_json())
        self.successResultOf(self.change(leader, change))
        self.assertEqual(self.wires.ends[leader.member_id].urls[moved.id], moved.peer_urls)

    def test_old_forms_of_etcd_35_entries(self) -> None:
        """The entries by which members of etcd 3.5 publish attributes and versions are applied as in etcd."""
        self.cluster()
        leader = self.leader()
        attributes = Request(
            ID=7,
            Method="PUT",
            Path=b"/0/members/2/attributes",
            Val=b'{"name":"old","clientURLs":["http://192.0.2.2:1"]}',
        )
        version = Request(ID=8, Method="PUT", Path=b"/0/version", Val=b"3.5.0")
        v2_key = Request(ID=9, Method="PUT", Path=b"/1/key", Val=b"v")
        for request in (attributes, version, v2_key):
            leader.member.wal.node.propose([request.SerializeToString()])
        leader.member.lifecycle.wake()
        self.run_for(0.3)
        for station in self.running():
            member = station.member.cluster.membership.members[2]
            self.assertEqual((member.name, member.client_urls), ("old", ("http://192.0.2.2:1",)))
            self.assertEqual(station.member.state.applier.cluster_version, "3.5.0")
            self.assertEqual(station.failures, [])
            self.assertEqual(station.member.state.applier.store.revision, 1)
            self.assertEqual(station.member.state.applier.v2.get("/1/key").node.value, "v")

    def test_users_and_roles(self) -> None:
        """All members, including one that restarts, refuse writes without permission."""
        self.cluster()
        leader = self.leader()
        for request in (
            InternalRaftRequest(auth_user_add=AuthUserAddRequest(name="root")),
            InternalRaftRequest(auth_role_add=AuthRoleAddRequest(name="root")),
            InternalRaftRequest(auth_user_grant_role=AuthUserGrantRoleRequest(user="root", role="root")),
            InternalRaftRequest(auth_enable=AuthEnableRequest()),
        ):
            leader.propose(request)
        refused = leader.put(b"anonymous")
        self.done(refused)
        self.assertIsInstance(refused.error, UserEmptyError)
        follower = self.followers()[0]
        self.crash(follower)
        self.start(follower)
        self.until(
            lambda: all(
                each.member.state.applier.applied_index == leader.member.state.applier.applied_index
                for each in self.running()
            )
        )
        for station in self.running():
            self.assertTrue(station.member.state.applier.auth.enabled)
            self.assertIsNone(station.get(b"anonymous"))

    def test_keys_of_the_v2_api(self) -> None:
        """A follower accepts v2 requests, and all members have the same tree with the same indexes."""
        self.cluster()
        follower = self.followers()[0]
        answers = [follower.put_v2(b"/a/b"), follower.put_v2(b"/a/b", PrevExist=False), follower.put_v2(b"/a/c")]
        for answer in answers:
            self.done(answer)
        self.assertIsInstance(answers[1].error, V2Error)
        assert answers[0].event is not None
        self.assertTrue(answers[0].event.is_created)
        self.run_for(0.3)
        views = {str(each.member.state.applier.v2.get("/", True, True).node) for each in self.running()}
        indexes = {each.member.state.applier.v2.index for each in self.running()}
        self.assertEqual((len(views), len(indexes)), (1, 1))


class DiskTests(WiredCase):
    """MemberStorage that are full or slow."""

    def test_a_leader_with_a_full_disk_transfers_leadership(self) -> None:
        """A leader that cannot write transfers leadership within a second, and writes continue."""
        self.cluster()
        old = self.leader()
        old.disk.full = True
        waiting = old.put(b"waiting")
        self.run_for(0.05)
        self.assert_error(old.put(b"refused"), NoSpaceError)
        self.until(lambda: not old.member.is_leader, limit_s=1.0)
        leader = self.leader()
        answer = leader.put(b"k")
        self.done(answer)
        self.assertIsNone(answer.error)
        old.disk.full = False
        self.done(waiting)
        self.assertIsNone(waiting.error)
        self.assert_equal_states()
        self.assertEqual([each.failures for each in self.running()], [[], [], []])

    def test_a_slow_disk_does_not_delay_heartbeats(self) -> None:
        """A leader with a very slow disk remains leader, and the others receive entries that it has not written yet."""
        self.cluster()
        leader, (follower, _) = self.leader(), self.followers()
        worker = leader.slow_disk()
        put = leader.put(b"k")
        self.run_for(5.0)
        self.assertTrue(worker.queue)
        self.assertTrue(leader.member.is_leader)
        self.assertEqual({each.member.leader for each in self.running()}, {leader.member_id})
        read, own_read = follower.read(), leader.read()
        self.until(lambda: read.done, limit_s=0.2)
        self.assertIsNone(read.error)
        self.assertIsNotNone(follower.get(b"k"))
        self.assertFalse(put.done or own_read.done)  # the put is committed, and this state does not have it
        worker.release()
        self.done(put, own_read)
        self.assertEqual((put.revision, own_read.error), (2, None))

    def test_reads_do_not_wait_for_a_slow_disk(self) -> None:
        """A member confirms and serves reads while it writes entries that these reads need not include."""
        self.cluster()
        leader, (follower, _) = self.leader(), self.followers()
        self.done(leader.put(b"k"))
        self.run_for(0.2)
        for station in (leader, follower):
            worker = station.slow_disk()
            station.member.wal.writer.run(lambda wal: None)
            read = station.read()
            self.until(lambda read=read: read.done, limit_s=0.2)
            self.assertIsNone(read.error)
            self.assertTrue(worker.queue)
            worker.release()

    def test_a_slow_follower_acknowledges_only_durable_entries(self) -> None:
        """A follower acknowledges entries only when they are on its disk, but answers heartbeats immediately."""
        self.cluster()
        leader, (slow, other) = self.leader(), self.followers()
        self.crash(other)
        worker = slow.slow_disk()
        put = leader.put(b"k")
        self.run_for(3.0)
        self.assertTrue(leader.member.is_leader)
        self.assertFalse(put.done)
        self.assertEqual(leader.member.state.applier.store.revision, 1)
        worker.release()
        self.done(put)
        self.assertEqual(put.revision, 2)
