"""Compares our metrics with etcd's after the same requests: names, types, labels, and documented omissions."""

import json
import urllib.request

from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.samples import Sample

from tests.support.servers.cases.case import ServerCase
from tests.support.servers.launchers.cluster import until
from tests.support.servers.launchers.processes import Etcd37Process, EtcdProcess, ServerProcess, TwistedkvProcess
from tests.support.servers.launchers.production import AUDIT_LOG, BACKUPS, ENCRYPTION, QUOTAS

NOT_IN_3_5 = {  # Metrics of a single member that etcd 3.5 lacks, each with the first release of etcd that has it.
    "etcd_debugging_server_watch_send_loop_control_stream_duration_seconds": "3.7",
    "etcd_debugging_server_watch_send_loop_progress_duration_seconds": "3.7",
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_per_event_seconds": "3.7",
    "etcd_debugging_server_watch_send_loop_watch_stream_duration_seconds": "3.7",
    "etcd_network_known_peers": "3.6",
    "etcd_server_feature_enabled": "3.6",
    "etcd_server_range_duration_seconds": "3.6",
    "etcd_server_request_duration_seconds": "3.7",
}
OWN = {  # The metrics that only twistedkv has, on a member without TLS and peers.
    "twistedkv_auto_compaction_retention",
    "twistedkv_auto_compaction_threshold",
    "twistedkv_build_info",
    "twistedkv_database_backlog_bytes",
    "twistedkv_database_quota_used_bytes",
    "twistedkv_disk_backend_commit_recent_seconds",
    "twistedkv_disk_wal_fsync_recent_seconds",
    "twistedkv_memory_data_bytes",
    "twistedkv_memory_data_room_bytes",
    "twistedkv_memory_room_bytes",
    "twistedkv_memory_used_bytes",
    "twistedkv_port_exposed",
    "twistedkv_v2_requires_root",
    "twistedkv_quota_refused_total",
    "twistedkv_quota_warned_total",
    "twistedkv_raft_backlog_bytes",
    "twistedkv_raft_log_bytes",
    "twistedkv_raft_term",
    "twistedkv_reactor_longest_turn_cpu_seconds",
    "twistedkv_reactor_slow_turns_total",
    "twistedkv_tls_handshakes_queued",
    "twistedkv_tls_handshake_failures_total",
    "twistedkv_reactor_turn_duration_seconds",
    "twistedkv_slow_leader_transfers_total",
    "twistedkv_storage_accepts_changes",
    "twistedkv_storage_info",
    "twistedkv_storage_several_primaries",
    "twistedkv_stuck_seconds",
    "twistedkv_threshold_compaction_history_seconds",
    "twistedkv_threshold_compaction_timestamp_seconds",
    "twistedkv_threshold_compactions_total",
    "twistedkv_workload_ca_file_usable",
}
NOT_OURS = {  # Prefixes of the metrics that twistedkv does not have, each with the reason.
    "go_": "we are not written in Go",
    "etcd_server_go_version": "we are not written in Go",
    "promhttp_": "Go's scrape handler describes itself",
    "etcd_grpc_proxy_": "there is no gRPC proxy",
    "etcd_debugging_disk_backend_": "phases of a commit of bbolt, which we do not have",
    "etcd_debugging_snap_save_": "a snapshot of our own is the database itself, and needs no encoding",
    "etcd_debugging_store_reads_total": "etcd keeps its members there and reads them, we only do when a client reads",
    "etcd_debugging_auth_revision": "there are no users and roles yet",
    "etcd_debugging_mvcc_index_compaction_": "the index holds no old revisions that a compaction would have to find",
    "process_network_": "new in Go's library since etcd 3.6; counts the traffic of the machine, not of the process",
}
# Every series that the published dashboard for etcd (Grafana 3070) and the alert rules of etcd's mixin ask for, by
# panel or alert, with the labels that their queries select or group by.
QUERIED = {
    "Up": ["etcd_server_has_leader"],
    "RPC rate": [
        'grpc_server_started_total{grpc_type="unary"}',
        'grpc_server_handled_total{grpc_type="unary",grpc_code="OK"}',
    ],
    "Active streams": [
        'grpc_server_started_total{grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}',
        'grpc_server_handled_total{grpc_service="etcdserverpb.Watch",grpc_type="bidi_stream"}',
        'grpc_server_started_total{grpc_service="etcdserverpb.Lease",grpc_type="bidi_stream"}',
        'grpc_server_handled_total{grpc_service="etcdserverpb.Lease",grpc_type="bidi_stream"}',
    ],
    "DB size": ["etcd_mvcc_db_total_size_in_bytes"],
    "Disk sync duration": [
        'etcd_disk_wal_fsync_duration_seconds_bucket{le="0.512"}',
        'etcd_disk_backend_commit_duration_seconds_bucket{le="0.256"}',
    ],
    "Memory": ["process_resident_memory_bytes"],
    "Client traffic": [
        "etcd_network_client_grpc_received_bytes_total",
        "etcd_network_client_grpc_sent_bytes_total",
    ],
    "Raft proposals": [
        "etcd_server_proposals_failed_total",
        "etcd_server_proposals_pending",
        "etcd_server_proposals_committed_total",
        "etcd_server_proposals_applied_total",
    ],
    "Leader elections": ["etcd_server_leader_changes_seen_total"],
    "etcdNoLeader": ["etcd_server_has_leader"],
    "etcdHighNumberOfLeaderChanges": ["etcd_server_leader_changes_seen_total"],
    "etcdHighNumberOfFailedGRPCRequests": [
        'grpc_server_handled_total{grpc_code="Unavailable",grpc_service="etcdserverpb.KV",grpc_method="Put"}',
    ],
    "etcdGRPCRequestsSlow": [
        'grpc_server_handling_seconds_bucket{grpc_type="unary",grpc_service="etcdserverpb.KV",le="0.1"}',
    ],
    "etcdHighNumberOfFailedProposals": ["etcd_server_proposals_failed_total"],
    "etcdHighFsyncDurations": ["etcd_disk_wal_fsync_duration_seconds_bucket"],
    "etcdHighCommitDurations": ["etcd_disk_backend_commit_duration_seconds_bucket"],
    "etcdDatabaseQuotaLowSpace": ["etcd_mvcc_db_total_size_in_bytes", "etcd_server_quota_backend_bytes"],
    "etcdExcessiveDatabaseGrowth": ["etcd_mvcc_db_total_size_in_bytes", "etcd_server_quota_backend_bytes"],
    "etcdDatabaseHighFragmentationRatio": [
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "etcd_mvcc_db_total_size_in_bytes",
    ],
    "etcdctl check": ["process_resident_memory_bytes"],
}
# etcdMembersDown and etcdInsufficientMembers count the targets that are up, and failures between members.
NEEDS_PEERS = {
    "Peer traffic": ["etcd_network_peer_received_bytes_total", "etcd_network_peer_sent_bytes_total"],
    "etcdMembersDown": ["etcd_network_peer_sent_failures_total"],
    "etcdMemberCommunicationSlow": ["etcd_network_peer_round_trip_time_seconds_bucket"],
}

