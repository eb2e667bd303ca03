"""The client port over a simulated network: protocols, batching, back-pressure, timeouts and graceful stop."""

import os
from dataclasses import replace
from math import inf
from pathlib import Path
from typing import Any

from twisted.internet.interfaces import IProtocol

from tests.support.protocols.fakes import FakeGrpc, Recorder, Wire
from tests.support.protocols.portcase import PortCase
from tests.support.security.pki import ensure_certificates
from tests.support.security.revocation import revocation_list
from twistedkv.api.http.site import HTTPSite
from twistedkv.config.memoryaccount import MemoryAccount
from twistedkv.protocols.http2.limits import WINDOW_S
from twistedkv.protocols.httpserver import HTTP1Server
from twistedkv.protocols.port import (
    CONNECTION_BYTES,
    PREFACE,
    SILENCE_TIMEOUT_S,
    STOP_TIMEOUT_S,
    TLS_BUFFER_BYTES,
    TLS_BYTES,
    HTTPPort,
)
from twistedkv.protocols.porttimers import KEEPALIVE_TICK_S, TICK_S
from twistedkv.protocols.rpc import CallPeer
from twistedkv.protocols.tls.contexts import TLSConfig
from twistedkv.protocols.tls.layer import ClientContext, HandshakeLimiter, ServerContext, TLSTransport
from twistedkv.protocols.tls.revocation import INTERVAL_S
from twistedkv.scheduling.fairness import MEMBER


class Draining(Recorder):
    """An HTTP/1.1 protocol that can close gracefully."""

    def go_away(self) -> None:
        assert self.transport is not None
        self.transport.write(b"bye")
        self.transport.loseConnection()


class OpeningTests(PortCase):
    def test_preface_means_grpc(self) -> None:
        """A connection that starts with HTTP/2's preface uses gRPC, which receives the preface, too."""
        self.say(self.connect(), PREFACE + b"frames")
        self.assertEqual(self.grpc[0].received, PREFACE + b"frames")
        self.assertEqual(self.client.received, b"<settings>" + PREFACE + b"frames")
        self.assertEqual(self.grpc[0].peer[:4], ("192.0.2.7", 4711, None, False))

    def test_a_second_client_shares_the_member(self) -> None:
        """More connections of the same client do not, whichever protocol they use."""
        contention = self.write_batch.slicer.contention
        self.say(self.connect(), PREFACE)
        self.say(self.connect(), b"GET / HTTP/1.1\r\n\r\n")
        self.assertFalse(contention.is_shared)
        wire = self.connect()
        self.say(wire, PREFACE)
        self.grpc[-1].peer.sender.identify("ann")
        self.say(wire, b"frames")
        self.assertTrue(contention.is_shared)

    def test_members_are_no_clients(self) -> None:
        self.port = HTTPPort(self.reactor, None, self.make_http1, self.write_batch)
        self.say(self.connect(), b"GET / HTTP/1.1\r\n\r\n")
        self.assertEqual(self.write_batch.slicer.contention.last, MEMBER)

    def test_preface_may_be_cut_anywhere(self) -> None:
        """Both protocols are detected even if the first bytes arrive in pieces."""
        for cut in range(1, len(PREFACE) + 2):
            self.say(self.connect(cut=cut), PREFACE + b"frames")
            self.assertEqual(self.grpc[-1].received, PREFACE + b"frames")
            for method in (b"GET ", b"PUT ", b"put ", b"PURGE ", b"PRI ", b"P "):
                self.say(self.connect(cut=cut), method + b"/health HTTP/1.1\r\n\r\n")
                self.assertEqual(self.http1[-1].received, method + b"/health HTTP/1.1\r\n\r\n")

    def test_anything_else_is_answered(self) -> None:
        """An unknown method gets the site's answer. A malformed line or another protocol gets a 400 at once."""
        self.port.http1_factory = HTTP1Server(self.reactor, HTTPSite(None, float), self.write_batch).connection
        for opening, status in (
            (b"put /colour HTTP/1.1\r\nHost: x\r\n\r\n", b"404"),
            (b"\x16\x03\x01\x00\xa5\x01", b"400"),
            (b"PRI * HTTP/2.0\r\n\r\nXX", b"400"),
            (b"SSH-2.0-OpenSSH_9.2\r\n", b"400"),
            (b"GET /\r\n", b"400"),
            (b" GET", b"400"),
            (b"\0", b"400"),
        ):
            for cut in (1, 65536):
                client = Recorder()
                self.say(self.connect(client, cut), opening)
                self.assertEqual(client.received[9:12], status, opening)
        self.assertEqual(self.grpc, [])

    def test_silent_connection_is_closed(self) -> None:
        """A connection without a complete first word within ten seconds is closed; others stay."""
        speaker = Recorder()
        self.say(self.connect(speaker), PREFACE)
        wire = self.connect()
        self.say(wire, b"PR")
        self.reactor.advance(SILENCE_TIMEOUT_S)
        wire.pump()
        self.assertEqual((len(self.client.lost), speaker.lost), (1, []))

    def test_port_wants_no_delay(self) -> None:
        """TCP_NODELAY is set."""
        self.assertEqual(self.connect().server.options, {"nodelay": True})

    def test_lost_before_any_data(self) -> None:
        """A connection that closes immediately leaves nothing behind."""
        wire = self.connect()
        wire.client.abortConnection()
        wire.pump()
        self.assertEqual(self.reactor.getDelayedCalls(), [])


