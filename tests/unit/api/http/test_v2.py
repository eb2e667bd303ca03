"""The v2 API over HTTP/1.1: long polls, streams, bodies and paths."""

import json
import tracemalloc
from typing import Any

from twisted.internet.testing import StringTransport
from twisted.trial.unittest import SynchronousTestCase

from tests.support.measurement.work import lines_of
from tests.support.protocols.httpfakes import FORM, GET, PEER, Wire, parse, put, request
from tests.support.selection import slow
from twistedkv.api.http.site import AccessRules
from twistedkv.gocompat.forms import MAX_BODY_BYTES
from twistedkv.protocols.http import MAX_DISCARDED_BYTES, NO_FIELDS, CompleteResponse
from twistedkv.protocols.http1.bodies import LAST_CHUNK
from twistedkv.protocols.http1.heads import parse_head
from twistedkv.protocols.http1.responses import encode_response
from twistedkv.protocols.httpserver import CHECK_INTERVAL_S, IDLE_TIMEOUT_S, MAX_WAITING_BYTES
from twistedkv.state.v2.history import CAPACITY

WAIT = request("/v2/keys/foo?wait=true", b"", "GET")
STREAM = request("/v2/keys/foo?wait=true&stream=true", b"", "GET")


def chunks(data: bytes) -> tuple[list[bytes], bytes]:
    """The complete chunks at the start of ``data``, and the rest."""
    found = []
    while data:
        size, _, rest = data.partition(b"\r\n")
        length = int(size, 16)
        if not length:
            return found, rest[2:]
        found.append(rest[:length])
        data = rest[length + 2 :]
    return found, b""


def body(answer: bytes) -> Any:
    """The JSON in one complete response."""
    return json.loads(parse(answer)[2])


class GoneClientTests(SynchronousTestCase):
    """Clients that disconnect."""

    def test_changes_do_not_need_their_client(self) -> None:
        """As in etcd, a change is carried out and audited even if its client disconnects."""
        wire = Wire()
        wire.keys.held = []
        self.assertEqual(wire.send(put("1")), b"")
        wire.lose()
        wire.keys.release()
        self.assertEqual((wire.taken(), wire.answered), (b"", [("PUT", 201)]))
        self.assertEqual(wire.keys.store.get("/1/foo").node.value, "1")


