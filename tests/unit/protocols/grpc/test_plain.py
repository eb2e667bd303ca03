"""Plain HTTP over HTTP/2, with the h2 library as client, gives the same responses as HTTP/1.1."""

import json

import h2.config
import h2.connection
import h2.events
import h2.settings
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.httpfakes import MAX_MESSAGE_BYTES, PEER, Wire, parse, request
from twistedkv.api.http.site import AccessRules
from twistedkv.api.v2.site import V2Site
from twistedkv.gocompat.forms import FORM_TYPE
from twistedkv.pb import rpc_pb2
from twistedkv.protocols.grpc.server import GrpcServerConnection
from twistedkv.protocols.http import MAX_DISCARDED_BYTES
from twistedkv.protocols.http2.frames import ErrorCode, rst_stream
from twistedkv.protocols.http2.limits import HTTP2Limits
from twistedkv.protocols.httpserver import REFUSAL_DELAY_S

PUT = b'{"key":"Zm9v","value":"YmFy"}'


class Client:
    """One HTTP/2 connection to the site of a :class:`~tests.support.protocols.httpfakes.Wire`."""

    def __init__(self, wire: Wire | None = None, limits: HTTP2Limits | None = None) -> None:
        self.wire = wire or Wire()
        self.failures: list[BaseException] = []
        self.server = GrpcServerConnection(
            *(self.wire.member.methods, PEER, limits or HTTP2Limits(), MAX_MESSAGE_BYTES),
            lambda error, path, *_: self.failures.append(error),
            site=self.wire.site,
        )
        self.h2 = h2.connection.H2Connection(h2.config.H2Configuration(client_side=True, header_encoding="latin-1"))
        self.h2.initiate_connection()
        self.server.start()
        self.events: list[h2.events.Event] = []
        self.pump()

    def pump(self) -> None:
        """Exchange data until both ends are idle."""
        while True:
            to_server = self.h2.data_to_send()
            self.server.receive(to_server, self.wire.clock.seconds())
            to_client = self.server.take_output()
            self.events += self.h2.receive_data(to_client)
            if not to_server and not to_client:
                return

    def begin(self, method: str, path: str, *fields: tuple[str, str], ended: bool = False) -> int:
        """Send the head of a request; returns the stream id."""
        stream_id = self.h2.get_next_available_stream_id()
        head = [(":method", method), (":scheme", "http"), (":authority", "x"), (":path", path), *fields]
        self.h2.send_headers(stream_id, head, end_stream=ended)
        self.pump()
        return stream_id

    def send(self, stream_id: int, body: bytes, *, ended: bool = True) -> None:
        """Send a part of the body, or the last one."""
        for start in range(0, len(body), 16384):
            self.h2.send_data(stream_id, body[start : start + 16384])
            self.pump()
        if ended:
            self.h2.end_stream(stream_id)
        self.pump()

    def ask(self, method: str, path: str, body: bytes = b"", *fields: tuple[str, str]) -> int:
        """Send a complete request."""
        stream_id = self.begin(method, path, *fields, ended=not body)
        if body:
            self.send(stream_id, body)
        return stream_id

    def answer(self, stream_id: int) -> tuple[int, dict[str, str], bytes]:
        """Status, fields and body of the response."""
        fields: dict[str, str] = {}
        body = b""
        for event in self.events:
            if isinstance(event, h2.events.ResponseReceived) and event.stream_id == stream_id:
                fields = dict(event.headers)
            elif isinstance(event, h2.events.DataReceived) and event.stream_id == stream_id:
                body += event.data
        return int(fields.pop(":status")), fields, body

    def has(self, kind: type[h2.events.Event], stream_id: int) -> bool:
        """Whether this event was received on the stream."""
        return any(isinstance(event, kind) and event.stream_id == stream_id for event in self.events)  # type: ignore[attr-defined]


class BurstTests(SynchronousTestCase):
    def test_uploads_wait_for_credit_and_the_window_stays(self) -> None:
        """httpx fails at a negative window, and the JDK's client does not notice that a window is raised."""
        client = Client(limits=HTTP2Limits(request_bytes=1, stream_window_bytes=2000, held_bytes=1))
        body = PUT.ljust(4000)
        streams = [client.begin("POST", "/v3/kv/put", ("content-length", "4000")) for _ in range(3)]
        for stream_id in streams:
            client.send(stream_id, body[:2000], ended=False)
        for done, stream_id in enumerate(streams):
            has_credit = [client.h2.local_flow_control_window(each) > 0 for each in streams[done:]]
            self.assertEqual(has_credit, [True] + (2 - done) * [False])
            client.send(stream_id, body[2000:])
        statuses = [each.headers[0][1] for each in client.events if isinstance(each, h2.events.ResponseReceived)]
        self.assertEqual(statuses, 3 * ["200"])
        self.assertEqual(sum(isinstance(each, h2.events.RemoteSettingsChanged) for each in client.events), 1)


