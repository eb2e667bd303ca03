"""HTTP/1.1 connections: all forms of requests, streams, limits and refusals."""

import json

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.internet.defer import Deferred
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.httpfakes import PEER, Wire, parse, request
from tests.unit.protocols.requests import chunked
from twistedkv.api.http.site import AccessRules
from twistedkv.pb import rpc_pb2
from twistedkv.protocols import httpserver
from twistedkv.protocols.http import RequestRefusedError
from twistedkv.protocols.http1.heads import MAX_HEAD_BYTES, parse_head, refuse_incomplete
from twistedkv.protocols.httpserver import IDLE_TIMEOUT_S, MAX_UNSENT_BYTES, MAX_WAITING_BYTES, REQUEST_TIMEOUT_S

PUT = request("/v3/kv/put", b'{"key":"Zm9v","value":"YmFy"}')
RANGE = request("/v3/kv/range", b'{"key":"Zm9v"}')
WATCH = request("/v3/watch", b'{"create_request":{"key":"Zm9v"}}')
CORS = {
    "access-control-allow-headers": "accept, content-type, authorization",
    "access-control-allow-methods": "post, get, options, put, delete",
    "access-control-allow-origin": "*",
}


def revisions(answers: bytes) -> list[int]:
    """The revisions in consecutive responses to puts."""
    return [
        int(json.loads(part[: part.index(b"}}") + 2])["header"]["revision"]) for part in answers.split(b"\r\n\r\n")[1:]
    ]


