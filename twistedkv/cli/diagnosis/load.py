"""Generates load at a given rate, and measures response times.

One process cannot saturate a cluster, so several share the load. Each runs this module with ``python -m``, reads its
share from standard input, and writes measurements to standard output.
"""

import json
import math
import os
import pickle
import shlex
import sys
from collections import Counter
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import asdict, dataclass, field, replace
from typing import Final

import click
from twisted.internet.defer import Deferred
from twisted.internet.error import ProcessExitedAlready
from twisted.internet.protocol import ProcessProtocol
from twisted.internet.task import deferLater
from twisted.python.failure import Failure

from twistedkv.cli.command import current_settings
from twistedkv.cli.encoding import key_text
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.output import quoted
from twistedkv.cli.session import open_channel, process_reactor, run_reactor
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.errors import KVError
from twistedkv.pb import rpc_pb2 as pb
from twistedkv.pb.keys import prefix_end
from twistedkv.scheduling.periodic import PeriodicCall
from twistedkv.scheduling.reactor import Reactor

_MAX_PROCESS_RATE: Final = 2000.0  # One process can send this many requests per second on schedule.
_REPORT_INTERVAL_S: Final = 0.5
_RANDOM_BYTES: Final = 8
CLEANUP_TIMEOUT_S: Final = 30.0
# The histogram has this many buckets for each doubling of the time, so each bucket is 9 % wide.
BUCKETS_PER_OCTAVE: Final = 8