class TLSPortTests(PortCase):
    def setUp(self) -> None:
        super().setUp()
        self.made = ensure_certificates(self.mktemp())
        made = self.made
        config = TLSConfig(str(made.server.certificate), str(made.server.key), str(made.ca.certificate))
        self.context = ServerContext(config, self.reactor)

    def tls_connect(self, *alpn: str, server: IProtocol | None = None) -> Wire:
        wire = self.tls_wire(*alpn, server=server)
        wire.pump()
        return wire

    def tls_wire(self, *alpn: str, server: IProtocol | None = None) -> Wire:
        """A connection whose handshake waits for :meth:`Wire.pump`."""
        pair = self.made.client
        config = TLSConfig(str(pair.certificate), str(pair.key), str(self.made.ca.certificate))
        wrap = ClientContext(config, self.reactor, alpn).wrap_for("localhost")
        client = TLSTransport(self.client, self.reactor, wrap, HandshakeLimiter())
        return Wire(self.reactor, client, server or self.port.build(self.context))

    def tls_say(self, wire: Wire, data: bytes) -> None:
        assert self.client.transport is not None
        self.client.transport.write(data)
        wire.pump()

    def test_client_is_known_by_its_certificate(self) -> None:
        """With TLS, gRPC knows the common name of the client's certificate."""
        self.tls_say(self.tls_connect("h2"), PREFACE)
        peer = self.grpc[0].peer
        self.assertEqual(peer[:6], ("192.0.2.7", 4711, "twistedkv-client", True, "", False))
        self.assertEqual(peer.sender.client, "certificate twistedkv-client")
        self.assertIn(b"twistedkv-client", peer.certificate)
        self.assertEqual(self.client.received, b"<settings>" + PREFACE)

    def test_memory_of_a_connection(self) -> None:
        """A large message enlarges the buffers of TLS until the connection is closed."""
        account = MemoryAccount()
        self.port = HTTPPort(self.reactor, self.make_grpc, self.make_http1, self.write_batch, account=account)
        wire = self.tls_connect("http/1.1")
        self.assertEqual(account.used_bytes(), CONNECTION_BYTES + TLS_BYTES)
        message = bytes(range(256)) * 500
        self.tls_say(wire, message)
        self.assertEqual(self.http1[0].received, message)
        self.assertEqual(account.used_bytes(), CONNECTION_BYTES + TLS_BYTES + TLS_BUFFER_BYTES)
        wire.client.abortConnection()
        wire.pump()
        self.assertEqual(account.used_bytes(), 0)

    def test_few_connections_get_large_buffers(self) -> None:
        """The others carry large messages in small pieces."""
        account = MemoryAccount()
        account.room_bytes = 128 * TLS_BUFFER_BYTES
        self.port = HTTPPort(self.reactor, self.make_grpc, self.make_http1, self.write_batch, account=account)
        message = bytes(range(256)) * 500
        for number in range(4):
            self.client = Recorder()
            wire = self.tls_connect("http/1.1")
            self.tls_say(wire, message)
            self.http1[number].transport.write(message)
            wire.pump()
            self.assertEqual((self.http1[number].received, self.client.received), (message, message))
        self.assertEqual(account.used_bytes(), 4 * (CONNECTION_BYTES + TLS_BYTES) + 2 * TLS_BUFFER_BYTES)

    def test_alpn_is_binding(self) -> None:
        """A client must use the protocol that ALPN selected. h2 is preferred, as in etcd."""
        wire = self.tls_connect("http/1.1", "h2")
        self.tls_say(wire, b"GET / HTTP/1.1\r\n\r\n")
        self.client = Recorder()
        self.tls_say(self.tls_connect("http/1.1"), PREFACE)
        self.assertEqual([each.received for each in self.grpc], [b"GET / HTTP/1.1\r\n\r\n"])
        self.assertEqual([each.received for each in self.http1], [PREFACE])

    def test_without_alpn_the_first_bytes_decide(self) -> None:
        """Without ALPN, the protocol of a TLS client is detected as in plaintext."""
        self.tls_say(self.tls_connect(), PREFACE)
        self.client = Recorder()
        self.tls_say(self.tls_connect(), b"GET / HTTP/1.1\r\n\r\n")
        self.assertEqual((len(self.grpc), len(self.http1)), (1, 1))
        self.assertEqual(self.peers[0].common_name, "twistedkv-client")

    def test_revoked_while_connected(self) -> None:
        """A client is disconnected soon after its certificate was revoked. Others stay."""
        made, others = self.made, ensure_certificates(self.mktemp())
        revoked = Path(self.mktemp())
        revoked.write_bytes(revocation_list(others.client.certificate))
        config = TLSConfig(str(made.server.certificate), str(made.server.key), str(made.ca.certificate))
        config = replace(config, crl_file=str(revoked), allowed_common_names=("twistedkv-client",))
        self.context = ServerContext(config, self.reactor)
        self.port.listen("127.0.0.1", 2379, self.context)
        wire = self.tls_connect("h2")
        self.tls_say(wire, PREFACE)
        waiting = Recorder()  # does not even begin its handshake, and so has no certificate yet
        silent = Wire(self.reactor, waiting, self.port.build(self.context))
        for certificate, ends in ((others.server.certificate, 0), (made.client.certificate, 1)):
            revoked.write_bytes(revocation_list(certificate))
            os.utime(revoked, (ends, ends))  # two changes within one tick of the file system's clock
            self.reactor.advance(INTERVAL_S)
            wire.pump()
            self.assertEqual(len(self.client.lost), ends)
            silent.pump()
            self.assertEqual(waiting.lost, [])
        stopped = self.port.stop()
        silent.pump()
        self.successResultOf(stopped)
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_revoked_during_the_handshake(self) -> None:
        """A handshake that has begun before the certificate was revoked fails, also after other changes."""
        revoked = Path(self.mktemp())
        revoked.write_bytes(revocation_list())
        self.context = ServerContext(replace(self.context.config, crl_file=str(revoked)), self.reactor)
        self.port.listen("127.0.0.1", 2379, self.context)
        wire = self.tls_wire("h2")
        revoked.write_bytes(revocation_list(self.made.server.certificate, self.made.peer.certificate))
        self.reactor.advance(INTERVAL_S)
        revoked.write_bytes(revocation_list(self.made.client.certificate))
        self.reactor.advance(INTERVAL_S)
        wire.pump()
        self.assertEqual((len(self.client.lost), self.grpc), (1, []))

    def test_both_on_one_address(self) -> None:
        """If TLS and plaintext share an address, the first byte decides."""
        listener = self.port.listen("127.0.0.1", 2379, self.context, plaintext=True)
        self.assertEqual(len(self.reactor.tcpServers), 1)
        factory = self.reactor.tcpServers[0][1]

        self.say(Wire(self.reactor, self.client, factory.buildProtocol(None)), b"GET / HTTP/1.1\r\n\r\n")
        self.assertEqual(self.http1[0].received, b"GET / HTTP/1.1\r\n\r\n")
        self.client = Recorder()
        self.tls_say(self.tls_connect("h2", server=factory.buildProtocol(None)), PREFACE)
        self.assertEqual([peer.secure for peer in (self.peers[0], self.grpc[0].peer)], [False, True])

        silent, late = Recorder(), Recorder()
        wire = Wire(self.reactor, silent, factory.buildProtocol(None))
        self.reactor.advance(SILENCE_TIMEOUT_S)
        wire.pump()
        self.assertEqual(len(silent.lost), 1)
        wire = Wire(self.reactor, late, factory.buildProtocol(None))
        stopped = self.port.stop()
        self.assertIsNone(factory.buildProtocol(None))
        self.reactor.advance(STOP_TIMEOUT_S)
        wire.pump()
        self.assertEqual(len(late.lost), 1)
        self.assertTrue(listener)
        self.successResultOf(stopped)
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_stop_lets_a_recent_handshake_finish(self) -> None:
        wire = self.tls_wire("h2")
        stopped = self.port.stop(since_s=self.reactor.seconds())
        wire.pump()
        self.tls_say(wire, PREFACE + b"call")
        self.assertEqual(self.grpc[0].received, PREFACE + b"call")
        self.successResultOf(stopped)

    def test_stop_drops_a_handshake(self) -> None:
        """An unfinished TLS handshake does not delay the stop."""
        silent = Recorder()
        wire = Wire(self.reactor, silent, self.port.build(self.context))
        stopped = self.port.stop()
        wire.pump()
        self.successResultOf(stopped)
        self.assertEqual(self.reactor.getDelayedCalls(), [])


