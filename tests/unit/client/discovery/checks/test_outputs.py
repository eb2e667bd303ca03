"""The parser of responses, and what is shown of them."""

import contextlib
import html
import json
from base64 import b64encode
from urllib.parse import quote, quote_plus

from hypothesis import given
from hypothesis import strategies as st
from twisted.internet.testing import StringTransport
from twisted.python.failure import Failure
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.client.discovery.checks.httpprobe import HttpExchange
from twistedkv.client.discovery.checks.outcomes import MAX_OUTPUT_BYTES, FailedError, OutputSanitizer
from twistedkv.client.discovery.checks.targets import parse_target

OK = b"HTTP/1.1 200 OK\r\n"
CHUNKED = b"Transfer-Encoding: chunked\r\n\r\n"
# The status, the body, and whether the response ends before the connection does
RESPONSES = {
    OK + b"Content-Length: 2\r\n\r\nok": (200, b"ok", True),
    OK + CHUNKED + b"1\r\no\r\n1\r\nk\r\n0\r\n\r\n": (200, b"ok", True),
    OK + CHUNKED + b"not chunked\r\n": (200, b"", True),
    OK + b"Content-Length: 9\r\n\r\nshort": (200, b"short", False),
    OK + b"no colon\r\nA b: c\r\nContent-Length: x\r\nTransfer-Encoding: identity\r\n\r\nok": (200, b"ok", False),
    OK: (200, b"", False),
    b"HTTP/1.0 503 Busy\r\nX-Content-Length: 1\r\n\r\nfull": (503, b"full", False),
    b"HTTP/1.1 200\n\nok\n": (200, b"ok\n", False),
    b"HTTP/1.1 204 No Content\r\n\r\n": (204, b"", True),
    b"HTTP/1.1 101 Switching\r\n\r\n": (101, b"", True),
    b"HTTP/1.1 100 Go\r\n\r\nHTTP/1.1 103 Hints\r\nLink: a\r\n\r\nHTTP/1.1 500 No\r\n\r\nx": (500, b"x", False),
}
PARTS = [OK, CHUNKED, b"HTTP/1.1 100 \r\n", b"\r\n", b"\n", b"\r", b"Content-Length: ", b"1", b"0", b"f", b"HTTP/1."]


class TcpTransport(StringTransport):
    def setTcpNoDelay(self, enabled: bool) -> None:
        pass


def parsed(*pieces: bytes) -> tuple[int, bytes, bool]:
    exchange, results = HttpExchange(parse_target("http://a", {}, True)), list[Failure | None]()
    exchange.done.addBoth(results.append)
    exchange.makeConnection(TcpTransport(lenient=True))
    for piece in (*pieces, b""):
        if piece:
            exchange.dataReceived(piece)
        else:
            exchange.connectionLost()
        if results:
            if results[0] is not None:
                results[0].raiseException()
            return exchange.status, bytes(exchange.body), bool(piece)
    raise AssertionError("it waits after the end of the connection")


def bytewise(data: bytes) -> list[bytes]:
    return [bytes([each]) for each in data]


class ResponseTests(SynchronousTestCase):
    def test_responses(self) -> None:
        """Sloppy responses count, too, however they are divided."""
        for data, expected in RESPONSES.items():
            self.assertEqual((parsed(data), parsed(*bytewise(data))), (expected, expected), data)

    def test_no_response(self) -> None:
        """Other protocols and incomplete statuses fail."""
        for data in (b"", b"SSH-2.0\r\n", b"HTTP/1.1 20", b"HTTP/1.1 2000 OK\r\n\r\n", b"HTTP/1.1 100 Go\r\n\r\n"):
            self.assertRaises(FailedError, parsed, data)

    def test_endless(self) -> None:
        """Only the beginning of an endless body is read, and an endless head fails."""
        status, body, _ = parsed(OK + b"\r\n", *[b"x" * 1000] * 1000)
        self.assertEqual((status, len(body) < 70_000), (200, True))
        self.assertRaises(FailedError, parsed, OK, *[b"A: b\r\n" * 1000] * 100)
        self.assertRaises(FailedError, parsed, *[b"HTTP/1.1 102 Wait\r\n\r\n" * 100] * 100, OK)

    @given(st.lists(st.sampled_from(PARTS) | st.binary(min_size=1, max_size=3), min_size=1), st.booleans())
    def test_any_data(self, parts: list[bytes], begins_well: bool) -> None:
        """Any data gives a status or a failure, and the same one however it is divided."""
        data, statuses = OK * begins_well + b"".join(parts), []
        for pieces in ([data], bytewise(data)):
            statuses.append(0)
            with contextlib.suppress(FailedError):
                statuses[-1] = parsed(*pieces)[0]
        self.assertEqual(statuses[0], statuses[1])


