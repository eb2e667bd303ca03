"""Prometheus metrics of the v2 store, with etcd's names.

Source: etcd ``server/etcdserver/api/v2store/metrics.go``.
"""

from collections.abc import Iterator, Mapping

from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from twistedkv.server.metrics.primitives import single
from twistedkv.state.v2.events import V2Counters
from twistedkv.state.v2.watch import V2Hub

_PREFIX = "etcd_debugging_store_"
_WRITES = {  # This maps each label in these metrics to the prefix of its names in V2Counters.
    "create": "create",
    "set": "sets",
    "update": "update",
    "compareAndSwap": "compareAndSwap",
    "delete": "delete",
    "compareAndDelete": "compareAndDelete",
}


class V2Metrics(Collector):
    """The v2 metrics of one member."""

    def __init__(self, counters: V2Counters, hub: V2Hub) -> None:
        self._counters = counters
        self._hub = hub

    def collect(self) -> Iterator[Metric]:
        """All metrics, with etcd's exact names. Actions that never happened are left out."""
        counters, counts = self._counters, self._counters.counts
        good, bad = counters.recursive_gets_succeeded, counters.recursive_gets_failed
        yield _by_action(
            "reads_total", "Successful reads.", {"get": counts["getsSuccess"] - good, "getRecursive": good}
        )
        yield _by_action("reads_failed_total", "Failed reads.", {"get": counts["getsFail"] - bad, "getRecursive": bad})
        writes = {action: counts[f"{kind}Success"] for action, kind in _WRITES.items()}
        yield _by_action("writes_total", "Successful writes.", writes)
        refused = {action: counts[f"{kind}Fail"] for action, kind in _WRITES.items()}
        yield _by_action("writes_failed_total", "Failed writes.", refused)
        yield single(f"{_PREFIX}expires_total", "counter", "Expired nodes.", counts["expireCount"])
        yield single(f"{_PREFIX}watch_requests_total", "counter", "Watch requests.", self._hub.requests)
        yield single(f"{_PREFIX}watchers", "gauge", "Active watchers.", self._hub.count)


def _by_action(name: str, text: str, values: Mapping[str, int]) -> Metric:
    metric = Metric(_PREFIX + name, text, "counter")
    for action, value in values.items():
        if value:
            metric.add_sample(metric.name, {"action": action}, value)
    return metric
