"""What a follower has acknowledged is visible at a leader that does not know yet that it is committed."""

from dataclasses import replace

from twisted.internet.defer import Deferred

from tests.support.members.wires import WiredCase
from tests.support.protocols.calls import RecordedCall
from twistedkv.api.services.snapshot import SnapshotStreams
from twistedkv.api.v2.authstore import V2AuthStore
from twistedkv.errors import LeaseNotFoundError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.methods import SNAPSHOT
from twistedkv.pb.raft_internal_pb2 import InternalRaftRequest
from twistedkv.protocols.peer.interfaces import PeerVersion
from twistedkv.protocols.rpc import ServerMethod
from twistedkv.raft.messages import PROPOSALS
from twistedkv.server.core.reads import CATCH_UP_S
from twistedkv.server.etcdfiles.bbolt import BoltReader
from twistedkv.state.v2 import auth as v2auth

EARLY = PeerVersion(3, 5, is_ours=True, has_extensions=True)
LATE_S = 0.2
LEASE, OTHER_LEASE = 7, 8


class RaceTests(WiredCase):
    """The acknowledgements of the follower ``b`` reach the leader ``a`` late, and the disk of ``c`` hangs."""

    def setUp(self):
        super().setUp()
        self.wires.versions = dict.fromkeys((1, 2, 3), EARLY)
        self.cluster()
        self.a, (self.b, self.c) = self.leader(), self.followers()
        for lease in (LEASE, OTHER_LEASE):
            self.done(self.b.propose(InternalRaftRequest(lease_grant=pb.LeaseGrantRequest(ID=lease, TTL=60))))
        self.run_for(0.3)
        self.c.slow_disk()
        end = self.wires.ends[self.b.member_id]
        send = end.send

        def send_late(messages):
            send([each for each in messages if each.type in PROPOSALS])
            self.clock.callLater(LATE_S, send, [each for each in messages if each.type not in PROPOSALS])

        self.patch(end, "send", send_late)

    def at_follower(self, answer):
        self.done(answer)
        self.assertIsNone(answer.error)
        self.assertLess(self.a.member.wal.node.commit, self.b.member.wal.node.applied)

    def revoke(self):
        self.at_follower(self.b.propose(InternalRaftRequest(lease_revoke=pb.LeaseRevokeRequest(ID=LEASE))))

    def finished(self, work):
        outcome, ended = Deferred.fromCoroutine(work), []
        outcome.addBoth(lambda result: ended.append(True) or result)
        self.until(lambda: ended)
        return outcome

    def snapshot_keys(self, station):
        call = RecordedCall(ServerMethod(SNAPSHOT, print), b"")
        member = station.member
        streams = SnapshotStreams(member.state, member.requests.reads, station.directory)
        self.successResultOf(self.finished(streams.send(call)))
        data = b"".join(pb.SnapshotResponse.FromString(each).blob for each in call.sent[:-1])
        return len(list(BoltReader(data).items(b"key")))

    def test_a_read(self):
        self.at_follower(self.b.put(b"k"))
        self.done(self.a.read())
        self.assertIsNotNone(self.a.get(b"k"))

    def test_the_keys_of_a_lease(self):
        self.at_follower(self.b.put(b"k", lease=LEASE))
        self.successResultOf(self.finished(self.a.member.leases.forward.time_to_live(LEASE, catch_up=True)))
        self.assertIsNotNone(self.a.get(b"k"))

    def test_the_ttl_of_a_revoked_lease(self):
        self.revoke()
        asking = self.a.member.leases.forward.time_to_live(LEASE, catch_up=False)
        self.failureResultOf(self.finished(asking), LeaseNotFoundError)

    def test_the_ttl_of_another_lease_does_not_wait(self):
        self.revoke()
        asking = Deferred.fromCoroutine(self.a.member.leases.forward.time_to_live(OTHER_LEASE, catch_up=False))
        self.run_for(0)
        self.assertEqual(self.successResultOf(asking).grantedTTL, 60)

    def test_local_calls_wait_only_at_a_leader_that_is_behind(self):
        reads = self.a.member.requests.reads
        self.successResultOf(Deferred.fromCoroutine(reads.catch_up_as_leader()))
        self.at_follower(self.b.put(b"k"))
        self.successResultOf(Deferred.fromCoroutine(self.c.member.requests.reads.catch_up_as_leader()))
        self.successResultOf(self.finished(reads.catch_up_as_leader()))
        self.assertIsNotNone(self.a.get(b"k"))

    def test_only_the_renewal_of_a_revoked_lease_waits(self):
        self.revoke()
        primary = self.a.member.leases.primary
        self.assertEqual((primary.renew_at_once(LEASE), primary.renew_at_once(OTHER_LEASE)), (None, 60))
        self.failureResultOf(self.finished(primary.renew(LEASE)), LeaseNotFoundError)

    def test_a_snapshot(self):
        self.at_follower(self.b.put(b"k"))
        self.assertEqual(self.snapshot_keys(self.a), 1)

    def test_a_snapshot_needs_no_quorum(self):
        self.at_follower(self.b.put(b"k"))
        self.wires.isolate(self.b.member_id)
        began_s = self.clock.seconds()
        self.assertEqual(self.snapshot_keys(self.b), 1)
        self.assertLess(self.clock.seconds() - began_s, CATCH_UP_S + 0.5)

    def test_a_change_of_users_is_answered_after_the_leader_has_it(self):
        request = pb.AuthUserAddRequest(name="u", options={"no_password": True})
        adding = self.b.member.requests.proposer.propose_request(InternalRaftRequest(auth_user_add=request))
        seen = adding.addCallback(lambda _: self.a.member.state.applier.auth.find("u"))
        self.run_for(3 * LATE_S)
        self.assertIsNotNone(self.successResultOf(seen))

    def test_so_is_a_change_of_the_roles_of_the_v2_api(self):
        member = self.b.member
        store = V2AuthStore(
            nodes=member.state.applier.v2,
            passwords=None,
            proposer=member.requests.proposer,
            until_readable=member.requests.reads.until_readable,
        )
        self.successResultOf(self.finished(store.create_role(replace(v2auth.GUEST_ROLE, name="r"))))
        self.assertEqual(v2auth.stored_role(self.a.member.state.applier.v2, "r").name, "r")

    def test_leases_are_renewed_while_no_follower_can_sync(self):
        """Reads wait, because a follower could end its sync and acknowledge the write at any time."""
        disk = self.b.slow_disk()
        write = self.b.put(b"k")
        self.run_for(5)
        read = self.a.read()
        self.assertEqual(self.successResultOf(self.finished(self.a.member.leases.primary.renew(LEASE))), 60)
        self.run_for(1)
        self.assertFalse(read.done)
        disk.release()
        self.done(write, read)
        self.assertEqual((write.error, read.error), (None, None))

    def test_a_read_does_not_wait_for_entries_that_a_new_leader_lacks(self):
        """Only the leader has written them. Its successor's log ends before the read's index."""
        self.b.slow_disk()
        for _ in range(5):
            self.b.put(b"lost")
        self.run_for(0.01)
        read = self.a.read()
        self.until(lambda: self.a.member.requests.reads.confirmed_index > self.a.member.wal.node.commit)
        self.wires.isolate(self.a.member_id)
        for station in (self.b, self.c):
            self.crash(station)
            station.wal_worker = type(station.wal_worker)()
            self.start(station)
        self.until(lambda: self.b.member.is_leader or self.c.member.is_leader)
        self.wires.heal()
        self.done(read)
        self.assertEqual((read.error, self.a.get(b"lost")), (None, None))
