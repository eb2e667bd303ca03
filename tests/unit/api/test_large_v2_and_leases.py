"""Large requests of the v2 API and for leases, on a member that runs one tiny slice in a turn."""

import json
from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.members.membercase import started
from tests.support.members.services import ME, ServingMember
from tests.support.protocols.calls import RecordedCall
from tests.support.protocols.httpfakes import PEER, RecordingWriter
from twistedkv.api.services import lease
from twistedkv.api.v2.interfaces import V2Request
from twistedkv.errors import PermissionDeniedError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.auth_pb2 import Permission
from twistedkv.scheduling.slices import SliceSize
from twistedkv.server.core import readmemory
from twistedkv.server.tasks.background import peer_site
from twistedkv.state.v2.auth import ENABLED
from twistedkv.storage.backend import Bucket

TURN_S = 0.001


class SlicedCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.member = ServingMember(started(ME), started(2))
        self.addCleanup(self.member.stop)

    def slice_finely(self) -> None:
        member, size = self.member.member, SliceSize(2, 1000)
        for slicer in (member.host.slicer, member.raft_driver.apply_queue.slicer):
            slicer.size, slicer.budget_s, slicer.pause_s = size, 0, TURN_S
        self.member.store.slice = size
        self.member.applier.v2.hub.limit(size)

    def turns_until(self, condition: Callable[[], object]) -> int:
        for count in range(500):
            if condition():
                return count
            self.member.clock.advance(TURN_S)
        self.fail("it has not happened")


class V2Case(SlicedCase):
    """A directory of twenty files."""

    def setUp(self) -> None:
        super().setUp()
        self.site, self.tree = self.member.v2_site(), self.member.applier.v2
        self.keys = [f"/d/{number:02}" for number in range(20)]
        for key in reversed(self.keys):
            self.send("PUT", f"keys{key}?value=old")
        self.successResultOf(self.member.member.state.database.flush())
        self.slice_finely()

    def send(self, method: str, target: str, peer=PEER) -> RecordingWriter:
        path, _, query = target.partition("?")
        writer = RecordingWriter()
        self.leave = self.site.serve(V2Request(method, f"/v2/{path}", query, (), b"", peer), writer)
        self.member.turn()
        return writer

    def body(self, writer: RecordingWriter) -> Any:
        self.turns_until(lambda: writer.answers)
        (answer,) = writer.answers
        return json.loads(answer.body or b"".join(answer.parts))


class V2Tests(V2Case):
    def stored(self) -> int:
        """The number of the directory's records in the database, after a write."""
        self.successResultOf(self.member.member.state.database.flush())
        return sum(key.startswith(b"/1/d") for key in self.member.backend.records(Bucket.DIRECTORY))

    def test_writes_overtake_a_listing(self) -> None:
        """Writes during a listing are answered first, and the listing has the nodes and the index of its start."""
        index, listing = self.tree.index, self.send("GET", "keys/d?sorted=true")
        self.body(self.send("PUT", "keys/d/19?value=new"))
        self.body(self.send("DELETE", "keys/d?recursive=true"))
        self.assertEqual(listing.answers, [])
        nodes = self.body(listing)["node"]["nodes"]
        self.assertEqual([(node["key"], node["value"]) for node in nodes], [(key, "old") for key in self.keys])
        self.assertIn((b"X-Etcd-Index", b"%d" % index), listing.answers[0].fields.pairs)

    def test_a_listing_ends_with_its_client(self) -> None:
        """Nothing is answered, and no more nodes are preserved."""
        listing = self.send("GET", "keys/d")
        self.leave()
        self.member.clock.pump([TURN_S] * 30)
        self.assertEqual((listing.answers, self.tree._listings), ([], set()))

    def test_a_delete_reaches_the_database_whole(self) -> None:
        """Until its last slice, a crash would find all nodes, and an applied index that replays the delete."""
        self.stored()
        applied, deleting = self.member.applier.applied_index, self.send("DELETE", "keys/d?recursive=true")
        later = self.send("PUT", "keys/d/new?value=v")

        def is_answered() -> bool:
            if not deleting.answers:
                self.assertEqual(self.body(self.send("GET", "keys/d/19"))["errorCode"], 100)
                self.assertEqual((self.stored(), self.member.applier.applied_index), (21, applied))
            return bool(deleting.answers)

        self.assertGreater(self.turns_until(is_answered), 5)
        self.body(later)
        self.assertEqual(self.stored(), 2)

    def test_an_event_reaches_many_watchers_in_slices(self) -> None:
        """Many watchers get an event over several turns, and the next write waits for that."""
        polls = [self.send("GET", "keys/d/00?wait=true") for _ in range(10)]
        self.send("PUT", "keys/d/00?value=new")
        later = self.send("PUT", "keys/other?value=v")
        self.assertGreater(self.turns_until(lambda: later.answers), 5)
        self.assertEqual([json.loads(poll.pieces[0])["node"]["value"] for poll in polls], ["new"] * 10)

    def test_roles_are_listed_in_slices(self) -> None:
        """A role that is deleted during the listing is left out."""
        for name in "abc":
            self.tree.set(f"/2/roles/{name}", False, json.dumps({"role": name}))
        listing = self.send("GET", "auth/roles")
        self.tree.delete("/2/roles/c")
        self.assertEqual([each["role"] for each in self.body(listing)["roles"]], ["a", "b", "root"])


