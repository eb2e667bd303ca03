"""The JSON gateway: paths, calls of all kinds, errors and headers."""

import json

from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.httpfakes import MAX_MESSAGE_BYTES, PEER, RecordingWriter, Wire
from twistedkv.api.http.gateway import HTTP_STATUS, GatewayCall, error_response, request_head
from twistedkv.errors import Code, CompactedError, NoLeaderError, RPCError
from twistedkv.pb import rpc_pb2
from twistedkv.protocols.http import GATEWAY_JSON, JSON, CompleteResponse
from twistedkv.protocols.rpc import CallHeaders


class GatewayCase(SynchronousTestCase):
    """A gateway on toy services."""

    def setUp(self) -> None:
        self.wire = Wire()
        self.member = self.wire.member
        self.writer = RecordingWriter()

    def call(self, path: str, body: bytes, timeout_s: float | None = None) -> GatewayCall | None:
        """Make a call."""
        method = self.wire.gateway.methods[path]
        return self.wire.gateway.call(method, CallHeaders(method.path, {}, timeout_s), PEER, body, self.writer)

    def answer(self) -> tuple[int, object]:
        """Status and JSON of the one answer."""
        (answer,) = self.writer.answers
        return answer.status, json.loads(answer.body)

    def counted(self, sample: str) -> int:
        """The value of a sample of the metrics."""
        for line in self.wire.metrics.exposition().decode().splitlines():
            if line.startswith(sample + " "):
                return int(line.rpartition(" ")[2])
        return 0


class PathTests(SynchronousTestCase):
    """HTTP paths and gRPC methods."""

    def test_old_prefixes_lead_to_the_same_methods(self) -> None:
        """/v3beta and /v3alpha are accepted."""
        methods = Wire().gateway.methods
        self.assertIs(methods["/v3beta/kv/put"], methods["/v3/kv/put"])
        self.assertIs(methods["/v3alpha/kv/put"], methods["/v3/kv/put"])

    def test_every_code_has_an_http_status(self) -> None:
        """Every gRPC code has an HTTP status."""
        self.assertEqual(set(HTTP_STATUS), set(Code))


