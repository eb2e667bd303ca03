"""Keepalive of the gRPC server with a fake clock; comments give the behaviour of etcd 3.5.1."""

from itertools import pairwise
from math import inf

from hypothesis import given
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.grpcpeers import LATER, PUT, WATCH, H2Client, framed, put_bytes
from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.frames import ErrorCode, ProtocolError
from twistedkv.protocols.http2.keepalive import (
    IDLE_MIN_TIME_S,
    MAX_STRIKES,
    NO_MIN_TIME_S,
    KeepaliveSettings,
    PingLimiter,
)

PING = frames.ping(b"12345678")
ACK = frames.ping(b"12345678", ack=True)
KEEPALIVE_PING = frames.ping(bytes(8))


class PingLimitTests(SynchronousTestCase):
    """Counting pings."""

    @given(st.lists(st.tuples(st.sampled_from([0.0, 4.5, 5.0, 6.0, 7199.0, 7200.0]), st.booleans(), st.booleans())))
    def test_three_soon_pings_in_a_row(self, pings: list[tuple[float, bool, bool]]) -> None:
        """The third ping that comes too early without a response in between is one too many."""
        police = PingLimiter(5.0)
        now_s, progress, soon = 100.0, 0, 0
        for number, (gap_s, answered, idle) in enumerate(pings):
            now_s += gap_s
            progress += answered
            if answered:
                soon = 0
            elif number and gap_s < (IDLE_MIN_TIME_S if idle else 5.0):
                soon += 1
            if soon > MAX_STRIKES:
                with self.assertRaises(ProtocolError):
                    police.count(now_s, progress, idle)
                return
            police.count(now_s, progress, idle)

    def test_least_time_of_zero(self) -> None:
        """A minimum time of 0 means grpc-go's default of five minutes (etcd closed at the fourth ping, 5.5 s apart)."""
        for gap_s, thrown_out in ((NO_MIN_TIME_S, False), (NO_MIN_TIME_S - 0.1, True)):
            police = PingLimiter(0.0)
            for number in range(3):
                police.count(gap_s * number, 0, False)
            if thrown_out:
                with self.assertRaises(ProtocolError):
                    police.count(gap_s * 3, 0, False)
            else:
                police.count(gap_s * 3, 0, False)


