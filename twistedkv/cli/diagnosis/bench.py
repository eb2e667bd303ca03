"""``bench`` and ``check``: measure a cluster under load."""

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from shutil import get_terminal_size
from typing import Final

import click

from twistedkv.admin.probe import probe
from twistedkv.cli.arguments import no_arguments
from twistedkv.cli.command import Command, Group
from twistedkv.cli.diagnosis.load import (
    BUCKETS_PER_OCTAVE,
    CLEANUP_TIMEOUT_S,
    LoadResults,
    LoadSpec,
    generate,
    temporary_keys,
)
from twistedkv.cli.encoding import key_bytes
from twistedkv.cli.failures import CommandError, ExitStatus
from twistedkv.cli.options import ByteCount, Duration
from twistedkv.cli.output import quoted, show, write_lines
from twistedkv.cli.session import run_connected
from twistedkv.cli.terminal import is_rich, live, progress, styled
from twistedkv.client import methods
from twistedkv.client.transport.channel import Channel
from twistedkv.pb import rpc_pb2 as pb

_BAR: Final = 40  # The maximum width of a histogram bar, in characters.
_QUANTILES: Final = (0.5, 0.9, 0.99, 0.999)
_SIZES: Final = {"small": "s", "medium": "m", "large": "l", "xLarge": "xl"}
# The number of clients and the puts per second for each size of load.
_RATES: Final = {"s": (50, 150), "m": (200, 1000), "l": (500, 8000), "xl": (1000, 15000)}
_COUNTS: Final = {"s": (50, 10_000), "m": (200, 100_000), "l": (500, 1_000_000), "xl": (1000, 3_000_000)}
# Requirements. Source: etcd etcdctl/ctlv3/command/check.go
_MIN_SHARE: Final = 0.9  # The cluster must reach this fraction of the requested rate.
_MAX_SLOWEST_S: Final = 0.5
_MAX_DEVIATION_S: Final = 0.1
_RESIDENT: Final = "process_resident_memory_bytes"
_MIB: Final = 1 << 20


@click.command(cls=Command)
@click.argument("operation", type=click.Choice(["put", "get"]), default="put", metavar="[put|get]")
@click.option("--duration", "duration_s", type=Duration(), default="10s", show_default=True, help="Load duration.")
@click.option("--clients", type=click.IntRange(min=1), default=50, show_default=True, help="Number of connections.")
@click.option("--rate", type=click.FloatRange(min=1), default=math.inf, help="Requests per second. [default: no limit]")
@click.option("--value-size", type=ByteCount(), default=256, show_default=True, help="Bytes per value.")
@click.option("--prefix", default="/twistedkvctl-bench/", show_default=True, help="Prefix of the temporary keys.")
def bench(operation: str, duration_s: float, clients: int, rate: float, value_size: int, prefix: str) -> ExitStatus:
    """Measure throughput and latency.

    Each connection waits for the response before it sends the next request. For realistic results, do not run the
    benchmark on a member's machine.

    \b
    Examples:
      tkv bench
      tkv bench get --clients=200
      tkv bench put --rate=500 --duration=1m
    """
    start = key_bytes(prefix)
    spec = LoadSpec(start, 16, value_size, clients, rate=rate, duration_s=duration_s, is_read=operation == "get")

    def progress_lines(results: LoadResults) -> Iterator[str]:
        yield styled(f"{min(results.elapsed_s, duration_s):.0f} of {duration_s:.0f} s", dim=True)
        yield from _result_lines(operation, results)

    async def measure(channel: Channel) -> LoadResults:
        async with temporary_keys(channel, start):
            if spec.is_read:
                await channel.unary(methods.PUT, pb.PutRequest(key=start, value=bytes(value_size)))
            with live(otherwise=lambda lines: None, transient=True) as display:
                return await generate(channel.reactor, spec, lambda results: display(progress_lines(results)))

    results = run_connected(measure)
    value = {"per_second": results.rate, "answered": results.answered, "errors": results.errors}
    quantiles = {f"ms_{share * 100:.4g}": results.quantile_ms(share) for share in _QUANTILES}
    show(None, _result_lines(operation, results), value | quantiles)
    return ExitStatus.ERROR if results.errors else ExitStatus.OK


def _result_lines(operation: str, results: LoadResults) -> Iterator[str]:
    if results.answered or results.errors:
        times = ", ".join(f"{share * 100:.4g} % {_time_text(results.quantile_ms(share))}" for share in _QUANTILES)
        yield styled(f"{results.rate:,.0f} {operation}s per second", bold=True)
        yield f"Latency: {times}"
        yield from (styled(f"{count:,} errors: {error}", fg="red") for error, count in results.errors.items())
    else:
        yield "No responses yet."
    yield ""
    yield from _bars(results)


def _time_text(time_ms: float) -> str:
    return f"{time_ms:.3g} ms" if time_ms < 100 else f"{time_ms:,.0f} ms"