class UnaryTests(GatewayCase):
    """Unary calls."""

    def test_a_put_is_called_and_answered(self) -> None:
        """The service gets protobuf; the client gets JSON with the header that marks gRPC responses."""
        self.call("/v3/kv/put", b'{"key":"Zm9v","value":"YmFy"}')
        body = b'{"header":{"revision":"1"},"prev_kv":{"value":"YmFy"}}'
        self.assertEqual(self.writer.answers, [CompleteResponse(200, GATEWAY_JSON, body)])
        self.assertEqual(rpc_pb2.PutRequest.FromString(self.member.calls[0].message).key, b"foo")

    def test_a_refusal_has_its_status_and_text_twice(self) -> None:
        """An error has the fields of etcd 3.5: error, code and message, in this order. 3.7 has no ``error``."""
        self.call("/v3/kv/put", b"")
        (answer,) = self.writer.answers
        self.assertEqual((answer.status, answer.fields), (400, JSON))
        text = b"etcdserver: key is not provided"
        self.assertEqual(answer.body, b'{"error":"%s","code":3,"message":"%s"}' % (text, text))

    def test_texts_of_errors_are_escaped(self) -> None:
        """Quotes and angle brackets in an error's text are escaped like in Go."""
        answer = error_response(Code.NOT_FOUND, 'no "<x>"')
        self.assertEqual(answer.body.count(rb'"no \"\u003cx\u003e\""'), 2)
        self.assertEqual(answer.status, 404)

    def test_refused_token(self) -> None:
        """As in etcd 3.7, status 401 comes with a header that has the reason, in one line."""
        answer = error_response(Code.UNAUTHENTICATED, "invalid\r\nauth token")
        self.assertEqual(answer.status, 401)
        self.assertEqual(answer.fields.pairs, (*JSON.pairs, (b"Www-Authenticate", b"invalid auth token")))

    def test_malformed_body(self) -> None:
        """Malformed JSON gives status 400 with the position of the error, and the service is not called."""
        self.assertIsNone(self.call("/v3/kv/put", b"nox"))
        text = "line 1, column 1: Expecting value"
        self.assertEqual(self.answer(), (400, {"error": text, "code": 3, "message": text}))
        self.assertEqual(self.member.calls, [])

    def test_a_request_that_is_too_long_is_refused(self) -> None:
        """The limit applies to the encoded message, not to the JSON body; the text is grpc-go's."""
        self.call("/v3/kv/put", b'{"key":"YQ==","value":"%s"}' % (b"AAAA" * 1300))  # 3900 bytes
        self.assertEqual(self.writer.answers.pop().status, 200)
        self.call("/v3/kv/put", b'{"key":"YQ==","value":"%s"}' % (b"AAAA" * 1400))
        status, body = self.answer()
        self.assertEqual(status, 429)
        self.assertIn(f"grpc: received message larger than max (4206 vs. {MAX_MESSAGE_BYTES})", str(body))

    def test_a_broken_handler_is_logged_and_answered(self) -> None:
        """An unexpected exception gives UNKNOWN with status 500, and its traceback is logged."""
        self.call("/v3/kv/txn", b"{}")
        self.assertEqual(self.answer()[0], 500)
        ((error, path),) = self.wire.failures
        self.assertIsInstance(error, RuntimeError)
        self.assertEqual(path, "/etcdserverpb.KV/Txn")

    def test_call_ends_once(self) -> None:
        """After a reply, a cancellation or a second reply does nothing."""
        call = self.call("/v3/kv/range", b"{}")
        assert call is not None
        call.reply(b"")
        call.reply(b"")
        call.fail(NoLeaderError())
        call.cancel()
        self.assertEqual([answer.status for answer in self.writer.answers], [200])
        self.assertEqual(self.member.cancelled, [])

    def test_a_deadline_ends_the_call(self) -> None:
        """When Grpc-Timeout has passed, the client gets status 504 and the handler is cancelled once."""
        self.call("/v3/kv/range", b"{}", timeout_s=2.0)
        self.wire.clock.advance(1.9)
        self.assertEqual(self.writer.answers, [])
        self.wire.clock.advance(0.2)
        text = "context deadline exceeded"
        self.assertEqual(self.answer(), (504, {"error": text, "code": 4, "message": text}))
        self.assertEqual(self.member.cancelled, self.member.calls)

    def test_deadline_in_the_past(self) -> None:
        """With a timeout of zero or less the service is not called."""
        for path in ("/v3/kv/range", "/v3/watch"):
            self.call(path, b"{}", timeout_s=-1.0)
            text = "context deadline exceeded"
            self.assertEqual(self.answer(), (504, {"error": text, "code": 4, "message": text}))
            self.writer.answers.clear()
        self.assertEqual(self.member.calls, [])

    def test_response_cancels_the_timeout(self) -> None:
        """A response cancels the timeout."""
        before = self.wire.clock.getDelayedCalls()
        call = self.call("/v3/kv/range", b"{}", timeout_s=2.0)
        assert call is not None
        call.reply(b"")
        self.assertEqual(self.wire.clock.getDelayedCalls(), before)

    def test_a_client_that_leaves_cancels_its_call(self) -> None:
        """If the client disconnects, the handler is cancelled and nothing more is sent."""
        call = self.call("/v3/kv/range", b"{}")
        assert call is not None
        call.cancel()
        call.reply(b"")
        self.assertEqual(self.member.cancelled, [call])
        self.assertEqual(self.writer.answers, [])

    def test_calls_are_counted_with_their_status(self) -> None:
        """Metrics count calls through the gateway like gRPC calls."""
        self.call("/v3/kv/put", b'{"key":"Zm9v"}')
        self.call("/v3/kv/put", b"{}")
        labels = 'grpc_method="Put",grpc_service="etcdserverpb.KV",grpc_type="unary"'
        self.assertEqual(self.counted(f"grpc_server_started_total{{{labels}}}"), 2)
        self.assertEqual(self.counted(f'grpc_server_handled_total{{grpc_code="OK",{labels}}}'), 1)
        self.assertEqual(self.counted(f'grpc_server_handled_total{{grpc_code="InvalidArgument",{labels}}}'), 1)


class NameTests(SynchronousTestCase):
    """Common names of client certificates."""

    def test_the_service_learns_the_common_name(self) -> None:
        """The service gets the certificate's common name, which is the user with ``--client-cert-auth``."""
        wire, writer = Wire(), RecordingWriter()
        method = wire.gateway.methods["/v3/kv/put"]
        peer = PEER._replace(common_name="root", secure=True)
        wire.gateway.call(method, CallHeaders(method.path, {}, None), peer, b'{"key":"Zm9v"}', writer)
        self.assertEqual(wire.member.calls[0].peer.common_name, "root")


