# Alert rules for Prometheus, for clusters of twistedkv, etcd 3.5 to 3.7, or both. Each cluster needs a job of its own,
# with no other targets. docs/monitoring.md shows how to scrape the members.
#
# etcdctl has the same commands as tkv, except `certs`, `doctor`, `member replace`, `quota` and `top`.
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
            More than half of the members must run and reach each other. Start the stopped ones; `tkv doctor`
            names them. If too many are lost for good, `tkv help backup quorum` shows how to continue.

      - alert: KVMemberDown
        # Fires when a member has not responded for 3 minutes.
        expr: up == 0 and on (job, instance) instance:twistedkv_standby:last == 0
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: Member {{ $labels.instance }} of {{ $labels.job }} does not respond.
          description: >-
            Start it again; if it stops, the end of its log says why. If it runs, check the network, and its certificate
            with `tkv certs show URL`. If its machine is lost and no standby has taken over, replace the member
            before another one fails: `tkv member replace --help` explains it.

      - alert: KVStandbyDown
        # Fires when a standby has not responded for 3 minutes.
        expr: up == 0 and on (job, instance) instance:twistedkv_standby:last == 1
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: Standby {{ $labels.instance }} of {{ $labels.job }} does not respond.
          description: >-
            It cannot take over if the process that serves fails. Start it again, on any machine; if it stops, the end
            of its log says why.

      - alert: KVStandbyNotReady
        # Fires when for 3 minutes, a standby has been unable to reach its database, or has been taking over.
        expr: group without (state) (twistedkv_standby{state!="another process serves this member"})
        for: 3m
        labels:
          severity: warning
        annotations:
          summary: Standby {{ $labels.instance }} of {{ $labels.job }} is not ready.
          description: >-
            It runs, but may not be able to take over. Its log says why. Check that it reaches PostgreSQL's primary
            server, and that the server accepts its role.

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
            Reads from it may be old, and it does not help when another member fails. Check that it reaches the peer
            port of the others, usually 2380, and that its CPU and disk are not overloaded. `tkv endpoint
            status --cluster -w table` shows how it catches up.

      - alert: KVLeaderChanges
        # Fires when the leader has changed 5 times in 15 minutes.
        expr: max by (job) (increase(etcd_server_leader_changes_seen_total[15m])) >= 5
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
            Every write waits for the disks of most members. Find the program that shares the disk with `iotop`, or move
            the log to a faster disk: stop the member, move the directory, and set --wal-dir.

      - alert: KVDatabaseNearQuota
        # Fires when the database uses more than 80 % of its quota.
        expr: etcd_mvcc_db_total_size_in_bytes / (etcd_server_quota_backend_bytes > 0) > 0.8
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The database of {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its quota.
          description: >-
            A full database accepts no more writes. Delete old revisions with `tkv compaction REVISION`, with
            the revision that `tkv endpoint status -w fields` shows, and release their space with `tkv
            defrag --cluster`. To prevent it, set --auto-compaction-retention=1h. If the keys themselves need the space,
            restart each member with a larger --quota-backend-bytes.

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
            Requests beyond the limit are refused, unless the quota only warns. `tkv quota list` shows all quotas with
            their use. Reduce the use, or raise the limit with `tkv quota set`.

      - alert: KVDatabaseFull
        # Fires when the database has reached its quota, so the cluster accepts no writes.
        # Only twistedkv counts its alarms correctly: etcd 3.5 has no metric for them, and later versions may count one
        # twice, so that it remains after it was disarmed. Their size shows it, too: a write is refused if the quota would
        # be exceeded with it, and the largest one has 1.5 MiB by default. After that, refused writes do.
        expr: >-
          max by (job) (
            etcd_debugging_server_alarms{alarm_type="NOSPACE"} and on (job, instance) twistedkv_build_info
          ) > 0
          or max by (job) (
            etcd_mvcc_db_total_size_in_bytes + 1.6e6 > (etcd_server_quota_backend_bytes > 0)
            unless on (job, instance) twistedkv_build_info
          )
          or max by (job) (
            etcd_debugging_server_alarms{alarm_type="NOSPACE"} > 0
            and on (job) increase(grpc_server_handled_total{grpc_code="ResourceExhausted"}[5m]) > 0
          )
        labels:
          severity: critical
        annotations:
          summary: The database of {{ $labels.job }} is full and accepts no writes.
          description: >-
            Delete keys that are not needed, delete old revisions with `tkv compaction REVISION`, and release
            their space with `tkv defrag --cluster`. Or restart each member with a larger
            --quota-backend-bytes. Then allow writes again with `tkv alarm disarm`.

      - alert: KVDataCorrupt
        # Fires when the members have compared their data, and it differs.
        # Only if the members compare their data, for example with --experimental-compact-hash-check-enabled.
        expr: max by (job, server_id) (etcd_debugging_server_alarms{alarm_type="CORRUPT"}) > 0
        labels:
          severity: critical
        annotations:
          summary: The data of member {{ $labels.server_id }} of {{ $labels.job }} differs from that of the others.
          description: >-
            The cluster accepts no writes. `tkv endpoint hashkv --cluster` shows which member differs. Stop that
            member, allow writes again with `tkv alarm disarm`, and replace it with an empty one, as
            `tkv member replace --help` explains.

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
            If KVDiskSlow fires as well, begin there. Otherwise a client may read very many keys at once, or the CPU is
            overloaded. `tkv top` shows which keys change most often.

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
            It answered neither clients nor other members, and longer stalls cause elections. Search its log for "took
            too long". If the line shows little CPU time, give the member a faster disk or a core of its own. Otherwise
            report the line as a bug.

      - alert: KVFileDescriptors
        # Fires when a member uses more than 80 % of its file descriptors.
        expr: process_open_fds / process_max_fds > 0.8 and on (job, instance) etcd_server_has_leader
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors.'
          description: >-
            Soon it will accept no more connections. Find the clients that open too many with `ss -tn sport = :2379`, or
            raise the limit: LimitNOFILE in the systemd unit, or `ulimit -n` before the start.

      - alert: KVCertificateExpires
        # Fires when a certificate expires within 14 days.
        # The second half is for etcd, whose certificates the blackbox exporter has to read; see docs/monitoring.md.
        expr: >-
          twistedkv_certificate_expiration_timestamp_seconds - time() < 14 * 86400
          or probe_ssl_earliest_cert_expiry{job="etcd-certificates"} - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: >-
            A certificate of {{ $labels.instance }} expires within 14 days{{ with $labels.file }}: {{ . }}{{ end }}.
          description: >-
            After that, connections fail. A member that has its CA's key renews its certificates itself, and its log
            says why it could not. Give that key to a cluster that was set up by hand with `tkv certs adopt DIRECTORY`.
            If the CA expires, `tkv certs rotate-ca` replaces it and shows who it waits for. Renew certificates from
            your own CA in the way they were issued; the member loads changed files without a restart.

      - alert: KVClientCertificateExpires
        # Fires when the certificate of a connected client expires within 14 days.
        expr: twistedkv_client_certificate_expiration_timestamp_seconds - time() < 14 * 86400
        labels:
          severity: warning
        annotations:
          summary: The certificate of the client {{ $labels.client }} expires within 14 days.
          description: >-
            After that, it cannot connect. Run `tkv certs renew` with its files, and restart it. Renew a certificate
            from your own CA in the way it was issued.

      - alert: KVClocksDiffer
        # Fires when the clocks of two members differ by more than a second.
        expr: max by (job, instance) (abs(twistedkv_peer_clock_offset_seconds)) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The clock of {{ $labels.instance }} differs from another member's by {{ $value | humanizeDuration }}.
          description: >-
            Certificates and tokens may be refused, and logs cannot be compared. Run `timedatectl` on each machine, and
            start its time synchronization, for example with `timedatectl set-ntp true`.

      - alert: KVStorageFails
        # Fires when a member's disk is full or does not answer, or its database server accepts no changes.
        expr: twistedkv_storage_accepts_changes == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The disk or database of {{ $labels.instance }} accepts no changes.
          description: >-
            `tkv doctor` and the member's log say why. If the disk is full, free some space. If the member uses
            PostgreSQL, check that the server runs, is the primary, and accepts the member's role. Do not restart the
            member before that, because it could not start. It continues by itself.

      - alert: KVSeveralPrimaries
        # Fires when several of a member's database servers have been writable for a minute.
        expr: twistedkv_storage_several_primaries == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: Several database servers of {{ $labels.instance }} are writable.
          description: >-
            The member goes on, but it could not start again, and no standby can take over. Its log names the servers,
            and the one that it uses. Stop the others, or make them read-only. Do not restart the member before that.

      - alert: KVMemberStuck
        # Fires when a member runs, but has been stuck for 30 seconds.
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
            Its clients get timeouts, and the cluster cannot count on it. If it was the leader, another member has taken
            over if one could. `tkv doctor` and the member's log say what it waits for: usually a disk that is full or
            does not answer, or its database server. Repair that; the member then catches up by itself.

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
            The members' logs say why backups fail, for example because --backup-dir is full or not writable. Until it
            is repaired, run `tkv snapshot save FILE`.

      - alert: KVChangesNotBackedUp
        # Fires when changes have been waiting for the backup directory or bucket for five minutes.
        expr: twistedkv_backup_changes_waiting_seconds > 60
        for: 4m
        labels:
          severity: warning
        annotations:
          summary: The changes of {{ $labels.instance }} have not reached the backups for five minutes.
          description: >-
            The member's log says why, unless the directory or the bucket does not respond at all. A restore would lack
            these changes. The member catches up by itself when --backup-dir works again.
