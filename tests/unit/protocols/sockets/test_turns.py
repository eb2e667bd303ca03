"""Clients take turns with their input and their output."""

import os
import select
import socket
from collections import defaultdict
from functools import partial
from random import Random

from twisted.internet.testing import MemoryReactorClock
from twisted.trial.unittest import SynchronousTestCase

from tests.unit.protocols.sockets.polled import CallbackConnection
from twistedkv.protocols.sockets import poller
from twistedkv.protocols.sockets.poller import MAX_HELD_S, SHARED_DELIVERED_BYTES, Poller
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.scheduling.fairness import ConnectionClient, ContentionDetector
from twistedkv.scheduling.turns import Slicer


class SharedCase(SynchronousTestCase):
    """A shared member that runs one slice in a turn."""

    def setUp(self):
        self.reactor = MemoryReactorClock()
        contention = ContentionDetector(lambda: 0.0)
        contention.note("quiet")
        contention.note("noisy")
        self.write_batch = WriteBatch(self.reactor, Slicer(self.reactor, budget_s=0, pause_s=1, contention=contention))
        self.served = []


class InputTests(SharedCase):
    """Each delivery takes all the time of a turn."""

    def setUp(self):
        super().setUp()
        self.patch(poller, "perf_counter", lambda: len(self.served) * 2 * MAX_HELD_S)
        self.poller = Poller(self.reactor, self.write_batch, takes_turns=True)
        self.received = defaultdict(bytes)

    def connect(self, client):
        """Returns the client's end, and the member's descriptor."""
        ours, theirs = socket.socketpair()
        self.addCleanup(ours.close)
        self.addCleanup(theirs.close)
        self.addCleanup(self.poller.remove, ours.fileno())
        ours.setblocking(False)

        def serve(data):
            self.served.append(client)
            self.received[theirs] += data

        connection = CallbackConnection(partial(os.read, ours.fileno(), 1 << 16), serve)
        connection.sender = ConnectionClient(client)
        self.poller.add(ours.fileno(), connection)
        return theirs, ours.fileno()

    def turns(self, count):
        for _ in range(count):
            self.poller.doRead()
            self.reactor.advance(1)

    def test_a_quiet_client_is_read_while_many_connections_wait(self):
        for _ in range(50):
            self.connect("noisy")[0].send(b"x")
        quiet, _ = self.connect("quiet")
        self.turns(2)
        quiet.send(b"x")
        self.poller.doRead()
        self.assertEqual(self.served[-1], "quiet")
        self.assertLess(len(self.served), 10)

    def test_a_quiet_client_that_arrives_behind_much_data(self):
        self.connect("noisy")[0].send(bytes(16 * SHARED_DELIVERED_BYTES))
        self.connect("quiet")[0].send(b"x")
        self.turns(2)
        self.assertIn("quiet", self.served[:3])

    def test_a_long_queue_is_not_polled_in_each_turn(self):
        self.patch(poller, "MAX_POLLED_IN_QUEUES", 4)
        ends = [self.connect(str(number))[0] for number in range(40)]
        for expected in (b"x", b"xx"):
            for end in ends:
                end.send(b"x")
            self.turns(2)
            self.assertEqual(select.select([self.poller], [], [], 0)[0], [])
            self.turns(50)
            self.assertEqual([self.received[end] for end in ends], [expected] * 40)
            self.write_batch.slicer.contention.note("a")
            self.write_batch.slicer.contention.note("b")

    def test_data_keeps_its_order(self):
        dice, sent = Random(3), defaultdict(bytes)
        ends = [self.connect(client)[0] for client in "aaabbc"]
        for _ in range(60):
            end, data = dice.choice(ends), dice.randbytes(dice.choice((1, 5_000, 9_000)))
            end.sendall(data)
            sent[end] += data
            self.turns(dice.randrange(2))
        self.turns(200)
        self.assertTrue(self.received == sent)

    def test_a_paused_connection_is_not_read_in_its_turn(self):
        ends = [self.connect("noisy") for _ in range(poller.GROUP + 1)]
        for end, _ in ends:
            end.send(b"x")
        self.poller.doRead()
        self.poller.remove(ends[-1][1])
        self.turns(50)
        self.assertEqual(set(self.received), {end for end, _ in ends[:-1]})


class Output:
    """A connection that writes a piece in each of its turns."""

    def __init__(self, case, client, pieces):
        self.sender = ConnectionClient(client)
        self._case, self._pieces = case, pieces

    def flush(self):
        self._case.served.append(self.sender.client)
        self._pieces -= 1
        if self._pieces:
            self._case.write_batch.mark(self)


class OutputTests(SharedCase):
    def test_many_connections_give_a_client_no_more_turns(self):
        for client in ["noisy"] * 20 + ["quiet"]:
            self.write_batch.enqueue(Output(self, client, 3))
        self.reactor.pump([1] * 6)
        self.assertEqual(self.served.count("quiet"), 3)
        self.reactor.pump([1] * 60)
        self.assertEqual(len(self.served), 21 * 3)