Shape = dict[str, tuple[str, set[frozenset[str]], set[str]]]  # family: type, sets of label names, bounds of buckets


def shape(exposition: str) -> Shape:
    """The parts of the metrics that dashboards depend on: everything except the values."""
    types = dict(line.split()[2:4] for line in exposition.splitlines() if line.startswith("# TYPE "))
    found: Shape = {}
    for family in text_string_to_metric_families(exposition):
        name = family.name if family.name in types else f"{family.name}_total"
        labels = {frozenset(sample.labels) for sample in family.samples}
        bounds = {sample.labels["le"] for sample in family.samples if "le" in sample.labels}
        found[name] = (types[name], labels, bounds)
    return found


def series(text: str) -> list[Sample]:
    """Return all samples."""
    return [sample for family in text_string_to_metric_families(text) for sample in family.samples]


def answered(query: str, samples: list[Sample]) -> bool:
    """Whether a selector with a name and exact labels matches any series."""
    name, _, selector = query.rstrip("}").partition("{")
    wanted = dict(each.split("=", 1) for each in selector.split(",") if each)
    return any(
        sample.name == name and all(sample.labels.get(key) == value.strip('"') for key, value in wanted.items())
        for sample in samples
    )


def fed(text: str) -> set[str]:
    """Return the histograms that have counted something."""
    return {
        sample.name.removesuffix("_count") for sample in series(text) if sample.name.endswith("_count") and sample.value
    }


