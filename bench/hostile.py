"""Measures how other clients are served while one client sends harmful requests.

Run by ``make hostile`` or ``python -m bench.hostile``. For each case, it prints the latency of another
client's reads and the additional memory of the member, and fails if these exceed their limits. All cases are limited in
time.
"""

import argparse
import socket
import struct
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from hpack import Encoder

from tests.support.clients.v3 import GrpcioClient
from tests.support.servers.launchers.processes import TwistedkvProcess
from twistedkv.pb import rpc_pb2 as pb

SECONDS: Final = 10.0
MAX_DELAY_MS: Final = 20  # An attack may add this to the 99th percentile of the latency.
MAX_MEMORY: Final = 256 << 20
# This attack sends valid reads, which the member lets wait, up to the limits in docs/limits.md.
UNREAD: Final = "answers that are never read"
MAX_UNREAD_DELAY_MS: Final = 250
MAX_UNREAD_MEMORY: Final = (512 + 128 + 256) << 20  # for open requests, waiting reads and unread responses

_PREFACE: Final = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_DATA, _HEADERS, _RST, _SETTINGS, _PING, _WINDOW_UPDATE, _CONTINUATION = 0, 1, 3, 4, 6, 8, 9
_END_STREAM, _END_HEADERS = 1, 4
_PAUSE_S: Final = 0.05  # The pause after the server has refused a connection, as a determined attacker would make it.
_TURN: Final = 200  # The number of frames in one write.
_BIG_KEYS: Final = 64
_BIG_BYTES: Final = 1 << 20

Attack = Callable[[tuple[str, int], float], None]


def _pause(seconds: float) -> None:
    time.sleep(seconds)  # noqa: TID251 - sets the pace of an attack, nothing waits for it


def _connect(address: tuple[str, int], timeout_s: float) -> socket.socket:
    """Connect from another address than the other client's. Otherwise the member takes both for one client."""
    return socket.create_connection(address, timeout_s, source_address=("127.0.0.2", 0))


def _frame(kind: int, flags: int, stream: int, payload: bytes = b"") -> bytes:
    return struct.pack(">I", len(payload))[1:] + struct.pack(">BBI", kind, flags, stream) + payload


def _head(path: str = "/etcdserverpb.KV/Range", more: int = 0) -> bytes:
    fields = [(":method", "POST"), (":scheme", "http"), (":path", path), (":authority", "x"), ("te", "trailers")]
    fields += [("content-type", "application/grpc"), *((f"x-{number}", "v" * 1000) for number in range(more))]
    return Encoder().encode(fields)


def _message(request: pb.RangeRequest) -> bytes:
    data = request.SerializeToString()
    return b"\0" + struct.pack(">I", len(data)) + data


def _flood(frames: Callable[[int], bytes], reads: bool = True) -> Attack:
    """Send frames as fast as the server accepts them, and reconnect if the server closes the connection.

    Args:
        frames: makes what is sent next, from the number of the write on its connection.
        reads: whether to read what the server answers.
    """

    def attack(address: tuple[str, int], until_s: float) -> None:
        while time.monotonic() < until_s:
            with suppress(OSError), _connect(address, 1.0) as connection:
                connection.settimeout(1.0)
                connection.sendall(_PREFACE + _frame(_SETTINGS, 0, 0))
                number = 0
                while time.monotonic() < until_s:
                    connection.sendall(frames(number))
                    number += 1
                    if reads:
                        _read_all(connection)
            _pause(_PAUSE_S)

    return attack


def _read_all(connection: socket.socket) -> None:
    connection.setblocking(False)
    try:
        while connection.recv(1 << 16):
            pass
        raise ConnectionError("closed")
    except BlockingIOError:
        connection.settimeout(1.0)


def _streams(number: int) -> Iterator[int]:
    """Return the stream ids for one write."""
    return iter(range(2 * _TURN * number + 1, 2 * _TURN * (number + 1), 2))


def _resets(number: int) -> bytes:
    head = _head()
    reset = struct.pack(">I", 8)
    return b"".join(
        _frame(_HEADERS, _END_HEADERS, each, head) + _frame(_RST, 0, each, reset) for each in _streams(number)
    )


def _open_streams(number: int) -> bytes:
    head = _head("/etcdserverpb.Watch/Watch")
    return b"".join(_frame(_HEADERS, _END_HEADERS, each, head) for each in _streams(number))


def _continuations(number: int) -> bytes:
    first = _frame(_HEADERS, 0, 1, _head()) if not number else b""
    return first + _frame(_CONTINUATION, 0, 1, b"\0\1x\1y" * 100) * _TURN


def _header_bombs(number: int) -> bytes:
    """Fields that refer to a long entry in the compression table, with one byte each."""
    field = b"\x40\x01x" + b"\x7f\x81\x1f" + b"v" * 4096  # literal, added to the table
    return _frame(_HEADERS, _END_HEADERS, 2 * number + 1, _head() + field + b"\xbe" * 8000)


def _unread_answers(number: int) -> bytes:
    """Requests for many megabytes, for which the client opens its window but does not read."""
    body = _message(pb.RangeRequest(key=b"big/", range_end=b"big0"))
    windows = _frame(_SETTINGS, 0, 0, struct.pack(">HI", 4, 2**31 - 1)) if not number else b""
    windows += _frame(_WINDOW_UPDATE, 0, 0, struct.pack(">I", 2**31 - 1 - 65535)) if not number else b""
    stream = 2 * number + 1
    return windows + _frame(_HEADERS, _END_HEADERS, stream, _head()) + _frame(_DATA, _END_STREAM, stream, body)