class RequestTests(SynchronousTestCase):
    """Ordinary requests on a persistent connection."""

    def test_response_headers(self) -> None:
        """A response has the same header fields as etcd's."""
        status, headers, body = parse(Wire().send(PUT))
        self.assertEqual(status, 200)
        self.assertEqual(
            headers,
            {
                **CORS,
                "content-type": "application/json",
                "grpc-metadata-content-type": "application/grpc",
                "date": "thu, 01 jan 1970 00:00:00 gmt",
                "content-length": "54",
            },
        )
        self.assertEqual(body, b'{"header":{"revision":"1"},"prev_kv":{"value":"YmFy"}}')

    def test_empty_lines_before_a_request_are_ignored(self) -> None:
        """Empty lines before a request are ignored, wherever the data is split."""
        whole, data = Wire().send(PUT + PUT), b"\r\n" + PUT + b"\r\n\r\n\n" + PUT + b"\r\n"
        for cut in range(1, len(data)):
            wire = Wire()
            self.assertEqual(wire.send(data[:cut]) + wire.send(data[cut:]), whole, cut)

    def test_requests_split_once(self) -> None:
        """Two pipelined requests are answered correctly, wherever their data is split."""
        whole = Wire().send(PUT + PUT)
        for cut in range(1, len(PUT + PUT)):
            wire = Wire()
            first = wire.send((PUT + PUT)[:cut])
            self.assertEqual(first + wire.send((PUT + PUT)[cut:]), whole, cut)

    @given(st.lists(st.integers(1, 40), min_size=1, max_size=30))
    @settings(max_examples=30)
    def test_requests_split_anywhere(self, sizes: list[int]) -> None:
        """Three pipelined requests are answered in order, however their data is split."""
        data, wire, answers = PUT * 3, Wire(), b""
        for size in (*sizes, len(data)):
            answers += wire.send(data[:size]) if data else b""
            data = data[size:]
        self.assertEqual(revisions(answers), [1, 2, 3])

    def test_pipelined_requests_are_answered_in_order_by_one_write(self) -> None:
        """Pipelined requests wait for each other, and responses that are ready together are sent together."""
        wire = Wire()
        self.assertEqual(wire.send(RANGE + PUT + PUT), b"")
        self.assertEqual(len(wire.member.calls), 1)  # the puts have not been called yet
        wire.member.calls[0].reply(b"")
        answers = wire.taken()
        self.assertTrue(answers.startswith(b"HTTP/1.1 200 OK\r\n"))
        self.assertEqual(answers.count(b"HTTP/1.1 200 OK\r\n"), 3)
        self.assertLess(answers.index(b'"revision":"2"'), answers.index(b'"revision":"3"'))

    def test_reading_pauses_for_pipelined_requests(self) -> None:
        """If too many requests are pipelined, reading pauses until the current one is answered."""
        wire = Wire()
        wire.send(RANGE)
        wire.send(PUT * (MAX_WAITING_BYTES // len(PUT) + 1))
        self.assertEqual(wire.transport.producerState, "paused")
        wire.member.calls[0].reply(b"")
        wire.clock.advance(0)
        self.assertEqual(wire.transport.producerState, "producing")

    def test_a_client_that_does_not_read_is_not_served(self) -> None:
        """No request is processed while the client does not read its responses."""
        wire = Wire()
        wire.transport.producer.pauseProducing()
        self.assertEqual(wire.send(PUT), b"")
        self.assertEqual(wire.member.calls, [])
        wire.transport.producer.resumeProducing()
        self.assertEqual(revisions(wire.taken()), [1])

    def test_field_names_are_case_insensitive(self) -> None:
        """Content length and metadata are found in any spelling."""
        wire = Wire()
        body = b'{"key":"Zm9v"}'
        data = request("/v3/kv/put", body).replace(b"Content-Length", b"cOnTeNt-LeNgTh")
        self.assertEqual(parse(wire.send(data.replace(b"Host: x", b"HOST: x\r\nGRPC-METADATA-TOKEN: t")))[0], 200)
        self.assertEqual(wire.member.calls[0].head.metadata, {"token": "t"})

    def test_cached_heads_do_not_affect_bodies(self) -> None:
        """Requests with equal heads and different bodies get different responses."""
        wire = Wire()
        for value in (b"YQ==", b"Yg=="):
            body = parse(wire.send(request("/v3/kv/put", b'{"key":"Zm9v","value":"%s"}' % value)))[2]
            self.assertIn(value, body)

    def test_head_cache_is_limited(self) -> None:
        """Request heads are cached up to a total size, also those with many fields, and no long ones."""
        self.patch(httpserver, "MAX_CACHE_BYTES", 1 << 20)
        for fields, most in ((1, 1400), (100, 60)):
            wire, sizes = Wire(), []
            for number in range(most + 100):
                wire.send(request("/v3/kv/put", b'{"key":"Zm9v"}', "POST", f"X: {number}", *["Y: 1"] * (fields - 1)))
                sizes.append(len(wire.server.known[False]))
            self.assertIn(max(sizes), range(most // 2, most))
        wire = Wire()
        wire.send(request("/v3/kv/put", b'{"key":"Zm9v"}', "POST", f"X: {'x' * 4000}"))
        self.assertEqual(len(wire.server.known[False]), 0)

    def test_connection_close(self) -> None:
        """The connection is closed after the response if the client asks for it."""
        wire = Wire()
        answer = wire.send(request("/v3/kv/put", b'{"key":"Zm9v"}', "POST", "Connection: close") + PUT)
        self.assertEqual(parse(answer)[1]["connection"], "close")
        self.assertTrue(wire.transport.disconnecting)
        self.assertEqual(wire.clock.getDelayedCalls(), [])

    def test_slow_health_check(self) -> None:
        """A request that follows a slow health check is answered after it."""
        wire = Wire()
        wire.view.linearizable = check = Deferred()
        self.assertEqual(wire.send(request("/health", b"", "GET") + request("/version", b"", "GET")), b"")
        check.callback(None)
        answers = wire.taken()
        self.assertLess(answers.index(b'"health":"true"'), answers.index(b'"etcdserver":"3.5.1"'))

    def test_disconnecting_cancels_the_call(self) -> None:
        """If the client disconnects, its call is cancelled, and no timer is left."""
        wire = Wire()
        wire.send(RANGE + PUT)
        wire.lose()
        (call,) = wire.member.calls
        self.assertEqual(wire.member.cancelled, [call])
        call.reply(b"")
        self.assertEqual(wire.taken(), b"")
        self.assertEqual(wire.clock.getDelayedCalls(), [])

    def test_disconnecting_during_the_body(self) -> None:
        """A request whose body is incomplete when the client disconnects is not carried out, and no timer is left."""
        for data in (PUT, chunked("/v3/kv/put", b'{"key":"Zm9v"}')):
            wire = Wire()
            self.assertEqual(wire.send(data[:-3]), b"")
            wire.lose()
            self.assertEqual((wire.taken(), wire.member.calls, wire.clock.getDelayedCalls()), (b"", [], []))

    def test_disconnecting_before_a_late_refusal_leaves_no_timer(self):
        wire = Wire()
        self.assertEqual(wire.send(request("/v3/kv/put", b'"%b"' % (b"x" * 100_000))), b"")
        wire.lose()
        self.assertEqual(wire.clock.getDelayedCalls(), [])


class LimitTests(SynchronousTestCase):
    """Requests that are too long, too slow or ambiguous."""

    def test_body_over_the_limit(self) -> None:
        """A body over the limit gets etcd's error, and the connection is closed.

        The response comes at once if the client waits for "100 Continue". Otherwise it comes after the body, because a
        client that is still sending when the connection closes may lose the response.
        """
        for expectation in ("", "Expect: 100-continue\r\n"):
            wire = Wire()
            length = wire.gateway.max_body_bytes + 1
            head = f"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\n{expectation}Content-Length: {length}\r\n\r\n"
            answer = wire.send(head.encode())
            if not expectation:
                self.assertEqual(answer, b"")
                answer = wire.send(b"{" * (length - 1)) + wire.refused(b"{")
            status, headers, body = parse(answer)
            self.assertEqual((status, headers["connection"]), (429, "close"))
            self.assertIn(b"grpc: received message larger than max", body)
            self.assertTrue(wire.transport.disconnecting)

    def test_chunked_body_over_the_limit(self) -> None:
        """A chunked body over the limit gets the same error."""
        wire = Wire()
        chunk = b"x" * 4096
        status, _, body = parse(
            wire.refused(chunked("/v3/kv/put", *[chunk] * (wire.gateway.max_body_bytes // 4096 + 1)))
        )
        self.assertEqual(status, 429)
        self.assertIn(b"grpc: received message larger than max", body)
        self.assertTrue(wire.transport.disconnecting)

    def test_head_over_the_limit(self) -> None:
        """A request head over the limit is refused, whether or not it is complete."""
        for end in (b"", b"\r\n\r\n"):
            wire = Wire()
            data = request("/v3/kv/put")[:-4] + b"\r\nX: " + b"x" * MAX_HEAD_BYTES + end
            self.assertEqual(parse(wire.send(data))[0], 431)
            self.assertTrue(wire.transport.disconnecting)

    def test_ambiguous_requests_are_refused(self) -> None:
        """Ambiguous requests, which allow request smuggling, get status 400, and the connection is closed."""
        good = PUT.decode("latin-1")
        length = "Content-Length: 29"
        for bad in (
            good.replace(length, f"{length}\r\n{length}"),
            good.replace(length, f"{length}\r\nContent-Length: 5"),
            good.replace(length, f"{length}\r\nTransfer-Encoding: chunked"),
            good.replace(length, f"Transfer-Encoding: chunked\r\n{length}"),
            good.replace(length, "Content-Length: +29"),
            good.replace(length, "Content-Length: 29, 29"),
            good.replace(length, "Content-Length: 0x1d"),
            good.replace(length, "Content-Length: -1"),
            good.replace(length, "Content-Length:"),
            good.replace(length, "Content-Length : 29"),
            good.replace(length, " Content-Length: 29"),
            good.replace(length, f"A: b\r\n c\r\n{length}"),
            good.replace(length, f"A: b\0\r\n{length}"),
            good.replace(length, f"A: b\r{length}"),
            good.replace(length, f"A: b\n{length}"),
            good.replace("\r\n", "\n"),
            good.replace("Host: x", "Host: x\r\nHost: y"),
            good.replace("Host: x", "Host x"),
            good.replace("POST ", "POST  "),
            good.replace(" HTTP/1.1", ""),
            good.replace("HTTP/1.1", "HTTP/2.0"),
            good.replace("/v3/kv/put", "/v3/kv/p ut"),
        ):
            wire = Wire()
            answer = wire.send(bad.encode("latin-1"))
            self.assertTrue(answer.startswith(b"HTTP/1.1 400 Bad Request\r\n"), bad)
            self.assertTrue(wire.transport.disconnecting, bad)
            self.assertEqual(wire.member.calls, [], bad)

    def test_missing_host(self) -> None:
        """A request without a Host field gets the error text of Go's server."""
        answer = Wire().send(PUT.replace(b"Host: x\r\n", b""))
        self.assertTrue(answer.endswith(b"\r\n\r\n400 Bad Request: missing required Host header"))

    def test_idle_timeout(self) -> None:
        """An idle connection is closed, but not one that is in use or waits for a response."""
        wire = Wire()
        for _ in range(4):
            wire.clock.advance(IDLE_TIMEOUT_S / 2)
            wire.send(PUT)
        wire.send(RANGE)
        wire.clock.pump([IDLE_TIMEOUT_S / 10] * 30)
        self.assertFalse(wire.transport.disconnecting)
        wire.member.calls[-1].reply(b"")
        wire.clock.pump([IDLE_TIMEOUT_S / 10] * 11)
        self.assertTrue(wire.transport.disconnecting)
        self.assertEqual(wire.clock.getDelayedCalls(), [])

    def test_request_timeout(self) -> None:
        """A request must be complete within a minute, even if data keeps arriving."""
        wire = Wire()
        for byte in PUT[:30]:
            wire.send(bytes((byte,)))
            wire.clock.advance(REQUEST_TIMEOUT_S / 20)
        self.assertTrue(wire.transport.disconnected)

    def test_go_away(self) -> None:
        """An idle connection is closed at once, a busy one after its response."""
        idle = Wire()
        idle.protocol.go_away()
        self.assertTrue(idle.transport.disconnecting)
        busy = Wire()
        busy.send(RANGE + PUT)
        busy.protocol.go_away()
        self.assertFalse(busy.transport.disconnecting)
        busy.member.calls[0].reply(b"")
        self.assertEqual(parse(busy.taken())[1]["connection"], "close")
        self.assertTrue(busy.transport.disconnecting)
        self.assertEqual(len(busy.member.calls), 1)


class HeadParserTests(SynchronousTestCase):
    """The parser of request heads."""

    @given(st.binary(max_size=60))
    @settings(max_examples=300)
    def test_any_bytes_are_parsed_or_refused(self, data: bytes) -> None:
        """The parser raises no other exception for any input."""
        for block in (data, b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\n" + data):
            try:
                parse_head(block)
                refuse_incomplete(block)
            except RequestRefusedError as refusal:
                self.assertEqual(refusal.status, 400)

    def test_special_fields(self) -> None:
        """Header fields that control the connection are recognized."""
        start = b"POST / HTTP/1.1\r\nhost:x\r\n"
        plain = parse_head(start + b"Connection: Keep-Alive")
        self.assertEqual((plain.host, plain.close, plain.is_chunked, plain.wants_websocket), ("x", False, False, False))
        self.assertTrue(parse_head(start + b"Transfer-Encoding: Chunked").is_chunked)
        self.assertTrue(parse_head(start + b"Connection: x, Close").close)
        self.assertTrue(parse_head(start + b"Connection: keep-alive, Upgrade\r\nUpgrade: WebSocket").wants_websocket)
        self.assertFalse(parse_head(start + b"Upgrade: websocket").wants_websocket)
        self.assertTrue(parse_head(start + b"Content-Length: 1\r\nExpect: 100-Continue").expects)
        self.assertFalse(parse_head(start + b"Expect: 100-continue").expects)
        old = parse_head(b"POST http://y/z HTTP/1.0")
        self.assertEqual((old.host, old.target, old.close, old.is_http10), ("y", "/z", True, True))


class UncommonRequestTests(SynchronousTestCase):
    """Less common requests, and streams."""

    def test_chunked_body(self) -> None:
        """A request with a chunked body gets the same response as one with a length."""
        wire = Wire()
        fast = parse(Wire().send(PUT))
        status, headers, body = parse(wire.send(chunked("/v3/kv/put", b'{"key":"Zm9v",', b'"value":"YmFy"}')))
        self.assertEqual((status, body), (fast[0], fast[2]))
        self.assertEqual(set(headers), set(fast[1]))
        self.assertEqual(parse(wire.send(PUT))[0], 200)

    def test_chunked_body_between_others(self) -> None:
        """Pipelined requests are answered in order if one of them has a chunked body."""
        answers = Wire().send(PUT + chunked("/v3/kv/put", b'{"key":"Zm9v"}') + PUT)
        self.assertEqual(revisions(answers), [1, 2, 3])

    def test_expect_continue(self) -> None:
        """A client that waits for "100 Continue" gets it."""
        wire = Wire()
        head, _, body = request("/v3/kv/put", b'{"key":"Zm9v"}', "POST", "Expect: 100-continue").partition(b"\r\n\r\n")
        self.assertEqual(wire.send(head + b"\r\n\r\n"), b"HTTP/1.1 100 Continue\r\n\r\n")
        self.assertEqual(parse(wire.send(body))[0], 200)

    def test_content_type_is_ignored(self) -> None:
        """The gateway reads every body as JSON, because curl sends a wrong content type."""
        for kind in ("application/x-www-form-urlencoded", "multipart/form-data; boundary=x", "multipart/form-data"):
            data = chunked("/v3/kv/put", b'{"key":"Zm9v"}').replace(
                b"Host: x", f"Host: x\r\nContent-Type: {kind}".encode()
            )
            self.assertEqual(parse(Wire().send(data))[0], 200)

    def test_watch_stream(self) -> None:
        """Each result of a stream is sent at once as one chunk."""
        wire = Wire()
        self.assertEqual(wire.send(WATCH), b"")
        (call,) = wire.member.calls
        call.send(rpc_pb2.WatchResponse(created=True).SerializeToString())
        _, headers, piece = parse(wire.taken())
        self.assertEqual(headers["transfer-encoding"], "chunked")
        self.assertEqual(headers["x-accel-buffering"], "no")  # or nginx would hold the results back
        self.assertEqual(headers["cache-control"], "no-transform")  # and so would HAProxy with compression
        self.assertEqual(headers["grpc-metadata-content-type"], "application/grpc")
        self.assertEqual(piece, b'1c\r\n{"result":{"created":true}}\n\r\n')
        call.send(rpc_pb2.WatchResponse(watch_id=1).SerializeToString())
        self.assertEqual(wire.taken(), b'1c\r\n{"result":{"watch_id":"1"}}\n\r\n')
        call.finish()
        self.assertEqual(wire.taken(), b"0\r\n\r\n")
        self.assertEqual(parse(wire.send(PUT))[0], 200)

    def test_stream_without_results(self) -> None:
        """A stream without results has an empty body, and the connection can be used again."""
        wire = Wire()
        wire.send(WATCH)
        wire.member.calls[0].finish()
        status, headers, body = parse(wire.taken())
        self.assertEqual((status, headers["transfer-encoding"], body), (200, "chunked", b"0\r\n\r\n"))
        self.assertNotIn("grpc-metadata-content-type", headers)
        self.assertEqual(parse(wire.send(PUT))[0], 200)

    def test_back_pressure(self) -> None:
        """A stream is notified when the client reads again."""
        wire = Wire()
        wire.send(WATCH)
        (call,) = wire.member.calls
        room: list[bool] = []
        call.on_writable = lambda: room.append(call.writable)
        call.send(b"")
        self.assertTrue(call.writable)
        wire.transport.producer.pauseProducing()
        self.assertFalse(call.writable)
        wire.transport.producer.resumeProducing()
        self.assertEqual(room, [True])

    def test_stream_output_per_turn_is_limited(self) -> None:
        """A stream is paused after a certain amount of output in one reactor turn."""
        wire = Wire()
        wire.send(WATCH)
        (call,) = wire.member.calls
        room: list[bool] = []
        call.on_writable = lambda: room.append(call.writable)
        with wire.write_batch:
            while call.writable:
                call.send(rpc_pb2.WatchResponse(cancel_reason="x" * 1000).SerializeToString())
            self.assertEqual(room, [])
        self.assertEqual(room, [True])
        self.assertGreater(len(wire.taken()), MAX_UNSENT_BYTES)

    def test_disconnecting_cancels_the_stream(self) -> None:
        """If the client disconnects, its stream is cancelled, and later results are dropped."""
        wire = Wire()
        wire.send(WATCH)
        (call,) = wire.member.calls
        call.send(b"")
        wire.taken()
        wire.lose()
        self.assertEqual(wire.member.cancelled, [call])
        call.send(b"")
        call.finish()
        self.assertEqual(wire.taken(), b"")
        self.assertEqual(wire.clock.getDelayedCalls(), [])

    def test_wrong_methods_and_paths(self) -> None:
        """Wrong methods and unknown paths get etcd's status and text; from the gateway they are JSON."""
        for data, status, code, text in (
            (request("/v3/kv/put", b"", "GET"), 501, 12, "Method Not Allowed"),
            (request("/v3/kv/put", b"", "DELETE"), 501, 12, "Method Not Allowed"),
            (request("/v3/kv/nope"), 404, 5, "Not Found"),
            (request("/v3/kv/put/"), 404, 5, "Not Found"),
            (request("/v3/"), 404, 5, "Not Found"),
            (request("/v3/KV/put"), 404, 5, "Not Found"),
        ):
            answer = parse(Wire().send(data))
            error = {"error": text, "code": code, "message": text}
            self.assertEqual((answer[0], json.loads(answer[2])), (status, error), data)
            self.assertEqual(answer[1]["content-type"], "application/json")
        for data, status, text in (
            (request("/nope"), 404, b"404 page not found\n"),
            (request("/health", b"", "POST"), 405, b"Method Not Allowed\n"),
        ):
            answer = parse(Wire().send(data))
            self.assertEqual((answer[0], answer[2]), (status, text), data)
            self.assertEqual(answer[1]["content-type"], "text/plain; charset=utf-8")
            self.assertEqual(answer[1]["x-content-type-options"], "nosniff")
            self.assertEqual(answer[1]["access-control-allow-origin"], "*")
            self.assertNotIn("server", answer[1])

    def test_head_request(self) -> None:
        """The response to HEAD has a length, but no body."""
        head, _, body = Wire().send(request("/v3/kv/put", b"", "HEAD")).partition(b"\r\n\r\n")
        self.assertIn(b"Content-Length: 71", head)
        self.assertEqual(body, b"")

    def test_options_request(self) -> None:
        """OPTIONS gets the CORS fields and an empty body for every path."""
        for path in ("/v3/kv/put", "/nope", "/health"):
            status, headers, body = parse(Wire().send(request(path, b"", "OPTIONS")))
            self.assertEqual((status, body), (200, b""))
            self.assertLessEqual(CORS.items(), headers.items())

    def test_unclean_paths(self) -> None:
        """Unclean paths are redirected as by Go's router; escapes are decoded first."""
        for path, location in (("/v3", "/v3/"), ("/v3//kv/put", "/v3/kv/put"), ("//v3/kv/../kv/put", "/v3/kv/put")):
            status, headers, _ = parse(Wire().send(request(path)))
            self.assertEqual((status, headers["location"]), (307, location), "a 301 would lose the body")
        body = b'{"key":"Zm9v"}'
        for path in ("/v3/kv/p%75t", "/v3/kv/put?key=x", "http://x/v3/kv/put", "/v3beta/kv/put", "/v3alpha/kv/put"):
            self.assertEqual(parse(Wire().send(request(path, body)))[0], 200, path)

    def test_http_1_0(self) -> None:
        """HTTP/1.0 needs no Host field, and the connection is closed after the response."""
        wire = Wire()
        answer = wire.send(b'POST /v3/kv/put HTTP/1.0\r\nContent-Length: 14\r\n\r\n{"key":"Zm9v"}')
        self.assertEqual(parse(answer)[2], b'{"header":{"revision":"1"},"prev_kv":{}}')
        self.assertTrue(wire.transport.disconnecting)

    def test_invalid_timeout(self) -> None:
        """An invalid timeout gets status 400 with a JSON error."""
        data = request("/v3/kv/put", b'{"key":"Zm9v"}', "POST", "Grpc-Timeout: zz")
        status, _, body = parse(Wire().send(data))
        self.assertEqual((status, json.loads(body)["message"]), (400, "invalid grpc-timeout: zz"))

    def test_metrics_and_checks(self) -> None:
        """Metrics and health checks are served, and query parameters are passed on."""
        self.assertIn(b"# TYPE process_cpu_seconds_total counter\n", Wire().send(request("/metrics", b"", "GET")))
        self.assertIn(b"[+]serializable_read ok\n", Wire().send(request("/livez?verbose", b"", "GET")))

    def test_go_away_aborts_streams(self) -> None:
        """Open streams are cancelled, and their responses end without the last chunk."""
        wire = Wire()
        wire.send(WATCH)
        (call,) = wire.member.calls
        call.send(b"")
        self.assertFalse(wire.taken().endswith(b"\r\n0\r\n\r\n"))
        wire.protocol.go_away()
        self.assertEqual((wire.taken(), wire.transport.disconnecting, wire.member.cancelled), (b"", True, [call]))


class AccessTests(SynchronousTestCase):
    """Origins and hosts."""

    def test_allowed_origins(self) -> None:
        """Only allowed origins are served, and get the CORS field. Browsers leave out the default port."""
        for named, origin, expected in (
            ("http://A:80", "http://a", (200, "http://a")),
            ("http://a:80", "http://a:81", (403, None)),
            ("*", "http://b", (200, "*")),
        ):
            data = request("/v3/kv/put", b'{"key":"Zm9v"}', "POST", f"Origin: {origin}", "Sec-Fetch-Site: cross-site")
            status, headers, _ = parse(Wire(rules=AccessRules(frozenset([named]))).send(data))
            self.assertEqual((status, headers.get("access-control-allow-origin")), expected)

    def test_foreign_pages_are_refused_by_default(self):
        """The gateway, its WebSockets and the v2 API refuse them, also where a browser sends no preflight."""
        socket = ("Upgrade: websocket", "Connection: Upgrade", "Sec-WebSocket-Version: 13")
        for page in ("Origin: https://elsewhere", "Origin: null", "Sec-Fetch-Site: cross-site"):
            for data in (
                request("/v3/kv/put", b'{"key":"Zm9v"}', "POST", page, "Content-Type: text/plain"),
                request("/v3beta/kv/put", b'{"key":"Zm9v"}', "POST", page),
                request("/%763/kv/put", b'{"key":"Zm9v"}', "POST", page),
                request("/v3/watch", b"", "GET", page, *socket, f"Sec-WebSocket-Key: {'A' * 22}=="),
                request("/v2/keys/a", b"value=1", "POST", page, "Content-Type: application/x-www-form-urlencoded"),
                request("/v2/keys/a", b"", "GET", page),
            ):
                status, headers, _ = parse(Wire(rules=AccessRules()).send(data))
                self.assertEqual((status, headers.get("access-control-allow-origin")), (403, None), data)

    def test_programs_own_pages_and_links_to_the_version_are_served_by_default(self):
        """No response lets another origin read it, and no preflight succeeds."""
        for data in (
            PUT,
            request("/v3/kv/put", b'{"key":"Zm9v"}', "POST", "Origin: http://x"),
            request("/version", b"", "GET", "Sec-Fetch-Site: cross-site"),
            request("/v3/kv/put", b"", "OPTIONS", "Origin: https://elsewhere"),
        ):
            status, headers, _ = parse(Wire(rules=AccessRules()).send(data))
            self.assertEqual((status, headers.get("access-control-allow-origin")), (200, None), data)

    def test_browser_cannot_reach_loopback_by_a_foreign_name(self):
        """Programs may use any name, and so may a browser behind a proxy that ends TLS."""
        browser, local = "Accept-Language: en", AccessRules(is_plain_local=True)
        for rules, host, fields, expected in (
            (local, "rebound.example:2379", [browser], 421),
            (local, "rebound.example", ["User-Agent: Mozilla/5.0"], 421),
            (local, "localhost:2379", [browser], 200),
            (local, "[::1]:2379", [browser], 200),
            (local, "alias:2379", [], 200),
            (local, "kv.example", [browser, "Sec-Fetch-Site: same-origin"], 200),
            (local, "kv.example", [browser, "Origin: https://kv.example"], 200),
            (AccessRules(hosts=frozenset(["alias"]), is_plain_local=True), "alias:2379", [browser], 200),
            (AccessRules(), "kv.example:2379", [browser], 200),
        ):
            data = request("/version", b"", "GET", *fields).replace(b"Host: x", f"Host: {host}".encode())
            self.assertEqual(parse(Wire(rules=rules).send(data))[0], expected, (host, fields))

    def test_allowed_hosts(self) -> None:
        """Without TLS, requests for other hosts are refused (CVE-2018-5702)."""
        rules = AccessRules(hosts=frozenset(("x",)))
        self.assertEqual(parse(Wire(rules=rules).send(PUT))[0], 200)
        other = PUT.replace(b"Host: x", b"Host: evil:2379")
        status, headers, text = parse(Wire(rules=rules).send(other))
        self.assertEqual((status, "access-control-allow-origin" in headers), (421, False))
        self.assertIn(b'--host-whitelist "evil"\n', text)
        secure = PEER._replace(secure=True)
        self.assertEqual(parse(Wire(secure, rules).send(other))[0], 200)
