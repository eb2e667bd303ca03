"""The order and the limits of handshakes, on a clock where each turn takes a second and has one step."""

import contextlib
import socket
import ssl
import sys
from types import SimpleNamespace

from twisted.internet.task import Clock
from twisted.trial.unittest import SkipTest, SynchronousTestCase

from tests.support.protocols.fakes import FakeSocket
from tests.support.protocols.portcase import PortCase
from tests.support.security.pki import ensure_certificates
from tests.unit.protocols.tls.configs import client_config, server_config
from twistedkv.protocols.port import HTTPPort
from twistedkv.protocols.sockets.writebatch import WriteBatch
from twistedkv.protocols.tls import handshakes
from twistedkv.protocols.tls.contexts import client_context
from twistedkv.protocols.tls.handshakes import HandshakeLimiter
from twistedkv.protocols.tls.layer import HANDSHAKE_TIMEOUT_S, ServerContext
from twistedkv.scheduling.fairness import ConnectionClient
from twistedkv.scheduling.turns import Slicer


class RecordedHandshake:
    def __init__(self, case, name):
        self.sender = ConnectionClient(name[0])
        self.continue_handshake = lambda: case.steps.append(name)
        self.abort_handshake = lambda reason: case.aborted.append(name)


class HandshakeOrderTests(SynchronousTestCase):
    """The first letter of a handshake's name is its address."""

    def setUp(self):
        self.clock, self.steps, self.aborted = Clock(), [], []
        self.limiter = HandshakeLimiter(6, Slicer(self.clock, budget_s=0, pause_s=1))

    def connect(self, *names):
        connected = [RecordedHandshake(self, name) for name in names]
        for each in connected:
            self.limiter.enter(each)
        return connected

    def begin(self, *names):
        connected = self.connect(*names)
        for each in connected:
            self.limiter.received(each, 500)
        return connected

    def test_begun_handshakes_go_first_and_closed_ones_are_skipped(self):
        first, _, closed, _ = self.begin("a1", "a2", "a3", "a4")
        self.limiter.received(first, 500)
        self.limiter.leave(closed)
        self.assertEqual(len(self.limiter.queued), 3)
        self.clock.pump([1] * 6)
        self.assertEqual(self.steps, ["a1", "a1", "a2", "a4"])
        self.assertEqual((self.limiter.queued, self.clock.getDelayedCalls()), (set(), []))

    def test_addresses_take_turns(self):
        self.begin("a1", "a2", "a3", "b1")
        self.clock.advance(1)
        self.assertEqual(self.steps, ["a1", "b1"])

    def test_each_turn_has_a_budget(self):
        """A step takes a second, and other work may take five."""
        slicer = Slicer(self.clock, budget_s=5, pause_s=1, timer=lambda: len(self.steps))
        self.limiter = HandshakeLimiter.for_clients(slicer, 1024, int)
        self.begin(*"abcdefgh")
        for count in (2, 4, 6):
            self.assertEqual(len(self.steps), count)
            self.successResultOf(slicer.run(iter(())))
            self.clock.advance(1)

    def test_at_the_limit_the_longest_silence_ends(self):
        oldest, *_ = self.connect("a1", "a2", "a3", "a4", "a5", "a6")
        self.limiter.received(oldest, 500)
        self.connect("a7", "a8")
        self.assertEqual((self.aborted, len(self.limiter)), (["a2", "a3"], 6))

    def test_a_full_queue_refuses_new_connections(self):
        self.begin("a1", "a2", "a3", "a4", "a5", "a6")
        self.connect("a7")
        self.assertEqual((self.aborted, len(self.limiter)), (["a7"], 6))

    def test_silent_connections_leave_descriptors_for_others(self):
        for connected, silent in ((0, 2000), (5500, 1500), (6500, 1024)):
            self.limiter = HandshakeLimiter.for_clients(
                Slicer(self.clock), 8000, lambda n=connected: n + len(self.limiter)
            )
            self.connect(*"a" * 3000)
            self.assertEqual(len(self.limiter), silent)

    def test_handshakes_that_may_need_much_memory_have_a_lower_limit(self):
        self.limiter.max_begun = 2
        self.begin("a1", "a2", "a3", "a4")
        self.clock.pump([1, 1])
        self.assertEqual(self.aborted, ["a1"])
        self.limiter.received(*self.connect("a5"), 60_000)
        self.assertEqual(self.aborted, ["a1", "a2"])

    def test_the_log_has_a_few_lines_for_each_reason(self):
        may_log = self.limiter.may_log
        self.assertEqual(sum(may_log("expired", 0) for _ in range(100)), handshakes.LINES_PER_REASON)
        self.assertTrue(may_log("revoked", 0))
        self.assertEqual(sum(may_log(f"name {number}", 0) for number in range(100)), 11)
        self.assertTrue(may_log("expired", handshakes.LOG_INTERVAL_S))


