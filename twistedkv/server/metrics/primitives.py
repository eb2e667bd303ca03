"""Histograms without locks, single samples, and their text format for Prometheus."""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Sequence
from functools import cache, lru_cache
from typing import Final

from prometheus_client.metrics_core import Metric
from prometheus_client.utils import floatToGoString

MARK_S: Final = 10


class Histogram:
    """Counts observations in buckets, for a Prometheus histogram.

    Args:
        bounds: upper bounds of the buckets, inclusive and ascending; a last bucket for larger values is added.
    """

    def __init__(self, bounds: Sequence[float]) -> None:
        self._bounds = bounds
        self._counts = [0] * (len(bounds) + 1)
        self._sum = 0.0

    def observe(self, value: float) -> None:
        """Count one observation."""
        self._counts[bisect_left(self._bounds, value)] += 1
        self._sum += value

    def observe_equal(self, value: float, count: int) -> None:
        """Count ``count`` equal observations."""
        self._counts[bisect_left(self._bounds, value)] += count
        self._sum += value * count

    @property
    def used(self) -> bool:
        """Whether anything was observed."""
        return any(self._counts)

    def add_to(self, metric: Metric, labels: dict[str, str]) -> None:
        """Add the histogram's samples to ``metric``."""
        total = 0
        for bound, count in zip((*self._bounds, float("inf")), self._counts, strict=True):
            total += count
            metric.add_sample(f"{metric.name}_bucket", {**labels, "le": _bound(bound)}, total)
        metric.add_sample(f"{metric.name}_sum", labels, self._sum)
        metric.add_sample(f"{metric.name}_count", labels, total)


class RecentHistogram(Histogram):
    """A histogram that also knows the last minute, if :meth:`mark` is called every :data:`MARK_S`."""

    def __init__(self, bounds: Sequence[float]) -> None:
        super().__init__(bounds)
        self._marks = deque([self._counts.copy()], maxlen=60 // MARK_S)

    def mark(self) -> None:
        """Remember the current counts, and forget the oldest."""
        self._marks.append(self._counts.copy())

    def recent_p99(self) -> float:
        """The 99th percentile of the last minute, without the largest of several values; 0 if there are none."""
        counts = [now - before for now, before in zip(self._counts, self._marks[0], strict=True)]
        rank = max(sum(counts) * 99 // 100, 1)
        for low, high, count in zip((0.0, *self._bounds), (*self._bounds, self._bounds[-1]), counts, strict=True):
            if rank <= count:
                return low + (high - low) * rank / (count + 1)
            rank -= count
        return 0.0


class OutcomeHistograms:
    """Histograms of operations that succeed or fail."""

    def __init__(self, bounds: Sequence[float]) -> None:
        self.succeeded = Histogram(bounds)
        self.failed = Histogram(bounds)

    def add_to(self, metric: Metric, labels: dict[str, str]) -> None:
        """Add the samples to ``metric``. As in etcd, an outcome that never occurred has no samples."""
        for success, distribution in (("true", self.succeeded), ("false", self.failed)):
            if distribution.used:
                distribution.add_to(metric, {**labels, "success": success})


def single(name: str, kind: str, text: str, value: float, labels: dict[str, str] | None = None) -> Metric:
    """A metric with one sample."""
    metric = Metric(name, text, kind)
    metric.add_sample(name, labels or {}, value)
    return metric


def histogram(name: str, text: str, distribution: Histogram) -> Metric:
    """A metric with one histogram."""
    metric = Metric(name, text, "histogram")
    distribution.add_to(metric, {})
    return metric


def text_format(metrics: Iterable[Metric]) -> bytes:
    """The metrics in Prometheus' text format 0.0.4, sorted by name as in Go.

    prometheus-client's own writer cannot be used: it appends ``_total`` to the name of every counter, but some of
    etcd's do not end like that.
    """
    lines: list[str] = []
    for metric in sorted(metrics, key=lambda metric: metric.name):
        if not metric.samples:
            continue
        name = metric.name
        if metric.type == "counter" and metric.samples[0].name != name:
            name += "_total"
        lines.append(f"# HELP {name} {_escape(metric.documentation)}\n# TYPE {name} {metric.type}\n")
        for sample in metric.samples:
            if sample.name.endswith("_created"):
                continue  # These samples are only for OpenMetrics.
            lines.append(f"{sample.name}{_labels(tuple(sample.labels.items()))} {_number(sample.value)}\n")
    return "".join(lines).encode("utf-8")


@lru_cache(8192)  # The cache halves the time of a scrape.
def _labels(pairs: tuple[tuple[str, str], ...]) -> str:
    text = ",".join(f'{key}="{_escape_value(value)}"' for key, value in sorted(pairs))
    return f"{{{text}}}" if text else ""


@cache
def _bound(value: float) -> str:
    """Format a bucket's bound as Go does, because queries use this label."""
    text: str = floatToGoString(value)
    return text.removesuffix(".0")


def _number(value: float) -> str:
    return str(int(value)) if value == int(value) else repr(value)


def _escape(text: str) -> str:
    return text.replace("\\", "\\\\").replace("\n", "\\n")


def _escape_value(text: str) -> str:
    return _escape(text).replace('"', '\\"')