class TurnTests(PortCase):
    def setUp(self) -> None:
        super().setUp()
        self.wire = self.connect()
        self.say(self.wire, PREFACE)
        self.client.received = b""
        self.sends = self.wire.server.sends

    def sent(self) -> int:
        return self.wire.server.sends - self.sends

    def test_replies_of_one_turn_leave_together(self) -> None:
        """Replies inside nested ``with write_batch:`` blocks are sent together at the end."""
        with self.write_batch:
            with self.write_batch:
                self.grpc[0].answer(b"one ")
            self.grpc[0].answer(b"two ")
            self.assertEqual(self.sent(), 0)
        self.assertEqual(self.sent(), 1)
        self.wire.pump()
        self.assertEqual(self.client.received, b"one two ")

    def test_replies_outside_of_a_block(self) -> None:
        """Replies outside of such a block are sent together on the next reactor turn."""
        self.grpc[0].answer(b"one ")
        self.grpc[0].answer(b"two ")
        self.assertEqual((self.sent(), len(self.reactor.getDelayedCalls())), (0, 1))
        self.reactor.advance(0)
        self.assertEqual(self.sent(), 1)

    def test_replies_of_a_failed_block(self) -> None:
        """If the block raises, replies are sent first."""
        with self.assertRaises(KeyError), self.write_batch:
            self.grpc[0].answer(b"one")
            raise KeyError
        self.assertEqual(self.sent(), 1)

    def test_failing_connection_does_not_stop_the_others(self) -> None:
        """If flushing a connection fails, it is closed, and the others are flushed."""
        other = Recorder()
        wire = self.connect(other)
        self.say(wire, PREFACE)
        with self.write_batch:
            self.grpc[0].answer(b"crash-late")
            self.grpc[1].answer(b"fine")
        self.wire.pump()
        wire.pump()
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 1)
        self.assertEqual((len(self.client.lost), other.lost), (1, []))
        self.assertTrue(other.received.endswith(b"fine"))