class RequestTests(SynchronousTestCase):
    """Ordinary requests."""

    def test_response_headers(self) -> None:
        """The header fields have etcd's order and spelling."""
        answer = Wire().send(put("bar"))
        self.assertEqual(
            answer,
            b"HTTP/1.1 201 Created\r\n"
            b"Access-Control-Allow-Headers: accept, content-type, authorization\r\n"
            b"Access-Control-Allow-Methods: POST, GET, OPTIONS, PUT, DELETE\r\n"
            b"Access-Control-Allow-Origin: *\r\n"
            b"Content-Type: application/json\r\n"
            b"X-Etcd-Cluster-Id: abcdef\r\n"
            b"X-Etcd-Index: 1\r\n"
            b"X-Raft-Index: 100\r\n"
            b"X-Raft-Term: 2\r\n"
            b"Date: Thu, 01 Jan 1970 00:00:00 GMT\r\n"
            b"Content-Length: 88\r\n\r\n"
            b'{"action":"set","node":{"key":"/foo","value":"bar","modifiedIndex":1,"createdIndex":1}}\n',
        )

    def test_pipelined_requests_are_answered_in_order(self) -> None:
        """Each request sees the changes of those before it, and all responses are sent together."""
        wire = Wire()
        answers = wire.send(put("1") + GET + put("2") + request("/v2/keys/foo", b"", "DELETE") + GET)
        found = [json.loads(part.rpartition(b"\r\n\r\n")[2]) for part in answers.split(b"HTTP/1.1 ")[1:]]
        self.assertEqual(
            [each.get("action", each.get("errorCode")) for each in found], ["set", "get", "set", "delete", 100]
        )

    def test_pipelined_writes(self) -> None:
        """Pipelined writes are carried out one after the other."""
        wire = Wire()
        wire.keys.held = []
        self.assertEqual(wire.send(put("1") + put("2")), b"")
        self.assertEqual(len(wire.keys.proposed), 1)
        wire.keys.release()
        self.assertEqual(wire.taken().count(b"HTTP/1.1 20"), 2)

    def test_cached_heads_do_not_affect_bodies(self) -> None:
        """Requests with equal heads and different bodies have different results."""
        wire = Wire()
        self.assertEqual([body(wire.send(put(value)))["node"]["value"] for value in "abc"], ["a", "b", "c"])
        self.assertEqual(len(wire.server.known[False]), 1)
        self.assertEqual(body(wire.send(GET))["node"]["value"], "c")

    def test_head_request(self) -> None:
        """The response to HEAD has no body, and a length only if it is short."""
        wire = Wire()
        wire.send(put("bar"))
        head, fields, rest = parse(wire.send(GET.replace(b"GET", b"HEAD")), has_body=False)
        self.assertEqual((head, fields["content-length"], rest), (200, "88", b""))
        wire.send(put("x" * 3000))
        head, fields, rest = parse(wire.send(GET.replace(b"GET", b"HEAD")), has_body=False)
        self.assertEqual((head, rest, set(fields) & {"content-length", "transfer-encoding"}), (200, b"", set()))
        for _ in range(2):
            found = parse(wire.send(request("/v2/keys/foo", b"x=1", "HEAD")), has_body=False)
            self.assertEqual((found[0], found[2]), (200, b""))

    def test_no_content(self) -> None:
        """A response with status 204 has no Content-Length (RFC 9110 §8.6)."""
        (encoded,) = encode_response(CompleteResponse(204, NO_FIELDS, b""), parse_head(GET.rstrip()), NO_FIELDS, b"now")
        self.assertTrue(encoded.startswith(b"HTTP/1.1 204 No Content\r\n"))
        self.assertNotIn(b"Content-Length", encoded)

    def test_long_responses(self) -> None:
        """A long response is sent as one chunk, like Go's server does."""
        wire = Wire()
        wire.send(put("x" * 3000))
        status, fields, rest = parse(wire.send(GET))
        (chunk,), left = chunks(rest)
        self.assertEqual((status, fields["transfer-encoding"], left), (200, "chunked", b""))
        self.assertEqual(len(json.loads(chunk)["node"]["value"]), 3000)

    def test_paths_are_decoded(self) -> None:
        """Escapes in paths are decoded, and a "+" stays."""
        wire = Wire()
        for target, key in (
            ("/v2/keys/sp%20ace", "/sp ace"),
            ("/v2/keys/%C3%A9", "/\xe9"),
            ("/v2/keys/\xc3\xa9", "/\xe9"),
            ("/v2/keys/a%2Fb", "/a/b"),
            ("/v2/keys%2Fslash", "/slash"),
            ("/v2/keys/a+b;c#d", "/a+b;c#d"),
            ("/v2/keys/...", "/..."),
            ("/v2/keys/tr/", "/tr"),
            ("/v2/keys/%25", "/%"),
        ):
            self.assertEqual(body(wire.send(put("x", target)))["node"]["key"], key)

    def test_invalid_targets(self) -> None:
        """An invalid request target gets Go's error, and the connection is closed."""
        for target in ("/v2/keys/%zz", "/v2/keys/%", "v2/keys/x", "/v2/keys/\x7f", "/v2/keys/%4?x=1"):
            wire = Wire()
            self.assertTrue(wire.send(put("x", target)).endswith(b"Connection: close\r\n\r\n400 Bad Request"), target)
            self.assertEqual((wire.keys.proposed, wire.transport.disconnecting), ([], True))

    def test_expect_continue(self) -> None:
        """Only a client whose body is needed gets "100 Continue"; other expectations are refused."""
        wire = Wire()
        whole = put("1", "/v2/keys/foo", "Expect: 100-continue")
        cut = len(whole) - 3
        self.assertEqual(wire.send(whole[:cut]), b"HTTP/1.1 100 Continue\r\n\r\n")
        self.assertEqual(body(wire.send(whole[cut:]))["action"], "set")
        self.assertTrue(wire.send(whole).startswith(b"HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 200 OK"))
        delete = request("/v2/keys/foo", b"value=1", "DELETE", "Expect: 100-continue")
        status, fields, _ = parse(wire.send(delete[: -len(b"value=1")]))
        self.assertEqual((status, fields["connection"], wire.transport.disconnecting), (200, "close", True))
        self.assertEqual(parse(Wire().send(put("1", "/v2/keys/foo", "Expect: nonsense")))[0], 417)

    def test_body_limit(self) -> None:
        """Bodies longer than a form may be are refused, and the connection is closed."""
        wire = Wire()
        length = MAX_BODY_BYTES - len("value=")
        _, _, rest = parse(wire.send(put("x" * length)))
        self.assertEqual(len(json.loads(chunks(rest)[0][0])["node"]["value"]), length)
        for more in (1, MAX_DISCARDED_BYTES + 1):
            wire = Wire()
            status, fields, text = parse(wire.refused(put("x" * (length + more))))
            self.assertEqual((status, fields.get("connection")), (400, "close"))
            self.assertIn(b'"cause":"http: POST too large"', text)
            self.assertTrue(wire.transport.disconnecting)

    def test_unused_bodies(self) -> None:
        """Unused bodies are discarded. After a long one the connection is closed."""
        for length, close in ((1000, None), (MAX_DISCARDED_BYTES + 1, "close")):
            for method, kind in (("DELETE", FORM), ("PUT", "Content-Type: text/plain")):
                wire = Wire()
                wire.send(put("1"))
                answer = wire.send(request("/v2/keys/foo", b"value=" + b"2" * length, method, kind))
                status, fields, _ = parse(answer)
                self.assertEqual((status, fields.get("connection")), (200, close))

    def test_v2_disabled(self) -> None:
        """Without the v2 API, its paths get status 404."""
        wire = Wire(v2=False)
        for data in (GET, put("1"), request("/v2/keys", b"", "GET"), request("/v2/members", b"", "GET")):
            status, fields, text = parse(wire.send(data))
            self.assertEqual(
                (status, fields["x-content-type-options"], text), (404, "nosniff", b"404 page not found\n")
            )


