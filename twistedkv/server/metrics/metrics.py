"""Prometheus metrics of a member, with etcd's names.

Counters are plain attributes, because ``inc()`` of prometheus-client takes a lock and a microsecond, which every
request would pay. Counting and scraping both happen on the reactor's thread. The metrics are a collector in a registry
of prometheus-client, to which an embedding program can add its own.

Values that other objects have anyway, such as revisions and sizes, are not copied:
:mod:`twistedkv.server.tasks.collector` reads them when metrics are scraped.

Names, types and buckets: etcd 3.5 to 3.7 ``etcdserver/metrics.go``, ``etcdserver/txn/metrics.go``,
``etcdserver/api/v3rpc/metrics.go``, ``mvcc/metrics.go``, ``lease/metrics.go``, ``wal/metrics.go``,
``mvcc/backend/metrics.go``, ``api/snap/metrics.go``; go-grpc-prometheus ``server_metrics.go``.
"""

import os
import resource
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator
from time import monotonic
from typing import Final, NamedTuple

from prometheus_client import CollectorRegistry, ProcessCollector
from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

from twistedkv.errors import Code
from twistedkv.pb.methods import (
    ALARM,
    COMPACT,
    DELETE_RANGE,
    LEASE_GRANT,
    LEASE_REVOKE,
    PUT,
    RANGE,
    TXN,
    StreamingKind,
)
from twistedkv.protocols.rpc import Call, ServerMethod
from twistedkv.server.metrics.primitives import (
    Histogram,
    OutcomeHistograms,
    RecentHistogram,
    histogram,
    single,
    text_format,
)

DISK_SECONDS: Final = tuple(0.001 * 2**n for n in range(14))
SAVE_SECONDS: Final = tuple(0.1 * 2**n for n in range(10))
SNAPSHOT_SECONDS: Final = tuple(0.01 * 2**n for n in range(17))
DEFRAG_SECONDS: Final = tuple(0.1 * 2**n for n in range(13))
HASH_SECONDS: Final = tuple(0.01 * 2**n for n in range(15))
COMPACTION_MS: Final = tuple(100.0 * 2**n for n in range(14))
PAUSE_MS: Final = tuple(float(2**n) for n in range(13))
CALL_SECONDS: Final[tuple[float, ...]] = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
APPLY_SECONDS: Final = tuple(0.0001 * 2**n for n in range(20))
LEASE_SECONDS: Final = tuple(float(2**n) for n in range(24))

QUICK_S: Final = APPLY_SECONDS[0]  # Shorter calls belong to the first bucket of each histogram.

_RANGE: Final = "Range"
_REQUEST_TYPES: Final = {  # The request types in etcd's metric for the duration of requests, by the path of the method.
    RANGE.path: _RANGE,
    PUT.path: "Put",
    DELETE_RANGE.path: "DeleteRange",
    TXN.path: "Txn",
    COMPACT.path: "Compaction",
    LEASE_GRANT.path: "LeaseGrant",
    LEASE_REVOKE.path: "LeaseRevoke",
    ALARM.path: "Alarm",
}
_AUTH: Final = "/etcdserverpb.Auth/"
_CLIENT_VERSION: Final = "client-api-version"  # etcd's clients send this metadata.
_UNKNOWN_VERSION: Final = "unknown"
_MAX_VERSIONS: Final = 50  # Further versions count as unknown, because clients may send anything.

_CODE_NAMES: Final = (  # The names of the gRPC codes by number, as grpc-go prints them.
    "OK", "Canceled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound", "AlreadyExists", "PermissionDenied",
    "ResourceExhausted", "FailedPrecondition", "Aborted", "OutOfRange", "Unimplemented", "Internal", "Unavailable",
    "DataLoss", "Unauthenticated",
)  # fmt: skip
_KIND_NAMES: Final = {
    StreamingKind.UNARY: "unary",
    StreamingKind.SERVER_STREAM: "server_stream",
    StreamingKind.CLIENT_STREAM: "client_stream",
    StreamingKind.BIDI: "bidi_stream",
}

_COUNTED: Final = {  # The name and help text of each counter, by attribute.
    "leader_changes": ("etcd_server_leader_changes_seen_total", "Leader changes seen by this member."),
    "slow_leader_transfers": (
        "twistedkv_slow_leader_transfers_total",
        "Automatic transfers of leadership from this member to a faster or better connected one.",
    ),
    "proposals_failed": ("etcd_server_proposals_failed_total", "Failed proposals."),
    "slow_applies": ("etcd_server_slow_apply_total", "Batches of entries that were slow to apply."),
    "heartbeat_failures": ("etcd_server_heartbeat_send_failures_total", "Heartbeats that were sent too late."),
    "health_successes": ("etcd_server_health_success", "Successful health checks."),
    "health_failures": ("etcd_server_health_failures", "Failed health checks."),
    "received_bytes": ("etcd_network_client_grpc_received_bytes_total", "Bytes received from gRPC clients."),
    "sent_bytes": ("etcd_network_client_grpc_sent_bytes_total", "Bytes sent to gRPC clients."),
}

