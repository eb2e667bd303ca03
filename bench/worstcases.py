"""``python -m bench.worstcases``: fails if an unusual input or a maintenance task blocks a member for too long.

The limits are many times the usual figures. They detect an algorithm that has become quadratic, or a task that no
longer runs in slices.
"""

import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from google.protobuf.message import Message

from bench.report import markdown
from tests.support.clients.snapshots import buckets_of
from tests.support.clients.v3 import GrpcioClient
from tests.support.measurement import worstcases
from tests.support.measurement.cputime import cpu_seconds
from tests.support.members.rest import Connection, RestMember
from tests.support.servers.launchers.processes import ServerProcess, TwistedkvProcess
from tests.support.v2.treecase import NOON_NS, RecordingHub
from twistedkv.gocompat.forms import FormReader
from twistedkv.keyspace.linediff import line_diff
from twistedkv.keyspace.redaction import looks_secret
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.state.v2.tree import V2Store


def long_runs() -> float:
    member = RestMember()
    try:
        requests = worstcases.requests_with_long_runs()
        return max(cpu_seconds(Connection(member).send, "GET", *request) for request in requests)
    finally:
        member.stop()


def large_forms() -> float:
    return max(cpu_seconds(FormReader(("value", "ttl", "dir")).pairs, form) for form in worstcases.large_forms())


def repetitive_diffs() -> float:
    return sum(cpu_seconds(line_diff, *values) for values in worstcases.repetitive_values())


def near_secrets() -> float:
    return sum(cpu_seconds(looks_secret, b"a", value) for value in worstcases.near_secrets())


def wide_directory() -> float:
    tree = V2Store(RecordingHub())

    def use(directory: str, keys: int) -> None:
        for number in range(keys):
            tree.set(f"{directory}/{number}", False, "x", NOON_NS + number)
            tree.get(f"{directory}/{number}")

    use("/1/wide", 20_000)
    wide_s, narrow_s = (min(cpu_seconds(use, name, 100) for _ in range(3)) for name in ("/1/wide", "/1/narrow"))
    return wide_s / narrow_s


def snapshots() -> float:
    with _member() as (server, client):
        for first in range(0, 20_000, 100):
            puts = [pb.PutRequest(key=b"k%06d" % number, value=b"v" * 100) for number in range(first, first + 100)]
            _call(client, pb.TxnRequest(success=[pb.RequestOp(request_put=put) for put in puts]))
        return _longest_wait_s(server, lambda: [buckets_of(server, client) for _ in range(3)])


def defragmentation() -> float:
    with _member() as (server, client):
        for number in range(600):
            _call(client, pb.PutRequest(key=b"key%d" % (number % 3), value=bytes(100_000)))
        _call(client, pb.CompactionRequest(revision=600, physical=True))
        return _longest_wait_s(server, lambda: _call(client, pb.DefragmentRequest()))


@contextmanager
def _member() -> Iterator[tuple[ServerProcess, GrpcioClient]]:
    with TemporaryDirectory(prefix="twistedkv-bench-") as directory:
        server = TwistedkvProcess(Path(directory))
        try:
            server.start()
            with closing(GrpcioClient(server)) as client:
                yield server, client
        finally:
            server.kill9()


def _call(client: GrpcioClient, request: Message) -> None:
    reply = client.call(request)
    if reply.code:
        raise RuntimeError(f"{type(request).__name__} has failed: {reply.text}")


def _longest_wait_s(server: ServerProcess, task: Callable[[], object]) -> float:
    """The longest time that a put and a get of another client take while ``task`` runs."""
    waits_s: list[float] = []
    with closing(GrpcioClient(server)) as client, ThreadPoolExecutor(1) as pool:
        running = pool.submit(task)
        while not (waits_s and running.done()):
            started_s = time.monotonic()
            _call(client, pb.PutRequest(key=b"other"))
            _call(client, pb.RangeRequest(key=b"other"))
            waits_s.append(time.monotonic() - started_s)
        running.result()
    return max(waits_s)


LIMITS: dict[str, tuple[Callable[[], float], float]] = {
    "an HTTP request that repeats a character 15,000 times, CPU s": (long_runs, 0.3),
    "a v2 form of 2 MiB, CPU s": (large_forms, 1.0),
    "four diffs of repetitive values, CPU s": (repetitive_diffs, 20.0),
    "five megabytes of text that resembles secrets, CPU s": (near_secrets, 20.0),
    "a v2 directory of 20,000 keys, CPU time relative to a small one": (wide_directory, 20.0),
    "longest request during snapshots, s": (snapshots, 2.0),
    "longest request during a defragmentation, s": (defragmentation, 1.0),
}


def main() -> int:
    rows = [("case", "measured", "limit", "result")]
    for name, (measure, limit) in LIMITS.items():
        figure = measure()
        rows.append((name, f"{figure:.3f}", f"{limit:g}", "ok" if figure < limit else "EXCEEDED"))
    print(markdown(list(zip(*rows, strict=True))))
    return int(any(row[-1] == "EXCEEDED" for row in rows))


if __name__ == "__main__":
    sys.exit(main())
