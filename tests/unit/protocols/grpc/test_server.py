"""The server side of a gRPC connection, with the ``h2`` library as client."""

from itertools import pairwise

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.grpcpeers import (
    COLLECT,
    LATER,
    PUT,
    SNAPSHOT,
    WATCH,
    Counts,
    H2Client,
    framed,
    put_bytes,
)
from twistedkv.protocols.http2 import frames


class KindsTests(SynchronousTestCase):
    """The four kinds of methods."""

    def test_unary(self) -> None:
        """A unary response has headers, message and trailers, exactly as from etcd 3.5."""
        answer = H2Client().request(PUT, put_bytes())
        self.assertEqual(answer.headers, {":status": "200", "content-type": "application/grpc"})
        self.assertEqual(answer.messages, [put_bytes()])
        self.assertEqual(answer.trailers, {"grpc-status": "0", "grpc-message": ""})
        self.assertTrue(answer.ended)

    def test_unary_later(self) -> None:
        """Replies outside of receive are announced once, and reach their streams."""
        client = H2Client()
        ids = [client.send(LATER, b"%d" % number) for number in range(3)]
        client.pump()
        before = client.announced
        for call in reversed(client.service.calls):
            call.reply(b"re " + call.message)
        self.assertEqual(client.announced, before + 1)
        client.pump()
        self.assertEqual([client.answers[stream_id].messages for stream_id in ids], [[b"re 0"], [b"re 1"], [b"re 2"]])
        self.assertTrue(client.server.idle)

    def test_server_stream(self) -> None:
        """A server stream sends its messages in order, and then the status."""
        answer = H2Client().request(SNAPSHOT, b"x")
        self.assertEqual(answer.messages, [b"0x", b"1x", b"2x"])
        self.assertEqual(answer.status, (0, ""))

    def test_several_messages_at_once(self) -> None:
        """Messages sent together arrive one by one, and are counted so."""
        counts = Counts()
        client = H2Client(observer=counts)
        stream_id = client.open(LATER)
        client.send_body(stream_id, framed(b"x"), end_stream=True)
        client.pump()
        (call,) = client.service.calls
        messages = [b"first", b"", bytes(100_000), b"last"]
        call.send_all(messages)
        call.finish()
        call.send_all([b"too late"])
        client.pump()
        self.assertEqual(client.answers[stream_id].messages, messages)
        self.assertEqual(counts.messages, [(LATER, "sent")] * 4)

    def test_client_stream(self) -> None:
        """A client stream is answered after the client has sent everything."""
        answer = H2Client().request(COLLECT, b"a", b"", b"bc")
        self.assertEqual(answer.messages, [b"abc"])

    def test_bidi_stream(self) -> None:
        """A bidi stream is answered message by message, and ends after the client's half-close."""
        client = H2Client()
        stream_id = client.open(WATCH)
        for number in range(3):
            client.send_body(stream_id, framed(b"%d" % number))
            client.pump()
            self.assertEqual(client.answers[stream_id].messages[-1], b"echo %d" % number)
        client.send_body(stream_id, b"", end_stream=True)
        client.pump()
        self.assertEqual(client.answers[stream_id].status, (0, ""))
        self.assertEqual(client.service.half_closed, 1)

    def test_finish_without_a_message(self) -> None:
        """A stream that ends without messages has a single header block with the status."""
        answer = H2Client().request(WATCH)
        self.assertEqual(answer.status, (0, ""))
        self.assertEqual(answer.trailers, {})

    def test_messages_after_the_end_are_dropped(self) -> None:
        """Methods of a finished call do nothing."""
        client = H2Client()
        stream_id = client.send(LATER, b"x")
        client.pump()
        (call,) = client.service.calls
        call.reply(b"first")
        call.reply(b"second")
        call.send(b"third")
        call.fail(ValueError("fourth"))
        call.finish()
        client.pump()
        self.assertEqual(client.answers[stream_id].messages, [b"first"])
        self.assertEqual(client.service.failures, [])


class HeadTests(SynchronousTestCase):
    """What a handler sees of the headers."""

    def test_metadata(self) -> None:
        """Metadata are the client's own headers, with the first value of each name."""
        client = H2Client()
        client.send(LATER, b"", token="secret", hasleader="true", grpc_timeout="3S", user_agent="x/1")
        client.pump()
        (call,) = client.service.calls
        self.assertEqual(call.head.path, LATER)
        self.assertEqual(dict(call.head.metadata), {"token": "secret", "hasleader": "true", "user-agent": "x/1"})
        self.assertEqual(call.head.timeout_s, 3.0)
        self.assertEqual(call.peer.common_name, "client")

    def test_changing_timeouts_and_tokens_keep_their_calls_apart(self) -> None:
        """Caching headers does not mix up requests that differ in one value."""
        client = H2Client()
        for number in range(300):
            client.send(LATER, b"", grpc_timeout=f"{1 + number}S", token=f"token{number % 7}")
            client.pump()
        found = [(call.head.timeout_s, call.head.metadata["token"]) for call in client.service.calls]
        self.assertEqual(found, [(1.0 + number, f"token{number % 7}") for number in range(300)])