class V2MemoryTests(V2Case):
    """A client has not read one listing, and a second one waits for that memory."""

    def setUp(self) -> None:
        super().setUp()
        self.patch(readmemory, "TINY_READS_BYTES", 1)
        self.pool = self.member.member.requests.read_memory.tiny
        self.unread = self.send("GET", "keys/d")
        self.unread.unsent_bytes = 1000
        self.body(self.unread)
        self.waiting = self.send("GET", "keys/d?sorted=true", PEER._replace(port=4712))
        self.member.clock.pump([TURN_S] * 50)
        self.assertEqual((self.waiting.answers, self.tree._listings), ([], set()))

    def resumed(self) -> Any:
        self.unread.unsent_bytes = 0
        return self.body(self.waiting)

    def test_a_listing_shows_the_tree_of_its_turn(self) -> None:
        self.body(self.send("PUT", "keys/d/00?value=new"))
        self.assertEqual(self.resumed()["node"]["nodes"][0]["value"], "new")
        self.assertIn((b"X-Etcd-Index", b"%d" % self.tree.index), self.waiting.answers[0].fields.pairs)

    def test_the_directory_is_deleted_meanwhile(self) -> None:
        self.body(self.send("DELETE", "keys/d?recursive=true"))
        self.assertEqual(self.resumed()["errorCode"], 100)

    def test_the_directory_becomes_a_file(self) -> None:
        self.body(self.send("DELETE", "keys/d?recursive=true"))
        self.body(self.send("PUT", "keys/d?value=file"))
        self.assertEqual(self.resumed()["node"]["value"], "file")

    def test_the_permission_is_lost_meanwhile(self) -> None:
        self.tree.set(ENABLED, False, "true")
        self.assertEqual(self.resumed()["errorCode"], 110)

    def test_a_single_key_does_not_wait(self) -> None:
        self.assertEqual(self.send("GET", "keys/d/00").answers[0].status, 200)

    def test_the_client_leaves(self) -> None:
        self.leave()
        self.assertEqual(self.pool.waiting_bytes, 0)

    def test_a_client_that_does_not_read_loses_its_listing(self) -> None:
        self.member.clock.pump([readmemory.POLL_S * 1.001] * readmemory.READ_RATE_POLLS)
        self.assertTrue(self.unread.aborted)
        self.assertEqual(len(self.body(self.waiting)["node"]["nodes"]), 20)

    def test_a_listing_that_exceeds_its_estimate_waits_again(self) -> None:
        """A listing stops and waits again as soon as it needs more memory than there is."""
        self.leave()
        self.tree.set("/1/d/last", False, "v" * 50_000)
        self.unread.unsent_bytes = 100_000
        self.member.clock.advance(readmemory.POLL_S * 1.001)
        self.patch(readmemory, "TINY_READS_BYTES", 20_000)
        self.waiting = self.send("GET", "keys/d")
        self.member.clock.pump([TURN_S] * 50)
        self.assertEqual((self.waiting.answers, len(self.tree._listings)), ([], 1))
        self.assertEqual(len(self.resumed()["node"]["nodes"]), 21)