@dataclass(frozen=True, slots=True)
class LoadSpec:
    """Describes the requests that a load generator sends.

    Attributes:
        is_read: get one key repeatedly instead of putting random keys.
        clients: number of connections; each waits for the response before it sends the next request.
        rate: requests per second of all clients together; ``inf`` for as many as possible.
        duration_s, count: when to stop.
    """

    prefix: bytes
    key_size: int  # The size excludes the prefix.
    value_size: int
    clients: int
    rate: float = math.inf
    duration_s: float = math.inf
    count: float = math.inf
    is_read: bool = False

    def shares(self) -> Sequence[LoadSpec]:
        wanted = self.clients if math.isinf(self.rate) else math.ceil(self.rate / _MAX_PROCESS_RATE)
        parts = min(wanted, self.clients, os.cpu_count() or 1)
        clients = [self.clients // parts + (index < self.clients % parts) for index in range(parts)]
        counts = [self.count if math.isinf(self.count) else self.count // parts] * parts
        if not math.isinf(self.count):
            counts[0] += self.count % parts
        return [
            replace(self, clients=some, rate=self.rate / parts, count=count)
            for some, count in zip(clients, counts, strict=True)
        ]


@dataclass(slots=True)
class LoadResults:
    """The response times and errors that a load generator has measured."""

    answered: int = 0
    total_s: float = 0.0
    squares: float = 0.0  # The sum of the squares of the response times.
    slowest_s: float = 0.0
    elapsed_s: float = 0.0
    errors: dict[str, int] = field(default_factory=dict)
    histogram: dict[str, int] = field(default_factory=dict)  # Bucket n ends at 2 ** (n / BUCKETS_PER_OCTAVE) ms.

    @classmethod
    def sum(cls, parts: Sequence[LoadResults]) -> LoadResults:
        """Combine the measurements of concurrent processes."""
        return cls(
            sum(part.answered for part in parts),
            sum(part.total_s for part in parts),
            sum(part.squares for part in parts),
            max((part.slowest_s for part in parts), default=0.0),
            max((part.elapsed_s for part in parts), default=0.0),
            dict(sum((Counter(part.errors) for part in parts), Counter())),
            dict(sum((Counter(part.histogram) for part in parts), Counter())),
        )

    def add(self, took_s: float) -> None:
        self.answered += 1
        self.total_s += took_s
        self.squares += took_s * took_s
        self.slowest_s = max(self.slowest_s, took_s)
        bucket = str(math.ceil(math.log2(max(took_s, 1e-6) * 1000) * BUCKETS_PER_OCTAVE))
        self.histogram[bucket] = self.histogram.get(bucket, 0) + 1

    def quantile_ms(self, share: float) -> float:
        """A quantile of the response times in milliseconds, accurate to a tenth."""
        left = share * self.answered
        for bucket, count in sorted((int(bucket), count) for bucket, count in self.histogram.items()):
            left -= count
            if left <= 0:
                return min(float(2 ** (bucket / BUCKETS_PER_OCTAVE)), self.slowest_s * 1000)
        return 0.0

    @property
    def rate(self) -> float:
        """Successful requests per second."""
        return self.answered / self.elapsed_s if self.elapsed_s else 0.0

    @property
    def deviation_s(self) -> float:
        """The standard deviation of the response times."""
        if not self.answered:
            return 0.0
        mean_s = self.total_s / self.answered
        return math.sqrt(max(0.0, self.squares / self.answered - mean_s * mean_s))


async def generate(reactor: Reactor, spec: LoadSpec, on_progress: Callable[[LoadResults], None]) -> LoadResults:
    """Generate the load. Regularly calls ``on_progress`` with the measurements so far."""
    shares = spec.shares()
    workers = [_LoadProcess() for _ in shares]

    def report() -> None:
        on_progress(LoadResults.sum([worker.results for worker in workers]))

    command = [sys.executable, "-m", __name__]
    processes = [reactor.spawnProcess(worker, sys.executable, command, None) for worker in workers]
    for process, share in zip(processes, shares, strict=True):
        process.write(pickle.dumps((current_settings(), share)))
        process.closeStdin()
    try:
        with PeriodicCall(reactor, _REPORT_INTERVAL_S, report):
            for worker in workers:
                await worker.ended
    finally:
        for process in processes:
            with suppress(ProcessExitedAlready):
                process.signalProcess("TERM")
    report()
    return LoadResults.sum([worker.results for worker in workers])


@asynccontextmanager
async def temporary_keys(channel: Channel, prefix: bytes, compact: bool = False) -> AsyncIterator[None]:
    """Make sure that no key starts with ``prefix``, and in the end delete those that do, even after Ctrl-C."""
    end = prefix_end(prefix)
    if (await channel.unary(methods.RANGE, pb.RangeRequest(key=prefix, range_end=end, limit=1))).kvs:
        hint = f"Delete with `tkv del --prefix {shlex.quote(key_text(prefix))}` first"
        raise CommandError(f"prefix {quoted(prefix)} has keys. {hint}", ExitStatus.INVALID_INPUT)
    try:
        yield
    finally:
        request = pb.DeleteRangeRequest(key=prefix, range_end=end)
        revision = (await channel.unary(methods.DELETE_RANGE, request, CLEANUP_TIMEOUT_S)).header.revision
        if compact:
            click.echo(f"Compacting with revision {revision}")
            compaction = pb.CompactionRequest(revision=revision, physical=True)
            await channel.unary(methods.COMPACT, compaction, CLEANUP_TIMEOUT_S)
            click.echo(f"Compacted with revision {revision}")


class _LoadProcess(ProcessProtocol):
    """A process that generates a share of the load."""

    def __init__(self) -> None:
        self._unread = b""
        self.results = LoadResults()
        self.ended: Deferred[None] = Deferred()

    def outReceived(self, data: bytes) -> None:
        *lines, self._unread = (self._unread + data).split(b"\n")
        if lines:
            self.results = LoadResults(**json.loads(lines[-1]))

    def errReceived(self, data: bytes) -> None:
        sys.stderr.buffer.write(data)

    def processEnded(self, reason: Failure) -> None:
        if self.ended.called:
            return
        if getattr(reason.value, "exitCode", None) == 0:
            self.ended.callback(None)
        else:
            self.ended.errback(CommandError(f"a load process failed: {reason.getErrorMessage()}"))


async def _send_all(channel: Channel, spec: LoadSpec, results: LoadResults) -> None:
    """Send the requests of this process, and add the measurements to ``results``."""
    clock = channel.reactor
    began_s = clock.seconds()
    next_s = began_s
    left = spec.count
    value = bytes(spec.value_size)

    async def client(number: int) -> None:
        nonlocal next_s, left
        endpoints = channel.selected_endpoints
        async with channel.only(endpoints[number % len(endpoints)]) as server_channel:
            while left > 0:
                left -= 1
                next_s = max(next_s, clock.seconds()) + 1 / spec.rate
                if next_s - began_s > spec.duration_s:
                    return
                await deferLater(clock, max(0.0, next_s - clock.seconds()))
                key = spec.prefix + os.urandom(_RANDOM_BYTES).ljust(spec.key_size, b"\0")
                sent_s = clock.seconds()
                try:
                    if spec.is_read:
                        await server_channel.unary(methods.RANGE, pb.RangeRequest(key=spec.prefix))
                    else:
                        await server_channel.unary(methods.PUT, pb.PutRequest(key=key, value=value))
                except KVError as error:
                    results.errors[error.text] = results.errors.get(error.text, 0) + 1
                else:
                    results.add(clock.seconds() - sent_s)
                results.elapsed_s = clock.seconds() - began_s

    for working in [Deferred.fromCoroutine(client(number)) for number in range(spec.clients)]:
        await working


def run_load_process() -> None:
    """Generate the load that standard input describes, and print measurements as lines of JSON."""
    reactor = process_reactor()
    settings, spec = pickle.load(sys.stdin.buffer)
    channel = open_channel(settings, reactor)
    results = LoadResults()

    def report() -> None:
        print(json.dumps(asdict(results)), flush=True)

    async def work() -> None:
        with PeriodicCall(reactor, _REPORT_INTERVAL_S, report):
            await _send_all(channel, spec, results)
        await channel.close()

    try:
        run_reactor(work, reactor)
    except CommandError as error:
        sys.exit(error.status)
    report()


if __name__ == "__main__":
    run_load_process()
