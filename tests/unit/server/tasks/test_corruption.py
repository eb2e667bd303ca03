"""Corruption checks: comparing the data of members."""

from collections.abc import Callable
from typing import Any

from twisted.internet.defer import Deferred

from tests.support.storage.hashes import hash_kv
from tests.unit.server.tasks.comparisoncase import ME, B, C, ComparisonCase
from twistedkv.errors import CompactedError, FutureRevisionError
from twistedkv.pb.rpc_pb2 import DeleteRangeRequest
from twistedkv.protocols.http import CompleteResponse
from twistedkv.protocols.peer.interfaces import PeerVersion
from twistedkv.raft.messages import Entry, Message, MessageType
from twistedkv.server.membership.reconfiguration import Reconfiguration
from twistedkv.server.tasks import corruption
from twistedkv.server.tasks.background import peer_site
from twistedkv.server.tasks.corruption import (
    HASHKV_PATH,
    InconsistentDataError,
    MemberHash,
    hash_at,
)
from twistedkv.storage.backend import SUB_BITS, BackendError, Batch

IGNORING = PeerVersion(3, 5, is_ours=True, ignores_hashes=True)


class HashAtTests(ComparisonCase):
    """Hashes at a revision."""

    def hash_during(
        self, revision: int, change: Callable[[], None], behind_a_write: bool = False
    ) -> Deferred[MemberHash]:
        """Start hashing, and make a change before the database responds.

        Args:
            behind_a_write: the database is busy, so that the change is written before the hashing begins.
        """
        worker = self.station.slow_database()
        if behind_a_write:
            self.member.state.database.record_applied()
            self.member.state.database.flush()
        hashing = Deferred.fromCoroutine(hash_at(self.member, revision))
        change()
        worker.release()
        return hashing

    def expected(self, revision: int, compacted: int) -> MemberHash:
        return MemberHash(revision, hash_kv(self.station.backend, revision, compacted), compacted)

    def test_current_and_old_revisions(self) -> None:
        """Equal data have equal hashes, regardless of later changes."""
        early = self.hash(3)
        self.assertEqual((early.revision, early.compact_revision), (4, -1))
        self.assertNotEqual(self.hash().hash, early.hash)
        self.assertIn(b"etcd_mvcc_hash_rev_duration_seconds_count 2\n", self.member.metrics.exposition())
        self.start(b"1", b"2")
        self.assertEqual(self.hash(), MemberHash(3, early.hash, -1))

    def test_missing_revisions(self) -> None:
        """Revisions before the compact revision and after the current one are refused."""
        self.member.state.sweeper.hold()  # so that the hash of the compaction is not kept yet
        self.compact(3)
        for revision, error in ((2, CompactedError), (5, FutureRevisionError)):
            self.failureResultOf(Deferred.fromCoroutine(hash_at(self.member, revision)), error)
        self.assertEqual(self.hash().compact_revision, 3)
        self.assertEqual(self.hash(3), self.expected(3, 3)._replace(revision=4))

    def test_recent_compactions(self) -> None:
        """The hash of each recent compaction is kept."""
        early = self.hash(3).hash
        self.compact(3)
        self.put(b"4")
        between = self.hash(5)
        self.compact(5)
        self.assertEqual(self.hash(3), MemberHash(5, early, -1))
        self.assertEqual(self.hash(5), MemberHash(5, between.hash, 3))
        self.assertEqual(self.hash().compact_revision, 5)

    def test_a_compaction_during_the_hashing(self) -> None:
        """The hash is that of the state at its beginning, because the rows are deleted only afterwards."""
        self.patch(corruption, "HASHED_ROWS", 1)
        before = self.hash()
        self.assertEqual(self.successResultOf(self.hash_during(0, lambda: self.compact(4))), before)
        self.clock.pump([1] * 3)
        self.assertEqual(self.member.state.sweeper.done, 4)

    def test_writes_during_the_hashing(self) -> None:
        """A long history is hashed in parts, which neither write later changes nor include them."""
        self.patch(corruption, "HASHED_ROWS", 1)
        self.assertEqual(self.successResultOf(self.hash_during(4, self.put)), self.expected(4, -1))
        self.assertEqual(self.station.backend.scan(0, 1 << 62, 100)[-1].revision >> SUB_BITS, 4)

    def test_a_later_compaction_does_not_change_the_hash(self) -> None:
        """The hash is the same if a later compaction reaches the database before the hashing."""
        before = self.hash()
        hashing = self.hash_during(0, lambda: self.compact(4), behind_a_write=True)
        self.assertEqual(self.successResultOf(hashing), before)