class CutTests(SynchronousTestCase):
    """Data may arrive in any pieces."""

    @settings(max_examples=60)
    @given(st.lists(st.integers(1, 60), min_size=1, max_size=40))
    def test_any_cut_gives_the_same_answers(self, sizes: list[int]) -> None:
        """All kinds of calls work however the data is split."""

        def cut(data: bytes) -> list[bytes]:
            places = [0]
            while places[-1] < len(data):
                places.append(places[-1] + sizes[len(places) % len(sizes)])
            return [data[start:end] for start, end in pairwise(places)]

        client = H2Client(cut=cut)
        ids = [client.send(PUT, put_bytes(b"%d" % number)) for number in range(5)]
        ids += [client.send(WATCH, b"a", b"b"), client.send(SNAPSHOT, b"c"), client.send(PUT, put_bytes(b""))]
        client.pump()
        self.assertEqual(
            [client.answers[stream_id].messages for stream_id in ids],
            [*([put_bytes(b"%d" % number)] for number in range(5)), [b"echo a", b"echo b"], [b"0c", b"1c", b"2c"], []],
        )
        self.assertTrue(client.server.idle)

    def test_every_single_cut(self) -> None:
        """Two requests give the same responses, wherever the data is split in two."""
        whole = H2Client()
        for _ in range(2):
            whole.send(PUT, put_bytes())
        for place in range(1, len(whole.h2.data_to_send())):
            client = H2Client()
            ids = [client.send(PUT, put_bytes()) for _ in range(2)]
            data = client.h2.data_to_send()
            client.raw(data[:place])
            client.raw(data[place:])
            self.assertEqual([client.answers[stream_id].messages for stream_id in ids], [[put_bytes()]] * 2, place)


class InterleavingTests(SynchronousTestCase):
    """Clients send the frames of concurrent requests in any order, as long as each one's headers come first."""

    @settings(max_examples=60)
    @given(st.permutations([*range(5)] * 2), st.integers(0, 400), st.sampled_from([None, "14"]))
    def test_any_order_takes_the_fast_path(self, order: list[int], cut: int, length: str | None) -> None:
        client = H2Client()
        client.pump()
        ids: dict[int, int] = {}
        for number in order:
            if number in ids:
                client.h2.send_data(ids[number], framed(b"request %d" % number), end_stream=True)
            else:
                ids[number] = client.open(LATER, content_length=length)
        data = client.h2.data_to_send()
        client.raw(data[:cut])
        client.raw(data[cut:])
        self.assertEqual([call.reader for call in client.service.calls], [None] * 5)
        for call in client.service.calls:
            call.reply(call.message)
        client.pump()
        for number, stream_id in ids.items():
            self.assertEqual(client.answers[stream_id].messages, [b"request %d" % number])
        self.assertTrue(client.server.idle)

    def test_part_that_looks_like_a_message(self) -> None:
        """The last frame of a longer message is not taken for a whole one."""
        client = H2Client()
        stream_id = client.open(LATER)
        tail = framed(b"tail")
        whole = framed(b"head" + tail)
        client.h2.send_data(stream_id, whole.removesuffix(tail))
        client.h2.send_data(stream_id, tail, end_stream=True)
        client.pump()
        self.assertEqual([call.message for call in client.service.calls], [b"head" + tail])

    def test_second_message_after_the_end(self) -> None:
        """A repeated DATA frame does not run the handler again."""
        client = H2Client()
        stream_id = client.send(LATER, b"x")
        client.pump()
        client.server.receive(frames.frame(frames.DATA, frames.END_STREAM, stream_id, framed(b"y")), client.now_s)
        self.assertEqual([call.message for call in client.service.calls], [b"x"])
        self.assertEqual(client.server.take_output(), frames.rst_stream(stream_id, frames.ErrorCode.STREAM_CLOSED))


class ObserverTests(SynchronousTestCase):
    """Statistics."""

    def test_calls_messages_and_bytes(self) -> None:
        """The observer sees the start and the end of each known call once, the messages of streams, and all bytes."""
        counts = Counts()
        client = H2Client(observer=counts)
        client.request(PUT, put_bytes())
        client.request(PUT, put_bytes(key=b""))
        client.request("/no.Such/Method", b"")
        client.request(SNAPSHOT, b"")
        cancelled = client.open(WATCH)
        client.pump()
        client.h2.reset_stream(cancelled)
        client.pump()
        ends = [(PUT, 0), (PUT, 3), (SNAPSHOT, 0), (WATCH, 1)]
        self.assertEqual(counts.calls, [step for path, code in ends for step in ((path, None), (path, code))])
        self.assertEqual(counts.messages, [(SNAPSHOT, "sent")] * 3)
        self.assertGreater(counts.received_bytes, 100)
        self.assertGreater(counts.sent_bytes, 100)


class GarbageTests(SynchronousTestCase):
    """Nothing on the wire makes ``receive`` raise."""

    @settings(max_examples=60)
    @given(st.lists(st.tuples(st.integers(0, 10), st.integers(0, 255), st.integers(0, 9), st.binary(max_size=40))))
    def test_random_frames(self, some: list[tuple[int, int, int, bytes]]) -> None:
        """Random frames are served, refused, or close the connection."""
        client = H2Client()
        client.send(WATCH, b"x")
        client.pump()
        for kind, flags, stream_id, payload in some:
            client.server.receive(frames.frame(kind, flags, stream_id, payload), client.now_s)
            client.server.take_output()
        client.server.lost()
        self.assertEqual(client.service.failures, [])

    @given(st.binary(max_size=200))
    def test_random_bytes(self, data: bytes) -> None:
        """Random bytes close the connection or wait for more."""
        client = H2Client()
        client.server.receive(data, client.now_s)
        client.server.take_output()
        client.server.lost()