def _posted(path: str, content_type: str, body: bytes) -> Attack:
    """Repeatedly post one body over HTTP/1.1."""
    head = f"POST {path} HTTP/1.1\r\nHost: x\r\nContent-Type: {content_type}\r\nContent-Length: {len(body)}\r\n\r\n"

    def attack(address: tuple[str, int], until_s: float) -> None:
        while time.monotonic() < until_s:
            with suppress(OSError), _connect(address, 5.0) as connection:
                while time.monotonic() < until_s:
                    connection.sendall(head.encode() + body)
                    if not connection.recv(1 << 16):
                        break
            _pause(_PAUSE_S)

    return attack


def _silent_connections(address: tuple[str, int], until_s: float) -> None:
    """Open connections without sending anything."""
    connections: list[socket.socket] = []
    while time.monotonic() < until_s:
        with suppress(OSError):
            connections.append(_connect(address, 1.0))
        if len(connections) > 900:  # below the usual limit of open files
            connections.pop(0).close()
        _pause(0.001)


ATTACKS: Final[dict[str, Attack]] = {
    "PING flood": _flood(lambda _: _frame(_PING, 0, 0, bytes(8)) * _TURN),
    "SETTINGS flood": _flood(lambda _: _frame(_SETTINGS, 0, 0) * _TURN),
    "rapid reset": _flood(_resets),
    "streams without end": _flood(_open_streams),
    "CONTINUATION flood": _flood(_continuations),
    "header bombs (HPACK)": _flood(_header_bombs),
    UNREAD: _flood(_unread_answers, reads=False),
    "silent connections": _silent_connections,
    "deeply nested JSON": _posted("/v3/kv/txn", "application/json", b'{"success":[' * 50_000),
    "a form of ten megabytes": _posted(
        "/v2/keys/x", "application/x-www-form-urlencoded", b"a%41=%42&" * ((10 << 20) // 9)
    ),
}


def _latencies(client: GrpcioClient, seconds: float) -> list[float]:
    """Return the latencies of consecutive reads."""
    taken = []
    until_s = time.perf_counter() + seconds
    while (began_s := time.perf_counter()) < until_s:
        reply = client.call(pb.RangeRequest(key=b"k"))
        if reply.message is None:
            raise AssertionError(f"a read failed: {reply.text}")
        taken.append(time.perf_counter() - began_s)
    return sorted(taken)


def _p99_ms(latencies: list[float]) -> float:
    return 1000 * latencies[len(latencies) * 99 // 100]


def measure(server: TwistedkvProcess, name: str, seconds: float) -> tuple[float, float, int]:
    """Return the 99th percentile of the latencies without and with the harmful client, in ms, and the additional memory
    in bytes."""
    client = GrpcioClient(server)
    try:
        _latencies(client, 0.5)  # the first ones take longer
        usual = _p99_ms(_latencies(client, seconds))
        before = server.rss_bytes()
        arguments = [sys.executable, "-m", __spec__.name, "--attack", name, "--port", str(server.port)]
        with subprocess.Popen([*arguments, "--seconds", str(seconds)]) as attacker:
            _pause(0.5)  # it has to start
            most = before
            attacked: list[float] = []
            while attacker.poll() is None:
                attacked += _latencies(client, 0.5)
                most = max(most, server.rss_bytes())
        return usual, _p99_ms(sorted(attacked)), most - before
    finally:
        client.close()


def main(arguments: list[str] | None = None) -> int:
    """Run all cases; the exit status is 1 if other clients are affected too much in one of them."""
    parser = argparse.ArgumentParser(prog="python -m bench.hostile", description=__doc__)
    parser.add_argument("--seconds", type=float, default=SECONDS)
    parser.add_argument("--attack", help="only attack the server at --port")
    parser.add_argument("--port", type=int)
    options = parser.parse_args(arguments)
    if options.attack:
        ATTACKS[options.attack](("127.0.0.1", options.port), time.monotonic() + options.seconds)
        return 0
    harmful = 0
    with tempfile.TemporaryDirectory() as scratch:
        server = TwistedkvProcess(Path(scratch) / "server", None)
        try:
            server.start()
            client = GrpcioClient(server)
            for number in range(_BIG_KEYS):
                client.call(pb.PutRequest(key=b"big/%d" % number, value=bytes(_BIG_BYTES)))
            client.close()
            sys.stdout.write("| attack | reads without it, p99 | with it | memory |\n| --- | --- | --- | --- |\n")
            for name in ATTACKS:
                usual, attacked, memory = measure(server, name, options.seconds)
                delay_ms, size = (
                    (MAX_UNREAD_DELAY_MS, MAX_UNREAD_MEMORY) if name == UNREAD else (MAX_DELAY_MS, MAX_MEMORY)
                )
                harmful += attacked > usual + delay_ms or memory > size
                sys.stdout.write(f"| {name} | {usual:.1f} ms | {attacked:.1f} ms | +{memory >> 20} MiB |\n")
                sys.stdout.flush()
        finally:
            server.kill9()
    return 1 if harmful else 0


if __name__ == "__main__":
    sys.exit(main())