class OutputSanitizerTests(SynchronousTestCase):
    def test_secrets(self) -> None:
        """A server that repeats the query or a header, or a part of them, does not get it stored."""
        headers = {"Authorization": "Bearer token-one", "Cookie": "a=cookie-two; b=c", "Host": "example.org"}
        excerpt = OutputSanitizer(parse_target("http://a/?full=true&key=th%2Free%21", headers, True).secrets())
        self.assertEqual(
            excerpt.of("401", b"/?full=true&key=th%2Free%21 th/ree! token-one cookie-two example.org true"),
            "401: /?*** *** *** *** example.org true",
        )

    def test_escaped_secrets_are_hidden(self) -> None:
        """Secrets are also hidden in the escaped forms in which pages, JSON and redirects to a login repeat them."""
        secret = 'ab/c+d "e"&<f>=='
        excerpt = OutputSanitizer(parse_target("http://a", {"X-Key": secret}, True).secrets())
        in_json = json.dumps(secret)[1:-1]
        forms = [html.escape(secret), quote_plus(secret), quote(quote(secret)), in_json.replace("/", "\\/")]
        for form in (*forms, in_json.replace("&", "\\u0026"), secret.replace("/", "&#x2F;"), secret.upper()):
            self.assertEqual(excerpt.of("401", f"[{form}]".encode()), "401: [***]", form)

    def test_parts_of_secrets(self) -> None:
        """A token in the path, a decoded password, a cookie's value and secrets that overlap are hidden."""
        basic = b64encode(b"me:hunter:2").decode()
        headers = {"Authorization": f"Basic {basic}", "Cookie": 'a="x=y=z=1"; b=c', "A": "12345678", "B": "5678abcd"}
        excerpt = OutputSanitizer(
            parse_target("http://a/readiness/0123456789abcdeX?a=b&pin=123", headers, True).secrets()
        )
        self.assertEqual(
            excerpt.of("404", b"/readiness/0123456789abcdeX hunter:2 x=y=z=1 12345678abcd pin=123"),
            "404: /readiness/*** *** *** *** ***",
        )

    def test_secrets_of_others(self) -> None:
        """Commands and functions print URLs and headers that the check does not know, also where the output is cut."""
        for text in ("postgres://me:hush-hush@db", "http://a/?api_key=hush", "> Authorization: Bearer hush"):
            for padding in (0, *range(980, 1030)):
                self.assertNotIn("hus", OutputSanitizer().of("", f"{'.' * padding} {text}".encode()))

    def test_secret_at_the_end(self) -> None:
        """No part of a secret is left where the output is cut."""
        for secret in ("s" * 10, "s" * 3000):
            for padding in range(0, 1100, 7):
                self.assertNotIn("s", OutputSanitizer([secret]).of("", b"." * padding + secret.encode() * 200))

    @given(st.binary(), st.integers(1, 2000))
    def test_any_output_is_short_and_printable(self, output: bytes, times: int) -> None:
        """Any sanitized output is short, and has nothing that a terminal would act on."""
        text = OutputSanitizer().of("200", output * times)
        self.assertLessEqual(len(text.encode()), MAX_OUTPUT_BYTES)
        self.assertNotRegex(text, "[\0\r\x1b\x9b]")
