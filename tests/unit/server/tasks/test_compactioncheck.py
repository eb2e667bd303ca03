"""``--feature-gates=CompactHashCheck=true``: comparing the members' compaction hashes."""

import json

from tests.support.members.askedpeers import Asked
from tests.unit.server.tasks.comparisoncase import ME, B, C, ComparisonCase
from twistedkv.server.tasks.corruption import MemberHash


class CompactionHashCheckTests(ComparisonCase):
    """The leader has compacted at revision 3, and checks every minute."""

    def setUp(self) -> None:
        self.start(b"1", b"2", b"3", feature_gates="CompactHashCheck=true", compact_hash_check_time="60s")
        self.compact(3)
        self.task("compaction-hash-check").startService()

    def asked_for(self, revision: int) -> tuple[Asked, Asked]:
        """The requests to B and C, which are for this revision."""
        b, c = self.asked()
        self.assertEqual([json.loads(each.body) for each in (b, c)], [{"revision": revision}] * 2)
        return b, c

    def differ_at_c(self) -> None:
        b, c = self.asked_for(3)
        b.answer(200, self.body(self.hash(3)))
        c.answer(200, self.body(self.hash(3)._replace(hash=1)))
        self.turn()

    def test_equal_hashes(self) -> None:
        """No alarm is raised, and a compaction that all members have confirmed is not checked again."""
        self.clock.advance(60)
        for each in self.asked_for(3):
            each.answer(200, self.body(self.hash(3)))
        self.clock.advance(60)
        self.assertEqual(self.peers.take(), [])
        self.compact(4)
        self.clock.advance(60)
        for each in self.asked_for(4):
            each.answer(200, self.body(self.hash(4)))
        self.assertEqual((self.alarms(), self.peers.take()), ([], []))

    def test_one_member_differs(self) -> None:
        """The alarm is raised once, for the member that differs from the majority."""
        for _ in range(2):
            self.clock.advance(60)
            self.differ_at_c()
        self.assertEqual((self.alarms(), len(self.proposed("alarm"))), ([C], 1))

    def test_the_leader_differs(self) -> None:
        """The leader raises the alarm for itself if the others agree."""
        self.clock.advance(60)
        for each in self.asked_for(3):
            each.answer(200, self.body(self.hash(3)._replace(hash=1)))
        self.assertEqual(self.alarms(), [ME])

    def test_no_majority(self) -> None:
        """If no hash has a majority of all members, the alarm is for member 0: the corrupt ones are not known."""
        self.clock.advance(60)
        b, c = self.asked_for(3)
        b.answer(200, self.body(self.hash(3)._replace(hash=1)))
        c.reply.errback(ConnectionError("refused"))
        self.assertEqual(self.alarms(), [0])

    def test_two_members_raise_the_alarm_for_member_0(self) -> None:
        """If the hashes of the only two members differ, the alarm is for member 0: the corrupt one is not known."""
        del self.applier.membership.members[C]
        self.clock.advance(60)
        (b,) = self.peers.take()
        b.answer(200, self.body(self.hash(3)._replace(hash=1)))
        self.assertEqual(self.alarms(), [0])

    def test_missing_hashes(self) -> None:
        """If a member has no hash of a compaction, the one before is compared."""
        self.compact(4)
        self.clock.advance(60)
        b, c = self.asked_for(4)
        b.answer(400, b"mvcc: required revision is a future revision\n")
        c.answer(200, self.body(self.hash(4)))
        b, c = self.asked_for(3)
        b.answer(200, self.body(self.hash(3)))
        c.answer(200, self.body(MemberHash(4, 1, 3)))  # it has started later, and hashes what the compaction has left
        self.assertEqual((self.alarms(), self.peers.take()), ([], []))
        self.clock.advance(60)
        self.asked_for(4)

    def test_the_only_member(self) -> None:
        """Without other members nothing is compared, and the compaction is checked as soon as there are some."""
        others = {each: self.applier.membership.members.pop(each) for each in (B, C)}
        self.clock.advance(60)
        self.applier.membership.members.update(others)
        self.clock.advance(60)
        self.asked_for(3)

    def test_a_follower(self) -> None:
        """A follower sends no requests, and an alarm that cannot be proposed is raised by the next check."""
        self.lead_by(B)
        self.clock.advance(60)
        self.assertEqual(self.peers.take(), [])
        self.lead()
        self.peers.silent = True
        self.clock.advance(60)
        self.differ_at_c()
        self.time_out()
        self.assertEqual(self.alarms(), [])
        self.clock.advance(60)
        self.differ_at_c()
        self.assertEqual(len(self.proposed("alarm")), 2)