class LeaseTests(SlicedCase):
    """Lease 1 has a hundred keys in two ranges. The user ``all`` may use both, and ``most`` lacks one key."""

    def setUp(self) -> None:
        super().setUp()
        self.keys = {b"%c%02d" % (letter, number) for letter in b"ac" for number in range(50)}
        for lease_id in range(1, 11):
            self.member.answer("LeaseGrant", pb.LeaseGrantRequest(ID=lease_id, TTL=100 - lease_id))
        puts = [{"request_put": {"key": key, "lease": 1}} for key in self.keys]
        self.member.answer("Txn", pb.TxnRequest(success=puts))
        self.member.enable_auth()
        for name, end in (("all", b"d"), ("most", b"c49")):
            ranges = ((b"a", b"b"), (b"c", end))
            self.member.add_user(name, *(Permission(permType="READWRITE", key=a, range_end=b) for a, b in ranges))
        self.slice_finely()

    def time_to_live(self, user: str = "root") -> RecordedCall:
        return self.member.call("LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=1, keys=True), user)

    def answer(self, call: RecordedCall, turns: int = 0) -> Any:
        """The response, which must take at least ``turns``."""
        self.assertGreaterEqual(self.turns_until(lambda: call.sent or call.error), turns)
        return call.error or call.method.response.FromString(call.sent[0])

    def keep_alive(self, user: str) -> RecordedCall:
        call = self.member.call("LeaseKeepAlive", None, user)
        call.on_message(pb.LeaseKeepAliveRequest(ID=1).SerializeToString())
        return call

    def test_lists_wait_for_memory(self) -> None:
        """Lists that have waited for memory show the state at the end of the wait.

        A request for a TTL without keys does not wait.
        """
        self.patch(lease, "_TINY_BYTES", 0)
        self.patch(readmemory, "TINY_READS_BYTES", 1)
        unread = self.member.call("LeaseLeases", None, "root")
        self.patch(type(unread), "unsent_bytes", 1000)
        self.answer(unread)
        keys, leases = self.time_to_live(), self.member.call("LeaseLeases", None, "root")
        self.answer(self.member.call("LeaseTimeToLive", pb.LeaseTimeToLiveRequest(ID=1), "root"))
        self.member.clock.pump([TURN_S] * 200)
        self.assertEqual((keys.done, leases.done), (False, False))
        self.answer(self.member.call("LeaseRevoke", pb.LeaseRevokeRequest(ID=2), "root"))
        type(unread).unsent_bytes = 0
        self.assertEqual((len(self.answer(keys).keys), len(self.answer(leases).leases)), (100, 9))

    def test_keys_are_listed_as_of_one_moment(self) -> None:
        """A put waits only until they are copied."""
        asking = self.time_to_live()
        self.answer(self.member.call("Put", pb.PutRequest(key=b"new", lease=1), "root"))
        self.assertEqual(sorted(self.answer(asking, 40).keys), sorted(self.keys))

    def test_keys_are_not_read_in_the_middle_of_an_entry(self) -> None:
        """The copy waits for the end of a revocation."""
        self.member.call("LeaseRevoke", pb.LeaseRevokeRequest(ID=1), "root")
        self.turns_until(lambda: self.member.applier.is_applying)
        copying = Deferred.fromCoroutine(self.member.member.leases.keys.copy(1))
        self.assertNoResult(copying)
        self.turns_until(lambda: copying.called)
        self.assertEqual(self.successResultOf(copying), [])

    def test_a_lease_that_is_revoked_before_the_copy_is_gone(self) -> None:
        """A lease that is revoked before its keys are copied is not shown as alive without its keys."""
        for key in (b"w", b"x", b"y", b"z"):
            self.answer(self.member.call("Put", pb.PutRequest(key=key, lease=2), "root"))
        self.member.call("LeaseRevoke", pb.LeaseRevokeRequest(ID=2), "root")
        asking = self.time_to_live()  # waits for that revocation, but not for the next one
        self.member.call("LeaseRevoke", pb.LeaseRevokeRequest(ID=1), "root")
        answer = self.answer(asking)
        self.assertEqual((answer.TTL, answer.keys), (-1, []))

    def test_a_copy_may_begin_while_a_batch_is_applied(self) -> None:
        """Readers continue from within the apply queue, which still applies one entry at a time."""
        member, copies = self.member.member, []
        member.requests.apply_wait.when_applied(
            self.member.applier.applied_index + 1,
            lambda: copies.append(Deferred.fromCoroutine(member.leases.keys.copy(1))),
            self.fail,
        )
        puts = [self.member.begin("Put", pb.PutRequest(key=key, lease=1), "root") for key in (b"x", b"y", b"z")]
        self.assertEqual(len({self.answer(each).header.revision for each in puts}), 3)
        self.assertEqual(set(self.successResultOf(copies[0])) - self.keys, {b"x"})

    def test_a_client_that_leaves_holds_nothing_up(self) -> None:
        """Entries are applied again, whether or not the copy had begun."""
        for turns in (0, 2):
            asking = self.time_to_live()
            self.member.clock.pump([TURN_S] * turns)
            asking.leave()
            self.assertIsInstance(self.answer(self.member.call("Put", pb.PutRequest(key=b"k"), "root")), pb.PutResponse)

    def test_a_follower_lists_and_checks_the_keys_in_slices(self) -> None:
        """Only the TTL comes from the leader. The follower has the keys itself, and checks the permission for each."""
        leader = ServingMember(started(2))
        self.addCleanup(leader.stop)
        leader.answer("LeaseGrant", pb.LeaseGrantRequest(ID=1, TTL=60))
        self.member.follow(2)
        self.member.peers.sites[2] = peer_site(leader.member, leader.reconfiguration).answer
        self.member.confirm()
        self.assertEqual(sorted(self.answer(self.time_to_live(), 40).keys), sorted(self.keys))
        self.assertIsInstance(self.answer(self.time_to_live("most")), PermissionDeniedError)

    def test_leases_are_listed_in_slices(self) -> None:
        """Leases are listed in slices, and sorted by expiry."""
        listed = self.answer(self.member.call("LeaseLeases", None, "root"), 8)
        self.assertEqual([each.ID for each in listed.leases], list(range(10, 0, -1)))

    def test_permissions_are_checked_in_slices(self) -> None:
        """Each method that needs a permission for all keys takes a turn for two of them."""
        for ask in (
            self.time_to_live,
            self.keep_alive,
            lambda user: self.member.call("LeaseLeases", None, user),
            lambda user: self.member.call("LeaseRevoke", pb.LeaseRevokeRequest(ID=1), user),
        ):
            self.assertIsInstance(self.answer(ask("most")), PermissionDeniedError)
            self.assertNotIsInstance(self.answer(ask("all"), 50), Exception)
        self.assertNotIn(1, self.member.lessor)

    def test_one_permitted_range_needs_no_check_of_each_key(self) -> None:
        """A keepalive needs no slices, until a key outside the range is attached."""
        wide = Permission(permType="WRITE", key=b"a", range_end=b"d")
        self.answer(
            self.member.call("RoleGrantPermission", pb.AuthRoleGrantPermissionRequest(name="most", perm=wide), "root")
        )
        renewing = self.keep_alive("most")
        self.assertLess(self.turns_until(lambda: renewing.sent), 5)
        self.answer(self.member.call("Put", pb.PutRequest(key=b"d", lease=1), "root"))
        self.assertIsInstance(self.answer(self.keep_alive("most")), PermissionDeniedError)