class DashboardTests(ServerCase):
    """Dashboards and alert rules made for etcd."""

    def scrape(self, server: ServerProcess) -> list[Sample]:
        """Return the metrics of a server after some reads and writes."""
        for path in ("kv/put", "kv/range"):
            asked = urllib.request.Request(f"{server.endpoint}/v3/{path}", b'{"key":"Zm9v"}')
            urllib.request.urlopen(asked, timeout=10).close()
        with urllib.request.urlopen(f"{server.endpoint}/metrics", timeout=10) as answer:
            return series(answer.read().decode())

    def test_every_query_finds_its_series(self) -> None:
        """Panels and alerts match the same series as with etcd. Those about peers match none on either side."""
        servers = self.start(TwistedkvProcess, EtcdProcess, options=("--metrics", "extensive"), plaintext=True)
        ours, theirs = map(self.scrape, servers)
        for panel, queries in QUERIED.items():
            for query in queries:
                self.assertTrue(answered(query, theirs), f"{panel}: {query} is not etcd's")
                self.assertTrue(answered(query, ours), f"{panel}: {query}")
        for panel, queries in NEEDS_PEERS.items():
            for query in queries:
                self.assertFalse(answered(query, theirs), f"{panel}: {query} needs no peers")
        for name in (
            "grpc_server_handling_seconds",
            "etcd_server_client_requests_total",
            "grpc_server_msg_sent_total",
        ):
            kinds = [
                {frozenset(sample.labels) for sample in side if sample.name.startswith(name)} for side in (ours, theirs)
            ]
            self.assertEqual(*kinds)
        bounds = [
            {sample.labels["le"] for sample in side if sample.name == "grpc_server_handling_seconds_bucket"}
            for side in (ours, theirs)
        ]
        self.assertEqual(*bounds)


class MetricsOfEtcdTests(ServerCase):
    """A dashboard made for etcd."""

    not_preset = (AUDIT_LOG, BACKUPS, ENCRYPTION, QUOTAS)

    def scrape(self, server: ServerProcess) -> str:
        """Return the metrics of a server after requests of all kinds."""

        def ask(path: str, request: object) -> bytes:
            asked = urllib.request.Request(f"{server.endpoint}/v3/{path}", json.dumps(request).encode())
            with urllib.request.urlopen(asked, timeout=10) as answer:
                return bytes(answer.read())

        def text() -> str:
            with urllib.request.urlopen(f"{server.endpoint}/metrics", timeout=10) as answer:
                return str(answer.read().decode())

        key = {"key": "Zm9v"}
        for _ in range(30):
            ask("kv/put", key)
        ask("kv/range", key)
        ask("kv/txn", {"success": [{"request_put": key}]})
        ask("lease/grant", {"ID": 7, "TTL": 60})
        ask("lease/revoke", {"ID": 7})
        ask("kv/deleterange", key)
        ask("kv/compaction", {"revision": 20, "physical": True})
        ask("maintenance/hash", {"revision": 0})
        ask("maintenance/snapshot", {})
        ask("maintenance/defragment", {})
        # The log is cut short, and the database committed, in the background.
        until("there was a snapshot", lambda: fed(text()) >= {"etcd_snap_fsync_duration_seconds"})
        return text()

    def compare(self, kind: type[EtcdProcess]) -> tuple[set[str], set[str]]:
        """Check that names, types, labels and buckets are equal, that counters have counted, and that each missing name
        has a documented reason. Returns the names that only one side has: ours, and theirs."""
        servers = self.start(TwistedkvProcess, kind, options=("--snapshot-count", "10"), plaintext=True)
        texts = [self.scrape(server) for server in servers]
        ours, theirs = map(shape, texts)
        for name in ours.keys() & theirs.keys():
            self.assertEqual(ours[name], theirs[name], name)
        ours_fed, theirs_fed = map(fed, texts)
        for names in (theirs.keys() - ours.keys(), theirs_fed - ours_fed):
            self.assertEqual({name for name in names if not name.startswith(tuple(NOT_OURS))}, set())
        return ours.keys() - theirs.keys(), theirs.keys() - ours.keys()

    def test_metrics_of_3_5(self) -> None:
        """We have the metrics of etcd 3.5, those that are new since then, and our own."""
        more, missing_here = self.compare(EtcdProcess)
        self.assertEqual(more, OWN | set(NOT_IN_3_5))
        needless = {each for each in NOT_OURS if not any(name.startswith(each) for name in missing_here)}
        self.assertEqual(needless, {"process_network_"})

    def test_metrics_of_3_7(self) -> None:
        """We have the metrics of etcd 3.7, our own, and one that it has dropped, because dashboards for 3.5 use it."""
        more, _ = self.compare(Etcd37Process)
        self.assertEqual(more, OWN | {"etcd_debugging_mvcc_range_total"})
