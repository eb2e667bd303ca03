"""Prometheus metrics of the v2 store."""

import contextlib  # the name suppress means something to trial

from prometheus_client import CollectorRegistry
from prometheus_client.exposition import generate_latest
from twisted.trial.unittest import SynchronousTestCase

from twistedkv.server.metrics.v2 import V2Metrics
from twistedkv.state.v2.errors import V2Error
from twistedkv.state.v2.events import V2Event
from twistedkv.state.v2.tree import V2Store
from twistedkv.state.v2.watch import V2Hub


class IgnoringWatcher:
    """A watcher that ignores its events."""

    def happened(self, event: V2Event) -> None:
        pass

    def lost(self) -> None:
        pass


class V2MetricsTests(SynchronousTestCase):
    """The text of a scrape."""

    def test_names_and_values(self) -> None:
        """Reads and writes are counted as in etcd; actions that never happened are not shown."""
        hub = V2Hub()
        directory = V2Store(hub)
        directory.set("/1/k", False, "v", 10**18)
        directory.get("/1", True)
        directory.get("/1")
        with contextlib.suppress(V2Error):
            directory.get("/1/none", True)
        with contextlib.suppress(V2Error):
            directory.create("/1/k", False, "v")
        directory.expire(10**18)
        hub.watch("/1/k", False, False, 0, directory.index, IgnoringWatcher())
        registry = CollectorRegistry()
        registry.register(V2Metrics(directory.counters, hub))
        lines = [line for line in generate_latest(registry).decode().splitlines() if not line.startswith("#")]
        self.assertEqual(
            lines,
            [
                'etcd_debugging_store_reads_total{action="get"} 1.0',
                'etcd_debugging_store_reads_total{action="getRecursive"} 1.0',
                'etcd_debugging_store_reads_failed_total{action="getRecursive"} 1.0',
                'etcd_debugging_store_writes_total{action="set"} 1.0',
                'etcd_debugging_store_writes_failed_total{action="create"} 1.0',
                "etcd_debugging_store_expires_total 1.0",
                "etcd_debugging_store_watch_requests_total 1.0",
                "etcd_debugging_store_watchers 1.0",
            ],
        )