def _bars(results: LoadResults) -> Iterator[str]:
    """A histogram. The limit of each row is twice that of the previous one."""
    rows: Counter[int] = Counter()
    for bucket, count in results.histogram.items():
        rows[-(-int(bucket) // BUCKETS_PER_OCTAVE)] += count
    most = max(rows.values(), default=1)
    width = min(_BAR, max(10, get_terminal_size().columns - 30)) if is_rich() else _BAR
    for row in range(min(rows, default=0), max(rows, default=-1) + 1):
        bar = "█" * round(width * rows[row] / most) or ("▏" if rows[row] else "")
        yield f"up to {2.0**row:6.4g} ms  {styled(bar, fg='cyan')} {rows[row]:,}"


@click.group(cls=Group)
def check() -> None:
    """Run a write load and report whether the cluster keeps up."""


_load_option = click.option("--load", default="s", show_default=True, metavar="s|m|l|xl", help="Size of the load.")
_compact_option = click.option("--auto-compact", is_flag=True, help="Delete old revisions of all keys afterwards.")
_defrag_option = click.option("--auto-defrag", is_flag=True, help="Release unused disk space afterwards.")


@check.command(example="check perf --load m")
@no_arguments
@_load_option
@_compact_option
@_defrag_option
@click.option("--prefix", default="/etcdctl-check-perf/", show_default=True, help="Prefix of the temporary keys.")
@click.option("--duration", "duration_s", type=Duration(), default="60s", show_default=True, help="Load duration.")
def perf(load: str, prefix: str, duration_s: float, auto_compact: bool, auto_defrag: bool) -> None:
    """Check whether the cluster keeps up with 150, 1000, 8000 or 15000 puts per second."""
    clients, rate = _RATES[_parse_size(load)]
    spec = LoadSpec(key_bytes(prefix), 256, 1024, clients, rate=rate, duration_s=duration_s)

    async def measure(channel: Channel) -> LoadResults:
        async with temporary_keys(channel, spec.prefix, auto_compact):
            with progress("Putting", "seconds") as report:
                results = await generate(channel.reactor, spec, lambda now: report(int(now.elapsed_s), int(duration_s)))
        if auto_defrag:
            await _defragment(channel)
        return results

    passed, lines = verdict(run_connected(measure), rate)
    write_lines([*lines, "PASS" if passed else "FAIL"])
    if not passed:
        click.get_current_context().exit(ExitStatus.ERROR)


@check.command(example="check datascale --load m --auto-compact --auto-defrag")
@no_arguments
@_load_option
@_compact_option
@_defrag_option
@click.option("--prefix", default="/etcdctl-check-datascale/", show_default=True, help="Prefix of the temporary keys.")
def datascale(load: str, prefix: str, auto_compact: bool, auto_defrag: bool) -> None:
    """Measure how much memory 10,000, 100,000, 1 million or 3 million keys of 1 KiB need.

    Measures the first server in --endpoints.
    """
    clients, count = _COUNTS[_parse_size(load)]
    spec = LoadSpec(key_bytes(prefix), 512, 512, clients, count=count)

    async def measure(channel: Channel) -> tuple[LoadResults, float]:
        async with temporary_keys(channel, spec.prefix, auto_compact):
            before = await _resident_bytes(channel)
            click.echo(
                f"Start data scale check for work load [{count} key-value pairs, 1024 bytes per key-value, "
                f"{clients} concurrent clients]."
            )
            with progress("Putting", "keys") as report:
                results = await generate(channel.reactor, spec, lambda now: report(now.answered, count))
            used = await _resident_bytes(channel) - before
        if auto_defrag:
            await _defragment(channel)
        return results, used

    results, used = run_connected(measure)
    if results.errors:
        write_lines(_error_lines(results))
        click.get_current_context().exit(ExitStatus.ERROR)
    write_lines([f"PASS: Approximate system memory used : {used / _MIB:.2f} MB."])


def verdict(results: LoadResults, rate: float) -> tuple[bool, Sequence[str]]:
    """Whether the cluster has kept up with ``rate`` puts per second, and a line for each requirement."""
    is_fast = results.rate > _MIN_SHARE * rate
    is_prompt = results.slowest_s <= _MAX_SLOWEST_S
    is_steady = results.deviation_s <= _MAX_DEVIATION_S
    puts = int(results.rate) + 1
    lines = [
        *_error_lines(results),
        f"PASS: Throughput is {puts} writes/s" if is_fast else f"FAIL: Throughput too low: {puts} writes/s",
        ("PASS: Slowest request took" if is_prompt else "Slowest request took too long:") + f" {results.slowest_s:f}s",
        ("PASS: Stddev is" if is_steady else "Stddev too high:") + f" {results.deviation_s:f}s",
    ]
    return is_fast and is_prompt and is_steady and not results.errors, lines


def _error_lines(results: LoadResults) -> Sequence[str]:
    errors = [f"FAIL: ERROR({text}) -> {count}" for text, count in results.errors.items()]
    return ["FAIL: too many errors", *errors] if errors else []


def _parse_size(load: str) -> str:
    size = _SIZES.get(load, load)
    if size not in _RATES:
        raise CommandError(f"unknown load option {load}", ExitStatus.BAD_FEATURE)
    return size


async def _resident_bytes(channel: Channel) -> float:
    resident = (await probe(channel)).metrics.get(_RESIDENT, None)
    if resident is None:
        raise CommandError(f"{channel.endpoints[0]} does not report its memory usage")
    return resident


async def _defragment(channel: Channel) -> None:
    for endpoint in channel.endpoints:
        click.echo(f"Defragmenting {quoted(endpoint.text)}")
        async with channel.only(endpoint) as server_channel:
            await server_channel.unary(methods.DEFRAGMENT, pb.DefragmentRequest(), CLEANUP_TIMEOUT_S)
        click.echo(f"Defragmented {quoted(endpoint.text)}")