class CompactionHashTests(ComparisonCase):
    """A compaction computes a hash only if a member may compare it."""

    def is_hashed(self, of_c: PeerVersion | None) -> bool:
        """Whether a compaction is hashed if B ignores hashes, and C has this version."""
        self.patch(self.peers, "version", {B: IGNORING, C: of_c}.get)
        self.put()
        revision = self.applier.store.revision
        self.compact(revision)
        self.assertEqual(self.member.state.sweeper.done, revision)
        return self.hash(revision).compact_revision < revision

    def test_by_the_other_members(self) -> None:
        """A member that was never connected, runs etcd, or has not said that it ignores hashes may compare them."""
        versions = (None, PeerVersion(3, 6), PeerVersion(3, 5, is_ours=True), IGNORING)
        self.assertEqual([self.is_hashed(each) for each in versions], [True, True, True, False])

    def test_by_the_own_option(self) -> None:
        """A member with the option hashes, whatever the others say."""
        self.start(feature_gates="CompactHashCheck=true")
        self.assertTrue(self.is_hashed(IGNORING))


class HashSiteTests(ComparisonCase):
    """Statuses, texts and JSON are those of a real etcd."""

    def ask(self, body: bytes) -> CompleteResponse:
        site = peer_site(self.member, Reconfiguration(self.member, self.clock.seconds))
        return self.successResultOf(site.answer("GET", HASHKV_PATH, body))

    def test_an_answer(self) -> None:
        """The answer is JSON, and its header has the cluster id."""
        answer = self.ask(b'{"revision":3}')
        self.assertEqual(answer.status, 200)
        self.assertEqual(answer.body, self.body(self.hash(3), 3))
        self.assertIn((b"X-Etcd-Cluster-Id", b"9"), answer.fields.pairs)
        self.assertIn((b"Content-Type", b"application/json"), answer.fields.pairs)

    def test_the_requested_revision(self) -> None:
        """A missing revision is the current one, and only integers are accepted."""
        now, early = self.body(self.hash()), self.body(self.hash(3), 3)
        for body in (b"{}", b'{"revision":0}', b'{"revision":null}', b' {"other":[1]} '):
            self.assertEqual(self.ask(body).body, now, body)
        self.assertEqual(self.ask(b'{"revision":3,"other":3}').body, early)
        for body in (
            b"",
            b"x",
            b"[]",
            b"null",
            b'{"revision":"3"}',
            b'{"revision":1.5}',
            b'{"revision":1e1}',
            b'{"revision":[3]}',
            b'{"revision":3}x',
            b'{"revision":99999999999999999999}',
        ):
            answer = self.ask(body)
            self.assertEqual((answer.status, answer.body), (400, b"error unmarshalling request\n"), body)

    def test_errors(self) -> None:
        """The errors have etcd's texts."""
        self.compact(3)
        for revision, text in ((2, b"has been compacted"), (9, b"is a future revision")):
            answer = self.ask(b'{"revision":%d}' % revision)
            self.assertEqual((answer.status, answer.body), (400, b"mvcc: required revision %b\n" % text))
        self.break_database()
        answer = self.ask(b"{}")
        self.assertEqual((answer.status, answer.body), (400, b"disk on fire\n"))


class InitialCheckTests(ComparisonCase):
    """``--experimental-initial-corrupt-check``."""

    def setUp(self) -> None:
        super().setUp()
        self.ours, self.check = self.hash(), self.task("corruption-check")
        self.checked = Deferred.fromCoroutine(self.check.check_initially())
        self.b, self.c = self.asked()

    def test_equal_data(self) -> None:
        """The start succeeds, even if another member already has a later revision."""
        self.assertEqual(self.b.body, b'{"revision":4}')
        self.b.answer(200, self.body(self.ours))
        self.assertNoResult(self.checked)
        self.c.answer(200, self.body(self.ours._replace(revision=99)))
        self.successResultOf(self.checked)

    def test_different_data(self) -> None:
        """The start fails, and the error names the other member in one line."""
        self.b.answer(200, self.body(self.ours))
        self.c.answer(200, self.body(self.ours._replace(hash=1)))
        error = self.failureResultOf(self.checked, InconsistentDataError).value
        self.assertEqual(
            str(error), "a found data inconsistency with peers: at revision 4 it holds something else than c"
        )

    def test_members_that_cannot_be_compared(self) -> None:
        """Different compactions, missing revisions and missing answers are no evidence of a difference."""
        for status, body in (
            (200, self.body(MemberHash(4, 1, 3))),
            (400, b"mvcc: required revision has been compacted\n"),
            (400, b"mvcc: required revision is a future revision\n"),
            (500, b""),
            (200, b"[]"),
            (200, b'{"header":{"revision":"4"}}'),
            (200, b"x"),
            (0, b"no answer"),
        ):
            if status:
                self.b.answer(status, body)
            else:
                self.b.reply.errback(TimeoutError(body))
            self.c.answer(200, self.body(self.ours))
            self.successResultOf(self.checked)
            self.checked = Deferred.fromCoroutine(self.check.check_initially())
            self.b, self.c = self.asked()

    def test_a_failing_database(self) -> None:
        """The start fails if the member's own database cannot be read."""
        self.break_database()
        self.failureResultOf(Deferred.fromCoroutine(self.check.check_initially()), BackendError)


