"""HTTP responses that do not depend on data are those of etcd 3.5 and 3.7: status, headers and body."""

import contextlib
import json
import re
import socket
from collections.abc import Sequence

from wsproto.frame_protocol import CloseReason, FrameProtocol

from tests.support.comparison.allowed import Comparison, Kind, differing
from tests.support.comparison.differential import COMPARED, http_parts
from tests.support.etcd import REFERENCE, V3_7
from tests.support.protocols.httpfakes import Wire, parse, request
from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import HANG_S, ServerProcess, TwistedkvProcess
from twistedkv.api.http.site import AccessRules

EMPTY_KEY = b'{"value":"YQ=="}'
PUT = "/v3/kv/put"
OFFER = (
    "Connection: Upgrade",
    "Upgrade: websocket",
    "Sec-WebSocket-Version: 13",
    "Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==",
)
# Ids, the texts of errors about malformed JSON, which are our own, and what separates them.
MASKED = re.compile(r'"(cluster_id|member_id|raft_term)":"[0-9]+"|"(error|message)":"[^"]*"|[ ,]')


def _chunked(body: bytes) -> bytes:
    return request(PUT, b"", "POST").replace(b"Content-Length: 0", b"Transfer-Encoding: chunked") + (
        b"%x\r\n%s\r\n0\r\n\r\n" % (len(body), body)
    )


REQUESTS = (
    *(request(PUT, body) for body in (b"", EMPTY_KEY)),
    *(request(PUT, b"", method) for method in ("GET", "HEAD", "PUT", "DELETE", "PATCH", "OPTIONS")),
    *(request(path) for path in ("/v3/", "/v3", "/v3/kv", "/v3/kv/put/", "/v3/KV/put", "/v3//kv/put", "/v3/./kv/put")),
    *(request(path) for path in ("/", "/nope", "//", "/health/", "/livez/nope")),
    *(request(path, EMPTY_KEY) for path in ("/v3beta/kv/put", "/v3/kv/put?key=YQ==", "/v3/kv/p%75t", f"http://x{PUT}")),
    *(request("/health", b"", method) for method in ("GET", "POST", "HEAD", "OPTIONS")),
    *(request("/health?exclude=NOSPACE&x", b"", "GET"), request("/version", b"", "POST")),
    request(PUT, EMPTY_KEY, "POST", "Connection: close"),
    request(PUT, EMPTY_KEY, "POST", "Origin: http://example.com", "Content-Type: text/html", "Accept: text/html"),
    *(request(PUT, EMPTY_KEY, "POST", f"Grpc-Timeout: {value}") for value in ("zz", "1", "", "5S", "-5S")),
    _chunked(EMPTY_KEY),
    *(request("/v3/watch", b"", "GET", *OFFER[:count]) for count in range(4)),
    request("/v3/watch", b"", "POST", *OFFER),
    request(PUT, EMPTY_KEY).replace(b"Host: x\r\n", b""),
    request(PUT, EMPTY_KEY).replace(b"Host: x\r\n", b"Host: x\r\nHost: y\r\n"),
    request(PUT, EMPTY_KEY).replace(b"Host: x\r\n", b"Host: x\r\nA : y\r\n"),
    request(PUT, EMPTY_KEY).replace(b"Content-Length: ", b"Content-Length: +"),
)  # fmt: skip

MALFORMED = (
    *(request(PUT, body) for body in (b"nox", b'{"key":"Z"}', b'{"key":5}')),
    request("/v3/maintenance/snapshot", b"nox"),
)


