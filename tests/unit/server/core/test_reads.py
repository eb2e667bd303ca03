"""Linearizable reads: rounds, indexes, timeouts and changes of leader."""

from __future__ import annotations

from twisted.internet.task import Clock
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.errors import KVError, RequestTimeoutError, StoppedError
from twistedkv.server.core.lifecycle import Lifecycle
from twistedkv.server.core.reads import ReadIndexQueue
from twistedkv.server.ids import RequestIds


class ReadIndexQueueTests(SynchronousTestCase):
    """The order in which reads are served."""

    def setUp(self) -> None:
        self.clock = Clock()
        lifecycle = Lifecycle(self.clock, self.fail, lambda: None)
        self.reads = ReadIndexQueue(self.clock, 7.0, RequestIds(1, 0).next, lifecycle)
        self.served: list[str] = []
        self.failed: list[tuple[str, type[KVError]]] = []

    def add(self, name: str) -> None:
        self.reads.when_readable(
            lambda: self.served.append(name), lambda error: self.failed.append((name, type(error)))
        )

    def begin_round(self) -> bytes:
        context = self.reads.begin_round()
        assert context is not None
        return context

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
        """A round without a response is sent again after half a second."""
        self.add("a")
        context = self.begin_round()
        self.clock.advance(0.4)
        self.assertIsNone(self.reads.begin_round())
        self.clock.advance(0.1)
        self.assertEqual(self.reads.begin_round(), context)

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

    def test_a_round_without_a_leader(self) -> None:
        """Reads of a cancelled round join the next one, and a change of leader does not count it as lost."""
        self.add("a")
        self.begin_round()
        self.reads.cancel_round()
        self.add("b")
        self.reads.leader_changed()
        self.reads.round_confirmed(self.begin_round(), 1)
        self.reads.applied(1)
        self.assertEqual((self.served, self.failed), (["a", "b"], []))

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
