"""How gRPC calls and their connections end."""

from math import inf

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.grpcpeers import (
    LATER,
    PEER,
    PUT,
    WATCH,
    Counts,
    H2Client,
    framed,
    put_bytes,
)
from twistedkv.errors import StoppedError
from twistedkv.protocols.grpc.server import GrpcServerConnection
from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.connection import SLICE_STREAMS
from twistedkv.protocols.http2.frames import ErrorCode
from twistedkv.scheduling.fairness import ConnectionClient
from twistedkv.scheduling.slices import at_once


class EndTests(SynchronousTestCase):
    """Cancellation, deadlines, shutdown and lost connections."""

    def test_client_reset_cancels(self) -> None:
        """A reset by the client cancels the call; later replies are dropped."""
        client = H2Client()
        stream_id = client.send(LATER, b"")
        client.pump()
        (call,) = client.service.calls
        client.h2.reset_stream(stream_id, ErrorCode.CANCEL)
        client.pump()
        self.assertTrue(call.done)
        self.assertEqual(client.service.cancelled, [call])
        self.assertTrue(client.server.idle)
        call.reply(b"too late")
        self.assertEqual(client.server.take_output(), b"")

    def test_cancellation_can_wake_a_handler_that_waits_for_room(self) -> None:
        """Maintenance.Snapshot does that, to close its file. The callback is dropped afterwards."""
        client, seen = H2Client(), []
        client.open(WATCH)
        client.pump()
        (call,) = client.service.calls
        call.on_writable, call.on_cancel = print, lambda: seen.append(call.on_writable)
        client.server.lost()
        self.assertEqual((seen, call.on_writable), ([print], None))

    def test_reset_drops_what_is_queued(self) -> None:
        """A reset drops the stream's queued data, and the connection continues."""
        client = H2Client()
        client.auto_ack = False
        stream_id = client.send(LATER, b"")
        client.pump()
        client.service.calls[0].reply(bytes(200_000))
        client.pump()
        client.h2.reset_stream(stream_id, ErrorCode.CANCEL)
        client.h2.increment_flow_control_window(65535)
        client.pump()
        self.assertTrue(client.server.idle)
        self.assertEqual(client.server.flow.unsent_bytes, 0)
        self.assertEqual(client.request(PUT, put_bytes()).status, (0, ""))

    def test_deadline(self) -> None:
        """A call without reply ends at its deadline with DEADLINE_EXCEEDED, and is cancelled once."""
        client = H2Client()
        slow = client.send(LATER, b"", grpc_timeout="2S")
        slower = client.send(WATCH, b"", grpc_timeout="3000m")
        client.pump()
        client.server.expire(client.now_s + 1.9)
        self.assertEqual(client.service.cancelled, [])
        client.server.expire(client.now_s + 2.1)
        client.pump()
        self.assertEqual(client.answers[slow].status, (4, "context deadline exceeded"))
        self.assertEqual(client.service.cancelled, client.service.calls[:1])
        client.server.expire(client.now_s + 9.0)
        client.pump()
        self.assertEqual(client.answers[slower].status[0], 0)  # it had ended by itself
        self.assertEqual(len(client.service.cancelled), 1)

    def test_next_deadline(self) -> None:
        """The connection tells when it has to be checked: at the earliest deadline, and at once while it closes."""
        client = H2Client()
        client.open(WATCH)
        client.pump()
        self.assertEqual(client.server.next_deadline_s, inf)
        for timeout in ("5S", "2S"):
            client.send(LATER, b"", grpc_timeout=timeout)
        client.pump()
        for after_s in (2, 5):
            self.assertEqual(client.server.next_deadline_s, client.now_s + after_s)
            client.server.expire(client.now_s + after_s)
        self.assertEqual(client.server.next_deadline_s, inf)
        client.server.go_away()
        self.assertLessEqual(client.server.next_deadline_s, client.now_s)

    def test_deadline_of_a_stream(self) -> None:
        """An open stream ends at its deadline, with trailers after its messages."""
        client = H2Client()
        stream_id = client.open(WATCH, grpc_timeout="1S")
        client.send_body(stream_id, framed(b"x"))
        client.pump()
        client.server.expire(client.now_s + 1.0)
        client.pump()
        answer = client.answers[stream_id]
        self.assertEqual(answer.messages, [b"echo x"])
        self.assertEqual(answer.trailers["grpc-status"], "4")
        self.assertEqual(answer.reset, ErrorCode.NO_ERROR)

    def test_deadline_of_a_stream_that_is_not_read(self) -> None:
        """If messages are still queued at the deadline, the stream is reset with CANCEL and they are dropped."""
        counts = Counts()
        client = H2Client(observer=counts)
        client.auto_ack = False
        stream_id = client.open(WATCH, grpc_timeout="1S")
        client.pump()
        (call,) = client.service.calls
        call.send(bytes(100_000))
        client.pump()
        client.server.expire(client.now_s + 0.9)
        self.assertFalse(call.done)
        client.server.expire(client.now_s + 1.0)
        client.pump()
        self.assertEqual(client.answers[stream_id].reset, ErrorCode.CANCEL)
        self.assertEqual(client.service.cancelled, [call])
        self.assertEqual(counts.calls, [(WATCH, None), (WATCH, 4)])
        self.assertTrue(client.server.idle)
        self.assertEqual(client.server.flow.unsent_bytes, 0)
        call.send(b"too late")
        client.h2.increment_flow_control_window(1_000_000)
        self.assertEqual(client.request(PUT, put_bytes()).status, (0, ""))

    def test_deadline_of_an_answer_that_is_not_read(self) -> None:
        """A complete response that is still queued at the deadline is dropped."""
        counts = Counts()
        client = H2Client(observer=counts)
        client.auto_ack = False
        stream_id = client.send(LATER, b"", grpc_timeout="1S")
        client.pump()
        client.service.calls[0].reply(bytes(100_000))
        client.pump()
        client.server.expire(client.now_s + 1.0)
        client.pump()
        self.assertEqual(client.answers[stream_id].reset, ErrorCode.CANCEL)
        self.assertEqual(client.service.cancelled, [])
        self.assertEqual(counts.calls, [(LATER, None), (LATER, 0)])
        self.assertTrue(client.server.idle)
        self.assertEqual(client.server.flow.unsent_bytes, 0)

    def test_go_away_lets_calls_finish(self) -> None:
        """A graceful shutdown completes open calls and those in transit, and then closes."""
        client = H2Client()
        stream_id = client.send(LATER, b"")
        client.pump()
        client.server.go_away()
        client.server.take_output()
        late = client.send(PUT, put_bytes())  # crosses the first GOAWAY on the wire
        client.server.receive(client.h2.data_to_send(), client.now_s)
        self.assertIn(framed(put_bytes()), client.server.take_output())
        self.assertEqual(late, 3)
        client.server.receive(frames.ping(b"draining", ack=True), client.now_s)
        self.assertEqual(client.server.take_output(), frames.goaway(3, ErrorCode.NO_ERROR))
        self.assertFalse(client.server.closing)
        client.service.calls[0].reply(b"done")
        self.assertIn(framed(b"done"), client.server.take_output())
        self.assertTrue(client.server.closing)
        self.assertEqual(stream_id, 1)

    def test_go_away_ends_watches(self) -> None:
        """Open ones and those in transit get UNAVAILABLE, after the GOAWAY, and do not keep the connection open."""
        client = H2Client()
        client.open(WATCH)
        client.pump()
        client.server.go_away()
        output = client.server.take_output()
        self.assertTrue(output.startswith(frames.goaway(frames.MAX_STREAM_ID, ErrorCode.NO_ERROR)))
        self.assertIn(StoppedError.text.encode(), output)
        self.assertEqual(client.service.cancelled, client.service.calls)
        client.open(WATCH)
        client.server.receive(client.h2.data_to_send(), client.now_s)
        self.assertIn(StoppedError.text.encode(), client.server.take_output())
        client.server.receive(frames.ping(b"draining", ack=True), client.now_s)
        client.server.take_output()
        self.assertTrue(client.server.closing)

    def test_go_away_resets_a_watch_that_is_not_read(self) -> None:
        """An unread watch is reset, because its status would never be sent.

        gRPC's clients report this reset as UNAVAILABLE.
        """
        client = H2Client()
        client.auto_ack = False
        stream_id = client.open(WATCH)
        client.pump()
        client.service.calls[0].send(bytes(100_000))
        client.pump()
        client.server.go_away()
        self.assertIn(frames.rst_stream(stream_id, ErrorCode.REFUSED_STREAM), client.server.take_output())
        self.assertTrue(client.server.idle)

    def test_go_away_ignores_new_streams(self) -> None:
        """After the second GOAWAY new requests are ignored and do not keep the connection open."""
        client = H2Client()
        client.send(LATER, b"")
        client.pump()
        client.server.go_away()
        client.server.receive(frames.ping(b"draining", ack=True), client.now_s)
        client.send(PUT, put_bytes())
        client.server.receive(client.h2.data_to_send(), client.now_s)
        self.assertEqual(len(client.service.calls), 1)
        self.assertFalse(client.server.closing)

    def test_go_away_without_an_answer(self) -> None:
        """If the client does not answer the ping, the final GOAWAY is sent after a second."""
        client = H2Client()
        client.server.go_away()
        client.server.take_output()
        client.server.expire(client.now_s)
        client.server.expire(client.now_s + 0.9)
        self.assertEqual(client.server.take_output(), b"")
        client.server.expire(client.now_s + 1.0)
        self.assertEqual(client.server.take_output(), frames.goaway(0, ErrorCode.NO_ERROR))
        self.assertTrue(client.server.closing)

    def test_lost_connection_cancels_all(self) -> None:
        """Losing the connection cancels all open calls."""
        client = H2Client()
        client.send(LATER, b"")
        client.open(WATCH)
        client.pump()
        client.server.lost()
        self.assertEqual(client.service.cancelled, client.service.calls)
        self.assertTrue(client.server.idle)
        for call in client.service.calls:
            call.send(b"x")
            call.finish()
        self.assertEqual(client.server.take_output(), b"")

    def many_calls(self, path: str):
        """A client with calls for two and a half slices, and the work that its server wants to run in slices."""
        client, work = H2Client(), []
        client.server.run_in_slices = work.append
        client.server._peer = PEER._replace(sender=ConnectionClient("ann"))
        for _ in range(5 * SLICE_STREAMS // 2):
            client.send(path, b"") if path == LATER else client.open(path)
        client.pump()
        return client, work

    def test_many_calls_are_cancelled_in_slices(self) -> None:
        """Meanwhile the others may respond, and those who would begin them can see that they are dropped."""
        for end in (lambda server: server.lost(), lambda server: server.receive(frames.window_update(0, 0), 0.0)):
            client, work = self.many_calls(LATER)
            calls, sender = client.service.calls, client.server._peer.sender
            end(client.server)
            client.server.lost()
            (steps,) = work
            next(steps)
            self.assertEqual(client.service.cancelled, calls[:SLICE_STREAMS])
            self.assertEqual(sender.dropped_calls, len(calls) - SLICE_STREAMS)
            client.server.resume_output()
            calls[-1].reply(b"late")
            self.assertNotIn(b"late", client.server.take_output())
            at_once(steps)
            self.assertEqual(client.service.cancelled, calls[:-1])
            self.assertEqual((sender.dropped_calls, client.server.flow.unsent_bytes), (0, 0))

    def test_many_watches_are_ended_in_slices(self) -> None:
        for end in (GrpcServerConnection.go_away, GrpcServerConnection.end_endless_calls):
            client, work = self.many_calls(WATCH)
            end(client.server)
            next(work[0])
            self.assertEqual(client.service.cancelled, client.service.calls[:SLICE_STREAMS])
            at_once(work[0])
            self.assertEqual(client.service.cancelled, client.service.calls)

    def test_client_that_shrinks_its_header_table(self) -> None:
        """After SETTINGS_HEADER_TABLE_SIZE 0 the client can still decode our headers (RFC 7541 §4.2)."""
        client = H2Client(settings={1: 0})
        client.h2.decoder.max_allowed_table_size = 0
        for _ in range(2):
            self.assertEqual(client.request(PUT, put_bytes()).status, (0, ""))
