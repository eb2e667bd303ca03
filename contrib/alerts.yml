# Alert rules for Prometheus, for clusters of twistedkv, etcd 3.5 to 3.7, or both. Each cluster needs a job of its own,
# with no other targets. docs/monitoring.md shows how to scrape the members.
#
# etcdctl has the same commands as tkv, except `certs`, `doctor`, `member replace`, `quota` and `top`.
#
# These rules and the dashboard also work with etcd, with these exceptions:
# - KVStorageFails, KVSeveralPrimaries, KVMemberStuck, KVMemberStalls, KVClocksDiffer, KVQuotaNearlyFull,
#   KVMemberSlow, KVBackupTooOld, KVChangesNotBackedUp, KVWorkloadCAUnusable and the standby alerts never fire, because
#   etcd lacks the metrics.
# - KVRequestsSlow needs etcd 3.7, or --metrics=extensive.
# - KVDataCorrupt needs etcd 3.6 or 3.7. They may count an alarm twice, and it then fires until you restart them.
# - KVCertificateExpires needs the blackbox exporter, https://github.com/prometheus/blackbox_exporter, with this module:
#
#     modules:
#       etcd:
#         prober: tcp
#         tcp:
#           tls: true
#           tls_config: {ca_file: ca.crt, cert_file: client.crt, key_file: client.key}
#
#   and a Prometheus job with exactly this name:
#
#     - job_name: etcd-certificates
#       metrics_path: /probe
#       params: {module: [etcd]}
#       static_configs:
#         - targets: ['10.0.0.1:2379', '10.0.0.2:2379', '10.0.0.3:2379']
#       relabel_configs:
#         - {source_labels: [__address__], target_label: __param_target}
#         - {source_labels: [__param_target], target_label: instance}
#         - {target_label: __address__, replacement: '127.0.0.1:9115'}    # the exporter
groups:
  - name: twistedkv
    rules:
      # 1 for a standby, and 0 for the other targets of a cluster's job. A target that is down has no metrics, so the
      # rule repeats its own result. Otherwise the alerts would end during a long outage.
      - record: instance:twistedkv_standby:last
        expr: >-
          group by (job, instance) (twistedkv_standby)
          or 0 * group by (job, instance) (etcd_server_has_leader)
          or max by (job, instance) (last_over_time(instance:twistedkv_standby:last[1d])) and on (job, instance) up
          or 0 * group by (job, instance) (up) and on (job) present_over_time(instance:twistedkv_standby:last[1d])

      - alert: KVNoLeader
        # Fires when the cluster has had no leader for a minute, so it accepts no writes.
        expr: >-
          group by (job) (up and on (job) instance:twistedkv_standby:last)
          unless on (job) etcd_server_has_leader == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Cluster {{ $labels.job }} has no leader and accepts no writes.
          description: >-
            This also fires if Prometheus reaches no member, so run `tkv doctor` on a member's machine. More than half
            of the members must be running and able to reach each other. Start the stopped members. Only if too many are
            permanently lost, see `tkv help clustering quorum`.

      - alert: KVMemberDown
        # Fires when a member has not responded for 3 minutes.
        expr: up == 0 and on (job, instance) instance:twistedkv_standby:last == 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: Member {{ $labels.instance }} of {{ $labels.job }} does not respond.
          description: >-
            Restart the member. If it exits, check the end of its log. If it is running, check the network, and check
            its certificate with `tkv certs show URL`. If its machine is lost and no standby has taken over, replace the
            member before another one fails; see `tkv member replace --help`.

      - alert: KVStandbyDown
        # Fires when a standby has not responded for 3 minutes.
        expr: up == 0 and on (job, instance) instance:twistedkv_standby:last == 1
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: Standby {{ $labels.instance }} of {{ $labels.job }} does not respond.
          description: >-
            Failover is not possible if the active process fails. Restart the standby, on any machine. If it exits,
            check the end of its log.

      - alert: KVStandbyNotReady
        # Fires when for 3 minutes, a standby has been unable to reach its database, or has been taking over.
        expr: group without (state) (twistedkv_standby{state!="another process serves this member"})
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: Standby {{ $labels.instance }} of {{ $labels.job }} is not ready.
          description: >-
            The standby is running, but may not be able to take over. See its log for the cause. Check that it can reach
            PostgreSQL's primary server, and that the server accepts its role.

      - alert: KVMemberBehind
        # Fires when a member has no leader although other members have one, or it lags 5 minutes behind them.
        expr: >-
          etcd_server_has_leader == 0 and on (job) etcd_server_has_leader == 1
          or etcd_server_proposals_applied_total
          < on (job) group_left max by (job) (etcd_server_proposals_committed_total offset 5m)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Member {{ $labels.instance }} of {{ $labels.job }} is more than 5 minutes behind the others.
          description: >-
            Reads from this member may be stale, and it adds no fault tolerance. Check that it can reach the other
            members' peer port, usually 2380, and that its CPU and disk are not overloaded. `tkv endpoint status
            --cluster -w table` shows its progress.

      - alert: KVLeaderChanges
        # Fires when the leader has changed 5 times in 15 minutes.
        # A member also counts the first leader that it finds after its start.
        expr: max by (job) (increase(clamp_min(etcd_server_leader_changes_seen_total - 1, 0)[15m:1m])) >= 5
        labels:
          severity: warning
        annotations:
          summary: The leader of {{ $labels.job }} changed {{ $value | printf "%.0f" }} times in 15 minutes.
          description: >-
            Heartbeats arrive too late, because a network, disk or CPU is overloaded; `tkv doctor` measures all
            three. If the members are far apart, set --heartbeat-interval to the round-trip time between them, and
            --election-timeout to ten times as much.

      - alert: KVDiskSlow
        # Fires when 1 % of the disk syncs take more than 0.25 s.
        expr: >-
          histogram_quantile(0.99, sum by (job, instance, le) (rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])))
          > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Disk syncs of {{ $labels.instance }} take up to {{ $value | humanizeDuration }}.
          description: >-
            Every write waits for the disks of a majority of members. Use `iotop` to find other programs that use the
            disk, or move the log to a faster disk: stop the member, move the directory, and set --wal-dir. With
            --log-in-storage, check the database server and the network to it instead.

      - alert: KVDatabaseNearQuota
        # Fires when the database uses more than 80 % of its quota, and more than its compaction threshold.
        expr: >-
          (twistedkv_database_quota_used_bytes or etcd_mvcc_db_total_size_in_bytes)
          / (etcd_server_quota_backend_bytes > 0) > 0.8
          unless 100 * twistedkv_database_quota_used_bytes / etcd_server_quota_backend_bytes
          < twistedkv_auto_compaction_threshold
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The database of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota.
          description: >-
            A full database accepts no more writes. Restart each member with a larger --quota-backend-bytes, or with
            --auto-compaction-threshold=80, which deletes only as much history as necessary. etcd lacks that option;
            try `tkv defrag --cluster`, which deletes nothing. `tkv help maintenance` has the other remedies.

      - alert: KVMemoryNearlyFull
        # Fires when keys, leases and users take more than 80 % of what a member's memory limit leaves them.
        expr: twistedkv_memory_data_bytes / (twistedkv_memory_data_room_bytes > 0) > 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The data of {{ $labels.instance }} take {{ $value | humanizePercentage }} of their memory.
          description: >-
            When one member's memory is full, the cluster accepts no more writes. Restart the member with a higher
            memory limit, or delete keys. `tkv doctor` shows what uses the memory.

      - alert: KVMemoryFull
        # Fires when a member's memory is full, so the cluster accepts no writes.
        expr: max by (job, server_id) (twistedkv_memory_full) > 0
        labels:
          severity: critical
        annotations:
          summary: The memory of member {{ $labels.server_id }} is full, so {{ $labels.job }} accepts no writes.
          description: >-
            Reads, lease renewals and deletions still work. `tkv doctor` names the member. Restart it with a higher
            memory limit, or delete keys. It then clears its alarm.

      - alert: KVDatabaseBloated
        # Fires when the files of the database are larger than its quota, and more than half of them is unused.
        expr: >-
          etcd_mvcc_db_total_size_in_bytes > (etcd_server_quota_backend_bytes > 0)
          and etcd_mvcc_db_total_size_in_bytes > 2 * etcd_mvcc_db_total_size_in_use_in_bytes
          and twistedkv_database_quota_used_bytes
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The database of {{ $labels.instance }} takes {{ $value | humanize1024 }}B, most of it unused.
          description: >-
            The quota does not limit deleted rows that the database keeps for an open transaction, so they can fill its
            disk. End the transaction that `tkv doctor` names, if any, and run `tkv defrag --cluster`.

      - alert: KVQuotaNearlyFull
        # Fires when a prefix or a user has used 80 % of a limit for 5 minutes, unless the limit is 0.
        # One alert for all members, which report the same use of a prefix. A limit of 0 is meant to be reached.
        expr: max by (job, prefix, user, limit) (twistedkv_quota_use / (twistedkv_quota_limit > 0)) >= 0.8
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: >-
            {{ if $labels.prefix }}The prefix {{ $labels.prefix }}{{ else if $labels.user }}The user {{ $labels.user }}
            {{- else }}A prefix or user{{ end }} of {{ $labels.job }} uses {{ $value | humanizePercentage }} of its limit
            for {{ $labels.limit }}.
          description: >-
            Requests over the limit are rejected, unless the quota is warn-only. `tkv quota list` shows all quotas and
            their usage. Reduce usage, or raise the limit with `tkv quota set`.

      - alert: KVDatabaseFull
        # Fires when the database has reached its quota, so the cluster accepts no writes.
        # Only twistedkv counts its alarms correctly: etcd 3.5 has no metric for them, and later versions may count one
        # twice, so that it remains after it was disarmed. For etcd, the rule also uses the database size, because a
        # write of up to 1.5 MiB (by default) is rejected if it would exceed the quota. Once the size has dropped, it
        # uses the rejected writes.
        expr: >-
          max by (job) (
            etcd_debugging_server_alarms{alarm_type="NOSPACE"} and on (job, instance) twistedkv_build_info
            unless on (job) twistedkv_memory_full > 0
          ) > 0
          or max by (job) (
            etcd_mvcc_db_total_size_in_bytes + 1.6e6 > (etcd_server_quota_backend_bytes > 0)
            unless on (job, instance) twistedkv_build_info
          )
          or max by (job) (
            etcd_debugging_server_alarms{alarm_type="NOSPACE"} > 0
            and on (job) increase(grpc_server_handled_total{grpc_code="ResourceExhausted"}[5m]) > 0
            unless on (job) twistedkv_memory_full > 0
          )
        labels:
          severity: critical
        annotations:
          summary: The database of {{ $labels.job }} is full and accepts no writes.
          description: >-
            `tkv doctor` shows whether it is still full, and how to make room, for example with a larger
            --quota-backend-bytes. Then allow writes again with `tkv alarm disarm`. With
            --auto-compaction-threshold=80, twistedkv deletes the oldest history and clears the alarm automatically.

      - alert: KVDataCorrupt
        # Fires when a corruption check has found that the members' data differs.
        # Only if the members compare their data, for example with --experimental-compact-hash-check-enabled.
        expr: max by (job, server_id) (etcd_debugging_server_alarms{alarm_type="CORRUPT"}) > 0
        labels:
          severity: critical
        annotations:
          summary: The data of member {{ $labels.server_id }} of {{ $labels.job }} differs from that of the others.
          description: >-
            The cluster accepts no writes. `tkv endpoint hashkv --cluster` shows which member differs from the majority;
            it may not be the one that the alarm names. Stop that member, keep a copy of its data, allow writes again
            with `tkv alarm disarm`, and replace it with an empty one; see `tkv member replace --help`.

      - alert: KVProposalsFail
        # Fires when writes have been failing for 10 minutes.
        expr: increase(etcd_server_proposals_failed_total[5m]) > 5
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Writes to {{ $labels.instance }} of {{ $labels.job }} have been failing for 10 minutes.
          description: >-
            The member often loses its leader, or the others do not confirm writes in time. `tkv doctor` shows
            which member is slow or unreachable.

      - alert: KVRequestsSlow
        # Fires when 1 % of the reads and writes take more than a second.
        # etcd 3.5 and 3.6 measure requests only with --metrics=extensive.
        expr: >-
          (
            histogram_quantile(0.99, sum by (job, instance, le) (
              rate(etcd_server_request_duration_seconds_bucket{type=~"Put|Range|ReadonlyTxn|Txn"}[5m])
            ))
            or
            histogram_quantile(0.99, sum by (job, instance, le) (
              rate(grpc_server_handling_seconds_bucket{grpc_method=~"Put|Range|Txn"}[5m])
            ))
          ) > 1
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Requests to {{ $labels.instance }} of {{ $labels.job }} take up to {{ $value | humanizeDuration }}.
          description: >-
            If KVDiskSlow fires as well, start there. Otherwise a client may be reading very large ranges, or the CPU
            may be overloaded. `tkv top` shows which keys change most often.

      - alert: KVMemberStalls
        # Fires when a member has stalled for more than 0.5 s, 3 times in 10 minutes.
        expr: >-
          increase(twistedkv_reactor_turn_duration_seconds_count[10m])
          - ignoring (le) increase(twistedkv_reactor_turn_duration_seconds_bucket{le="0.5"}[10m]) >= 3
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has stalled for more than 0.5 s at least 3 times in 10 minutes.'
          description: >-
            The member did not respond to clients or peers. Longer stalls cause leader elections. Search its log for
            "took too long". If the line shows little CPU time, give the member a faster disk or a core of its own.
            Otherwise report the line as a bug.

      - alert: KVMemberSlow
        # Fires when a member lacks CPU time, or loses more than 1 % of the packets to or from every other member.
        # Distance does not count, because it may be deliberate.
        expr: >-
          label_replace(
            max by (job, instance) (twistedkv_reactor_lag_recent_seconds) > 0.05,
            "cause", "lack of CPU time", "", ""
          )
          or label_replace(
            min by (job, instance) (
              sum_over_time(twistedkv_peer_recent_lost_packets[5m])
              / sum_over_time(twistedkv_peer_recent_sent_packets[5m])
            ) > 0.01
            or group by (job, instance) (
              label_replace(etcd_server_id, "To", "$1", "server_id", "(.*)")
              and on (job, To) min by (job, To) (
                sum_over_time(twistedkv_peer_recent_lost_packets[5m])
                / sum_over_time(twistedkv_peer_recent_sent_packets[5m])
              ) > 0.01
            ),
            "cause", "packet loss", "", ""
          )
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Member {{ $labels.instance }} of {{ $labels.job }} is slow because of {{ $labels.cause }}.
          description: >-
            The member delays its own clients, and all writes while it is the leader. Raise its CPU limit, or look for a
            saturated or faulty network link. `tkv doctor` shows the measurements.

      - alert: KVFileDescriptors
        # Fires when a member uses more than 80 % of its file descriptors.
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) etcd_server_has_leader
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors.'
          description: >-
            The member will soon be unable to accept connections. Find the clients that open too many with `ss -tn sport
            = :2379`, or raise the limit: LimitNOFILE in the systemd unit, or `ulimit -n` before you start it.

      - alert: KVCertificateExpires
        # Fires when a certificate expires within 14 days.
        # A workloads' CA that lasts less than 60 days counts only in the last quarter of its lifetime.
        # The second half is for etcd, whose certificates the blackbox exporter has to read; see the top.
        expr: >-
          twistedkv_certificate_expiration_timestamp_seconds - time() < 14 * 86400
          or probe_ssl_earliest_cert_expiry{job="etcd-certificates"} - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: >-
            A certificate of {{ $labels.instance }} expires within 14 days{{ with $labels.file }}: {{ . }}{{ end }}.
          description: >-
            Connections fail once it expires. A member that has the CA's key renews its certificates automatically, and
            logs why a renewal failed. If the certificates were created manually, enable renewal with `tkv certs adopt
            DIRECTORY`. If the CA is expiring, rotate it with `tkv certs rotate-ca`, which shows what it is waiting for.
            Renew certificates from your own CA in the way they were issued; the member loads changed files without a
            restart. If the file is --workload-ca-file, update it from the platform, and find out why it is outdated.

      - alert: KVWorkloadCAUnusable
        # Fires when --workload-ca-file has been missing, invalid or without a CA for five minutes.
        expr: twistedkv_workload_ca_file_usable{file!=""} == 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} cannot use the CAs of workloads in {{ $labels.file }}.'
          description: >-
            The member refuses workloads, or accepts only the CAs that it has loaded before. Its log says what is wrong
            with the file. Check the program that writes it; the member loads it without a restart.

      - alert: KVClientCertificateExpires
        # Fires when the certificate of a connected client expires within 14 days.
        expr: twistedkv_client_certificate_expiration_timestamp_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: The certificate of the client {{ $labels.client }} expires within 14 days.
          description: >-
            The client cannot connect once it expires. Run `tkv certs renew` with its files, and restart it. Renew a
            certificate from your own CA in the way it was issued.

      - alert: KVClocksDiffer
        # Fires when the clock skew between two members exceeds one second.
        expr: max by (job, instance) (abs(twistedkv_peer_clock_offset_seconds)) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The clock of {{ $labels.instance }} differs from another member's by {{ $value | humanizeDuration }}.
          description: >-
            Certificates and tokens may be rejected, and log timestamps cannot be compared. Run `timedatectl` on each
            machine, and enable time synchronization, for example with `timedatectl set-ntp true`.

      - alert: KVStorageFails
        # Fires when a member's disk is full or unresponsive, or its database server rejects writes.
        expr: twistedkv_storage_accepts_changes == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The disk or database of {{ $labels.instance }} accepts no changes.
          description: >-
            See `tkv doctor` and the member's log for the cause. If the disk is full, free some space. If the member
            uses PostgreSQL, check that the server is running, is the primary, and accepts the member's role. Do not
            restart the member until this is fixed, because it would fail to start. It recovers automatically.

      - alert: KVSeveralPrimaries
        # Fires when several of a member's database servers have been writable for a minute.
        expr: twistedkv_storage_several_primaries == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Several database servers of {{ $labels.instance }} are writable.
          description: >-
            This is a split brain. The member keeps running, but cannot be restarted, and no standby can take over. Its
            log lists the servers, and the one in use. Stop the others, or make them read-only. Do not restart the
            member until then.

      - alert: KVMemberStuck
        # Fires when a member is running, but has been stuck for 30 seconds.
        # A member that installs a large snapshot applies nothing either. KVMemberBehind fires if that does not end.
        expr: >-
          twistedkv_stuck_seconds > 0
          unless on (job, instance) etcd_server_snapshot_apply_in_progress_total == 1
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} of {{ $labels.job }} runs, but cannot write its log or apply changes.'
          description: >-
            Its clients time out, and it does not count towards the quorum. If it was the leader, another member has
            taken over if possible. `tkv doctor` and the member's log show what it is waiting for: usually a full or
            unresponsive disk, or its database server. Once that is fixed, the member catches up automatically.

      - alert: KVBackupTooOld
        # Fires when the newest automatic backup is older than two backup intervals.
        expr: >-
          time() - max by (job) (twistedkv_backup_last_success_timestamp_seconds)
          > 2 * max by (job) (twistedkv_backup_interval_seconds)
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: The last automatic backup of {{ $labels.job }} is older than two intervals.
          description: >-
            The members' logs show why backups fail, for example because --backup-dir is full or not writable. Until
            this is fixed, run `tkv snapshot save FILE`.

      - alert: KVChangesNotBackedUp
        # Fires when changes have been waiting for the backup directory or bucket for five minutes.
        expr: twistedkv_backup_changes_waiting_seconds > 60
        for: 4m
        labels:
          severity: warning
        annotations:
          summary: The changes of {{ $labels.instance }} have not reached the backups for five minutes.
          description: >-
            The member's log shows the cause, unless the directory or the bucket does not respond at all. A restore
            would not include these changes. The member catches up automatically when --backup-dir works again.
