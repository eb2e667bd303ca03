"""The statuses with which a server refuses gRPC requests."""

import gzip

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.grpcpeers import (
    BROKEN,
    PUT,
    WATCH,
    H2Client,
    StreamResponse,
    framed,
    put_bytes,
)
from twistedkv.errors import UnexpectedError
from twistedkv.protocols.http2.frames import ErrorCode


class RefusalTests(SynchronousTestCase):
    """Errors have grpc-go's codes and texts; compared with etcd 3.5.33."""

    def check(self, answer: StreamResponse, code: int, text: str, http_status: str = "200") -> None:
        """Check that the response is only a status."""
        self.assertEqual(answer.status, (code, text))
        self.assertEqual(answer.headers[":status"], http_status)
        self.assertEqual((answer.body, answer.trailers, answer.ended), (b"", {}, True))

    def test_refusal_of_a_handler(self) -> None:
        """A KVError in a handler gives its status, without a message."""
        self.check(H2Client().request(PUT, put_bytes(key=b"")), 3, "etcdserver: key not found")

    def test_bug_in_a_handler(self) -> None:
        """Any other exception gives UNKNOWN with its text, and is logged with the path."""
        client = H2Client()
        self.check(client.request(BROKEN, b""), 2, UnexpectedError.text)
        ((error, path),) = client.service.failures
        self.assertIsInstance(error, LookupError)
        self.assertEqual(path, BROKEN)

    def test_bug_in_a_handler_after_its_reply(self) -> None:
        """An exception after the reply is only logged."""
        client = H2Client()
        stream_id = client.open(WATCH)
        client.pump()
        (call,) = client.service.calls

        def on_message(message: bytes) -> None:
            call.finish()
            raise LookupError("afterthought")

        call.on_message = on_message
        client.send_body(stream_id, framed(b"x"))
        client.pump()
        self.assertEqual(client.answers[stream_id].status, (0, ""))
        self.assertEqual([str(error) for error, _ in client.service.failures], ["afterthought"])

    def test_undecodable_request(self) -> None:
        """A malformed protobuf request gives INTERNAL, and is not logged as a bug."""
        client = H2Client()
        answer = client.request(PUT, b"\xff\xff\xff")
        self.assertEqual(answer.status[0], 13)
        self.assertTrue(answer.status[1].startswith("grpc: error unmarshalling request: "), answer.status)
        self.assertEqual(client.service.failures, [])

    def test_unknown_method_and_service(self) -> None:
        """Unknown paths give UNIMPLEMENTED."""
        client = H2Client()
        texts = {
            "/etcdserverpb.KV/Nope": (12, "unknown method Nope for service etcdserverpb.KV"),
            "/foo.Bar/Baz": (12, "unknown service foo.Bar"),
            "/a/b/c": (12, "unknown service a/b"),
            "nope/x": (12, "unknown service nope"),
            "/nope": (12, 'malformed method name: "/nope"'),
            "/": (12, 'malformed method name: "/"'),
        }
        for path, (code, text) in texts.items():
            self.check(client.request(path, b""), code, text)

    def test_texts_are_percent_encoded(self) -> None:
        """Status texts outside of printable ASCII are percent-encoded."""
        answer = H2Client().request("/é%/x", b"")
        self.assertEqual(answer.status, (12, "unknown service %C3%A9%25"))

    def test_not_post(self) -> None:
        """Other HTTP methods than POST give 405."""
        answer = H2Client().request(PUT, b"", method="GET")
        self.check(answer, 13, 'Received a HEADERS frame with :method "GET" which should be POST', "405")

    def test_not_grpc(self) -> None:
        """Another content type gives 415."""
        for value in ("application/json", "application/grpc-web", "application/grpcx"):
            answer = H2Client().request(PUT, b"", content_type=value)
            self.check(answer, 3, f'invalid gRPC request content-type "{value}"', "415")
        answer = H2Client().request(PUT, b"", content_type=None)
        self.check(answer, 3, 'invalid gRPC request content-type ""', "415")

    def test_sub_types_are_answered_in_kind(self) -> None:
        """A gRPC content subtype is accepted and repeated in the response."""
        for value in ("application/grpc+proto", "application/grpc;proto"):
            answer = H2Client().request(PUT, put_bytes(), content_type=value)
            self.assertEqual(answer.headers["content-type"], "application/grpc+proto")
            self.assertEqual(answer.messages, [put_bytes()])

    def test_malformed_timeout(self) -> None:
        """A malformed grpc-timeout gives INTERNAL; the text is our own."""
        for value in ("xx", "5", "S", "123456789S", "5X", "-1S"):
            self.check(H2Client().request(PUT, b"", grpc_timeout=value), 13, f"malformed grpc-timeout: {value}", "400")

    def test_timeout_of_zero(self) -> None:
        """If the deadline has already passed, the handler is not called."""
        client = H2Client()
        self.check(client.request(PUT, put_bytes(), grpc_timeout="0S"), 4, "context deadline exceeded")
        self.assertEqual(client.service.calls, [])

    def test_no_message(self) -> None:
        """A unary request without a message gives UNKNOWN."""
        client = H2Client()
        stream_id = client.open(PUT, end_stream=True)
        client.pump()
        self.check(client.answers[stream_id], 2, "EOF")

    def test_half_a_message(self) -> None:
        """A truncated message gives UNKNOWN for unary methods and INTERNAL for streams."""
        client = H2Client()
        for path, code in ((PUT, 2), (WATCH, 13)):
            for size in (3, 7):
                stream_id = client.open(path)
                client.send_body(stream_id, framed(put_bytes())[:size], end_stream=True)
                client.pump()
                self.check(client.answers[stream_id], code, "unexpected EOF")

    def test_two_messages(self) -> None:
        """If a unary request has two messages, the second one is ignored."""
        self.assertEqual(H2Client().request(PUT, put_bytes(b"1"), put_bytes(b"2")).messages, [put_bytes(b"1")])

    def test_flags(self) -> None:
        """A compressed message without an encoding, and unknown flags, give INTERNAL."""
        client = H2Client()
        texts = {
            1: "grpc: compressed flag set with identity or empty encoding",
            2: "grpc: received unexpected payload format 2",
        }
        for flag, text in texts.items():
            stream_id = client.open(PUT)
            client.send_body(stream_id, framed(put_bytes(), flag), end_stream=True)
            client.pump()
            self.check(client.answers[stream_id], 13, text)

    def test_unknown_encoding(self) -> None:
        """An unsupported encoding gives UNIMPLEMENTED, even if the message is not compressed."""
        answer = H2Client().request(PUT, put_bytes(), grpc_encoding="snappy")
        self.check(answer, 12, 'grpc: Decompressor is not installed for grpc-encoding "snappy"')

    def test_client_version(self) -> None:
        """The version that etcd's clients send must be UTF-8."""
        for version in ("3.5", "3.7", "", "é"):
            answer = H2Client().request(PUT, put_bytes(), client_api_version=version)
            self.assertEqual(answer.status[0], 0, version)
        answer = H2Client().request(PUT, put_bytes(), client_api_version=b"\xff")  # type: ignore[arg-type]
        self.check(answer, 3, "etcdserver: invalid client api version")

    def test_gzip(self) -> None:
        """A gzip message is decompressed, up to the size limit."""
        client = H2Client(max_message_bytes=5000)
        for size, status in ((1000, 0), (6000, 8)):
            stream_id = client.open(PUT, grpc_encoding="gzip")
            message = put_bytes(value=bytes(size))
            client.send_body(stream_id, framed(gzip.compress(message), 1), end_stream=True)
            client.pump()
            self.assertEqual(client.answers[stream_id].status[0], status)
        self.assertEqual(len(client.service.calls), 1)

    def test_message_too_large(self) -> None:
        """A message above the limit gives RESOURCE_EXHAUSTED as soon as its length is known."""
        client = H2Client(max_message_bytes=2097152)
        stream_id = client.open(PUT)
        client.send_body(stream_id, framed(bytes(3_000_000))[:10])
        client.pump()
        self.check(client.answers[stream_id], 8, "grpc: received message larger than max (3000000 vs. 2097152)")
        self.assertEqual(client.answers[stream_id].reset, ErrorCode.NO_ERROR)
        self.assertTrue(client.server.idle)

    def test_one_byte_too_large_in_one_read(self) -> None:
        """The limit also applies on the fast path."""
        client = H2Client(max_message_bytes=100)
        self.assertEqual(client.request(PUT, put_bytes(value=bytes(90))).status[0], 0)
        self.assertEqual(client.request(PUT, bytes(101)).status[0], 8)

    def test_malformed_requests(self) -> None:
        """Headers that violate RFC 9113 §8.2 and §8.3 reset only their stream, with PROTOCOL_ERROR."""
        client = H2Client()
        malformed: list[dict[str, str | None]] = [
            {"method": None},
            {"scheme": None},
            {":path": None},
            {":path": ""},
            {"UPPER": "x"},
            {"connection": "close"},
            {"transfer_encoding": "chunked"},
            {"te": "gzip"},
            {":status": "200"},
            {":scheme ": "http"},
            {":late": "x"},
            {"bad name": "x"},
            {"name": "a\nb"},
            {"content_length": "x"},
            {"content_length": "3"},
        ]
        for more in malformed:
            answer = client.request(PUT, put_bytes(), **more)
            self.assertEqual(answer.reset, ErrorCode.PROTOCOL_ERROR, more)
        self.assertEqual(client.request(PUT, put_bytes()).status, (0, ""))

    def test_content_length_that_is_right(self) -> None:
        """A correct content-length is accepted."""
        body = framed(put_bytes())
        self.assertEqual(H2Client().request(PUT, put_bytes(), content_length=str(len(body))).status, (0, ""))
