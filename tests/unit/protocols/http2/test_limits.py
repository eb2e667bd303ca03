"""Each limit of a connection is exceeded once, with the ``h2`` library as client."""

from collections.abc import Callable
from functools import partial

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.grpcpeers import (
    LATER,
    PUT,
    WATCH,
    H2Client,
    framed,
    put_bytes,
)
from twistedkv.errors import Code, TooManyRequestsError
from twistedkv.protocols.grpc.connection import LARGE_RESPONSES
from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.frames import ErrorCode
from twistedkv.protocols.http2.keepalive import KeepaliveSettings
from twistedkv.protocols.http2.limits import MAX_WAITS, SILENT_POINTS, WINDOW_S, HTTP2Limits


class LimitTests(SynchronousTestCase):
    """Exceeding a limit delays the client, refuses a call or closes the connection; reaching it does not."""

    def check_calm(self, client: H2Client) -> None:
        """Check that the connection is closing with ENHANCE_YOUR_CALM, without open calls."""
        assert client.goaway is not None
        self.assertEqual(client.goaway.error_code, ErrorCode.ENHANCE_YOUR_CALM)
        self.assertTrue(client.server.closing)
        self.assertTrue(client.server.idle)
        self.assertEqual([call for call in client.service.calls if not call.done], [])

    def test_concurrent_streams(self) -> None:
        """Streams above the limit are refused, until another one has ended."""
        client = H2Client(HTTP2Limits(concurrent_streams=2))
        client.h2.remote_settings.update({3: 1000})
        client.h2.remote_settings.acknowledge()
        ids = [client.send(LATER, b"") for _ in range(3)]
        client.pump()
        self.assertEqual(client.answers[ids[2]].reset, ErrorCode.REFUSED_STREAM)
        client.service.calls[0].reply(b"")
        self.assertEqual(client.request(PUT, put_bytes()).status, (0, ""))

    def check_held(self, client: H2Client, control_frame: Callable[[], bytes], count: int) -> None:
        """About ``count`` control frames are handled at once, and the next ones wait for the next window."""
        done = 0
        while not client.server.held and done < 2 * count:
            client.server.receive(control_frame(), client.now_s)
            done += 1
        self.assertIn(done, range(count - 1, count + 3))
        client.server.take_output()
        client.server.receive(control_frame(), client.now_s)
        self.assertEqual(client.server.take_output(), b"")
        client.now_s += 2 * WINDOW_S
        client.server.resume(client.now_s)
        self.assertFalse(client.server.held or client.server.closing)

    def test_control_frames(self) -> None:
        """PING, SETTINGS, PRIORITY, short DATA and unknown frames share a limit."""
        floods = [
            frames.ping(bytes(8)),
            frames.settings([]),
            frames.frame(frames.PRIORITY, 0, 1, bytes(5)),
            frames.frame(0x77, 0, 0, b"?"),
            frames.frame(frames.DATA, 0, 1),
        ]
        for flood in floods:
            client = H2Client(HTTP2Limits(control_frame_points=20), keepalive=KeepaliveSettings(policed=False))
            client.open(WATCH)
            client.pump()
            self.check_held(client, partial(bytes, flood), 20)

    def test_control_frames_without_end(self) -> None:
        """A client that keeps sending too many control frames is disconnected in the end."""
        client = H2Client(HTTP2Limits(control_frame_points=200), keepalive=KeepaliveSettings(policed=False))
        client.server.receive(frames.ping(bytes(8)) * 200 * (MAX_WAITS + 2), client.now_s)
        for _ in range(MAX_WAITS):
            client.now_s += WINDOW_S
            client.server.resume(client.now_s)
            self.assertFalse(client.server.closing)
        client.now_s += WINDOW_S
        client.server.resume(client.now_s)
        client.take(client.server.take_output())
        self.check_calm(client)

    def test_requests_are_not_limited(self) -> None:
        """Any number of complete requests is served, also if they come in pieces."""
        client = H2Client(HTTP2Limits(control_frame_points=20))
        for _ in range(100):
            client.send_body(client.open(PUT), framed(put_bytes()), end_stream=True)
            client.pump()
        self.assertFalse(client.server.held)

    def test_rapid_reset(self) -> None:
        """A client that opens streams and resets them has to wait (CVE-2023-44487)."""
        client = H2Client(HTTP2Limits(control_frame_points=200))

        def control_frame() -> bytes:
            client.h2.reset_stream(client.send(LATER, b""))
            return client.h2.data_to_send()

        self.check_held(client, control_frame, 10)

    def test_made_you_reset(self) -> None:
        """The same for streams that we reset after the client's errors (CVE-2025-8671)."""
        client = H2Client(HTTP2Limits(control_frame_points=200))

        def control_frame() -> bytes:
            stream_id = client.send(LATER, b"")
            return client.h2.data_to_send() + frames.window_update(stream_id, 0)

        self.check_held(client, control_frame, 10)

    def test_streams_without_end(self) -> None:
        """The same for streams that stay silent, once very many are open."""
        client = H2Client(HTTP2Limits(control_frame_points=10 * SILENT_POINTS, free_streams=0))

        def control_frame() -> bytes:
            client.open(WATCH)
            return client.h2.data_to_send()

        self.check_held(client, control_frame, 10)

    def test_opening_streams_is_not_limited(self) -> None:
        """Any number of streams that send something is served, and so are silent ones up to the limit."""
        client = H2Client(HTTP2Limits(control_frame_points=20, free_streams=100))
        for stream_id in [client.open(WATCH) for _ in range(100)]:
            client.send_body(stream_id, framed(b"create"))
        for _ in range(100):
            client.send_body(client.open(WATCH), framed(b"create"))
        client.pump()
        self.assertEqual([answer.messages for answer in client.answers.values()], 200 * [[b"echo create"]])

    def test_a_late_start_with_the_whole_request(self) -> None:
        """A stream whose handler waits for data is not taken for a unary call."""
        client = H2Client(HTTP2Limits(free_streams=0))
        self.assertEqual(client.request(WATCH, b"create").messages, [b"echo create"])

    def test_cancelling_calls_is_ordinary(self) -> None:
        """It costs no more than a ping if the reset arrives after the request."""
        client = H2Client(HTTP2Limits(control_frame_points=200))
        streams = [client.send(LATER, b"") for _ in range(190)]
        client.pump()
        for stream_id in streams:
            client.h2.reset_stream(stream_id)
        client.pump()
        self.assertEqual(len(client.service.cancelled), 190)

    def test_a_client_that_gets_responses_is_only_slowed_down(self) -> None:
        client = H2Client(HTTP2Limits(control_frame_points=200))
        answered = []
        for _ in range(20 * MAX_WAITS):
            client.h2.reset_stream(client.send(LATER, b""))
            answered.append(client.send(PUT, put_bytes()))
        client.pump()
        while client.server.held and not client.server.closing:
            client.now_s += WINDOW_S
            client.server.resume(client.now_s)
        client.pump()
        self.assertGreater(client.now_s, 100 + MAX_WAITS * WINDOW_S)
        self.assertEqual({client.answers[stream_id].status for stream_id in answered}, {(0, "")})

    def test_header_list(self) -> None:
        """Header blocks that are too large, either encoded or decoded, are refused."""
        client = H2Client(HTTP2Limits(header_list_bytes=1000))
        client.open(PUT, token="x" * 500)
        client.pump()
        self.assertFalse(client.server.closing)
        client.open(PUT, token="x" * 1000)
        client.pump()
        self.check_calm(client)

    def test_continuation_flood(self) -> None:
        """Too many CONTINUATION frames, even if they are empty (CVE-2024-27316)."""
        client = H2Client(HTTP2Limits(continuation_frames=5))
        client.raw(frames.frame(frames.HEADERS, 0, 1) + frames.frame(frames.CONTINUATION, 0, 1) * 5)
        self.assertFalse(client.server.closing)
        client.raw(frames.frame(frames.CONTINUATION, 0, 1))
        self.check_calm(client)

    def test_unread_responses(self) -> None:
        """New calls are refused while too many responses are unread. A few may have any size, and none is dropped."""
        client = H2Client(HTTP2Limits(unsent_bytes=100_000))
        client.auto_ack = False
        streams = [client.send(LATER, b"") for _ in range(30)]
        client.pump()
        calls = client.service.calls[:]
        for call in calls[:LARGE_RESPONSES]:
            call.reply(bytes(200_000))
        client.send(LATER, b"")
        client.pump()
        self.assertEqual(len(client.service.calls), 31)
        for call in calls:
            call.reply(bytes(200_000))
        self.assertEqual(client.request(PUT, put_bytes()).status[0], Code.RESOURCE_EXHAUSTED)
        client.auto_ack = True
        for stream_id in streams:
            client.h2.acknowledge_received_data(len(client.answers[stream_id].body), stream_id)
        client.pump()
        self.assertEqual({client.answers[each].status for each in streams}, {(0, "")})
        self.assertEqual(client.request(PUT, put_bytes()).status, (0, ""))

    def test_unread_acks(self) -> None:
        """A client that does not read may not cause unlimited output outside of flow control."""
        client = H2Client(HTTP2Limits(unsent_bytes=1000), keepalive=KeepaliveSettings(policed=False))
        client.server.pause_output()
        for _ in range(100):
            client.server.receive(frames.ping(bytes(8)), client.now_s)
        self.assertTrue(client.server.closing)

    def check_fourth_is_refused(self, body: bytes) -> None:
        client = H2Client(HTTP2Limits(held_bytes=50_000))
        for _ in range(4):
            client.send_body(stream_id := client.open(PUT), body)
            client.pump()
        self.assertEqual(client.answers[stream_id].status[1], TooManyRequestsError.text)
        self.assertEqual((len(client.server.streams), client.server.closing), (3, False))
        self.assertApproximates(client.server.held_bytes, 45_000, 100)

    def test_incomplete_requests(self) -> None:
        """Incomplete requests and data for paused calls are limited across all streams."""
        self.check_fourth_is_refused(framed(bytes(20_000))[:15_000])

    def test_complete_messages_of_incomplete_requests(self) -> None:
        """A message counts until its request has ended."""
        self.check_fourth_is_refused(framed(bytes(15_000)))

    def test_consumed_requests(self) -> None:
        """Consumed requests do not count towards the limit."""
        client = H2Client(HTTP2Limits(held_bytes=50_000))
        for _ in range(4):
            self.assertEqual(client.request(PUT, put_bytes(value=bytes(40_000))).status, (0, ""))
        stream_id = client.open(WATCH)
        for _ in range(4):
            client.send_body(stream_id, framed(bytes(40_000)))
            client.pump()
        self.assertFalse(client.server.closing)
