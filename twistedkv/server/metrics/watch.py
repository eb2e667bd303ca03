"""Prometheus metrics of the time it takes to send responses to watchers, with etcd's names.

etcd measures each response. Here all that are sent after a batch of changes are measured together, because one change
may go to thousands of watchers. Source: etcd ``server/etcdserver/api/v3rpc/metrics.go``.
"""

from collections.abc import Iterator

from prometheus_client.metrics_core import Metric

from twistedkv.server.metrics.metrics import DISK_SECONDS
from twistedkv.server.metrics.primitives import Histogram, histogram

_PREFIX = "etcd_debugging_server_watch_send_loop_"


class WatchMetrics:
    """The send durations of a member's watches, measured by its :class:`~twistedkv.server.watch.hub.WatchHub`."""

    def __init__(self) -> None:
        self.control = Histogram(DISK_SECONDS)
        self.progress = Histogram(DISK_SECONDS)
        self._events = Histogram(DISK_SECONDS)
        self._each_event = Histogram(DISK_SECONDS)

    def events_sent(self, seconds: float, responses: int, events: int) -> None:
        """Count responses with events that took ``seconds`` together."""
        self._events.observe_equal(seconds / responses, responses)
        self._each_event.observe_equal(seconds / events, responses)

    def collect(self) -> Iterator[Metric]:
        """All metrics, with etcd's exact names."""
        for name, text, distribution in (
            ("watch_stream_duration_seconds", "Time to send a response with events.", self._events),
            ("watch_stream_duration_per_event_seconds", "Time to send a response, per event.", self._each_event),
            ("control_stream_duration_seconds", "Time to confirm a created or canceled watch.", self.control),
            ("progress_duration_seconds", "Time to send a progress notice.", self.progress),
        ):
            yield histogram(_PREFIX + name, text, distribution)