class HTTPOfEtcdTests(ServerCase):
    """Compares responses to HTTP requests."""

    def ask(self, server: ServerProcess, data: bytes) -> bytes:
        """Send a request to etcd on a new connection, and return the response."""
        with socket.create_connection(("127.0.0.1", server.port), 10) as connection:
            connection.sendall(data + request("/", b"", "GET", "Connection: close"))
            answer = b"".join(iter(lambda: connection.recv(65536), b""))
        own, separator, _ = answer.rpartition(b"HTTP/1.1 404 Not Found\r\n")  # the answer to the closing request
        return own if own and separator else answer

    def compare(
        self, requests: Sequence[bytes], rules: AccessRules | None = None, options: Sequence[str] = ()
    ) -> list[str]:
        """Check that etcd with these options responds as our server with these rules, except for the allowed
        differences. Returns those of them that have not occurred."""
        outdated = []
        for server in self.start(*COMPARED, plaintext=True, options=options):
            comparison = Comparison(server.version, Kind.HTTP)
            for data in requests:
                theirs, ours = _parts(data, self.ask(server, data)), _parts(data, Wire(rules=rules).send(data))
                if theirs["status"] == 307 and data.startswith((b"GET ", b"HEAD ")):
                    theirs |= {"status": 301}  # as in etcd's releases, which are made by Go 1.25
                wrong = comparison.unexpected(data.decode("latin-1"), differing(theirs, ours))
                self.assertEqual(wrong, set(), f"{data!r}\n  etcd {server.version} {theirs}\n  ours {ours}")
            outdated += comparison.outdated()
        return outdated

    def test_responses_differ_only_as_allowed(self) -> None:
        """Status, headers and body equal etcd's, except for the allowed differences, which all occur."""
        self.assertEqual(self.compare(REQUESTS), [], "remove them from tests/support/comparison/allowed.py")

    def test_malformed_requests_get_the_same_status_and_code(self) -> None:
        """Malformed JSON and base64 are refused with etcd's HTTP status and gRPC code, and a text of our own."""
        for server in self.start(*COMPARED, plaintext=True):
            for data in MALFORMED:
                (status, _, theirs), (own_status, _, ours) = parse(self.ask(server, data)), parse(Wire().send(data))
                self.assertEqual(own_status, status, data)
                self.assertEqual(json.loads(ours).get("code"), json.loads(theirs).get("code"), data)

    def test_hosts_and_origins_are_checked_alike(self) -> None:
        """``--host-whitelist`` and ``--cors`` have the same effects as in etcd, which also serves foreign origins."""
        hosts = ("127.0.0.1", "x", "X", "x:1", "y", "y:1", "[::1]", "[::1]:1", "a:b:c", "")
        origins = ("http://a:81", "https://c:1", "http://b:81")
        self.compare(
            [
                *(request("/health", b"", "GET").replace(b"Host: x", b"Host: " + host.encode()) for host in hosts),
                *(request(PUT, EMPTY_KEY, "POST", f"Origin: {origin}") for origin in origins[:2]),
                *(request("/health", b"", "GET", f"Origin: {origin}") for origin in origins),
                *(request(PUT, b"", "OPTIONS", f"Origin: {origin}") for origin in origins),
            ],
            AccessRules(frozenset(("http://a:81", "https://c:1")), frozenset(("127.0.0.1", "x", "::1"))),
            ("--cors", "http://a:81,https://c:1", "--host-whitelist", "127.0.0.1,x,::1"),
        )


class WebSocketTests(ServerCase):
    """Streams of the gateway over a WebSocket."""

    def test_sessions_are_equal(self) -> None:
        """Requests in one or several messages, pings, errors and close frames get the same frames as from etcd."""
        watch = '{"create_request":{"key":"Zm9v"}}'
        client = FrameProtocol(client=True, extensions=[])
        close = client.close(CloseReason.NORMAL_CLOSURE, "bye")
        invalid = ("/v3/watch", [], client.send_data("nox"))
        unknown = ("/v3/nope", [], client.send_data("{}"))
        sessions = (
            ("/v3/watch", [(1, watch), (2, watch + watch), (1, '{"cancel_request":', '{"watch_id":"1"}}')], close),
            ("/v3/lease/keepalive", [(1, '{"ID":"5"}'), (1, '{"ID":"6"}')], client.ping(b"hi") + close),
            invalid,
            ("/v3/kv/range", [], client.send_data("{}") + close),
            unknown,
        )
        *etcds, subject = self.start(*COMPARED, TwistedkvProcess, plaintext=True)
        for session in sessions:
            found = self.talk(subject, *session)
            for server in etcds:
                if server.version == V3_7 and session == invalid:
                    continue  # it never answers
                if server.version == REFERENCE and session == unknown:
                    continue  # its error is not JSON
                self.assertEqual(found, self.talk(server, *session), f"{server.version} {session}")

    def talk(
        self, server: ServerProcess, path: str, steps: Sequence[tuple[int, *tuple[str, ...]]], last: bytes
    ) -> list[object]:
        """Return the response headers and all frames until the connection ends.

        Args:
            steps: messages to send at once, after the number of frames that must come before the next ones are sent.
            last: bytes that make the server end the connection.
        """
        frames = FrameProtocol(client=True, extensions=[])
        found: list[object] = []
        with socket.create_connection(("127.0.0.1", server.port), HANG_S) as connection:
            connection.sendall(request(path, b"", "GET", *OFFER))
            data = b""
            while b"\r\n\r\n" not in data:
                data += connection.recv(65536)
            head, _, data = data.partition(b"\r\n\r\n")
            frames.receive_bytes(data)
            for wanted, *texts in steps:
                connection.sendall(b"".join(frames.send_data(text) for text in texts))
                before = len(found)
                while len(found) < before + wanted:
                    frames.receive_bytes(connection.recv(65536))
                    found += frames.received_frames()
            connection.sendall(last)
            with contextlib.suppress(ConnectionResetError):  # etcd does not read to the end
                while data := connection.recv(65536):
                    frames.receive_bytes(data)
            found += frames.received_frames()
        return [head, *(MASKED.sub("", repr(frame)) for frame in found)]


def _parts(data: bytes, answer: bytes) -> dict[str, object]:
    """The parts of the response to a request."""
    status, headers, body = parse(answer, has_body=not data.startswith(b"HEAD "))
    headers.pop("date", None)
    return dict(http_parts(status, headers, body))