_DISTRIBUTIONS: Final = {  # The name and help text of each histogram, by attribute.
    "wal_write": ("etcd_disk_wal_write_duration_seconds", "Duration of log writes, without fsync."),
    "wal_fsync": ("etcd_disk_wal_fsync_duration_seconds", "Duration of the log's fsync calls."),
    "backend_commit": ("etcd_disk_backend_commit_duration_seconds", "Duration of database transactions."),
    "backend_snapshot": ("etcd_disk_backend_snapshot_duration_seconds", "Duration of snapshots for clients."),
    "backend_defrag": ("etcd_disk_backend_defrag_duration_seconds", "Duration of defragmentations."),
    "snapshot_fsync": ("etcd_snap_fsync_duration_seconds", "Time to sync before truncating the log."),
    "received_fsync": ("etcd_snap_db_fsync_duration_seconds", "Time to sync a received snapshot."),
    "received_save": ("etcd_snap_db_save_total_duration_seconds", "Time to receive a snapshot."),
    "hash": ("etcd_mvcc_hash_duration_seconds", "Duration of hashing the whole database."),
    "hash_rev": ("etcd_mvcc_hash_rev_duration_seconds", "Duration of hashing the keys at a revision."),
    "compaction_ms": (
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Time to delete all rows that a compaction drops.",
    ),
    "compaction_pause_ms": (
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "Time to delete one batch of compacted rows.",
    ),
    "lease_ttl": ("etcd_debugging_lease_ttl_total", "TTLs of granted leases."),
}


class ApplyLabels(NamedTuple):
    """Labels of the metric for applied requests."""

    version: str  # The version of the API, ``v2`` or ``v3``.
    operation: str  # etcd's name, such as ``Put``
    success: bool


class _Calls:
    """Counters of one gRPC method."""

    def __init__(self, method: ServerMethod, clients: dict[str, int]) -> None:
        service, _, name = method.path.lstrip("/").partition("/")
        self.labels = {"grpc_method": name, "grpc_service": service, "grpc_type": _KIND_NAMES[method.kind]}
        self.unary = method.kind is StreamingKind.UNARY
        self.one_request = self.unary or method.kind is StreamingKind.SERVER_STREAM
        self.clients = clients  # The calls by client version. All methods of this kind share them.
        self.type = _request_type(method.path)
        self.requests = OutcomeHistograms(DISK_SECONDS)  # etcd's histogram, for requests with a type.
        self.seconds = Histogram(CALL_SECONDS)  # gRPC's histogram.
        # The number of successful calls in the histograms. The other successful calls took less than QUICK_S each.
        self.observed = 0
        self.quick_s = 0.0  # The total duration of the quick calls that are not in the histograms yet.
        self.started = 0
        # These count messages on streams. Single requests and responses are not included.
        self.received = self.sent = 0
        self.handled = [0] * len(_CODE_NAMES)  # The completed calls by gRPC code.