class StreamTests(GatewayCase):
    """Requests and responses with several messages."""

    def test_a_watch_is_answered_line_by_line(self) -> None:
        """Each message is sent at once, on its own line; the first one is preceded by the headers."""
        call = self.call("/v3/watch", b'{"create_request":{"key":"Zm9v"}}')
        assert call is not None
        self.assertEqual(self.writer.begun, [])
        call.send(rpc_pb2.WatchResponse(created=True).SerializeToString())
        call.send(rpc_pb2.WatchResponse(watch_id=3).SerializeToString())
        self.assertEqual(self.writer.begun, [GATEWAY_JSON])
        self.assertEqual(self.writer.pieces, [b'{"result":{"created":true}}\n', b'{"result":{"watch_id":"3"}}\n'])
        call.finish()
        self.assertTrue(self.writer.ended)

    def test_all_messages_of_the_body_arrive_in_order(self) -> None:
        """Each JSON object in the body is a message; the end of the body ends the request stream."""
        call = self.call(
            "/v3/watch", b'{"create_request":{"key":"YQ=="}} {"progress_request":{}}\n{"cancel_request":{}}'
        )
        kinds = [
            rpc_pb2.WatchRequest.FromString(message).WhichOneof("request_union") for message in self.member.received
        ]
        self.assertEqual(kinds, ["create_request", "progress_request", "cancel_request"])
        self.assertEqual(self.member.half_closed, [call])

    def test_a_paused_stream_waits(self) -> None:
        """While the service has paused the call, it gets no messages."""
        self.member.pause_after = 1
        call = self.call("/v3/watch", b"{} {} {}")
        assert call is not None
        self.assertEqual((len(self.member.received), self.member.half_closed), (1, []))
        call.resume()
        self.assertEqual((len(self.member.received), self.member.half_closed), (3, [call]))

    def test_a_bad_first_message_is_an_error_without_code(self) -> None:
        """Like grpc-gateway, the response is UNKNOWN with status 500, unlike for unary calls."""
        self.assertIsNone(self.call("/v3/watch", b"nox"))
        self.assertEqual(self.answer()[0], 500)

    def test_a_bad_later_message_ends_the_requests(self) -> None:
        """Earlier messages are delivered, and the response continues."""
        call = self.call("/v3/watch", b"{} nox")
        self.assertEqual((len(self.member.received), self.member.half_closed), (1, [call]))
        self.assertEqual(self.writer.answers, [])

    def test_an_empty_body_is_a_stream_without_messages(self) -> None:
        """The call starts, and its request stream ends at once."""
        call = self.call("/v3/watch", b"")
        self.assertEqual((self.member.received, self.member.half_closed), ([], [call]))

    def test_an_error_before_anything_was_sent(self) -> None:
        """As in etcd, the response has the error's HTTP status, and the same body as the last line of a stream."""
        for path, body in (("/v3/maintenance/snapshot", b""), ("/v3/watch", b"{}")):
            call = self.call(path, body)
            assert call is not None
            call.fail(NoLeaderError())
            text = b"etcdserver: no leader"
            line = (
                b'{"error":{"grpc_code":14,"http_code":503,"message":"%s","http_status":"Service Unavailable",'
                b'"code":14}}\n' % text
            )
            self.assertEqual(self.writer.answers.pop(), CompleteResponse(503, JSON, line))

    def test_an_error_after_that_is_the_last_line(self) -> None:
        """The last line has the gRPC and the HTTP status, because the response began with status 200."""
        call = self.call("/v3/maintenance/snapshot", b"")
        assert call is not None
        call.send(rpc_pb2.SnapshotResponse(blob=b"x").SerializeToString())
        call.fail(CompactedError())
        text = b"etcdserver: mvcc: required revision has been compacted"
        line = b'{"error":{"grpc_code":11,"http_code":400,"message":"%s","http_status":"Bad Request","code":11}}\n'
        self.assertEqual(self.writer.pieces[1:], [line % text])
        self.assertTrue(self.writer.ended)

    def test_a_stream_without_a_message_has_no_grpc_header(self) -> None:
        """The response has status 200 and an empty body."""
        call = self.call("/v3/watch", b"")
        assert call is not None
        call.finish()
        self.assertEqual((self.writer.begun, self.writer.pieces, self.writer.ended), ([JSON], [], True))

    def test_a_full_client_makes_the_stream_wait(self) -> None:
        """The service sees whether the connection is writable."""
        call = self.call("/v3/watch", b"")
        assert call is not None
        self.writer.writable = False
        self.assertFalse(call.writable)


class HeaderTests(SynchronousTestCase):
    """Conversion of HTTP headers."""

    def test_metadata_comes_from_prefixed_headers(self) -> None:
        """Authorization and headers with the prefix Grpc-Metadata- are passed on, with the first value of each name."""
        head = request_head(
            "/p",
            [
                ("Authorization", "token"),
                ("Grpc-Metadata-HasLeader", "true"),
                ("grpc-metadata-hasleader", "false"),
                ("Accept", "x"),
            ],
        )
        self.assertEqual(head, CallHeaders("/p", {"authorization": "token", "hasleader": "true"}, None, "token"))

    def test_timeouts_are_read_in_all_units(self) -> None:
        """Hours, minutes, seconds, and parts of a second."""
        for value, seconds in (("1H", 3600), ("2M", 120), ("3S", 3), ("40m", 0.04), ("5u", 5e-6), ("6n", 6e-9)):
            timeout_s = request_head("/p", [("Grpc-Timeout", value)]).timeout_s
            assert timeout_s is not None
            self.assertAlmostEqual(timeout_s, seconds)

    def test_malformed_timeout_is_refused(self) -> None:
        """The error has grpc-gateway's text."""
        for value in ("zz", "1", "9" * 400 + "S"):
            error = self.assertRaises(RPCError, request_head, "/p", [("Grpc-Timeout", value)])
            self.assertEqual((error.code, str(error)), (Code.INVALID_ARGUMENT, f"invalid grpc-timeout: {value}"))