class SteppedClient:
    """A TLS client that only acts when the test says so."""

    def __init__(self, case, port):
        self._incoming, self._outgoing = ssl.MemoryBIO(), ssl.MemoryBIO()
        self._tls = case.client_tls.wrap_bio(self._incoming, self._outgoing, server_hostname="localhost")
        self.server = FakeSocket(case.reactor, port.build(case.server_tls))
        self.server.connect()

    def step(self, request=b""):
        self._incoming.write(self.server.wire)
        self.server.wire.clear()
        with contextlib.suppress(ssl.SSLWantReadError):
            self._tls.do_handshake()
        if request:
            self._tls.write(request)
        self.server.protocol.dataReceived(self._outgoing.read())


class QueuedHandshakeTests(PortCase):
    def setUp(self):
        super().setUp()
        files = ensure_certificates(self.mktemp())
        self.server_tls = ServerContext(server_config(files), self.reactor)
        self.client_tls = client_context(client_config(files), ("http/1.1",))
        self.write_batch = WriteBatch(self.reactor, Slicer(self.reactor, budget_s=0, pause_s=1))
        self.port = HTTPPort(self.reactor, self.make_grpc, self.make_http1, self.write_batch)

    def begin(self, port=None):
        client = SteppedClient(self, port or self.port)
        client.step()
        return client

    def give_socket(self, client):
        """Returns the other end of a socket, at which the server looks without reading it."""
        client.server.socket, other = socket.socketpair()
        self.addCleanup(client.server.socket.close)
        self.addCleanup(other.close)
        return other

    def test_connected_clients_and_peers_do_not_wait(self):
        connected = self.begin()
        connected.step()
        self.reactor.advance(1)
        waiting = self.begin()
        connected.step(b"request")
        self.begin(HTTPPort(self.reactor, None, self.make_http1, self.write_batch)).step(b"heartbeat")
        self.assertEqual([each.received for each in self.http1], [b"request", b"heartbeat"])
        self.assertEqual(waiting.server.wire, b"")
        self.assertNotIn(waiting.server, self.reactor.getReaders())

    def test_the_time_in_the_queue_does_not_count(self):
        _, slow, silent = self.begin(), self.begin(), self.begin()
        self.reactor.pump([60, 1, HANDSHAKE_TIMEOUT_S - 2])
        slow.step(b"request")
        self.reactor.advance(1)
        self.assertEqual((self.http1[0].received, silent.server.connected), (b"request", True))
        self.assertIn(slow.server, self.reactor.getReaders())
        self.reactor.advance(1)
        self.assertEqual((silent.server.connected, self.port.handshakes.failures), (False, 2))

    def test_the_time_of_unread_data_does_not_count(self):
        """This applies in the handshake, and to the first request."""
        client = self.begin()
        self.give_socket(client).send(b"x")
        for request in (b"", b"request"):
            self.reactor.pump([60, 1])
            client.step(request)
        self.assertEqual(self.http1[0].received, b"request")

    def test_single_bytes_do_not_extend_the_timeout(self):
        """This holds even if the next byte is always waiting."""
        client = SteppedClient(self, self.port)
        self.give_socket(client).send(b"x")
        for byte in b"\x16\x03\x01\x02".ljust(handshakes.MAX_STEPS, b"\0"):
            self.assertTrue(client.server.connected)
            client.server.protocol.dataReceived(bytes([byte]))
            self.reactor.pump([1, 1])
        self.assertFalse(client.server.connected)

    def test_a_client_that_has_gone_gets_no_signature(self):
        """But one that closes its side after its request is served."""
        if sys.platform != "linux":
            raise SkipTest("needs POLLRDHUP")
        served, gone = self.begin(), self.begin()
        served.step(b"request")
        for client in (served, gone):
            self.give_socket(client).shutdown(socket.SHUT_WR)
        self.reactor.pump([1, 1])
        self.assertEqual((self.http1[0].received, gone.server.wire, gone.server.connected), (b"request", b"", False))

    def test_a_port_that_also_has_plaintext_waits_for_unread_data(self):
        self.port.listen("127.0.0.1", 1, self.server_tls, plaintext=True)
        client = SimpleNamespace(server=FakeSocket(self.reactor, self.reactor.tcpServers[0][1].buildProtocol(None)))
        client.server.connect()
        self.give_socket(client).send(b"x")
        self.reactor.advance(60)
        self.assertTrue(client.server.connected)

    def test_a_stop_empties_the_queue(self):
        self.begin(), self.begin()
        stopped = self.port.stop()
        self.reactor.advance(0)
        self.successResultOf(stopped)
        self.assertEqual((len(self.port.handshakes), self.reactor.getDelayedCalls()), (0, []))