class WatchTests(SynchronousTestCase):
    """Long polls and streams."""

    def setUp(self) -> None:
        self.wire = Wire()
        self.other = self.wire.another()

    def change(self, value: str) -> None:
        """Another client puts a value."""
        with self.wire.write_batch:
            self.other.dataReceived(put(value))

    def events(self) -> list[Any]:
        """The data received since the last call, without the last chunk."""
        taken, _ = chunks(self.wire.taken())
        return [json.loads(chunk) for chunk in taken]

    def test_long_poll(self) -> None:
        """The head comes at once; the event and the end come together; then the connection can be used again."""
        status, fields, rest = parse(self.wire.send(WAIT))
        self.assertEqual(
            (status, fields["transfer-encoding"], fields["x-etcd-index"], rest), (200, "chunked", "0", b"")
        )
        writes: list[bytes] = []
        self.wire.transport.write = writes.append
        self.change("1")
        ((chunk,), rest), *more = (chunks(data) for data in writes)
        self.assertEqual((json.loads(chunk)["node"]["value"], rest, more), ("1", b"", []))
        del self.wire.transport.write
        self.assertEqual(body(self.wire.send(GET))["node"]["value"], "1")
        self.assertTrue(self.wire.send(WAIT))
        self.change("2")
        self.assertEqual(self.events()[0]["node"]["value"], "2")

    def test_pipelined_after_a_poll(self) -> None:
        """A request after a long poll is answered after the event."""
        self.wire.send(WAIT + GET)
        self.change("1")
        _, rest = chunks(self.wire.taken())
        self.assertEqual(body(rest)["node"]["value"], "1")

    def test_pipelined_requests_see_whole_changes(self) -> None:
        """A request after a long poll is not processed while the change is being applied."""
        for key in ("d/a", "d/b"):
            self.wire.send(put("1", f"/v2/keys/{key}"))
        self.wire.send(request("/v2/keys/d/a?wait=true", b"", "GET") + request("/v2/keys/d/b", b"", "GET"))
        with self.wire.write_batch:
            self.other.dataReceived(request("/v2/keys/d?recursive=true", b"", "DELETE"))
        _, rest = chunks(self.wire.taken())
        self.assertEqual(parse(rest)[0], 404)

    def test_past_event(self) -> None:
        """A past event is sent in one write with the head."""
        self.change("1")
        writes: list[bytes] = []
        self.wire.transport.write = writes.append
        self.wire.send(request("/v2/keys/foo?wait=true&waitIndex=1", b"", "GET"))
        (data,) = writes
        (chunk,), rest = chunks(data.partition(b"\r\n\r\n")[2])
        self.assertEqual((json.loads(chunk)["node"]["value"], rest), ("1", b""))

    def test_stream(self) -> None:
        """Events of one turn are sent together. When the client disconnects, its watcher is removed."""
        self.wire.send(STREAM)
        writes: list[bytes] = []
        self.wire.transport.write = writes.append
        with self.wire.write_batch:
            self.other.dataReceived(put("1") + put("2"))
        self.change("3")
        self.assertEqual([len(chunks(data)[0]) for data in writes], [2, 1])
        self.assertEqual(self.wire.keys.store.hub.count, 1)
        del self.wire.transport.write
        self.wire.lose()
        self.assertEqual(self.wire.keys.store.hub.count, 0)
        self.change("4")
        self.assertEqual(self.wire.taken(), b"")

    def test_polls_do_not_time_out(self) -> None:
        """A long poll has no timeout; after it, the idle timeout starts anew."""
        self.wire.send(WAIT)
        self.assertEqual(len(self.wire.clock.getDelayedCalls()), 1)
        self.wire.clock.pump([CHECK_INTERVAL_S] * 100)
        self.assertFalse(self.wire.transport.disconnecting)
        self.other = self.wire.another()  # the first one was idle for too long
        self.change("1")
        self.wire.clock.pump([CHECK_INTERVAL_S] * int(IDLE_TIMEOUT_S / CHECK_INTERVAL_S - 1))
        self.assertFalse(self.wire.transport.disconnecting)
        self.wire.clock.pump([CHECK_INTERVAL_S])
        self.assertTrue(self.wire.transport.disconnecting)
        self.assertEqual(self.wire.clock.getDelayedCalls(), [])

    def test_blocked_client(self) -> None:
        """Nothing is written while the client does not read; later it gets all events."""
        self.wire.send(STREAM)
        self.wire.transport.producer.pauseProducing()
        for value in "abc":
            self.change(value)
        self.assertEqual(self.wire.taken(), b"")
        self.wire.transport.producer.resumeProducing()
        self.assertEqual([event["node"]["value"] for event in self.events()], ["a", "b", "c"])

    def test_client_never_reads(self) -> None:
        """The stream ends when an unread event has left the history, and then the connection is closed."""
        self.wire.send(STREAM)
        self.wire.transport.producer.pauseProducing()
        for number in range(CAPACITY + 2):
            self.change(f"{number}")
        self.assertEqual(self.wire.keys.store.hub.count, 0)
        self.assertEqual(self.wire.protocol._out, [LAST_CHUNK])  # type: ignore[attr-defined]
        self.wire.clock.pump([CHECK_INTERVAL_S] * int(IDLE_TIMEOUT_S / CHECK_INTERVAL_S + 1))
        self.assertTrue(self.wire.transport.disconnected)

    def test_client_reads_after_the_limit(self) -> None:
        """A client whose stream has ended can send another request."""
        self.wire.send(STREAM)
        self.wire.transport.producer.pauseProducing()
        for number in range(CAPACITY + 2):
            self.change(f"{number}")
        self.wire.transport.producer.resumeProducing()
        self.assertEqual(self.wire.taken(), LAST_CHUNK)
        self.assertEqual(parse(self.wire.send(GET))[0], 200)

    def test_many_events_in_one_turn(self) -> None:
        """A client that reads gets all events, even if there are more at a time than the output buffer can take."""
        self.wire.send(STREAM)
        with self.wire.write_batch:
            for number in range(500):
                self.change(f"{number}" * 100)
        for _ in range(20):
            self.wire.clock.advance(0)
        self.assertEqual([event["node"]["value"] for event in self.events()], [f"{each}" * 100 for each in range(500)])

    def test_reading_pauses_during_a_poll(self) -> None:
        """Reading pauses if too many requests are pipelined after a long poll."""
        self.wire.send(WAIT)
        self.wire.send(GET * (MAX_WAITING_BYTES // len(GET) + 1))
        self.assertEqual(self.wire.transport.producerState, "paused")
        self.change("1")
        self.assertEqual(self.wire.transport.producerState, "producing")

    def test_connection_close(self) -> None:
        """The connection is closed after the event."""
        answer = self.wire.send(request("/v2/keys/foo?wait=true", b"", "GET", "Connection: close"))
        self.assertEqual(parse(answer)[1]["connection"], "close")
        self.change("1")
        self.assertEqual(len(self.events()), 1)
        self.assertTrue(self.wire.transport.disconnecting)

    def test_go_away(self) -> None:
        """A long poll is aborted, and its watcher is removed."""
        self.wire.send(WAIT)
        self.wire.protocol.go_away()  # type: ignore[attr-defined]
        self.assertTrue(self.wire.transport.disconnecting)
        self.assertEqual((self.wire.taken(), self.wire.keys.store.hub.count), (b"", 0))

    def test_refused_watch(self) -> None:
        """A refused watch gets an ordinary response with a length."""
        status, _, text = parse(self.wire.send(request("/v2/keys/foo?wait=true&waitIndex=x", b"", "GET")))
        self.assertEqual((status, json.loads(text)["errorCode"]), (400, 203))


class ManyWatchersTests(SynchronousTestCase):
    """Ten thousand long polls on one member."""

    COUNT = 10_000

    @slow
    def test_ten_thousand_long_polls(self) -> None:
        """Each takes a few kilobytes and no timer. All get an event for little work, and then their memory is freed."""
        wire = Wire()
        protocols = [wire.server.connection(PEER) for _ in range(self.COUNT)]
        sinks = [Sink() for _ in protocols]
        for protocol, sink in zip(protocols, sinks, strict=True):
            protocol.makeConnection(sink)
        traced = 500  # tracing all of them would take a second
        for protocol in protocols:
            if protocol is protocols[-traced]:
                tracemalloc.start()
            with wire.write_batch:
                protocol.dataReceived(WAIT)
        each_bytes = tracemalloc.get_traced_memory()[0] / traced
        tracemalloc.stop()
        self.assertEqual({sink.writes for sink in sinks}, {1})
        self.assertEqual(wire.keys.store.hub.count, self.COUNT)
        self.assertLess(each_bytes, 2048)
        self.assertEqual(len(wire.clock.getDelayedCalls()), 1)
        lines = lines_of(wire.send, put("1"))
        self.assertEqual({sink.writes for sink in sinks}, {2})
        self.assertEqual(len({sink.last for sink in sinks}), 1)
        self.assertTrue(sinks[0].last.endswith(b"}\n\r\n0\r\n\r\n"))
        self.assertEqual(wire.keys.store.hub.count, 0)
        self.assertLess(lines / self.COUNT, 300)


class Sink(StringTransport):
    """A transport that keeps the last write."""

    writes = 0
    last = b""

    def write(self, data: bytes) -> None:
        self.writes += 1
        self.last = data


class UncommonRequestTests(SynchronousTestCase):
    """Less common requests."""

    def test_chunked_bodies(self) -> None:
        """Forms in chunked bodies are read."""
        data = f"PUT /v2/keys/foo HTTP/1.1\r\nHost: x\r\n{FORM}\r\nTransfer-Encoding: chunked\r\n\r\n".encode()
        wire = Wire()
        answer = wire.send(data + b"6\r\nvalue=\r\n3\r\nbar\r\n0\r\n\r\n")
        self.assertEqual(body(answer)["node"]["value"], "bar")
        piece = b"x" * (1 << 20)
        wire.send(data + b"6\r\nvalue=\r\n")
        for _ in range(10):
            wire.send(b"%x\r\n%b\r\n" % (len(piece), piece))
        status, _, text = parse(wire.refused(b"0\r\n\r\n"))
        self.assertEqual((status, b"http: POST too large" in text), (400, True))
        wire = Wire()
        wire.send(data + b"6\r\nvalue=\r\n")
        for _ in range(11):
            wire.send(b"%x\r\n%b\r\n" % (len(piece), piece))
        status, _, text = parse(wire.refused(b"0\r\n\r\n"))
        self.assertEqual((status, b"http: POST too large" in text), (400, True))
        self.assertTrue(wire.transport.disconnecting)

    def test_slow_and_lost_clients(self) -> None:
        """The watcher is removed when a client reads too slowly or disconnects."""
        wire = Wire()
        other = wire.another()
        status, fields, _ = parse(wire.send(STREAM))
        self.assertEqual((status, fields["transfer-encoding"], wire.keys.store.hub.count), (200, "chunked", 1))
        other.dataReceived(put("1"))
        (chunk,), _ = chunks(wire.taken())
        self.assertEqual(json.loads(chunk)["node"]["value"], "1")
        wire.transport.producer.pauseProducing()
        for number in range(CAPACITY + 2):
            other.dataReceived(put(f"{number}"))
            wire.clock.advance(0)
        self.assertEqual(wire.keys.store.hub.count, 0)
        wire.transport.producer.resumeProducing()
        wire.taken()
        wire.send(STREAM)
        self.assertEqual(wire.keys.store.hub.count, 1)
        wire.lose()
        self.assertEqual(wire.keys.store.hub.count, 0)

    def test_long_poll_with_restricted_origins(self) -> None:
        """After a long poll the connection can be used again, also with restricted origins."""
        wire = Wire(rules=AccessRules(frozenset(("http://a",))))
        wire.send(WAIT)
        with wire.write_batch:
            wire.another().dataReceived(put("1"))
        (_,), rest = chunks(wire.taken())
        self.assertEqual(rest, b"")
        self.assertEqual(body(wire.send(GET))["node"]["value"], "1")

    def test_unclean_paths(self) -> None:
        """Unclean paths are redirected with Go's text and encoding; the query is kept."""
        for method, target, location, text in (
            ("PUT", "/v2/keys//dbl?a=b&c=%zz", "/v2/keys/dbl?a=b&c=%zz", ""),
            ("GET", "/v2/keys//dbl?a=b&c", "/v2/keys/dbl?a=b&c", "/v2/keys/dbl?a=b&amp;c"),
            ("GET", "/v2/keys/d/../%C3%A9%ff/", "/v2/keys/%C3%A9%FF/", "/v2/keys/%C3%A9%FF/"),
            ("GET", "/v2/keys/a%2F..%2Fb//", "/v2/keys/b/", "/v2/keys/b/"),
            ("GET", "/v2/keys//<b>&\"'!", "/v2/keys/%3Cb%3E&%22%27%21", "/v2/keys/%3Cb%3E&amp;%22%27%21"),
            ("GET", "/v2/keys/..?", "/v2?", "/v2?"),
            ("GET", "http://h/v2/keys//x", "/v2/keys/x", "/v2/keys/x"),
            ("DELETE", "/v2/keys//\xc3\xa9", "/v2/keys/%C3%A9", ""),
        ):
            wire = Wire()
            answer = wire.send(request(target, b"", method))
            head, _, shown = answer.partition(b"\r\n\r\n")
            status = b"301" if method == "GET" else b"307"  # which keeps the body of a PUT
            self.assertTrue(head.startswith(b"HTTP/1.1 %s " % status), target)
            self.assertIn(f"\r\nLocation: {location}".encode(), head)
            self.assertEqual(shown.decode(), text and f'<a href="{text}">Moved Permanently</a>.\n\n')
            self.assertEqual(b"text/html" in head, method == "GET")
            self.assertNotIn(b"X-Etcd", head)

    def test_other_methods(self) -> None:
        """Unsupported methods get status 405, and OPTIONS gets 200 for every path."""
        wire = Wire()
        for method in ("PATCH", "FOO", "put", "CONNECT"):
            status, fields, text = parse(wire.send(request("/v2/keys/p?ttl=%zz", b"", method)))
            self.assertEqual(
                (status, fields["allow"], text), (405, "head,get,put,post,delete", b"Method Not Allowed\n")
            )
        self.assertEqual(parse(wire.send(request("/v2/keys/p", b"", "OPTIONS")))[0], 200)
        self.assertEqual(parse(wire.send(request("/v2/keys/%zz", b"", "PATCH")))[2], b"400 Bad Request")
        self.assertTrue(wire.transport.disconnecting)

    def test_http_1_0(self) -> None:
        """A watch over HTTP/1.0 is not chunked, and ends with its connection."""
        wire = Wire()
        head, _, rest = wire.send(b"GET /v2/keys/foo?wait=true HTTP/1.0\r\n\r\n").partition(b"\r\n\r\n")
        self.assertNotIn(b"chunked", head)
        wire.another().dataReceived(put("1"))
        self.assertEqual(json.loads(rest + wire.taken())["node"]["value"], "1")
        self.assertTrue(wire.transport.disconnecting)
