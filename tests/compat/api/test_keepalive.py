"""Keepalive on real sockets: the same pings, or no response to them, lead to the same frames as from etcd."""

import socket
from collections.abc import Iterator

from hpack import Encoder

from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.processes import HANG_S, EtcdProcess, ServerProcess, TwistedkvProcess
from twistedkv.protocols.http2 import frames
from twistedkv.protocols.http2.frames import HEAD, HEAD_BYTES

_OPTIONS = ("--grpc-keepalive-interval", "1s", "--grpc-keepalive-timeout", "1s")
_PING = frames.ping(b"12345678")
_ACK = (frames.PING, frames.ACK, b"12345678")


class RawClient:
    """A client that only sends what the test tells it to, and acknowledges nothing automatically."""

    def __init__(self, server: ServerProcess) -> None:
        self._socket = socket.create_connection(("127.0.0.1", server.port), HANG_S)
        if server.tls is not None:
            self._socket = server.tls.client_context("h2").wrap_socket(self._socket, server_hostname="localhost")
        self._received = b""
        self.send(frames.PREFACE + frames.settings([]))

    def send(self, data: bytes) -> None:
        self._socket.sendall(data)

    def open(self) -> None:
        """Open a stream that stays open, because the message of its request is not sent."""
        fields = {":method": "POST", ":scheme": "http", ":path": "/etcdserverpb.KV/Range", ":authority": "localhost"}
        block = Encoder().encode([*fields.items(), ("content-type", "application/grpc"), ("te", "trailers")])
        self.send(frames.headers_frames(1, block, 0, frames.DEFAULT_FRAME_BYTES))

    def frames(self) -> Iterator[tuple[int, int, bytes]]:
        """Return type, flags and payload of PING and GOAWAY frames, until the server closes the connection."""
        while True:
            while len(self._received) < HEAD_BYTES or len(self._received) < HEAD_BYTES + self._length():
                try:
                    data = self._socket.recv(65536)
                except ConnectionResetError:
                    return
                if not data:
                    return
                self._received += data
            word, flags, _ = HEAD.unpack_from(self._received)
            end = HEAD_BYTES + (word >> 8)
            payload, self._received = self._received[HEAD_BYTES:end], self._received[end:]
            if word & 0xFF in (frames.PING, frames.GOAWAY):
                yield word & 0xFF, flags, payload

    def _length(self) -> int:
        return int.from_bytes(self._received[:3], "big")

    def close(self) -> None:
        self._socket.close()


class KeepaliveTests(ServerCase):
    """Runs each case against both servers."""

    def connect(self, server: ServerProcess) -> RawClient:
        client = RawClient(server)
        self.addCleanup(client.close)
        return client

    def test_too_many_pings_close_the_connection(self) -> None:
        """Both servers respond to four quick pings, with a stream and without, and then close with too_many_pings."""
        for server in self.start(EtcdProcess, TwistedkvProcess, plaintext=True):
            for last_id in (0, 1):
                client = self.connect(server)
                if last_id:
                    client.open()
                client.send(_PING * 4)
                goaway = frames.goaway(last_id, frames.ErrorCode.ENHANCE_YOUR_CALM, b"too_many_pings")
                expected = [_ACK] * 4 + [(frames.GOAWAY, 0, goaway[HEAD_BYTES:])]
                self.assertEqual(list(client.frames()), expected, (server.label, last_id))

    def test_pings_over_tls_are_not_counted(self) -> None:
        """Over TLS, both respond to any number of pings."""
        for server in self.start(EtcdProcess, TwistedkvProcess):
            client = self.connect(server)
            client.send(_PING * 20)
            received = client.frames()
            self.assertEqual([next(received) for _ in range(20)], [_ACK] * 20, server.label)

    def test_silent_client_is_cut_off(self) -> None:
        """Both servers ping an idle client, and close the connection if the client does not respond."""
        for server in self.start(EtcdProcess, TwistedkvProcess, options=_OPTIONS, plaintext=True):
            client = self.connect(server)
            self.assertEqual(list(client.frames()), [(frames.PING, 0, bytes(8))], server.label)