class PolicedTests(SynchronousTestCase):
    """A client's pings on a connection."""

    def ping(self, client: H2Client, gap_s: float = 0.0) -> None:
        client.now_s += gap_s
        client.h2.ping(b"12345678")
        client.pump()

    def pings(self, client: H2Client, count: int, gap_s: float = 0.0) -> None:
        for _ in range(count):
            self.ping(client, gap_s)

    def test_fourth_ping_without_a_stream(self) -> None:
        """Without streams the fourth ping within two hours gives GOAWAY, as in etcd."""
        client = H2Client()
        self.pings(client, 3, gap_s=2000.0)
        self.assertFalse(client.server.closing)
        client.server.receive(PING, client.now_s)
        self.assertEqual(
            client.server.take_output(), ACK + frames.goaway(0, ErrorCode.ENHANCE_YOUR_CALM, b"too_many_pings")
        )
        self.assertTrue(client.server.closing)

    def test_fourth_ping_with_a_stream(self) -> None:
        """With an open stream, the fourth ping below the minimum time gives GOAWAY and cancels the stream."""
        client = H2Client(keepalive=KeepaliveSettings(min_time_s=1.0))
        client.open(WATCH)
        client.pump()
        self.pings(client, 20, gap_s=1.0)
        self.assertFalse(client.server.closing)
        self.pings(client, 3, gap_s=0.9)
        assert client.goaway is not None
        self.assertEqual(client.goaway.additional_data, b"too_many_pings")
        self.assertEqual(client.goaway.last_stream_id, 1)
        self.assertEqual(client.service.cancelled, client.service.calls)

    def test_responses_reset_the_count(self) -> None:
        """Three pings for each response are always allowed, as in etcd."""
        for answered in (put_bytes(), put_bytes(key=b"")):  # by a message, and by trailers alone
            client = H2Client()
            for _ in range(20):
                client.request(PUT, answered)
                self.pings(client, 3)
            self.assertFalse(client.server.closing)
            self.pings(client, 1)
            self.assertTrue(client.server.closing)

    def test_responses_with_window_updates(self) -> None:
        """Data counts as a response even after a WINDOW_UPDATE of the same size."""
        client = H2Client()
        client.open(WATCH)
        client.pump()
        (call,) = client.service.calls
        for _ in range(20):
            call.send(b"event")
            size = len(framed(b"event"))
            client.server.take_output()
            client.server.receive(frames.window_update(0, size) + frames.window_update(1, size) + PING, client.now_s)
            self.assertIn(ACK, client.server.take_output())
        self.assertFalse(client.server.closing)

    def test_client_frames_do_not_reset_the_count(self) -> None:
        """Frames from the client, and their acknowledgements, do not count as responses."""
        client = H2Client()
        client.open(WATCH)
        client.pump()
        for _ in range(4):
            client.raw(frames.window_update(0, 1000) + frames.settings([]) + PING)
        self.assertTrue(client.server.closing)

    def test_bandwidth_pings_never_count(self) -> None:
        """The bandwidth estimation of grpc-go and grpc-core is allowed."""
        client = H2Client()
        client.auto_ack = False
        client.open(LATER)
        stream_id = client.open(WATCH)
        client.pump()
        call = client.service.calls[-1]
        under_way = False
        for number in range(200):
            call.send(bytes(number % 7))
            output = client.server.take_output()
            if ACK in output:
                under_way = False
            after_ack = output.rpartition(ACK)[2]
            sent = frames.window_update(0, 100) + frames.window_update(stream_id, 100)
            if after_ack and not under_way:
                under_way = True
                sent += PING
            client.server.receive(sent, client.now_s)
            if number % 3 == 0:  # more data crosses the ping
                call.send(b"x")
            self.assertFalse(client.server.closing)

    def test_acks_do_not_count(self) -> None:
        """Answers to our own pings do not count."""
        client = H2Client()
        for _ in range(10):
            client.raw(ACK)
        self.assertFalse(client.server.closing)

    def test_unpoliced(self) -> None:
        """Without enforcement any number of pings is answered."""
        client = H2Client(keepalive=KeepaliveSettings(policed=False))
        self.pings(client, 100)
        self.assertFalse(client.server.closing)


