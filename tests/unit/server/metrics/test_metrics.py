"""Metrics and their text format for Prometheus."""

from prometheus_client import CollectorRegistry, Counter
from twisted.trial.unittest import SynchronousTestCase

from tests.support.protocols.calls import RecordedCall
from tests.support.protocols.httpfakes import ToyMember
from tests.unit.server.metrics.samples import samples
from twistedkv.errors import Code
from twistedkv.pb.methods import DEFRAGMENT
from twistedkv.protocols.rpc import ServerMethod
from twistedkv.server.metrics.metrics import ApplyLabels, Metrics
from twistedkv.server.metrics.primitives import Histogram


class MetricsTests(SynchronousTestCase):
    """One member's metrics."""

    def setUp(self) -> None:
        self.metrics = Metrics()

    def call(self, path: str, metadata: dict[str, str] | None = None) -> RecordedCall:
        """A call of one of the test methods."""
        return RecordedCall(ToyMember().methods.by_path[path], metadata=metadata)

    def value(self, name: str, **labels: str) -> float | None:
        """The value of one sample."""
        return samples(self.metrics).get((name, tuple(sorted(labels.items()))))

    def test_counts_are_shown_under_etcds_names(self) -> None:
        """Counters are shown at the next scrape, with etcd's names."""
        self.metrics.proposals_failed += 2
        self.metrics.leader_changes += 1
        self.metrics.received(100)
        self.metrics.sent(7)
        self.assertEqual(self.value("etcd_server_proposals_failed_total"), 2)
        self.assertEqual(self.value("etcd_server_leader_changes_seen_total"), 1)
        self.assertEqual(self.value("etcd_network_client_grpc_received_bytes_total"), 100)
        self.assertEqual(self.value("etcd_network_client_grpc_sent_bytes_total"), 7)

    def test_calls_are_counted_by_method_and_status(self) -> None:
        """All methods and status codes start at zero; methods that this server lacks are ignored."""
        self.metrics.count_calls_of(ToyMember().methods.by_path.values())
        put = {"grpc_method": "Put", "grpc_service": "etcdserverpb.KV", "grpc_type": "unary"}
        self.assertEqual(self.value("grpc_server_started_total", **put), 0)
        self.assertEqual(self.value("grpc_server_handled_total", **put, grpc_code="Unauthenticated"), 0)
        for code in (Code.OK, Code.OK, Code.NOT_FOUND):
            call = self.call("/etcdserverpb.KV/Put")
            self.metrics.started(call)
            self.metrics.handled(call, code)
        other = RecordedCall(ServerMethod(DEFRAGMENT, lambda call: None))
        self.metrics.started(other)
        self.metrics.handled(other, Code.OK)
        self.assertEqual(self.value("grpc_server_started_total", **put), 3)
        self.assertEqual(self.value("grpc_server_handled_total", **put, grpc_code="OK"), 2)
        self.assertEqual(self.value("grpc_server_handled_total", **put, grpc_code="NotFound"), 1)
        self.assertEqual(self.value("grpc_server_msg_received_total", **put), 3)
        self.assertEqual(self.value("grpc_server_msg_sent_total", **put), 2)

    def test_messages_of_streams_are_counted(self) -> None:
        """Messages on streams are counted in both directions."""
        self.metrics.count_calls_of(ToyMember().methods.by_path.values())
        call = self.call("/etcdserverpb.Watch/Watch")
        self.metrics.started(call)
        self.metrics.message_received(call)
        for _ in range(3):
            self.metrics.message_sent(call)
        watch = {"grpc_method": "Watch", "grpc_service": "etcdserverpb.Watch", "grpc_type": "bidi_stream"}
        self.assertEqual(self.value("grpc_server_msg_received_total", **watch), 1)
        self.assertEqual(self.value("grpc_server_msg_sent_total", **watch), 3)

    def test_calls_are_counted_by_the_clients_version(self) -> None:
        """Calls are counted by client version; the number of different versions is limited."""
        self.metrics.count_calls_of(ToyMember().methods.by_path.values())
        for version in ("3.5", "3.5", *map(str, range(200))):
            self.metrics.started(self.call("/etcdserverpb.KV/Put", {"client-api-version": version}))
        self.metrics.started(self.call("/etcdserverpb.KV/Put"))
        name = "etcd_server_client_requests_total"
        self.assertEqual(self.value(name, type="unary", client_api_version="3.5"), 2)
        self.assertEqual(self.value(name, type="unary", client_api_version="unknown"), 200 - 49 + 1)
        self.assertIsNone(self.value(name, type="unary", client_api_version="199"))

    def test_the_time_of_calls_is_shown_when_asked_for(self) -> None:
        """With a clock, each method has a histogram of durations; without one there is none."""
        put = {"grpc_method": "Put", "grpc_service": "etcdserverpb.KV", "grpc_type": "unary"}
        self.metrics.count_calls_of(ToyMember().methods.by_path.values())
        self.assertIsNone(self.value("grpc_server_handling_seconds_count", **put))
        now = [5.0]
        self.metrics = Metrics(clock_s=lambda: now[0], extensive=True)
        self.metrics.count_calls_of(ToyMember().methods.by_path.values())
        call = self.call("/etcdserverpb.KV/Put")
        self.metrics.started(call)
        now[0] = 5.03
        self.metrics.handled(call, Code.OK)
        buckets = [self.value("grpc_server_handling_seconds_bucket", **put, le=le) for le in ("0.025", "0.05")]
        self.assertEqual(buckets, [0, 1])

    def test_durations_by_type(self) -> None:
        """Requests have a histogram by type and result, and transactions without writes a type of their own."""
        now = [5.0]
        self.metrics = Metrics(clock_s=lambda: now[0])
        self.metrics.count_calls_of(ToyMember().methods.by_path.values())
        for readonly, code in ((False, Code.OK), (True, Code.OK), (True, Code.UNAVAILABLE)):
            call = self.call("/etcdserverpb.KV/Txn")
            self.metrics.started(call)
            call.readonly_txn = readonly
            now[0] += 0.003
            self.metrics.handled(call, code)
        for kind, success in (("Txn", "true"), ("ReadonlyTxn", "true"), ("ReadonlyTxn", "false")):
            buckets = [
                self.value("etcd_server_request_duration_seconds_bucket", type=kind, success=success, le=le)
                for le in ("0.002", "0.004", "+Inf")
            ]
            self.assertEqual(buckets, [0, 1, 1])
        self.assertIsNone(self.value("etcd_server_request_duration_seconds_count", type="Txn", success="false"))

    def test_quick_calls(self) -> None:
        """Quick reads count once in each histogram, however often it is scraped."""
        now = [5.0]
        self.metrics = Metrics(clock_s=lambda: now[0])
        self.metrics.count_calls_of(ToyMember().methods.by_path.values())
        for seconds, expected in ((0.00002, 1), (0.00004, 2), (0.5, 3), (0.00003, 4)):
            call = self.call("/etcdserverpb.KV/Range")
            self.metrics.started(call)
            now[0] += seconds
            self.metrics.handled(call, Code.OK)
            for name in ("etcd_server_range_duration_seconds", "etcd_server_request_duration_seconds"):
                labels = {"success": "true", **({"type": "Range"} if "request" in name else {})}
                self.assertEqual(self.value(f"{name}_count", **labels), expected)
                self.assertAlmostEqual(self.value(f"{name}_sum", **labels) or 0, now[0] - 5.0)

    def test_distributions_are_cumulative(self) -> None:
        """A value equal to a bound belongs to that bucket; larger values only to the last one."""
        for seconds in (0.0005, 0.001, 0.0011, 100.0):
            self.metrics.wal_fsync.observe(seconds)
        name = "etcd_disk_wal_fsync_duration_seconds"
        buckets = [self.value(f"{name}_bucket", le=le) for le in ("0.001", "0.002", "8.192", "+Inf")]
        self.assertEqual(buckets, [2, 3, 3, 4])
        self.assertEqual(self.value(f"{name}_count"), 4)
        self.assertAlmostEqual(self.value(f"{name}_sum") or 0, 100.0026)

    def test_applies_are_told_apart_by_operation(self) -> None:
        """Each operation and result has its own histogram."""
        self.metrics.applied(ApplyLabels("v3", "Put", True), 1, 0.00015)
        labels = {"version": "v3", "op": "Put", "success": "true"}
        self.assertEqual(self.value("etcd_server_apply_duration_seconds_bucket", **labels, le="0.0001"), 0)
        self.assertEqual(self.value("etcd_server_apply_duration_seconds_bucket", **labels, le="0.0002"), 1)

    def test_counters_of_a_program_around_the_member_are_shown_too(self) -> None:
        """An existing registry can be used, and its counters keep their names."""
        registry = CollectorRegistry()
        self.metrics = Metrics(registry)
        Counter("theirs", "of others", registry=registry).inc(3)
        self.assertEqual(self.value("theirs_total"), 3)
        self.assertIn(b"# TYPE theirs_total counter\n", self.metrics.exposition())
        self.assertNotIn(b"_created", self.metrics.exposition())

    def test_two_members_in_one_process_count_apart(self) -> None:
        """Two members in one process have separate metrics."""
        other = Metrics()
        other.proposals_failed += 1
        self.assertEqual(self.value("etcd_server_proposals_failed_total"), 0)

    def test_the_process_is_described(self) -> None:
        """Memory, CPU time and file descriptors of the process are included."""
        for name in ("process_resident_memory_bytes", "process_cpu_seconds_total", "os_fd_used", "os_fd_limit"):
            self.assertGreater(self.value(name) or 0, 0, name)

    def test_names_come_sorted_and_once(self) -> None:
        """Metrics are sorted by name as in Go, each with its type."""
        lines = self.metrics.exposition().decode().splitlines()
        names = [line.split()[2] for line in lines if line.startswith("# TYPE ")]
        self.assertEqual(names, sorted(set(names)))


class HistogramTests(SynchronousTestCase):
    """Histograms."""

    def test_every_observation_falls_into_one_bucket(self) -> None:
        """Values below, between, equal to and above the bounds."""
        from prometheus_client.metrics_core import Metric

        distribution, metric = Histogram((1.0, 2.0)), Metric("m", "", "histogram")
        for value in (0.0, 1.0, 1.5, 2.0, 3.0):
            distribution.observe(value)
        distribution.add_to(metric, {})
        self.assertEqual([sample.value for sample in metric.samples], [2, 4, 5, 7.5, 5])
