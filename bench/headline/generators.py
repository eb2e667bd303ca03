"""Two load generators from other projects: nghttp2's ``h2load``, and etcd's ``benchmark``."""

import math
import re
import subprocess
from contextlib import closing
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Final, Protocol

from tests.support.clients.v3 import GrpcioClient
from tests.support.etcd.clients import benchmark_binary
from tests.support.programs import require
from tests.support.servers.launchers.processes import HANG_S, ServerProcess
from twistedkv.pb.rpc_pb2 import PutRequest, RangeRequest
from twistedkv.protocols.grpc.framing import frame_message

KEY: Final = b"bench/key"  # This key is written before each run.
VALUE: Final = bytes(range(256))
KEY_SPACE: Final = 100_000  # The number of distinct keys in the puts of ``benchmark``.

# A first run sends this many requests for each request in flight, to find out how many a run needs.
_FIRST_REQUESTS: Final = 10
_MARGIN: Final = 1.25  # With this margin, a run that is a little faster than the one before is still long enough.
_LEAST_SHARE: Final = 0.9  # of a fixed rate


class Method(Enum):
    """The gRPC methods that are measured."""

    PUT = "Put"
    RANGE = "Range"


@dataclass(frozen=True, slots=True)
class Load:
    """What a generator sends."""

    method: Method
    connections: int
    streams: int = 1  # requests in flight on each connection
    per_second: int | None = None  # on each connection; None: as many as possible

    def check_rate(self, sent: Sent) -> None:
        """Raise :class:`LoadFailed` if a server has fallen behind a fixed rate, since it then had a lighter load."""
        wanted = (self.per_second or 0) * self.connections
        if sent.rate < _LEAST_SHARE * wanted:
            raise LoadFailed(f"only {sent.rate:.0f} of {wanted} requests a second were answered")


@dataclass(frozen=True, slots=True)
class Sent:
    """What a generator reports."""

    requests: int  # that have succeeded
    seconds: float
    median_ms: float | None = None
    p99_ms: float | None = None

    @property
    def rate(self) -> float:
        """Requests per second."""
        return self.requests / self.seconds


class LoadFailed(Exception):
    """A request has failed, or the generator has."""


class Generator(Protocol):
    """A program that sends requests."""

    name: str

    def send(self, server: ServerProcess, load: Load, seconds: float, rate: float | None) -> Sent:
        """Send requests for about so many seconds.

        Args:
            rate: of an earlier run. Without one, a generator that cannot stop by the clock sends only a few requests.
        """


@dataclass(frozen=True)
class H2load:
    """Sends the same request again and again, and needs little CPU time for that. It has no client certificate."""

    name = "h2load"

    def send(self, server: ServerProcess, load: Load, seconds: float, rate: float | None) -> Sent:
        request = PutRequest(key=KEY, value=VALUE) if load.method is Method.PUT else RangeRequest(key=KEY)
        body = server.directory / "request"
        body.write_bytes(frame_message(request.SerializeToString()))
        # The size of a put's response grows with the revision. Puts are checked by that revision instead.
        response = _read(server) if load.method is Method.RANGE else b""
        report = _output(
            seconds,
            require("h2load", package="nghttp2-client"),
            f"--duration={round(seconds * 1000)}ms",
            f"--clients={load.connections}",
            f"--max-concurrent-streams={load.streams}",
            *([f"--rps={load.per_second}"] if load.per_second else []),
            f"--data={body}",
            "--header=content-type: application/grpc",
            "--header=te: trailers",
            f"{server.endpoint}/etcdserverpb.KV/{load.method.value}",
        )
        return read_h2load(report, response, seconds)


@dataclass(frozen=True)
class EtcdBenchmark:
    """Uses etcd's client, as real programs do. That can take more CPU time than the server does."""

    name = "benchmark"

    def send(self, server: ServerProcess, load: Load, seconds: float, rate: float | None) -> Sent:
        assert server.tls is not None
        in_flight = load.connections * load.streams
        total = _FIRST_REQUESTS * in_flight if rate is None else math.ceil(rate * seconds * _MARGIN)
        if load.method is Method.PUT:
            command = ["put", f"--key-space-size={KEY_SPACE}", f"--val-size={len(VALUE)}"]
        else:
            command = ["range", KEY.decode()]
        report = _output(
            seconds,
            benchmark_binary(),
            *command,
            f"--total={total}",
            f"--conns={load.connections}",
            f"--clients={in_flight}",
            f"--rate={(load.per_second or 0) * load.connections}",
            f"--endpoints={server.endpoint}",
            f"--cacert={server.tls.ca}",
            f"--cert={server.tls.client_cert}",
            f"--key={server.tls.client_key}",
            "--precise",
        )
        return read_benchmark(report, total)


def read_h2load(report: str, response: bytes, seconds: float) -> Sent:
    """Read the report of h2load. It takes a gRPC error for a success, but such a response has no message.

    Args:
        response: no successful response is shorter.
    """
    requests = int(_found(r"(\d+) succeeded, 0 failed, 0 errored, 0 timeout", report))
    data_bytes = int(_found(r"\((\d+)\) data", report))
    least_bytes = len(frame_message(response))
    if not requests or data_bytes < requests * least_bytes:
        raise LoadFailed(f"the responses are too short:\n{report}")
    return Sent(requests, seconds)


def read_benchmark(report: str, total: int) -> Sent:
    """Read the report of ``benchmark``, which ends successfully even if requests have failed."""
    if "Error distribution" in report:
        raise LoadFailed(report)
    seconds = float(_found(r"Total:\s+(\S+) secs", report))
    return Sent(total, seconds, _percentile_ms(50, report), _percentile_ms(99, report))


def _percentile_ms(percent: int, report: str) -> float | None:
    found = re.search(rf" {percent}% in (\S+) secs", report)  # is missing after too few requests
    return float(found[1]) * 1000 if found else None


def _read(server: ServerProcess) -> bytes:
    """The server's response to the range that is measured."""
    with closing(GrpcioClient(server)) as client:
        result = client.call(RangeRequest(key=KEY))
    if result.message is None:
        raise LoadFailed(f"the server refuses a range: {result.text}")
    return result.message.SerializeToString()


def _found(pattern: str, report: str) -> str:
    match = re.search(pattern, report)
    if match is None:
        raise LoadFailed(f"expected {pattern!r} in this report:\n{report}")
    return match[1]


def _output(seconds: float, *command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=5 * seconds + HANG_S)
    if done.returncode:
        raise LoadFailed(f"{command[0]} ended with status {done.returncode}:\n{done.stdout}{done.stderr[-2000:]}")
    return done.stdout