class SilenceTests(SynchronousTestCase):
    """Silent clients."""

    def setUp(self) -> None:
        self.client = H2Client(keepalive=KeepaliveSettings(interval_s=60.0, timeout_s=20.0))
        self.server = self.client.server
        self.start_s = self.client.now_s

    def test_silent_client_is_pinged_and_given_up(self) -> None:
        """A silent client gets one ping after the interval, and is given up after the timeout."""
        start_s = self.start_s
        self.assertEqual(self.server.keep_alive(start_s + 59.9), start_s + 60)
        self.assertEqual(self.server.take_output(), b"")
        announced = self.client.announced
        self.assertEqual(self.server.keep_alive(start_s + 61), start_s + 81)
        self.assertEqual(self.client.announced, announced + 1)
        self.assertEqual(self.server.take_output(), KEEPALIVE_PING)
        self.assertEqual(self.server.keep_alive(start_s + 80.9), start_s + 81)
        self.assertEqual(self.server.take_output(), b"")
        self.assertIsNone(self.server.keep_alive(start_s + 81))

    def test_any_data_restarts_the_interval(self) -> None:
        """Any received data, even part of a frame, restarts the interval."""
        for sign in (frames.ping(bytes(8), ack=True), frames.window_update(0, 1), b"\0"):
            start_s = self.client.now_s
            self.assertEqual(self.server.keep_alive(start_s + 60), start_s + 80)
            self.assertEqual(self.server.take_output(), KEEPALIVE_PING)
            self.client.now_s = start_s + 79
            self.server.receive(sign, self.client.now_s)
            self.assertEqual(self.server.keep_alive(start_s + 80), start_s + 139)
            self.assertEqual(self.server.take_output(), b"")

    def test_busy_client_is_not_pinged(self) -> None:
        """A client that sends something within each interval is never pinged."""
        for at_s in range(0, 600, 59):
            self.server.receive(frames.window_update(0, 1), self.start_s + at_s)
            self.server.keep_alive(self.start_s + at_s + 58)
        self.assertEqual(self.server.take_output(), b"")

    def test_our_pings_are_no_strikes(self) -> None:
        """A client that only answers our pings is not disconnected."""
        client = H2Client(keepalive=KeepaliveSettings(interval_s=1.0, timeout_s=1.0))
        for _ in range(50):
            client.now_s += 1.0
            self.assertEqual(client.server.keep_alive(client.now_s), client.now_s + 1.0)
            client.pump()
        self.assertFalse(client.server.closing)

    def test_zero_switches_it_off(self) -> None:
        """An interval or timeout of 0 disables our pings."""
        for off in (KeepaliveSettings(interval_s=0.0), KeepaliveSettings(timeout_s=0.0)):
            client = H2Client(keepalive=off)
            self.assertEqual(client.server.keep_alive(client.now_s + 1e9), inf)
            self.assertEqual(client.server.take_output(), b"")

    def test_closing_connections(self) -> None:
        """A closing or lost connection is not pinged."""
        self.server.lost()
        self.assertEqual(self.server.keep_alive(self.start_s + 1e9), inf)

    @given(st.lists(st.floats(0.0, 100.0), max_size=30))
    def test_called_when_due(self, gaps_s: list[float]) -> None:
        """Calling it at the returned times gives up a client after interval plus timeout."""
        client = H2Client(keepalive=KeepaliveSettings(interval_s=60.0, timeout_s=20.0))
        heard = [client.now_s]
        for gap_s in gaps_s:
            heard.append(heard[-1] + gap_s)
        due_s = client.server.keep_alive(client.now_s)
        for before_s, at_s in pairwise(heard):
            while due_s is not None and due_s < at_s:
                due_s = client.server.keep_alive(due_s)
            if due_s is None:
                self.assertGreaterEqual(at_s - before_s, 80.0)
                return
            client.server.receive(frames.window_update(0, 1), at_s)
        self.assertLess(max((after - before for before, after in pairwise(heard)), default=0.0), 80.001)


class BandwidthPingTests(SynchronousTestCase):
    """The ping that grpc-go sends after it has received data."""

    PAYLOAD = bytes((2, 4, 16, 16, 9, 14, 7, 7))
    PING = frames.ping(PAYLOAD)
    ACK = frames.ping(PAYLOAD, ack=True)

    def setUp(self) -> None:
        self.client = H2Client()
        self.client.send(LATER, b"x")
        self.client.pump()
        self.server = self.client.server
        self.server.receive(self.PING, self.client.now_s)

    def test_answer_follows_the_next_response(self) -> None:
        self.assertEqual(self.server.take_output(), b"")
        self.client.service.calls[0].reply(b"response")
        output = self.server.take_output()
        self.assertIn(b"response", output)
        self.assertTrue(output.endswith(self.ACK))
        self.server.send_owed_ack()
        self.assertEqual(self.server.take_output(), b"")

    def test_answer_without_a_response(self) -> None:
        self.server.take_output()
        announced = self.client.announced
        self.server.send_owed_ack()
        self.assertEqual(self.client.announced, announced + 1)
        self.assertEqual(self.server.take_output(), self.ACK)

    def test_each_ping_is_answered(self) -> None:
        self.server.receive(self.PING, self.client.now_s)
        self.assertEqual(self.server.take_output(), self.ACK * 2)

    def test_too_many_are_refused(self) -> None:
        self.server.receive(self.PING * (MAX_STRIKES + 1), self.client.now_s)
        self.assertTrue(self.server.take_output().endswith(b"too_many_pings"))