class HeldEntriesTests(ComparisonCase):
    """The initial check of a member that hears from the leader B."""

    def setUp(self) -> None:
        super().setUp()
        self.ours, self.check, node = self.hash(), self.task("corruption-check"), self.member.wal.node
        self.last, self.term = node.log.last_index, node.term + 1
        self.check.hold_entries()
        self.receive(MessageType.HEARTBEAT, commit=self.last + 1)
        self.assertEqual(node.leader, B)
        self.assertFalse(self.takes_entry())

    def receive(self, kind: MessageType, **fields: Any) -> None:
        self.member.cluster.replication.received(Message(kind, ME, B, self.term, **fields))
        self.turn()

    def takes_entry(self) -> bool:
        entry = Entry(index=self.last + 1, term=self.term, data=b"")
        self.receive(MessageType.APPEND, index=self.last, log_term=self.term - 1, entries=[entry])
        return self.member.wal.node.log.last_index > self.last

    def answer(self, body: bytes, status: int = 200) -> None:
        (asked,) = self.peers.take()
        asked.answer(status, body)
        self.turn()

    def test_equal_data(self) -> None:
        """The member catches up, and still refuses to serve if its data then differ from any member's."""
        checked = Deferred.fromCoroutine(self.check.check_initially())
        self.answer(self.body(self.ours._replace(revision=99)))
        self.assertTrue(self.takes_entry())
        for asked, theirs in zip(self.peers.take(), (self.ours, self.ours._replace(hash=1)), strict=True):
            asked.answer(200, self.body(theirs))
        self.turn()
        self.failureResultOf(checked, InconsistentDataError)

    def test_different_data(self) -> None:
        """The member stops without the entry."""
        self.answer(self.body(self.ours._replace(hash=1)))
        self.assertIsInstance(self.station.failures.pop(), InconsistentDataError)
        self.assertFalse(self.takes_entry())

    def test_leader_with_fewer_revisions(self) -> None:
        """The data are compared at the leader's revision."""
        self.answer(b"mvcc: required revision is a future revision", 400)
        self.answer(self.body(MemberHash(3, 1, -1)))
        self.assertIsInstance(self.station.failures.pop(), InconsistentDataError)

    def test_other_compaction(self) -> None:
        """The member catches up, and then compares its data with all members."""
        self.answer(self.body(MemberHash(4, 1, 3)))
        self.assertTrue(self.takes_entry())
        Deferred.fromCoroutine(self.check.check_initially())
        self.asked()

    def test_leader_without_committed_entries(self) -> None:
        """A read index below this member's commit index proves a difference without a hash."""
        self.answer(b"", 500)
        reads = self.member.requests.reads
        reads.when_confirmed(lambda: None, self.fail)
        reads.round_confirmed(reads.begin_round(), self.last - 1)
        self.turn()
        self.failureResultOf(Deferred.fromCoroutine(self.check.check_initially()), InconsistentDataError)


class EmptyStoreTests(ComparisonCase):
    """The last key is deleted at revision 5, so the hash of a compaction to 5 differs from the hash on request."""

    def empty_store(self, **options: str) -> None:
        self.start(b"1", b"2", b"3", **options)
        self.compact(3)
        self.apply(delete_range=DeleteRangeRequest(key=b"k"))

    def setUp(self) -> None:
        self.empty_store()
        self.on_request = self.hash(5)
        self.compact(5)
        self.of_compaction = self.hash(5)
        self.assertEqual((self.on_request.compact_revision, self.of_compaction.compact_revision), (3, 3))
        self.assertNotEqual(self.on_request.hash, self.of_compaction.hash)

    def answer(self, of_b: MemberHash) -> None:
        """B has the same data, and C has other data."""
        b, c = self.asked()
        b.answer(200, self.body(of_b))
        c.answer(200, self.body(of_b._replace(hash=1)))

    def test_comparison_with_the_leader(self) -> None:
        """A member that has missed the compaction catches up."""
        self.empty_store()
        self.task("corruption-check").hold_entries()
        node = self.member.wal.node
        self.member.cluster.replication.received(Message(MessageType.APPEND, ME, B, node.term + 1))
        self.turn()
        (asked,) = self.peers.take()
        asked.answer(200, self.body(self.of_compaction))
        self.turn()
        self.assertEqual(self.station.failures, [])

    def test_initial_check(self) -> None:
        self.empty_store()
        checked = Deferred.fromCoroutine(self.task("corruption-check").check_initially())
        self.answer(self.of_compaction)
        self.assertRegex(str(self.failureResultOf(checked, InconsistentDataError).value), "than c$")

    def test_periodic_check(self) -> None:
        self.empty_store()
        Deferred.fromCoroutine(self.task("corruption-check").compare())
        self.answer(self.of_compaction)
        self.assertEqual(self.alarms(), [C])

    def test_compaction_hash_check(self) -> None:
        """A member that has not applied the compaction yet answers with the hash on request."""
        self.empty_store(feature_gates="CompactHashCheck=true")
        self.compact(5)
        Deferred.fromCoroutine(self.task("compaction-hash-check").compare())
        self.answer(self.on_request)
        self.assertEqual(self.alarms(), [C])