class Metrics:
    """All metrics of one member; a collector of prometheus-client.

    The public attributes are updated directly by other modules. This object is also the observer of calls for both
    transports, and of health checks.

    Args:
        registry: gets these metrics and those of the process; a new one by default.
        clock_s: a monotonic clock.
        extensive: whether the duration of calls is measured for each method (``--metrics=extensive``).
    """

    def __init__(
        self,
        registry: CollectorRegistry | None = None,
        clock_s: Callable[[], float] = monotonic,
        extensive: bool = False,
    ) -> None:
        self.leader_changes = 0
        self.slow_leader_transfers = 0
        self.proposals_failed = 0
        self.slow_applies = 0
        self.heartbeat_failures = 0
        self.health_successes = 0
        self.health_failures = 0
        self.received_bytes = 0
        self.sent_bytes = 0
        self.defragmenting = 0
        self.threshold_compactions = 0
        self.threshold_compacted_s = 0.0
        self.threshold_history_s = 0
        self.wal_write = Histogram(DISK_SECONDS)
        self.wal_fsync = RecentHistogram(DISK_SECONDS)
        self.backend_commit = RecentHistogram(DISK_SECONDS)
        self.backend_snapshot = Histogram(SNAPSHOT_SECONDS)
        self.backend_defrag = Histogram(DEFRAG_SECONDS)
        self.snapshot_fsync = Histogram(DISK_SECONDS)
        self.received_fsync = Histogram(DISK_SECONDS)
        self.received_save = Histogram(SAVE_SECONDS)
        self.hash = Histogram(HASH_SECONDS)
        self.hash_rev = Histogram(HASH_SECONDS)
        self.compaction_ms = Histogram(COMPACTION_MS)
        self.compaction_pause_ms = Histogram(PAUSE_MS)
        self.lease_ttl = Histogram(LEASE_SECONDS)
        self._clock_s = clock_s
        self._extensive = extensive
        self._ranges = OutcomeHistograms(APPLY_SECONDS)
        self._readonly_txns = OutcomeHistograms(DISK_SECONDS)
        self._applies: defaultdict[ApplyLabels, Histogram] = defaultdict(lambda: Histogram(APPLY_SECONDS))
        self._checks: Counter[tuple[str, str, bool]] = Counter()
        self._last_checks: dict[tuple[str, str], bool] = {}
        self._calls: dict[str, _Calls] = {}
        self._unary_clients: dict[str, int] = {}  # Calls by client version.
        self._stream_clients: dict[str, int] = {}
        self._registry = CollectorRegistry() if registry is None else registry
        self._registry.register(self)
        ProcessCollector(registry=self._registry)

    def include(self, collector: Collector) -> None:
        """Add another collector to the registry."""
        self._registry.register(collector)

    def count_calls_of(self, methods: Iterable[ServerMethod]) -> None:
        """Count calls of these methods. Calls of other methods are ignored."""
        for method in methods:
            clients = self._unary_clients if method.kind is StreamingKind.UNARY else self._stream_clients
            self._calls[method.path] = _Calls(method, clients)

    # --- events reported by transports (see CallObserver), endpoints and the member ----------------------

    def started(self, call: Call) -> None:
        head = call.head
        calls = self._calls.get(head.path)
        if calls is None:
            return
        calls.started += 1
        version = head.metadata.get(_CLIENT_VERSION, _UNKNOWN_VERSION)
        clients = calls.clients
        try:
            clients[version] += 1
        except KeyError:
            if len(clients) >= _MAX_VERSIONS:
                version = _UNKNOWN_VERSION
            clients[version] = clients.get(version, 0) + 1
        call.began_s = self._clock_s()

    def handled(self, call: Call, code: int) -> None:
        calls = self._calls.get(call.head.path)
        if calls is not None:
            calls.handled[code] += 1
            seconds = self._clock_s() - call.began_s
            # Most reads take this path, which is twice as fast.
            if seconds < QUICK_S and not code and not call.readonly_txn:
                calls.quick_s += seconds
            else:
                self._observe(calls, call, code, seconds)

    def _observe(self, calls: _Calls, call: Call, code: int, seconds: float) -> None:
        """Add a call to the histograms."""
        calls.observed += not code
        if calls.type:
            requests = self._readonly_txns if call.readonly_txn else calls.requests
            (requests.failed if code else requests.succeeded).observe(seconds)
        if self._extensive:
            calls.seconds.observe(seconds)
        if calls.type == _RANGE:
            if call.readable_s:
                seconds = self._clock_s() - call.readable_s
            (self._ranges.failed if code else self._ranges.succeeded).observe(seconds)

    def _observe_quick(self) -> None:
        """Add the quick calls to the histograms."""
        for calls in self._calls.values():
            quick = calls.handled[Code.OK] - calls.observed
            if quick:
                mean_s = calls.quick_s / quick
                calls.requests.succeeded.observe_equal(mean_s, quick)
                calls.seconds.observe_equal(mean_s, quick)
                if calls.type == _RANGE:
                    self._ranges.succeeded.observe_equal(mean_s, quick)
                calls.observed += quick
                calls.quick_s = 0.0

    def message_received(self, call: Call) -> None:
        calls = self._calls.get(call.head.path)
        if calls is not None:
            calls.received += 1

    def message_sent(self, call: Call) -> None:
        calls = self._calls.get(call.head.path)
        if calls is not None:
            calls.sent += 1

    def received(self, size: int) -> None:
        """``size`` bytes were received from gRPC clients."""
        self.received_bytes += size

    def sent(self, size: int) -> None:
        """``size`` bytes are about to be sent to gRPC clients."""
        self.sent_bytes += size

    def applied(self, labels: ApplyLabels, count: int, seconds: float) -> None:
        """``count`` requests with these labels were applied, each in ``seconds``."""
        self._applies[labels].observe_equal(seconds, count)

    def health_checked(self, healthy: bool) -> None:
        """A request to ``/health`` was handled."""
        self.health_successes += healthy
        self.health_failures += not healthy

    def mark(self) -> None:
        """See :class:`RecentHistogram`."""
        self.wal_fsync.mark()
        self.backend_commit.mark()

    def check_done(self, kind: str, name: str, passed: bool) -> None:
        """A check of ``/livez`` or ``/readyz`` was made."""
        self._checks[kind, name, passed] += 1
        self._last_checks[kind, name] = passed

    def collect(self) -> Iterator[Metric]:
        """All metrics, with etcd's exact names."""
        self._observe_quick()
        for attribute, (name, text) in _COUNTED.items():
            yield single(name, "counter", text, getattr(self, attribute))
        yield single("etcd_disk_defrag_inflight", "gauge", "Defragmentations in progress.", self.defragmenting)
        for attribute, (name, text) in _DISTRIBUTIONS.items():
            yield histogram(name, text, getattr(self, attribute))
        for name, recent in (("wal_fsync", self.wal_fsync), ("backend_commit", self.backend_commit)):
            text = f"99th percentile of etcd_disk_{name}_duration_seconds in the last minute; 0 if idle."
            yield single(f"twistedkv_disk_{name}_recent_seconds", "gauge", text, recent.recent_p99())
        applies = Metric("etcd_server_apply_duration_seconds", "Time to apply an entry.", "histogram")
        for (version, operation, success), distribution in self._applies.items():
            labels = {"version": version, "op": operation, "success": str(success).lower()}
            distribution.add_to(applies, labels)
        yield applies
        ranges = Metric("etcd_server_range_duration_seconds", "Time to read a range, without waiting.", "histogram")
        self._ranges.add_to(ranges, {})
        yield ranges
        yield self._collect_requests()
        yield from self._collect_calls()
        yield from self._collect_checks()
        if os.path.isdir("/dev/fd"):  # On Linux, this is a link into /proc, which may not be mounted.
            yield single("os_fd_used", "gauge", "Open file descriptors.", len(os.listdir("/dev/fd")))
        memory = resource.getrlimit(resource.RLIMIT_AS)[0]
        most = 2.0**64 if memory == resource.RLIM_INFINITY else memory
        yield single("process_virtual_memory_max_bytes", "gauge", "Maximum virtual memory in bytes.", most)
        yield single(
            "os_fd_limit", "gauge", "Maximum number of file descriptors.", resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        )

    def exposition(self, more: Iterable[Metric] = ()) -> bytes:
        """The whole registry and ``more`` in Prometheus' text format."""
        return text_format([*self._registry.collect(), *more])

    def _collect_requests(self) -> Metric:
        requests = Metric("etcd_server_request_duration_seconds", "Duration of requests by type.", "histogram")
        self._readonly_txns.add_to(requests, {"type": "ReadonlyTxn"})
        for calls in self._calls.values():
            if calls.type:
                calls.requests.add_to(requests, {"type": calls.type})
        return requests

    def _collect_calls(self) -> Iterator[Metric]:
        started = Metric("grpc_server_started_total", "RPCs started.", "counter")
        handled = Metric("grpc_server_handled_total", "RPCs completed, by status code.", "counter")
        received = Metric("grpc_server_msg_received_total", "RPC messages received.", "counter")
        sent = Metric("grpc_server_msg_sent_total", "RPC messages sent.", "counter")
        seconds = Metric("grpc_server_handling_seconds", "Duration of RPCs.", "histogram")
        requests = Metric("etcd_server_client_requests_total", "Client requests by client version.", "counter")
        for calls in self._calls.values():
            started.add_sample(started.name, calls.labels, calls.started)
            for code, count in zip(_CODE_NAMES, calls.handled, strict=True):
                handled.add_sample(handled.name, {**calls.labels, "grpc_code": code}, count)
            # Single requests and responses are counted as calls, not as messages.
            received.add_sample(received.name, calls.labels, calls.received + calls.started * calls.one_request)
            sent.add_sample(sent.name, calls.labels, calls.sent + calls.handled[Code.OK] * calls.unary)
            if self._extensive:
                calls.seconds.add_to(seconds, calls.labels)
        for kind, clients in (("unary", self._unary_clients), ("stream", self._stream_clients)):
            for version, count in clients.items():
                requests.add_sample(requests.name, {"type": kind, "client_api_version": version}, count)
        yield from (started, handled, received, sent, seconds, requests)

    def _collect_checks(self) -> Iterator[Metric]:
        checks = Metric("etcd_server_healthchecks_total", "Results of the checks of /livez and /readyz.", "counter")
        latest = Metric("etcd_server_healthcheck", "1 if the last check passed.", "gauge")
        for (kind, name, passed), count in self._checks.items():
            status = "success" if passed else "error"
            checks.add_sample(checks.name, {"type": kind, "name": name, "status": status}, count)
        for (kind, name), passed in self._last_checks.items():
            latest.add_sample(latest.name, {"type": kind, "name": name}, int(passed))
        yield from (checks, latest)


def _request_type(path: str) -> str:
    """The type of a request in etcd's metric for their duration; empty if it is not counted there."""
    if path.startswith(_AUTH):
        name = path.removeprefix(_AUTH)
        return name if name.startswith("Auth") else f"Auth{name}"
    return _REQUEST_TYPES.get(path, "")
