"""Prometheus metrics whose values are read from the member at each scrape, with etcd's names."""

import platform
from collections.abc import Iterator

from prometheus_client.metrics_core import Metric
from prometheus_client.registry import Collector

import twistedkv
from twistedkv.config.gates import GATES
from twistedkv.config.memoryaccount import Part
from twistedkv.pb.rpc_pb2 import AlarmType
from twistedkv.server.member import Member
from twistedkv.server.membership.reconfiguration import Reconfiguration
from twistedkv.server.metrics.primitives import single


class MemberMetrics(Collector):
    """The metrics whose values the parts of a member keep for their own use."""

    def __init__(self, member: Member, reconfiguration: Reconfiguration) -> None:
        self._member = member
        self._reconfiguration = reconfiguration

    def collect(self) -> Iterator[Metric]:
        """All metrics, with etcd's exact names."""
        member, reconfiguration = self._member, self._reconfiguration
        state, requests, cluster, wal = member.state, member.requests, member.cluster, member.wal
        applier, sweeper, database, installer = state.applier, state.sweeper, state.database, member.installer
        watchdog = member.watchdog
        hangs = watchdog.is_stuck and not installer.busy
        writable = not (hangs or wal.writer.failure or database.failure or database.stalled_s)
        is_split = database.has_several_primaries()
        store, lessor, counts = applier.store, applier.lessor, applier.executor.counts
        hub, leases, reads, size = requests.hub, requests.leases, requests.reads, requests.quota.size
        retention, quota_used = member.config.auto_compaction_retention, requests.quota.estimated_bytes
        for name, text, value in (
            ("etcd_server_has_leader", "1 if this member knows a leader.", member.leader != 0),
            ("etcd_server_is_leader", "1 if this member is the leader.", member.is_leader),
            ("etcd_server_is_learner", "1 if this member is a learner.", member.is_learner),
            ("etcd_server_proposals_committed_total", "Index of the last committed entry.", wal.node.commit),
            ("etcd_server_proposals_applied_total", "Index of the last applied entry.", applier.applied_index),
            ("etcd_server_proposals_pending", "Proposals that are not applied yet.", len(requests.waiters)),
            ("etcd_server_quota_backend_bytes", "Database quota in bytes.", member.config.quota_backend_bytes),
            ("etcd_server_snapshot_apply_in_progress_total", "1 while a snapshot is being installed.", installer.busy),
            ("etcd_disk_wal_write_bytes_total", "Bytes written to the write-ahead log.", wal.writer.bytes_written),
            ("etcd_mvcc_db_total_size_in_bytes", "Size of the database in bytes.", size.total),
            ("etcd_mvcc_db_total_size_in_use_in_bytes", "Bytes of the database that are in use.", size.in_use),
            ("etcd_mvcc_db_open_read_transactions", "Database reads in progress.", database.open_reads),
            ("twistedkv_storage_accepts_changes", "0 while the WAL or the database cannot be written.", writable),
            ("twistedkv_storage_several_primaries", "1 while several database servers are writable.", is_split),
            ("twistedkv_stuck_seconds", "Time this member has been stuck; 0 if it is not.", watchdog.stuck_s),
            ("twistedkv_raft_term", "Current Raft term.", wal.node.term),
            ("twistedkv_raft_log_bytes", "Size of the Raft log in memory.", wal.node.log.size_bytes),
            ("twistedkv_raft_backlog_bytes", "Size of the entries that are not applied yet.", wal.node.backlog_bytes),
            ("twistedkv_database_quota_used_bytes", "Size that counts against the database quota.", quota_used),
            ("twistedkv_database_backlog_bytes", "Size of the changes not in the database.", database.backlog_bytes),
            ("twistedkv_auto_compaction_retention", "Seconds or revisions of history; 0 keeps all.", retention),
            ("etcd_debugging_mvcc_keys_total", "Number of keys.", len(store.index)),
            ("etcd_debugging_mvcc_current_revision", "Current revision.", store.revision),
            ("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction.", store.compacted),
            ("etcd_debugging_mvcc_db_compaction_last", "Unix time when the last compaction ended.", sweeper.ended_s),
            ("etcd_debugging_mvcc_total_put_size_in_bytes", "Total size of all keys and values put.", counts.put_bytes),
            ("etcd_debugging_mvcc_watcher_total", "Number of watchers.", hub.watchers),
            ("etcd_debugging_mvcc_watch_stream_total", "Number of watch streams.", hub.streams),
            ("etcd_debugging_mvcc_slow_watcher_total", "Watchers that are behind.", hub.behind),
            ("etcd_debugging_mvcc_pending_events_total", "Events not sent to watchers yet.", hub.pending_revisions),
        ):
            yield single(name, "gauge", text, value)
        for name, text, value in (
            ("etcd_server_learner_promote_successes", "Learners promoted by this member.", reconfiguration.promoted),
            ("etcd_server_slow_read_indexes_total", "Reads that were slow to get a read index.", reads.retries),
            ("etcd_server_read_indexes_failed_total", "Reads that failed to get a read index.", reads.lost_rounds),
            ("etcd_mvcc_range_total", "Ranges seen by this member.", counts.ranges),
            ("etcd_mvcc_put_total", "Puts seen by this member.", counts.puts),
            ("etcd_mvcc_delete_total", "Deletes seen by this member.", counts.deletes),
            ("etcd_mvcc_txn_total", "Transactions seen by this member.", counts.txns),
            ("etcd_debugging_mvcc_range_total", "Ranges seen by this member.", counts.ranges),
            ("etcd_debugging_mvcc_db_compaction_keys_total", "Rows deleted by compaction.", sweeper.rows_deleted),
            ("etcd_debugging_mvcc_events_total", "Events sent to watchers.", hub.events),
            ("etcd_debugging_lease_granted_total", "Granted leases.", lessor.granted),
            ("etcd_debugging_lease_renewed_total", "Lease renewals by the leader.", leases.renewed),
            ("etcd_debugging_lease_revoked_total", "Revoked leases.", lessor.revoked),
            ("etcd_debugging_server_lease_expired_total", "Expired leases.", leases.expired),
        ):
            yield single(name, "counter", text, value)
        yield from self._threshold_metrics()
        yield from self._memory_metrics()
        build = {"version": twistedkv.__version__, "python": platform.python_version()}
        yield single("twistedkv_build_info", "gauge", "Versions of twistedkv and Python.", 1, build)
        cluster_version = applier.cluster_version.rpartition(".")[0]
        scheme = member.config.storage.partition(":")[0]
        for name, text, label, fact in (
            ("etcd_server_id", "Hexadecimal id of this member.", "server_id", f"{cluster.member_id:x}"),
            ("etcd_server_version", "Version of this member.", "server_version", cluster.release.server),
            ("etcd_cluster_version", "Cluster version.", "cluster_version", cluster_version),
            ("twistedkv_storage_info", "The scheme of this member's database URL.", "scheme", scheme),
        ):
            if fact:  # The cluster may not have decided on its version yet.
                yield single(name, "gauge", text, 1, {label: fact})
        yield from hub.metrics.collect()
        me, membership = f"{cluster.member_id:x}", applier.membership
        peers = Metric("etcd_network_known_peers", "1 for a member, 0 for a removed one.", "gauge")
        for peer_id in sorted(membership.members.keys() | membership.removed):
            peers.add_sample(peers.name, {"Local": me, "Remote": f"{peer_id:x}"}, peer_id in membership.members)
        yield peers
        alarms = Metric("etcd_debugging_server_alarms", "1 for each active alarm.", "gauge")
        for alarm in applier.alarms.listed():
            labels = {"server_id": f"{alarm.memberID:x}", "alarm_type": AlarmType.Name(alarm.alarm)}
            alarms.add_sample(alarms.name, labels, 1)
        yield alarms
        features = Metric("etcd_server_feature_enabled", "1 if this feature gate is on.", "gauge")
        for gate, enabled in member.config.feature_gates.items():
            features.add_sample(features.name, {"name": gate, "stage": GATES[gate].stage}, enabled)
        yield features
        failures = Metric("etcd_server_learner_promote_failures", "Learners that could not be promoted.", "counter")
        for reason, count in reconfiguration.not_promoted.items():
            failures.add_sample(failures.name, {"Reason": reason}, count)
        yield failures

    def _memory_metrics(self) -> Iterator[Metric]:
        member, memory = self._member, self._member.host.memory
        used = Metric("twistedkv_memory_used_bytes", "Estimated memory that clients use, by part.", "gauge")
        for part in Part:
            used.add_sample(used.name, {"part": part.value}, memory.used_bytes(part))
        yield used
        data_bytes, data_room_bytes = member.data_memory()
        is_limited = memory.limit.hard.is_limited
        for name, text, value in (
            ("room_bytes", "Memory for all parts; 0 without a memory limit.", memory.room_bytes * is_limited),
            ("data_bytes", "Memory that keys, v2 nodes, leases and users need, also for a snapshot.", data_bytes),
            ("data_room_bytes", "Memory for those; 0 without a memory limit.", data_room_bytes * is_limited),
        ):
            yield single(f"twistedkv_memory_{name}", "gauge", text, value)
        full = Metric(
            "twistedkv_memory_full", "1 for each member whose full memory stops the cluster's writes.", "gauge"
        )
        for member_id in sorted(member.state.applier.alarms.for_memory):
            full.add_sample(full.name, {"server_id": f"{member_id:x}"}, 1)
        yield full

    def _threshold_metrics(self) -> Iterator[Metric]:
        metrics, percent = self._member.host.metrics, self._member.config.auto_compaction_threshold
        text = "Percentage of the quota at which history is cut short; 0 if it never is."
        yield single("twistedkv_auto_compaction_threshold", "gauge", text, percent)
        text = "Compactions that this member has proposed because its database reached the threshold."
        yield single("twistedkv_threshold_compactions_total", "counter", text, metrics.threshold_compactions)
        text = "Unix time of this member's last compaction at the threshold."
        yield single("twistedkv_threshold_compaction_timestamp_seconds", "gauge", text, metrics.threshold_compacted_s)
        text = "History that this member's last compaction at the threshold has left; 0 if unknown."
        yield single("twistedkv_threshold_compaction_history_seconds", "gauge", text, metrics.threshold_history_s)
