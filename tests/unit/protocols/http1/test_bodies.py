"""HTTP/1.1 between members."""

from hypothesis import given, settings
from hypothesis import strategies as st
from twisted.trial.unittest import SynchronousTestCase

from tests.unit.protocols.peerdata import cut
from twistedkv.protocols.http1.bodies import (
    LAST_CHUNK,
    BodyDecoder,
    ChunkedBody,
    InvalidDataError,
    SizedBody,
    chunk,
    parse_response,
)

sizes = st.lists(st.integers(0, 20), max_size=20)


def read(body: BodyDecoder, pieces: list[bytes]) -> tuple[bytes, bytes]:
    """Decode a body from these pieces; returns it and the data after it."""
    content = rest = b""
    for piece in pieces:
        if body.done:
            rest += piece
        else:
            content += body.feed(piece)
            rest += body.rest
    return content, rest


class BodyTests(SynchronousTestCase):
    @settings(max_examples=50)
    @given(st.lists(st.binary(min_size=1, max_size=40), max_size=5), sizes, st.binary(max_size=10))
    def test_chunks_are_joined(self, parts: list[bytes], where: list[int], rest: bytes) -> None:
        """A chunked body is decoded however it is split, and data after it is kept."""
        stream = b"".join(map(chunk, parts)) + LAST_CHUNK + rest
        body = ChunkedBody()
        self.assertEqual(read(body, cut(stream, where)), (b"".join(parts), rest))
        self.assertTrue(body.done)

    @settings(max_examples=50)
    @given(st.binary(max_size=40), sizes, st.binary(max_size=10))
    def test_announced_length_is_read(self, content: bytes, where: list[int], rest: bytes) -> None:
        """The same for a body with Content-Length."""
        self.assertEqual(read(SizedBody(len(content)), cut(content + rest, where)), (content, rest))

    def test_extensions_and_trailers_are_passed_over(self) -> None:
        """Chunk extensions and trailers are not part of the body."""
        stream = b"3;name=value\r\nabc\r\n0\r\nA: b\r\nC: d\r\n\r\nnext"
        for pieces in ([stream], [bytes((each,)) for each in stream]):
            self.assertEqual(read(ChunkedBody(), pieces), (b"abc", b"next"))

    def test_malformed_chunks_are_refused(self) -> None:
        """Invalid sizes, wrong chunk lengths and endless lines or trailers are refused."""
        for stream in (
            b"zz\r\n",
            b"-1\r\n",
            b"\r\n",
            b"0x3\r\nabc\r\n",
            b"1" * 16 + b"\r\n",
            b"3\r\nabcd\r\n",
            b"3" * 5000,
            b"3;" + b"x" * 5000 + b"\r\n",
            b"0\r\n" + b"A: b\r\n" * 5000,
        ):
            self.assertRaises(InvalidDataError, ChunkedBody().feed, stream)

    @settings(max_examples=50)
    @given(st.binary(max_size=60), sizes)
    def test_any_bytes_are_chunks_or_refused(self, data: bytes, where: list[int]) -> None:
        """Random bytes raise nothing but InvalidDataError."""
        try:
            read(ChunkedBody(), cut(data, where))
        except InvalidDataError:
            return


class ResponseTests(SynchronousTestCase):
    def test_kinds_of_body(self) -> None:
        """Bodies with a length, in chunks, and statuses without a body."""
        for fields, kind in (
            ("Content-Length: 5", SizedBody),
            ("Transfer-Encoding: chunked", ChunkedBody),
        ):
            head = parse_response(f"HTTP/1.1 200 OK\r\n{fields}".encode())
            self.assertIsInstance(head.body, kind)
        self.assertTrue(parse_response(b"HTTP/1.1 204 No Content").body.done)
        self.assertFalse(parse_response(b"HTTP/1.1 204 No Content").close)
        self.assertTrue(parse_response(b"HTTP/1.0 200 OK\r\nContent-Length: 0").close)

    def test_doubtful_heads_are_refused(self) -> None:
        """Malformed responses and those with two lengths are refused."""
        for head in (
            b"HTTP/2 200",
            b"SSH-2.0-OpenSSH",
            b"HTTP/1.1 200 OK\r\nA : b",
            b"HTTP/1.1 200 OK\r\n folded",
            b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nContent-Length: 2",
            b"HTTP/1.1 200 OK\r\nContent-Length: 1\r\nTransfer-Encoding: chunked",
            b"HTTP/1.1 200 OK\r\nTransfer-Encoding: gzip",
            b"HTTP/1.1 200 OK\r\nContent-Length: -1",
            b"HTTP/1.1 200 OK\r\nConnection: close",
        ):
            self.assertRaises(InvalidDataError, parse_response, head)