class PeriodicCheckTests(ComparisonCase):
    """``--experimental-corrupt-check-time``."""

    def setUp(self) -> None:
        self.start(b"1", b"2", b"3", experimental_corrupt_check_time="60s")
        self.ours, self.check = self.hash(), self.task("corruption-check")
        self.check.startService()
        self.clock.advance(60)

    def test_equal_data(self) -> None:
        """No alarm is raised, and the next check is after another interval."""
        for each in self.asked():
            each.answer(200, self.body(self.ours))
        self.turn()
        self.clock.advance(59)
        self.assertEqual(self.peers.take(), [])
        self.clock.advance(1)
        self.assertEqual(len(self.asked()), 2)
        self.assertEqual(self.proposed("alarm"), [])

    def test_different_data(self) -> None:
        """The alarm has the id of the differing member, and is raised once."""
        for _ in range(2):
            b, c = self.asked()
            b.answer(200, self.body(self.ours))
            c.answer(200, self.body(self.ours._replace(hash=1)))
            self.turn()
            self.clock.advance(60)
        self.assertEqual((self.alarms(), len(self.proposed("alarm"))), ([C], 1))

    def test_a_member_ahead_of_the_leader(self) -> None:
        """A member with a later revision or compaction than the leader's is corrupt."""
        b, c = self.asked()
        b.answer(200, self.body(self.ours._replace(revision=5)))
        c.answer(200, self.body(MemberHash(4, 1, 3)))
        self.assertEqual(self.alarms(), [B, C])

    def test_changes_during_the_check(self) -> None:
        """Revisions and compactions that the leader also has by the end of the check are not errors."""
        b, c = self.asked()
        self.put(b"4")
        b.answer(200, self.body(self.ours._replace(revision=5)))
        self.compact(3)
        c.answer(200, self.body(MemberHash(5, 1, 3)))
        self.assertEqual(self.alarms(), [])

    def test_members_that_do_not_answer(self) -> None:
        """A missing answer raises no alarm, and the next check asks again."""
        b, c = self.asked()
        b.reply.errback(ConnectionError("refused"))
        c.answer(200, self.body(self.ours))
        self.assertEqual(self.alarms(), [])
        self.clock.advance(60)
        b, c = self.asked()
        b.answer(200, self.body(self.ours._replace(hash=1)))
        c.answer(200, self.body(self.ours))
        self.assertEqual(self.alarms(), [B])

    def test_a_corrupt_leader(self) -> None:
        """If the leader's own hash of a revision changes, the alarm is raised for the leader."""
        backend = self.station.backend
        rows = [row._replace(value=b"rotten") for row in backend.scan(0, 1 << 62, 100)]
        backend.replace([Batch(rows)])
        for each in self.asked():
            each.answer(200, self.body(self.ours))
        self.assertEqual(self.alarms(), [ME])

    def test_a_follower(self) -> None:
        """A follower sends no requests, and a leader that loses leadership during the check raises no alarm."""
        b, c = self.asked()
        self.lead_by(0)
        b.answer(200, self.body(self.ours._replace(hash=1)))
        c.answer(200, self.body(self.ours))
        self.time_out()
        self.assertEqual(self.proposed("alarm"), [])
        self.clock.advance(60)
        self.assertEqual(self.peers.take(), [])

    def test_stop(self) -> None:
        """Stopping cancels a running check."""
        asked = self.asked()
        self.check.stopService()
        self.assertEqual([each.cancelled for each in asked], [True, True])
        self.assertEqual(self.alarms(), [])

    def test_disabled(self) -> None:
        """An interval of 0 disables the check."""
        self.start()
        self.task("corruption-check").startService()
        self.clock.advance(3600)
        self.assertEqual(self.peers.take(), [])
