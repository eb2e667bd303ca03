"""The timers that the connections of a port share for pings."""

from math import inf

from tests.support.protocols.fakes import FakeGrpc, Recorder, Wire
from tests.support.protocols.portcase import PortCase
from twistedkv.protocols.port import (
    PREFACE,
)
from twistedkv.protocols.porttimers import ACK_DELAY_S, KEEPALIVE_TICK_S
from twistedkv.protocols.rpc import CallPeer


class KeepaliveTests(PortCase):
    """The keepalive timer that all connections share."""

    def open(self, due_s: float | None) -> tuple[Recorder, FakeGrpc]:
        client, port_factory = Recorder(), self.port.grpc_factory

        def make(peer: CallPeer) -> FakeGrpc:
            grpc = self.make_grpc(peer)
            grpc.due_s = due_s
            return grpc

        self.port.grpc_factory = make
        wire = self.connect(client)
        self.say(wire, PREFACE)
        self.port.grpc_factory = port_factory
        self.addCleanup(wire.pump)
        self.wires.append(wire)
        return client, self.grpc[-1]

    def setUp(self) -> None:
        super().setUp()
        self.wires: list[Wire] = []

    def asked(self, grpc: FakeGrpc) -> list[str]:
        return [line for line in grpc.log if line.startswith("keep_alive")]

    def test_one_timer_serves_all(self) -> None:
        """There is one timer for all connections; all are checked when the first one is due."""
        opened = [self.open(due_s)[1] for due_s in (100.0, 200.0, 300.0)]
        self.assertEqual([call.getTime() for call in self.reactor.getDelayedCalls()], [100.0])
        opened[0].due_s = 250.0
        self.reactor.advance(100)
        self.assertEqual([self.asked(grpc)[1:] for grpc in opened], [["keep_alive 100.00"]] * 3)
        self.assertEqual([call.getTime() for call in self.reactor.getDelayedCalls()], [200.0])

    def test_timer_is_coarse(self) -> None:
        """Connections that are due at almost the same time are checked together."""
        self.open(0.001)
        self.assertEqual([call.getTime() for call in self.reactor.getDelayedCalls()], [KEEPALIVE_TICK_S])

    def test_without_keepalive_there_is_no_timer(self) -> None:
        """Without keepalive there is no timer."""
        self.open(inf)
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_timer_ends_with_the_connections(self) -> None:
        """Without connections the timer is not set again."""
        self.open(10.0)
        self.wires[0].client.abortConnection()
        self.wires[0].pump()
        self.reactor.advance(10)
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_dead_client_is_cut_off(self) -> None:
        """A client that does not answer a ping is disconnected at once; others stay."""
        dead, grpc = self.open(10.0)
        living, other = self.open(10.0)
        self.wires[0].server.room = 0
        with self.write_batch:
            grpc.answer(b"never read")
        grpc.due_s, other.due_s = None, 20.0
        self.reactor.advance(10)
        for wire in self.wires:
            wire.pump()
        self.assertEqual((len(dead.lost), living.lost), (1, []))
        self.assertEqual(grpc.log[-1], "lost")
        self.assertEqual(list(self.port.timers.connections), [self.wires[1].server.protocol._inner])

    def test_stop_leaves_no_timer(self) -> None:
        """Stopping the port cancels the timer."""
        self.open(10.0)
        stopped = self.port.stop()
        self.wires[0].pump()
        self.successResultOf(stopped)
        self.assertEqual(self.reactor.getDelayedCalls(), [])


class OwedAckTests(PortCase):
    def test_answer_without_other_output(self) -> None:
        """Every ping is answered in the end, with one timer for all connections."""
        clients = [Recorder(), Recorder()]
        wires = [self.connect(client) for client in clients]
        for wire in wires:
            self.say(wire, PREFACE)
        for count in (1, 2):
            for wire in wires:
                self.say(wire, b"ping")
            self.assertEqual(len(self.reactor.getDelayedCalls()), 1)
            self.reactor.advance(ACK_DELAY_S)
            for wire in wires:
                wire.pump()
            self.assertEqual([client.received.count(b"<ack>") for client in clients], [count, count])
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_stop_leaves_no_timer(self) -> None:
        wire = self.connect()
        self.say(wire, PREFACE + b"ping")
        stopped = self.port.stop()
        wire.pump()
        self.successResultOf(stopped)
        self.assertEqual(self.reactor.getDelayedCalls(), [])
