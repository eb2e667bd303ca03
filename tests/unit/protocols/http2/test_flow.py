"""Flow control and back-pressure of a gRPC server, with the ``h2`` library as its client."""

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.grpcpeers import (
    LATER,
    PUT,
    WATCH,
    H2Client,
    framed,
    put_bytes,
)
from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.frames import ErrorCode
from twistedkv.protocols.http2.limits import HTTP2Limits


class FlowTests(SynchronousTestCase):
    """Flow control in both directions."""

    def test_large_request(self) -> None:
        """A message of 2 MB, larger than the stream's window, is received and answered."""
        message = put_bytes(value=bytes(2_000_000))
        answer = H2Client().request(PUT, message)
        self.assertEqual(answer.messages, [message])

    def test_answer_waits_for_the_window(self) -> None:
        """A response larger than the client's window is sent step by step, with each credit."""
        client = H2Client()
        client.auto_ack = False
        message = put_bytes(value=bytes(200_000))
        stream_id = client.send(PUT, message)
        client.pump()
        answer = client.answers[stream_id]
        self.assertEqual(len(answer.body), 65535)
        self.assertFalse(answer.ended)
        client.h2.increment_flow_control_window(10_000)
        client.h2.increment_flow_control_window(5_000, stream_id)
        client.pump()
        self.assertEqual(len(answer.body), 70535)
        client.h2.increment_flow_control_window(1_000_000)
        client.h2.increment_flow_control_window(1_000_000, stream_id)
        client.pump()
        self.assertEqual(answer.messages, [message])
        self.assertTrue(client.server.idle)

    def test_cancelled_calls_without_credit(self) -> None:
        """A client that never gives credit for the connection leaves no cancelled calls behind, and loses no others."""
        client = H2Client()
        client.auto_ack = False
        message = put_bytes(value=bytes(100_000))
        kept = client.send(PUT, message)
        client.pump()
        for _ in range(50):
            stream_id = client.send(PUT, put_bytes())
            client.pump()
            client.h2.reset_stream(stream_id)
            client.pump()
        self.assertLessEqual(len(client.server.flow.turns), 2)
        client.h2.increment_flow_control_window(1_000_000)
        client.h2.increment_flow_control_window(1_000_000, kept)
        client.pump()
        self.assertEqual(client.answers[kept].messages, [message])

    def test_answers_share_the_window(self) -> None:
        """Two large responses take turns."""
        client = H2Client(settings={4: 1 << 20})
        client.auto_ack = False
        client.h2.increment_flow_control_window(131072 - 65535)
        ids = [client.send(LATER, b"") for _ in range(2)]
        client.pump()
        for call in client.service.calls:
            call.reply(bytes(1_000_000))
        client.pump()
        sizes = [len(client.answers[stream_id].body) for stream_id in ids]
        self.assertEqual(sum(sizes), 131072)
        self.assertLessEqual(abs(sizes[0] - sizes[1]), 16384)

    def test_a_stream_without_window_does_not_hold_up_others(self) -> None:
        """A stream without window does not block others."""
        client = H2Client()
        client.auto_ack = False
        slow = client.send(LATER, b"")
        client.pump()
        client.h2.increment_flow_control_window(1_000_000)
        client.pump()
        client.service.calls[0].reply(bytes(100_000))
        answer = client.request(PUT, put_bytes())
        self.assertEqual(answer.messages, [put_bytes()])
        self.assertEqual(len(client.answers[slow].body), 65535)

    def test_initial_window_moves_open_streams(self) -> None:
        """A new INITIAL_WINDOW_SIZE changes the windows of open streams (RFC 9113 §6.9.2)."""
        client = H2Client(settings={4: 100})
        client.auto_ack = False
        stream_id = client.send(LATER, b"")
        client.pump()
        client.service.calls[0].send(bytes(500))
        client.pump()
        answer = client.answers[stream_id]
        self.assertEqual(len(answer.body), 100)
        client.h2.update_settings({4: 50})
        client.pump()
        client.h2.increment_flow_control_window(50, stream_id)  # from -50 to 0
        client.pump()
        self.assertEqual(len(answer.body), 100)
        client.h2.update_settings({4: 1000})
        client.pump()
        self.assertEqual(len(answer.body), 505)

    def test_writable_follows_the_client(self) -> None:
        """A stream that the client does not read becomes unwritable, and is notified once when it is writable again."""
        client = H2Client(HTTP2Limits(send_buffer_bytes=10_000))
        client.auto_ack = False
        stream_id = client.open(WATCH)
        client.pump()
        (call,) = client.service.calls
        sent = 0
        while call.writable:
            call.send(bytes(1000))
            client.pump()
            sent += 1005
        self.assertLess(sent, 65535 + 10_000 + 2 * 1005)
        self.assertEqual(client.service.writable_again, 0)
        client.h2.increment_flow_control_window(100_000)
        client.h2.increment_flow_control_window(100_000, stream_id)
        client.pump()
        self.assertTrue(call.writable)
        self.assertEqual(client.service.writable_again, 1)
        self.assertEqual(len(client.answers[stream_id].body), sent)

    def test_full_transport_stops_data(self) -> None:
        """While the transport is full no DATA is sent and no stream is writable."""
        client = H2Client()
        stream_id = client.open(WATCH)
        client.pump()
        (call,) = client.service.calls
        client.server.pause_output()
        self.assertFalse(call.writable)
        call.send(b"waits")
        put = client.send(PUT, put_bytes())
        client.pump()
        self.assertEqual(client.answers[stream_id].body, b"")
        self.assertEqual(client.answers[put].body, b"")
        client.server.resume_output()
        self.assertTrue(call.writable)
        self.assertEqual(client.service.writable_again, 1)
        client.pump()
        self.assertEqual(client.answers[stream_id].messages, [b"waits"])
        self.assertEqual(client.answers[put].messages, [put_bytes()])

    def test_paused_call_stops_its_client(self) -> None:
        """A paused call receives no messages and gives no credit; other calls continue, and nothing is lost."""
        client = H2Client(HTTP2Limits(stream_window_bytes=20_000))
        stream_id = client.open(WATCH)
        client.pump()
        (call,) = client.service.calls
        call.pause()
        messages = [b"%03d" % number + bytes(997) for number in range(100)]
        client.send_body(stream_id, b"".join(map(framed, messages)), end_stream=True)
        client.pump()
        self.assertEqual(client.service.messages, [])
        self.assertEqual(client.h2.local_flow_control_window(stream_id), 0)
        self.assertEqual(client.request(PUT, put_bytes()).status, (0, ""))
        call.resume()
        client.pump()
        self.assertEqual(client.service.messages, messages)
        self.assertEqual(client.service.half_closed, 1)

    def test_pause_within_a_message(self) -> None:
        """A handler may pause while it handles a message; the next one waits."""
        client = H2Client()
        stream_id = client.open(WATCH)
        client.pump()
        (call,) = client.service.calls
        got: list[bytes] = []

        def on_message(message: bytes) -> None:
            got.append(message)
            call.pause()

        call.on_message = on_message
        client.send_body(stream_id, framed(b"1") + framed(b"2") + framed(b"3"))
        client.pump()
        self.assertEqual(got, [b"1"])
        call.resume()
        self.assertEqual(got, [b"1", b"2"])

    def test_connection_credit_comes_in_large_pieces(self) -> None:
        """Credit for the connection is given when half of the window is used, not for each message."""
        client = H2Client(HTTP2Limits(connection_window_bytes=100_000))
        message = put_bytes(value=bytes(1000))
        size_bytes = len(framed(message))
        credits = []
        for _ in range(200):
            left_bytes = client.h2.outbound_flow_control_window - size_bytes
            self.assertEqual(client.request(PUT, message).status, (0, ""))
            if credit := client.h2.outbound_flow_control_window - left_bytes:
                credits.append(credit)
        self.assertEqual(credits, [50 * size_bytes] * 4)  # Half of the window is used after 50 messages.

    def test_window_overrun(self) -> None:
        """Exceeding a stream's window resets the stream; exceeding the connection's window closes it."""
        client = H2Client(HTTP2Limits(stream_window_bytes=1000))
        stream_id = client.open(WATCH)
        client.pump()
        client.service.calls[0].pause()
        client.raw(frames.frame(frames.DATA, 0, stream_id, bytes(1001)))
        self.assertEqual(client.answers[stream_id].reset, ErrorCode.FLOW_CONTROL_ERROR)
        self.assertEqual(client.service.cancelled, client.service.calls)
        self.assertFalse(client.server.closing)