class GrpcTests(PortCase):
    def open(self) -> tuple[Wire, FakeGrpc]:
        wire = self.connect()
        self.say(wire, PREFACE)
        return wire, self.grpc[-1]

    def break_first_of_two(self, method: str, data: bytes) -> FakeGrpc:
        """Connect twice and send ``data``. Returns the second connection; this method of the first one raises."""
        self.patch(FakeGrpc, "keep_alive", lambda grpc, now_s: grpc.log.append("keep_alive") or now_s + 1)
        self.wires = [self.connect(client) for client in (self.client, Recorder())]
        for wire in self.wires:
            self.say(wire, PREFACE + data)
        self.patch(self.grpc[0], method, lambda now_s: 1 / 0)
        self.grpc[1].log.clear()
        return self.grpc[1]

    def assert_only_first_is_closed(self, after_s: float) -> None:
        self.reactor.advance(after_s)
        for wire in self.wires:
            wire.pump()
        self.assertEqual(len(self.flushLoggedErrors(ZeroDivisionError)), 1)
        self.assertEqual((len(self.client.lost), len(self.port.timers.connections)), (1, 1))

    def test_error_at_a_deadline(self) -> None:
        """If one connection fails when its deadlines are checked, those of the others are still checked."""
        other = self.break_first_of_two("expire", b"hold expired")
        self.assert_only_first_is_closed(TICK_S)
        self.reactor.advance(TICK_S)
        self.assertEqual(len(other.log), 2)

    def test_error_in_a_held_connection(self) -> None:
        """If one connection fails when it is read again, the others are still read again."""
        other = self.break_first_of_two("resume", b"wait")
        self.assert_only_first_is_closed(WINDOW_S)
        self.assertFalse(other.held)

    def test_error_in_a_keepalive_check(self) -> None:
        """If one connection fails in a keepalive check, the checks of the others go on."""
        other = self.break_first_of_two("keep_alive", b"")
        self.assert_only_first_is_closed(KEEPALIVE_TICK_S)
        self.reactor.advance(KEEPALIVE_TICK_S)
        self.assertEqual(other.log, ["keep_alive"] * 2)

    def test_slow_reader(self) -> None:
        """While the client does not read, output stays in the gRPC connection, which limits its size."""
        wire, grpc = self.open()
        wire.server.room = 0
        grpc.answer(b"one ")
        self.reactor.advance(0)
        self.assertEqual(grpc.log[-1], "pause")
        grpc.answer(b"two")
        self.reactor.advance(0)
        self.assertEqual(grpc.take_output(), b"two")
        grpc.answer(b"three")
        wire.server.room = 1 << 40
        wire.pump()
        self.assertEqual(grpc.log[-1], "resume")
        self.assertTrue(self.client.received.endswith(b"one three"))

    def test_control_frame_limit(self) -> None:
        """A client that sends too many control frames is not read until the next window."""
        wire, grpc = self.open()
        grpc.log.append("again")
        self.say(wire, b"wait")
        self.say(wire, b"more")
        self.reactor.advance(WINDOW_S)
        wire.pump()
        self.assertTrue(grpc.received.endswith(b"wait"))
        grpc.log.remove("again")
        self.reactor.advance(WINDOW_S)
        wire.pump()
        self.assertTrue(grpc.received.endswith(b"waitmore"))
        self.assertTrue(self.client.received.endswith(b"donedonemore"))

    def test_lost_while_waiting(self) -> None:
        """A connection that is lost while it waits is removed."""
        wire, grpc = self.open()
        self.say(wire, b"wait")
        wire.server.abortConnection()
        wire.pump()
        self.reactor.advance(WINDOW_S)
        self.assertEqual(grpc.log[-1], "lost")
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_closing_sends_pending_output(self) -> None:
        """When gRPC closes the connection, pending output is sent first."""
        wire, grpc = self.open()
        self.say(wire, b"quit")
        self.assertTrue(self.client.received.endswith(b"quit"))
        self.assertEqual(len(self.client.lost), 1)
        self.assertEqual(grpc.log[-1], "lost")

    def test_closing_does_not_wait_for_a_reader(self) -> None:
        """A closing connection is aborted after a timeout if the client does not read."""
        wire, _ = self.open()
        wire.server.room = 0
        self.say(wire, b"something")
        self.say(wire, b"quit")
        self.assertEqual(self.client.lost, [])
        self.reactor.advance(10)
        wire.pump()
        self.assertEqual(len(self.client.lost), 1)
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_crash_in_a_handler_ends_one_connection(self) -> None:
        """An error in gRPC is logged and closes only its connection."""
        wire, grpc = self.open()
        self.say(wire, b"crash")
        self.assertEqual(len(self.flushLoggedErrors(RuntimeError)), 1)
        self.assertEqual((len(self.client.lost), grpc.log[-1]), (1, "lost"))

    def timers(self) -> list[float]:
        return [call.getTime() for call in self.reactor.getDelayedCalls()]

    def test_call_without_a_deadline(self) -> None:
        """An open call without a deadline, such as a watch, needs no timer."""
        wire, _ = self.open()
        self.say(wire, b"hold")
        self.assertEqual(self.timers(), [])

    def test_one_timer_serves_all_deadlines(self) -> None:
        """One timer waits for the earliest deadline, but at least for ``TICK_S``, and then for the next one."""
        wire, grpc = self.open()
        for deadline_s, timer_s in ((5.0, 5.0), (7.0, 5.0), (2.0, 2.0), (TICK_S / 2, TICK_S)):
            grpc.next_deadline_s = deadline_s
            self.say(wire, b"hold")
            self.assertEqual(self.timers(), [timer_s])
        grpc.next_deadline_s = 2.0
        self.reactor.advance(TICK_S)
        self.assertEqual(self.timers(), [2.0])
        grpc.next_deadline_s = inf
        self.reactor.advance(2.0 - TICK_S)
        self.assertEqual([line for line in grpc.log if "expire" in line], ["expire 0.05", "expire 2.00"])
        self.assertEqual(self.timers(), [])

    def test_deadline_of_a_call_that_was_held_back(self) -> None:
        """A call may begin only when its connection is read again."""
        wire, grpc = self.open()
        self.say(wire, b"wait")
        grpc.next_deadline_s = 9.0
        self.reactor.advance(WINDOW_S)
        self.assertEqual(self.timers(), [9.0])

    def test_deadline_of_closing(self) -> None:
        """A client that is asked to reconnect may never send anything again."""
        wire, grpc = self.open()
        self.say(wire, b"hold")
        grpc.next_deadline_s = -inf
        self.port.replace_protocols(self.port.grpc_factory, self.port.http1_factory)
        self.assertEqual(self.timers(), [TICK_S])

    def test_lost_connection_cancels(self) -> None:
        """gRPC is notified once when the connection is lost."""
        wire, grpc = self.open()
        wire.client.abortConnection()
        wire.pump()
        self.assertEqual(grpc.log.count("lost"), 1)
        self.assertEqual(self.port.timers.connections, {})


