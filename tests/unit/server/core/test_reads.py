"""Linearizable reads: rounds, indexes, timeouts and changes of leader."""

from itertools import pairwise
from random import Random

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.errors import KVError, RequestTimeoutError, StoppedError
from twistedkv.server.core.lifecycle import Lifecycle
from twistedkv.server.core.reads import MIN_SPACING_S, ReadIndexQueue
from twistedkv.server.ids import RequestIds


class ReadQueueCase(SynchronousTestCase):
    def setUp(self) -> None:
        self.clock = Clock()
        lifecycle = Lifecycle(self.clock, self.fail, self.drive)
        self.reads = ReadIndexQueue(self.clock, 7.0, RequestIds(1, 0).next, lifecycle)
        self.served: list[str] = []
        self.failed: list[tuple[str, type[KVError]]] = []

    def drive(self) -> None:
        """By default, the test begins the rounds."""

    def add(self, name: str) -> None:
        self.reads.when_readable(
            lambda: self.served.append(name), lambda error: self.failed.append((name, type(error)))
        )

    def begin_round(self) -> bytes:
        context = self.reads.begin_round()
        assert context is not None
        return context

    def answer(self, context: bytes, index: int = 1) -> None:
        self.reads.round_confirmed(context, index)
        self.reads.applied(index)

    def overlap(self, names: str) -> list[bytes]:
        """Begin a round for each letter, and return their contexts."""
        contexts = []
        for name in names:
            self.clock.advance(0.01)
            self.add(name)
            contexts.append(self.begin_round())
        return contexts


class ReadIndexQueueTests(ReadQueueCase):
    """The order in which reads are served."""

    def test_a_read_waits_for_the_quorum_and_for_the_state(self) -> None:
        """Thesis §6.4: a read is served when its round is confirmed and the round's index is applied, not before."""
        self.add("a")
        context = self.begin_round()
        self.reads.applied(100)
        self.assertEqual(self.served, [])
        self.reads.round_confirmed(context, 7)
        self.reads.applied(6)
        self.assertEqual(self.served, [])
        self.reads.applied(7)
        self.assertEqual(self.served, ["a"])
        self.assertFalse(self.reads.waiting)

    def test_one_round_serves_all_earlier_reads(self) -> None:
        """All reads requested before a round share it. Later ones wait for the next round."""
        self.add("a")
        self.add("b")
        first = self.begin_round()
        self.add("c")
        self.assertIsNone(self.reads.begin_round())
        self.reads.round_confirmed(first, 1)
        self.reads.applied(1)
        self.assertEqual(self.served, ["a", "b"])
        second = self.begin_round()
        self.assertNotEqual(second, first)
        self.reads.round_confirmed(second, 1)
        self.reads.applied(1)
        self.assertEqual(self.served, ["a", "b", "c"])

    def test_a_lost_round_is_repeated(self) -> None:
        """A round without a response is repeated after half a second, with a new context (etcd-io/raft#397)."""
        self.add("a")
        context = self.begin_round()
        self.clock.advance(0.4)
        self.assertIsNone(self.reads.begin_round())
        self.clock.advance(0.1)
        retry = self.begin_round()
        self.assertNotEqual(retry, context)
        self.assertIsNone(self.reads.begin_round())
        self.answer(retry)
        self.assertEqual((self.served, self.reads.retries, self.reads.waiting), (["a"], 1, False))

    def test_an_answer_after_its_retry_still_counts(self) -> None:
        (first,) = self.overlap("a")
        self.clock.advance(0.6)
        self.begin_round()
        self.answer(first)
        self.assertEqual((self.served, self.reads.waiting), (["a"], False))

    def test_an_answer_confirms_earlier_rounds_but_no_later_one(self) -> None:
        first, second, third = self.overlap("abc")
        for context in (second, first, second):
            self.answer(context)
            self.assertEqual((self.served, self.reads.count), (["a", "b"], 1))
        self.answer(third)
        self.assertEqual((self.served, self.reads.waiting), (["a", "b", "c"], False))

    def test_reordered_requests(self) -> None:
        """The earlier round has the higher index if its request has reached the leader last."""
        first, second = self.overlap("ab")
        self.reads.round_confirmed(first, 9)
        self.answer(second, 8)
        self.assertNotIn("a", self.served)
        self.reads.applied(9)
        self.assertEqual(self.served, ["a", "b"])

    def test_an_earlier_round_does_not_confirm_the_leader_for_leases(self) -> None:
        (first,) = self.overlap("a")
        self.reads.when_confirmed(lambda: self.served.append("leases"), self.fail)
        (second,) = self.overlap("b")
        self.answer(first)
        self.assertEqual(self.served, ["a"])
        self.reads.round_confirmed(second, 2)
        self.assertEqual(self.served, ["a", "leases"])

    def test_a_change_of_leader_ends_all_rounds(self) -> None:
        _, second = self.overlap("ab")
        self.reads.leader_changed()
        again = self.begin_round()
        self.answer(second)
        self.assertEqual(self.served, [])
        self.answer(again)
        self.assertEqual((self.served, self.reads.lost_rounds), (["a", "b"], 1))

    def test_a_late_confirmation_is_ignored(self) -> None:
        """A duplicate or late confirmation does not confirm a later round (etcd-io/raft#397)."""
        self.add("a")
        first = self.begin_round()
        self.reads.round_confirmed(first, 1)
        self.reads.applied(1)
        self.add("b")
        self.begin_round()
        self.reads.round_confirmed(first, 1)
        self.reads.applied(1)
        self.assertEqual(self.served, ["a"])

    def test_a_change_of_leader_repeats_the_round(self) -> None:
        """A change of leader repeats the current round; confirmed reads are still served."""
        self.add("confirmed")
        self.reads.round_confirmed(self.begin_round(), 5)
        self.add("asked")
        self.begin_round()
        self.add("not yet asked")
        self.reads.leader_changed()
        self.reads.applied(5)
        self.assertEqual((self.served, self.failed), (["confirmed"], []))
        again = self.begin_round()
        self.reads.round_confirmed(again, 6)
        self.reads.applied(6)
        self.assertEqual((self.served, self.failed), (["confirmed", "asked", "not yet asked"], []))

    def test_reads_without_a_leader(self) -> None:
        """Reads that waited for a leader share its first round, and no round counts as lost."""
        self.add("a")
        self.add("b")
        self.reads.leader_changed()
        self.answer(self.begin_round())
        self.assertEqual((self.served, self.failed, self.reads.lost_rounds), (["a", "b"], [], 0))

    def test_timeouts(self) -> None:
        """A read fails after 7 s, no matter what it waits for."""
        self.add("confirmed")
        self.reads.round_confirmed(self.begin_round(), 5)
        self.clock.advance(1.0)
        self.add("round")
        self.begin_round()
        self.clock.advance(1.0)
        self.add("asked")
        self.clock.advance(4.9)
        self.reads.expire()
        self.assertEqual(self.failed, [])
        self.clock.advance(1.1)
        self.reads.expire()
        self.assertEqual(self.failed, [("confirmed", RequestTimeoutError), ("round", RequestTimeoutError)])
        self.clock.advance(1.0)
        self.reads.expire()
        self.assertEqual(self.failed[2:], [("asked", RequestTimeoutError)])
        self.assertFalse(self.reads.waiting)

    def test_a_sole_voter_serves_all_reads(self) -> None:
        """If no other member can acknowledge a write, all waiting reads are served."""
        self.add("round")
        self.begin_round()
        self.add("asked")
        self.reads.serve_all()
        self.assertEqual(self.served, ["round", "asked"])

    def test_reads_fail_when_the_member_stops(self) -> None:
        """All waiting reads fail when the member stops."""
        self.add("confirmed")
        self.reads.round_confirmed(self.begin_round(), 5)
        self.add("round")
        self.begin_round()
        self.add("asked")
        self.reads.fail_all(StoppedError())
        self.assertEqual(self.failed, [(name, StoppedError) for name in ("confirmed", "round", "asked")])
        self.assertFalse(self.reads.waiting)


