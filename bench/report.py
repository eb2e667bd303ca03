"""The results of the benchmark as Markdown tables."""

import os
import platform
import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from importlib import metadata
from pathlib import Path

from bench.load import Result
from tests import ROOT
from tests.support.etcd import V3_7
from twistedkv.config.version import described_version


@dataclass(slots=True)
class Figures:
    """The results of one row for one server, over all passes."""

    seconds: float = 0.0
    server_cpu_s: float = 0.0
    client_cpu_s: float = 0.0
    latencies_us: list[int] = field(default_factory=list)
    count: int = 0  # of answers, or of events

    def add(self, result: Result) -> None:
        """Add the result of a pass."""
        self.seconds += result.seconds
        self.server_cpu_s += result.server_cpu_s
        self.client_cpu_s += result.client_cpu_s
        self.latencies_us += result.latencies_us
        self.count += result.events or len(result.latencies_us)

    @property
    def rate(self) -> float:
        """Requests or events per second."""
        return self.count / self.seconds

    @property
    def cpu_us(self) -> float:
        """The server's CPU time per request or event."""
        return self.server_cpu_s * 1e6 / max(1, self.count)

    def percentile(self, percent: int) -> float:
        """The percentile of the response times, in milliseconds."""
        ordered = sorted(self.latencies_us)
        return ordered[min(len(ordered) - 1, len(ordered) * percent // 100)] / 1000 if ordered else 0.0


Results = Mapping[str, Mapping[str, Figures]]  # by the title of the load, then by the name of the server


def tables(results: Results) -> str:
    """One table of rates and CPU times, and one of response times. With both servers, the rates have a ratio."""
    rates = _columns(results, "per second", lambda each: f"{each.rate:,.0f}")
    if len(rates) == 2:
        rates.append(["ratio", *(f"{_ratio(servers):.2f}" for servers in results.values())])
    cpu = _columns(results, "CPU µs", lambda each: f"{each.cpu_us:,.1f}")
    median = _columns(results, "p50 ms", lambda each: f"{each.percentile(50):,.2f}")
    slowest = _columns(results, "p99 ms", lambda each: f"{each.percentile(99):,.2f}")
    loads = ["load", *results]
    return f"{markdown([loads, *rates, *cpu])}\n\n{markdown([loads, *median, *slowest])}"


def machine() -> str:
    """The versions and the machine that a benchmark has used."""
    memory = os.sysconf("SC_PAGE_SIZE") * os.sysconf("SC_PHYS_PAGES") / 2**30
    after = "after " if "\n## Unreleased\n" in (ROOT / "CHANGELOG.md").read_text(encoding="utf-8") else ""
    return (
        f"etcd {V3_7}, twistedkv {after}{described_version()}, Python {platform.python_version()}, "
        f"Twisted {metadata.version('twisted')}; {os.cpu_count()} cores of {_processor()}, {memory:.0f} GiB"
    )


def _processor() -> str:
    """The name of the CPU. Linux has none for most ARM processors."""
    found = re.search(r"(?m)^model name\s*: (.+)", Path("/proc/cpuinfo").read_text())
    return found[1] if found else platform.machine()


def _ratio(servers: Mapping[str, Figures]) -> float:
    return servers["twistedkv"].rate / servers["etcd"].rate


def _columns(results: Results, unit: str, cell: Callable[[Figures], str]) -> list[list[str]]:
    """A column for each server, which begins with its heading."""
    names = next(iter(results.values()))
    return [[f"{name} {unit}", *(cell(servers[name]) for servers in results.values())] for name in names]


def markdown(columns: Sequence[Sequence[str]]) -> str:
    """A table of these columns, each of which begins with its heading."""
    heads, *rows = zip(*columns, strict=True)
    rule = ["---", *["---:"] * (len(heads) - 1)]
    return "\n".join(f"| {' | '.join(line)} |" for line in (heads, rule, *rows))