class ReplacementTests(PortCase):
    """What the port serves is replaced while it is open."""

    def test_replaced_protocols(self) -> None:
        """Connected clients are asked to connect again. Those that have sent nothing yet get the new protocols."""
        self.http1_kind = Draining
        old = [Recorder(), Recorder()]
        wires = [self.connect(client) for client in old]
        self.say(wires[0], PREFACE)
        self.say(wires[1], b"GET / HTTP/1.1\r\n\r\n")
        silent = self.connect()
        new: list[FakeGrpc] = []

        def make_new(peer: CallPeer) -> Any:
            new.append(FakeGrpc(peer))
            return new[-1]

        self.port.replace_protocols(make_new, self.make_http1)
        for wire in wires:
            wire.pump()
        self.assertEqual(([len(client.lost) for client in old], self.client.lost), ([1, 1], []))
        self.say(silent, PREFACE)
        self.say(self.connect(), PREFACE)
        self.assertEqual((len(self.grpc), len(new)), (1, 2))


class StopTests(PortCase):
    def test_stop_without_connections(self) -> None:
        """Without connections the stop completes at once, even a second time."""
        self.successResultOf(self.port.stop())
        self.successResultOf(self.port.stop())
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_idle_connections_are_closed(self) -> None:
        """Idle gRPC connections and those without data are closed at once."""
        silent = Recorder()
        wires = [self.connect(silent), self.connect()]
        self.say(wires[1], PREFACE)
        stopped = self.port.stop()
        for wire in wires:
            wire.pump()
        self.successResultOf(stopped)
        self.assertEqual((len(silent.lost), len(self.client.lost)), (1, 1))
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_recent_clients_may_send_their_first_call(self) -> None:
        """They are then told to leave, whichever protocol they use. An older connection is closed at once."""
        self.http1_kind = Draining
        older, grpc, http1 = Recorder(), Recorder(), Recorder()
        wires = [self.connect(older)]
        self.reactor.advance(1)
        wires += [self.connect(grpc), self.connect(http1)]
        stopped = self.port.stop(since_s=self.reactor.seconds())
        for wire in wires:
            wire.pump()
        self.assertEqual([len(each.lost) for each in (older, grpc, http1)], [1, 0, 0])
        self.say(wires[1], PREFACE + b"call")
        self.say(wires[2], b"GET / HTTP/1.1\r\n\r\n")
        self.assertEqual((self.grpc[0].received, http1.received), (PREFACE + b"call", b"bye"))
        self.successResultOf(stopped)

    def test_recent_client_that_stays_silent(self) -> None:
        wire = self.connect()
        stopped = self.port.stop(since_s=self.reactor.seconds())
        self.reactor.advance(STOP_TIMEOUT_S)
        wire.pump()
        self.successResultOf(stopped)
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_calls_in_progress_end_first(self) -> None:
        """A connection with an open call stays until the call has ended."""
        wire = self.connect()
        self.say(wire, PREFACE + b"hold")
        stopped, again = self.port.stop(), self.port.stop()
        wire.pump()
        self.assertNoResult(stopped)
        self.grpc[0].answer(b"answer")
        wire.pump()
        self.successResultOf(stopped)
        self.successResultOf(again)
        self.assertTrue(self.client.received.endswith(b"answer"))
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_stop_does_not_wait_for_ever(self) -> None:
        """A call that does not end is aborted after the timeout."""
        wire = self.connect()
        self.say(wire, PREFACE + b"hold")
        stopped = self.port.stop()
        self.reactor.advance(STOP_TIMEOUT_S - 0.1)
        self.assertNoResult(stopped)
        self.reactor.advance(0.1)
        wire.pump()
        self.successResultOf(stopped)
        self.assertEqual(self.reactor.getDelayedCalls(), [])

    def test_http1_closes_gracefully(self) -> None:
        """An HTTP/1.1 connection is asked to close."""
        self.http1_kind = Draining
        wire = self.connect()
        self.say(wire, b"GET / HTTP/1.1\r\n\r\n")
        stopped = self.port.stop()
        wire.pump()
        self.successResultOf(stopped)
        self.assertEqual(self.client.received, b"bye")

    def test_http1_does_not_close(self) -> None:
        """An HTTP/1.1 connection that stays open is aborted after the timeout."""
        wire = self.connect()
        self.say(wire, b"GET / HTTP/1.1\r\n\r\n")
        stopped = self.port.stop(timeout_s=2)
        self.assertNoResult(stopped)
        self.reactor.advance(2)
        wire.pump()
        self.successResultOf(stopped)

    def test_connection_accepted_during_the_stop(self) -> None:
        """A connection without data when the stop begins is closed."""
        busy = Recorder()
        wire = self.connect(busy)
        self.say(wire, PREFACE + b"hold")
        self.port.stop()
        late = self.port.listen("127.0.0.1", 0, None)
        self.assertIsNotNone(late)
        factory = self.reactor.tcpServers[-1][1]
        self.assertIsNone(factory.buildProtocol(None))