class RoundSpacingTests(ReadQueueCase):
    """A drive loop begins the rounds, and a leader answers each of them after all of ``delays_s()``."""

    STEP_S = 0.0005

    def setUp(self) -> None:
        super().setUp()
        self.delays_s = list  # No answers.
        self.commit = 0
        self.rounds_s: list[float] = []
        self.waits_s: list[float] = []

    def drive(self) -> None:
        if (context := self.reads.begin_round()) is not None:
            self.rounds_s.append(self.clock.seconds())
            for delay_s in self.delays_s():
                self.clock.callLater(delay_s, self.answer, context, self.commit)

    def answer(self, context: bytes, index: int = 1) -> None:
        self.applied = index
        super().answer(context, index)
        self.drive()

    def write_and_read(self) -> None:
        self.commit += 1
        written, began_s = self.commit, self.clock.seconds()

        def ready() -> None:
            self.assertGreaterEqual(self.applied, written)
            self.waits_s.append(self.clock.seconds() - began_s)

        self.reads.when_readable(ready, self.fail)

    def load(self, seconds: float) -> None:
        for _ in range(round(seconds / self.STEP_S)):
            self.write_and_read()
            self.clock.advance(self.STEP_S)

    def test_a_timer_begins_the_overlapping_round(self) -> None:
        for name in "abc":
            self.add(name)
            self.clock.advance(0)
        self.assertEqual(len(self.clock.getDelayedCalls()), 1)
        self.clock.advance(MIN_SPACING_S)
        self.assertEqual((self.rounds_s, self.clock.getDelayedCalls()), ([0, MIN_SPACING_S], []))

    def test_rounds_are_spread_over_a_round_trip(self) -> None:
        self.delays_s = lambda: [0.1]
        self.load(1.0)
        gaps_s = [after - before for before, after in pairwise(self.rounds_s) if before > 0.1]
        self.assertGreater(min(gaps_s), 0.01)
        self.assertLess(max(self.waits_s), 0.115)
        self.assertEqual(self.reads.retries, 0)

    def test_fast_rounds_do_not_overlap(self) -> None:
        self.delays_s = lambda: [0.0014]
        self.load(0.15)
        self.assertEqual(len(self.rounds_s), 100)

    def test_rounds_become_rare_without_answers(self) -> None:
        """They count as slow, although new reads keep starting rounds."""
        self.load(2.2)
        self.assertLess(len(self.rounds_s), 60)
        self.assertEqual(self.reads.retries, 4)

    def test_lost_repeated_and_reordered_answers(self) -> None:
        """Each read is served once, at an index that includes the write before it."""
        random = Random(1)
        self.delays_s = lambda: [random.uniform(0, 0.2) for _ in range(random.randrange(3))]
        self.load(2.0)
        for _ in range(50):
            self.clock.advance(0.1)
            self.drive()
        self.assertEqual((len(self.waits_s), self.reads.count, self.reads.waiting), (self.commit, 0, False))