class PlainTests(SynchronousTestCase):
    def test_answers_are_those_of_http_1_1(self) -> None:
        """Status, fields and body are the same on every endpoint, except that field names are in lower case."""
        form = ("content-type", FORM_TYPE)
        for method, path, body, *fields in (
            ("POST", "/v3/kv/put", PUT),
            ("POST", "/v3beta/kv/put?x=y", PUT),
            ("POST", "/v3/kv/put", b"nox"),
            ("POST", "/v3/kv/put", PUT, ("grpc-timeout", "zz")),
            ("POST", "/v3/kv/nope", b""),
            ("GET", "/v3/kv/put", b""),
            ("HEAD", "/v3/kv/put", b""),
            ("OPTIONS", "/v3/kv/put", b""),
            ("GET", "/v3//kv/put?a=b", b""),
            ("GET", "/health", b""),
            ("GET", "/version", b""),
            ("GET", "/livez?verbose", b""),
            ("GET", "/nope", b""),
            ("PUT", "/v2/keys/foo", b"value=bar", form),
            ("PUT", "/v2/keys/foo", b"value=" + b"x" * 3000, form),
            ("GET", "/v2/keys/%C3%A9", b""),
            ("DELETE", "/v2/keys/foo", b"value=" + b"x" * MAX_DISCARDED_BYTES),
            ("POST", "/v3/kv/put", b'"%b"' % (b"x" * 100_000)),
        ):
            client = Client()
            status, named, shown = client.answer(client.ask(method, path, body, *fields))
            lines = [f"{name}: {value}" for name, value in fields]
            wire = Wire()
            other = wire.send(request(path, body, method, *lines))
            wire.clock.advance(REFUSAL_DELAY_S)
            other += wire.taken()  # over HTTP/1.1, the refusal of a large request comes late
            expected, others, text = parse(other, has_body=method != "HEAD")
            if others.pop("transfer-encoding", None):
                text = text.partition(b"\r\n")[2].removesuffix(b"\r\n0\r\n\r\n")
            others.pop("connection", None)
            self.assertEqual((status, shown), (expected, text), path)
            self.assertEqual({name: value.lower() for name, value in named.items()}, others, path)
            self.assertEqual((client.server.idle, client.failures), (True, []))

    def test_grpc_is_told_by_its_content_type(self) -> None:
        """gRPC and plain HTTP share one connection, and differ by content type."""
        client = Client()
        message = rpc_pb2.PutRequest(key=b"foo").SerializeToString()
        grpc = client.ask(
            "POST",
            "/etcdserverpb.KV/Put",
            b"\0" + len(message).to_bytes(4, "big") + message,
            ("content-type", "application/grpc"),
            ("te", "trailers"),
        )
        plain = client.ask("POST", "/etcdserverpb.KV/Put", b"x", ("content-type", "application/json"))
        self.assertEqual(client.answer(grpc)[1], {"content-type": "application/grpc"})
        self.assertEqual(client.answer(plain)[0], 404)

    def test_a_watch_streams(self) -> None:
        """Each result is sent at once; resetting the stream cancels the call."""
        client = Client()
        stream_id = client.ask("POST", "/v3/watch", b'{"create_request":{"key":"Zm9v"}}')
        (call,) = client.wire.member.calls
        for number, pieces in ((1, b'{"result":{"watch_id":"1"}}\n'), (2, b'{"result":{"watch_id":"2"}}\n')):
            call.send(rpc_pb2.WatchResponse(watch_id=number).SerializeToString())
            client.pump()
            self.assertTrue(client.answer(stream_id)[2].endswith(pieces))
        self.assertEqual(client.answer(stream_id)[1]["grpc-metadata-content-type"], "application/grpc")
        self.assertEqual(client.answer(stream_id)[1]["x-accel-buffering"], "no")
        client.h2.reset_stream(stream_id)
        client.pump()
        self.assertEqual(client.wire.member.cancelled, [call])
        call.send(b"")
        call.finish()
        client.pump()
        self.assertTrue(client.server.idle)

    def test_going_away_cuts_streams_off(self) -> None:
        """A graceful close waits for complete responses, but aborts streams."""
        client = Client()
        stream_id = client.ask("POST", "/v3/watch", b"{}")
        (call,) = client.wire.member.calls
        call.send(b"")
        waiting = client.ask("POST", "/v3/kv/range", b"{}")
        client.server.go_away()
        self.assertIn(rst_stream(stream_id, ErrorCode.CANCEL), client.server.take_output())
        self.assertEqual((client.wire.member.cancelled, list(client.server.streams)), ([call], [waiting]))

    def test_a_stream_ends(self) -> None:
        """A stream ends with its call, and the connection stays open."""
        client = Client()
        stream_id = client.ask("POST", "/v3/watch", b"{}")
        client.wire.member.calls[0].finish()
        client.pump()
        self.assertTrue(client.has(h2.events.StreamEnded, stream_id))
        self.assertEqual(client.answer(client.ask("POST", "/v3/kv/put", PUT))[0], 200)

    def test_a_client_that_reads_slowly_is_waited_for(self) -> None:
        """The handler is notified when the client can receive more."""
        client = Client()
        stream_id = client.ask("POST", "/v3/watch", b"{}")
        (call,) = client.wire.member.calls
        room: list[bool] = []
        call.on_writable = lambda: room.append(call.writable)
        event = rpc_pb2.WatchResponse(cancel_reason="x" * 1000).SerializeToString()
        for _ in range(2):  # the first time the window lets a little out
            while call.writable:
                call.send(event)
            client.pump()
        self.assertFalse(call.writable)
        room.clear()
        client.h2.increment_flow_control_window(1 << 20)
        client.h2.increment_flow_control_window(1 << 20, stream_id)
        client.pump()
        self.assertEqual(room, [True])

    def test_responses_wait_for_room(self) -> None:
        value = b"v" * 5_000
        client = Client()
        client.server.reads.limit_bytes = 15_000
        client.ask("PUT", "/v2/keys/k", b"value=" + value, ("content-type", FORM_TYPE))
        streams = [client.ask("GET", "/v2/keys/k") for _ in range(30)]
        self.assertLess(client.server.flow.unsent_bytes, 30_000)
        client.h2.increment_flow_control_window(1 << 20)
        client.pump()
        self.assertEqual([value in client.answer(each)[2] for each in streams], 30 * [True])

    def test_expectations_are_met(self) -> None:
        """``Expect: 100-continue`` is answered, so that the client sends the body."""
        client = Client()
        length = ("content-length", str(len(PUT)))
        stream_id = client.begin("POST", "/v3/kv/put", length, ("expect", "100-continue"))
        self.assertTrue(client.has(h2.events.InformationalResponseReceived, stream_id))
        client.send(stream_id, PUT)
        self.assertEqual(client.answer(stream_id)[0], 200)

    def test_malformed_requests_end_their_stream(self) -> None:
        """A malformed request resets only its stream: RFC 9113 §8.1.1."""
        client = Client()
        wrong = client.begin("POST", "/v3/kv/put", ("content-length", "3"))
        client.server.receive(b"\0\0\4\0\1" + wrong.to_bytes(4, "big") + b"{  }", 0.0)  # which h2 refuses to send
        for path in ("/v2/keys/%zz", "nope"):
            self.assertTrue(client.has(h2.events.StreamReset, client.begin("GET", path, ended=True)), path)
        self.assertTrue(client.has(h2.events.StreamReset, wrong))
        self.assertEqual(client.answer(client.ask("GET", "/version"))[0], 200)

    def test_a_broken_responder_ends_its_stream(self) -> None:
        """An error in a handler is logged, and other streams continue."""
        client = Client()
        self.patch(V2Site, "serve", None)
        broken = client.ask("PUT", "/v2/keys/foo", b"value=1", ("content-type", FORM_TYPE))
        self.assertTrue(client.has(h2.events.StreamReset, broken))
        self.assertEqual([type(error) for error in client.failures], [TypeError])
        self.assertEqual(client.answer(client.ask("GET", "/version"))[0], 200)

    def test_hosts_and_origins_are_checked(self) -> None:
        """Host checks use ``:authority``, which replaces the Host header in HTTP/2."""
        rules = AccessRules(origins=frozenset(("http://a:80",)), hosts=frozenset(("x",)))
        client = Client(Wire(rules=rules))
        fields = client.answer(client.ask("GET", "/version", b"", ("origin", "http://a")))[1]
        self.assertEqual(fields["access-control-allow-origin"], "http://a")
        client = Client(Wire(rules=AccessRules(hosts=frozenset(("y",)))))
        self.assertEqual(client.answer(client.ask("GET", "/version"))[0], 421)

    def test_json_of_several_streams_is_kept_apart(self) -> None:
        """Requests with interleaved bodies get their own responses."""
        client = Client()
        streams = [client.begin("POST", "/v3/kv/put") for _ in range(3)]
        for stream_id in streams:
            client.send(stream_id, b'{"key":"Zm9v",', ended=False)
        for stream_id, value in zip(streams, ("YQ==", "Yg==", "Yw=="), strict=True):
            client.send(stream_id, b'"value":"%b"}' % value.encode())
            self.assertEqual(json.loads(client.answer(stream_id)[2])["prev_kv"]["value"], value)
