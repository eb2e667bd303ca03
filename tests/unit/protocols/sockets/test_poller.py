"""The poller on its own, with socket pairs."""

import os
import select
import socket
from functools import partial
from typing import Any, cast

from twisted.internet import reactor as trial_reactor  # noqa: TID251  the one that trial runs
from twisted.internet.interfaces import IReadDescriptor
from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase
from zope.interface.verify import verifyObject

from tests.unit.protocols.sockets.polled import CallbackConnection
from twistedkv.protocols.sockets import poller
from twistedkv.protocols.sockets.poller import DELIVERED_BYTES, GROUP, MAX_HELD_S, Poller
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.scheduling.fairness import ConnectionClient
from twistedkv.scheduling.turns import Slicer

reactor: Any = trial_reactor


class PollerTests(SynchronousTestCase):
    def setUp(self) -> None:
        self.reactor = MemoryReactorClock()
        self.now_s = 0.0
        self.patch(poller, "perf_counter", lambda: self.now_s)
        self.write_batch = WriteBatch(self.reactor, Slicer(self.reactor, budget_s=0, pause_s=1))
        self.poller = Poller(cast(Any, self.reactor), self.write_batch)
        self.called: list[int] = []
        self.sockets: dict[int, socket.socket] = {}

    def pair(self, add: bool = True) -> tuple[int, socket.socket]:
        """A descriptor whose number is recorded when it is readable, and its other end."""
        ours, theirs = socket.socketpair()
        self.addCleanup(ours.close)
        self.addCleanup(theirs.close)
        self.addCleanup(self.poller.remove, ours.fileno())
        if add:
            self.add(ours.fileno())
        self.sockets[ours.fileno()] = ours
        return ours.fileno(), theirs

    def add(self, descriptor: int) -> None:
        """Poll a connection that reads one byte."""

        def read() -> None:
            self.called.append(descriptor)
            os.read(descriptor, 1)

        self.poller.add(descriptor, CallbackConnection(read))

    def test_is_what_a_reactor_reads(self) -> None:
        """The poller implements the reactor's interface."""
        verifyObject(IReadDescriptor, self.poller)

    def test_only_what_is_readable_is_read(self) -> None:
        """Connections without data are not read."""
        self.pair()
        two, other = self.pair()
        self.poller.doRead()
        self.assertEqual(self.called, [])
        other.send(b"x")
        self.poller.doRead()
        self.assertEqual(self.called, [two])

    def marking(self, count: int, seconds: float, sent: bytes = b"x") -> list[str]:
        """The order of requests and responses if ``count`` clients send something and a request takes this long."""
        happened: list[str] = []

        class Answering:
            sender = ConnectionClient("one")

            def __init__(self, name: str) -> None:
                self.name = name

            def flush(self) -> None:
                happened.append(f"answer {self.name}")

            def abort(self) -> None:
                raise AssertionError("nothing failed")

        def serve(answering: Answering, _: bytes) -> None:
            self.now_s += seconds
            happened.append(f"serve {answering.name}")
            self.write_batch.mark(answering)

        for name in "abcd"[:count]:
            descriptor, other = self.pair(add=False)
            self.poller.add(
                descriptor, CallbackConnection(partial(os.read, descriptor, 1), partial(serve, Answering(name)))
            )
            other.send(sent)
        self.poller.doRead()
        return happened

    def test_answers_go_out_together(self) -> None:
        """Responses are flushed together after the last read."""
        self.assertEqual(self.marking(2, 0.0001), ["serve a", "serve b", "answer a", "answer b"])

    def test_answers_do_not_wait_long(self) -> None:
        """If reading takes long, responses are flushed in between."""
        expected = ["serve a", "serve b", "answer a", "answer b", "serve c", "serve d", "answer c", "answer d"]
        self.assertEqual(self.marking(4, MAX_HELD_S * 0.6), expected)

    def test_what_arrives_meanwhile_is_read_in_the_same_turn(self) -> None:
        """Data that arrives while others are read is read in the same turn, for a limited time."""
        again = ["serve a", "serve b", "serve a", "serve b", "answer a", "answer b"]
        self.assertEqual(self.marking(2, 0.0001, b"xx"), again)
        rounds = self.marking(2, MAX_HELD_S * 0.6, b"xx")
        self.assertEqual(rounds, ["serve a", "serve b", "answer a", "answer b"])

    def test_a_group_is_read_first(self) -> None:
        """Connections are read in groups, and the data of a group is processed before the next one is read."""
        happened: list[str] = []

        def read(descriptor: int) -> bytes:
            happened.append("read")
            return os.read(descriptor, 1)

        for _ in range(GROUP + 1):
            descriptor, other = self.pair(add=False)
            self.poller.add(
                descriptor, CallbackConnection(partial(read, descriptor), lambda _: happened.append("serve"))
            )
            other.send(b"x")
        self.poller.doRead()
        self.assertEqual(happened, ["read"] * GROUP + ["serve"] * GROUP + ["read", "serve"])

    def test_a_single_connection_is_read_once(self) -> None:
        """A single connection is read only once, because another check would cost each request a system call."""
        self.assertEqual(self.marking(1, 0.0001, b"xx"), ["serve a", "answer a"])

    def test_all_are_read_in_one_turn(self) -> None:
        """Each readable connection is read once per turn."""
        pairs = [self.pair() for _ in range(40)]
        for _, other in pairs:
            other.send(b"x")
        self.poller.doRead()
        self.assertEqual(sorted(self.called), sorted(descriptor for descriptor, _ in pairs))

    def test_much_input_takes_several_turns(self) -> None:
        """Requests that take long, on many connections or on one, are served in order over several turns."""
        served: list[bytes] = []

        def serve(data: bytes) -> None:
            self.now_s += 2 * MAX_HELD_S
            served.append(data)

        sent = [bytes([number]) * 3 * DELIVERED_BYTES for number in range(3)]
        for data in sent:
            descriptor, other = self.pair(add=False)
            self.poller.add(descriptor, CallbackConnection(partial(os.read, descriptor, len(data)), serve))
            other.send(data)
        for count in range(2, 10):
            self.poller.doRead()
            self.assertEqual([len(each) for each in served], [DELIVERED_BYTES] * count)
            self.reactor.advance(1)
        self.assertTrue(b"".join(served) == b"".join(sent))

    def test_many_handshakes_take_several_turns(self) -> None:
        """Reads that take long and give no data are spread over several turns, too."""

        def shake_hands(descriptor: int) -> None:
            self.now_s += 2 * MAX_HELD_S
            self.called.append(descriptor)

        for _ in range(5):
            descriptor, other = self.pair(add=False)
            self.poller.add(descriptor, CallbackConnection(partial(shake_hands, descriptor)))
            other.send(b"x")
        self.poller.doRead()
        self.assertEqual(len(self.called), 2)
        self.reactor.pump([1] * 3)
        self.assertEqual(len(set(self.called)), 5)

    def test_what_is_left_comes_again(self) -> None:
        """Unread data is reported again in the next turn."""
        self.pair()
        one, other = self.pair()
        other.send(b"xx")
        for _ in range(3):
            self.poller.doRead()
        self.assertEqual(self.called, [one, one])

    def test_the_end_is_readable(self) -> None:
        """A connection closed by the peer is readable."""
        one, other = self.pair()
        other.close()
        self.poller.doRead()
        self.assertEqual(self.called, [one])

    def test_who_is_removed_is_not_read(self) -> None:
        """A removed connection is not read until it is added again."""
        (one, first), _ = self.pair(), self.pair()
        first.send(b"x")
        self.assertEqual(select.select([self.poller], [], [], 0)[0], [self.poller])
        self.poller.remove(one)
        self.poller.remove(one)  # a second time changes nothing
        self.assertEqual(select.select([self.poller], [], [], 0)[0], [])
        self.poller.doRead()
        self.assertEqual(self.called, [])
        self.add(one)
        self.poller.doRead()
        self.assertEqual(self.called, [one])

    def test_who_is_added_again_stays(self) -> None:
        """Adding a connection twice has no effect."""
        one, other = self.pair()
        self.poller.add(one, CallbackConnection(lambda: self.fail("replaced")))
        other.send(b"x")
        self.poller.doRead()
        self.assertEqual(self.called, [one])

    def test_who_is_ended_by_another_is_not_read(self) -> None:
        """If the first read closes all other connections, none of them is read."""
        pairs = [self.pair(add=False) for _ in range(3)]

        def end_all(descriptor: int) -> None:
            self.called.append(descriptor)
            for each, _ in pairs:
                self.poller.remove(each)

        for descriptor, other in pairs:
            self.poller.add(descriptor, CallbackConnection(lambda each=descriptor: end_all(each)))  # type: ignore[misc]
            other.send(b"x")
        self.poller.doRead()
        self.assertEqual(len(self.called), 1)
        self.assertEqual((self.reactor.readers, self.poller.fileno()), (set(), -1))

    def test_descriptor_only_while_there_are_connections(self) -> None:
        """The poller is in the reactor, with an open descriptor, only while there are connections."""
        self.assertEqual((self.reactor.readers, self.poller.fileno()), (set(), -1))
        for _ in range(2):
            (one, _), (two, second) = self.pair(), self.pair()
            epoll = self.poller.fileno()
            self.assertEqual(self.reactor.readers, {self.poller})
            self.poller.remove(one)
            self.assertEqual((self.reactor.readers, self.poller.fileno()), ({self.poller}, epoll))
            second.send(b"x")
            self.poller.doRead()
            self.poller.remove(two)
            self.assertEqual((self.reactor.readers, self.poller.fileno()), (set(), -1))
            self.assertRaises(OSError, os.fstat, epoll)
            self.assertEqual(self.called.pop(), two)

    def test_number_of_a_closed_connection_is_free(self) -> None:
        """Removing a connection that is already closed works, and its descriptor number can be reused."""
        (one, _), (two, second) = self.pair(), self.pair()
        self.sockets[one].close()
        self.poller.remove(one)
        again, other = self.pair()
        self.assertEqual(again, one)
        second.send(b"x")
        other.send(b"x")
        self.poller.doRead()
        self.assertEqual(sorted(self.called), sorted([two, again]))

    def test_failed_addition_leaves_nothing(self) -> None:
        """If adding fails, the poller is not left in the reactor."""
        one, _ = self.pair(add=False)
        self.sockets[one].close()
        self.assertRaises(OSError, self.add, one)
        self.assertEqual((self.reactor.readers, self.poller.fileno()), (set(), -1))


# --- real connections ------------------------------------------------------------------------------------------------
