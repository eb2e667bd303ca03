# Unit tests of contrib/alerts.yml, for `promtool test rules`. Each lists all alerts that fire for its series.
rule_files: [../../../contrib/alerts.yml]
evaluation_interval: 1m

tests:
  - name: Healthy clusters of one, three and five members, and a job without any
    interval: 1m
    input_series:
      - {series: 'up{job="one",instance="a"}', values: 1+0x60}
      - {series: 'etcd_server_has_leader{job="one",instance="a"}', values: 1+0x60}
      - {series: 'up{job="three",instance="a"}', values: 1+0x60}
      - {series: 'up{job="three",instance="b"}', values: 1+0x60}
      - {series: 'up{job="three",instance="c"}', values: 1+0x60}
      - {series: 'etcd_server_has_leader{job="three",instance="a"}', values: 1+0x60}
      - {series: 'etcd_server_has_leader{job="three",instance="b"}', values: 1+0x60}
      - {series: 'etcd_server_has_leader{job="three",instance="c"}', values: 1+0x60}
      - {series: 'up{job="web",instance="a"}', values: 0+0x60}
      - {series: 'process_open_fds{job="web",instance="a"}', values: 1000+0x60}
      - {series: 'process_max_fds{job="web",instance="a"}', values: 1000+0x60}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 59m, exp_samples: []}

  - name: A cluster of one member stops for ten minutes
    interval: 1m
    input_series:
      - {series: 'up{job="kv",instance="a"}', values: 1+0x20 0+0x10 1+0x30}
      - {series: 'etcd_server_has_leader{job="kv",instance="a"}', values: 1+0x20 stale _x9 1+0x30}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 20m, exp_samples: []}
      - expr: &firing count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 26m
        exp_samples:
          - {labels: '{alertname="KVNoLeader",job="kv"}', value: 1}
          - {labels: '{alertname="KVMemberDown",job="kv",instance="a"}', value: 1}
      - {expr: 'ALERTS', eval_time: 40m, exp_samples: []}

  - name: A standby waits, stops, loses its database, takes over, and stops as the member
    interval: 1m
    input_series:
      - {series: 'up{job="kv",instance="a"}', values: 1x29 0x20}
      - {series: 'etcd_server_has_leader{job="kv",instance="a"}', values: 1x29 stale}
      - {series: 'up{job="kv",instance="b"}', values: 1x9 0x9 1x19 0x10}
      - {series: 'twistedkv_standby{job="kv",instance="b",state="another process serves this member"}', values: 1x9 stale}
      - {series: 'twistedkv_standby{job="kv",instance="b",state="the database cannot be reached"}', values: _x20 1x9 stale}
      - {series: 'etcd_server_has_leader{job="kv",instance="b"}', values: _x30 1x9 stale}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 9m, exp_samples: []}
      - expr: *firing
        eval_time: 19m
        exp_samples: [{labels: '{alertname="KVStandbyDown",job="kv",instance="b"}', value: 1}]
      - expr: *firing
        eval_time: 29m
        exp_samples: [{labels: '{alertname="KVStandbyNotReady",job="kv",instance="b"}', value: 1}]
      - expr: *firing
        eval_time: 49m
        exp_samples:
          - {labels: '{alertname="KVNoLeader",job="kv"}', value: 1}
          - {labels: '{alertname="KVMemberDown",job="kv",instance="a"}', value: 1}
          - {labels: '{alertname="KVMemberDown",job="kv",instance="b"}', value: 1}

  - name: One of five members is down, in one of two clusters
    interval: 1m
    input_series:
      - {series: 'up{job="kv",instance="a"}', values: 0+0x30}
      - {series: 'up{job="kv",instance="b"}', values: 1+0x30}
      - {series: 'up{job="kv",instance="c"}', values: 1+0x30}
      - {series: 'up{job="kv",instance="d"}', values: 1+0x30}
      - {series: 'up{job="kv",instance="e"}', values: 1+0x30}
      - {series: 'etcd_server_has_leader{job="kv",instance="b"}', values: 1+0x30}
      - {series: 'up{job="other",instance="a"}', values: 1+0x30}
      - {series: 'etcd_server_has_leader{job="other",instance="a"}', values: 1+0x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="KVMemberDown",job="kv",instance="a"}', value: 1}]

  - name: Two of three members are down, so the third has no leader
    interval: 1m
    input_series:
      - {series: 'up{job="kv",instance="a"}', values: 0+0x30}
      - {series: 'up{job="kv",instance="b"}', values: 0+0x30}
      - {series: 'up{job="kv",instance="c"}', values: 1+0x30}
      - {series: 'etcd_server_has_leader{job="kv",instance="c"}', values: 0+0x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="KVNoLeader",job="kv"}', value: 1}
          - {labels: '{alertname="KVMemberDown",job="kv",instance="a"}', value: 1}
          - {labels: '{alertname="KVMemberDown",job="kv",instance="b"}', value: 1}

  - name: One member does not reach the others, another one applies too slowly, and catches up
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="kv",instance="a"}', values: 1+0x60}
      - {series: 'etcd_server_has_leader{job="kv",instance="b"}', values: 1+0x60}
      - {series: 'etcd_server_has_leader{job="kv",instance="c"}', values: 0+0x60}
      - {series: 'etcd_server_proposals_committed_total{job="kv",instance="a"}', values: 0+1000x20 20000+0x40}
      - {series: 'etcd_server_proposals_applied_total{job="kv",instance="a"}', values: 0+1000x20 20000+0x40}
      - {series: 'etcd_server_proposals_applied_total{job="kv",instance="b"}', values: 0+500x39 20000+0x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KVMemberBehind",job="kv",instance="b"}', value: 1}
          - {labels: '{alertname="KVMemberBehind",job="kv",instance="c"}', value: 1}
      - expr: *firing
        eval_time: 50m
        exp_samples: [{labels: '{alertname="KVMemberBehind",job="kv",instance="c"}', value: 1}]

  - name: The leader changes every other minute; elsewhere, each of three members was restarted once, or one three times
    interval: 1m
    input_series:
      - {series: 'etcd_server_leader_changes_seen_total{job="kv",instance="a"}', values: 1+0x10 1 1 2 2 3 3 4 4 5 5 6 6 7 7}
      - {series: 'etcd_server_leader_changes_seen_total{job="other",instance="a"}', values: 7+0x10 8 8 9 9 0 1 1 1 1 1 1 1 1 1}
      - {series: 'etcd_server_leader_changes_seen_total{job="new",instance="a"}', values: 0+0x10 1 2 0 1 2 0 1 2 0 1 1 1 1 1}
    promql_expr_test:
      - expr: *firing
        eval_time: 24m
        exp_samples: [{labels: '{alertname="KVLeaderChanges",job="kv"}', value: 1}]

  - name: One sync in twenty takes half a second
    interval: 1m
    input_series:
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kv",instance="a",le="0.008"}', values: 0+95x30}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kv",instance="a",le="0.256"}', values: 0+95x30}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kv",instance="a",le="0.512"}', values: 0+100x30}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kv",instance="a",le="+Inf"}', values: 0+100x30}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kv",instance="b",le="0.008"}', values: 0+100x30}
      - {series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="kv",instance="b",le="+Inf"}', values: 0+100x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="KVDiskSlow",job="kv",instance="a"}', value: 1}]

  - name: A database at 90 % of its quota, one without a quota, and one below its compaction threshold
    interval: 1m
    input_series:
      - {series: 'twistedkv_database_quota_used_bytes{job="kv",instance="c"}', values: 880000000+0x30}
      - {series: 'etcd_server_quota_backend_bytes{job="kv",instance="c"}', values: 1000000000+0x30}
      - {series: 'twistedkv_auto_compaction_threshold{job="kv",instance="c"}', values: 90+0x30}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="kv",instance="a"}', values: 900000000+0x30}
      - {series: 'etcd_server_quota_backend_bytes{job="kv",instance="a"}', values: 1000000000+0x30}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="kv",instance="b"}', values: 900000000+0x30}
      - {series: 'etcd_server_quota_backend_bytes{job="kv",instance="b"}', values: 0+0x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples: [{labels: '{alertname="KVDatabaseNearQuota",job="kv",instance="a"}', value: 1}]

  - name: Memory that is nearly full, full, and unlimited
    interval: 1m
    input_series:
      - {series: 'twistedkv_memory_data_bytes{job="kv",instance="a"}', values: 90+0x30}
      - {series: 'twistedkv_memory_data_room_bytes{job="kv",instance="a"}', values: 100+0x30}
      - {series: 'twistedkv_memory_data_bytes{job="kv",instance="b"}', values: 90+0x30}
      - {series: 'twistedkv_memory_data_room_bytes{job="kv",instance="b"}', values: 0+0x30}
      - {series: 'twistedkv_memory_full{job="kv",instance="b",server_id="c"}', values: 1+0x30}
      - {series: 'etcd_debugging_server_alarms{job="kv",instance="b",alarm_type="NOSPACE"}', values: 1+0x30}
      - {series: 'twistedkv_build_info{job="kv",instance="b"}', values: 1+0x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KVMemoryNearlyFull",job="kv",instance="a"}', value: 1}
          - {labels: '{alertname="KVMemoryFull",job="kv"}', value: 1}

  - name: Files larger than the quota, with mostly dead rows, and with mostly keys
    interval: 1m
    input_series:
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="kv",instance="a"}', values: 1200000000+0x30}
      - {series: 'twistedkv_database_quota_used_bytes{job="kv",instance="a"}', values: 1000000+0x30}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="kv",instance="a"}', values: 1000000+0x30}
      - {series: 'etcd_server_quota_backend_bytes{job="kv",instance="a"}', values: 1000000000+0x30}
      - {series: 'twistedkv_build_info{job="kv",instance="a"}', values: 1+0x30}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="kv",instance="b"}', values: 1200000000+0x30}
      - {series: 'twistedkv_database_quota_used_bytes{job="kv",instance="b"}', values: 900000000+0x30}
      - {series: 'etcd_mvcc_db_total_size_in_use_in_bytes{job="kv",instance="b"}', values: 900000000+0x30}
      - {series: 'etcd_server_quota_backend_bytes{job="kv",instance="b"}', values: 1000000000+0x30}
      - {series: 'twistedkv_build_info{job="kv",instance="b"}', values: 1+0x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KVDatabaseBloated",job="kv",instance="a"}', value: 1}
          - {labels: '{alertname="KVDatabaseNearQuota",job="kv",instance="b"}', value: 1}

  - name: A full database with and without the metric for alarms, and one that only a reader keeps from shrinking
    interval: 1m
    input_series:
      - {series: 'twistedkv_build_info{job="kv",instance="a"}', values: 1+0x11}
      - {series: 'etcd_debugging_server_alarms{job="kv",instance="a",server_id="1",alarm_type="NOSPACE"}', values: 0 1+0x9 0}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="etcd",instance="a"}', values: 999000000+0x10 500000000}
      - {series: 'etcd_server_quota_backend_bytes{job="etcd",instance="a"}', values: 1000000000+0x11}
      - {series: 'etcd_mvcc_db_total_size_in_bytes{job="read",instance="a"}', values: 999000000+0x10 500000000}
      - {series: 'etcd_server_quota_backend_bytes{job="read",instance="a"}', values: 1000000000+0x11}
      - {series: 'twistedkv_build_info{job="read",instance="a"}', values: 1+0x11}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="KVDatabaseFull",job="kv"}', value: 1}
          - {labels: '{alertname="KVDatabaseFull",job="etcd"}', value: 1}
      - {expr: 'ALERTS', eval_time: 11m, exp_samples: []}

  - name: etcd has counted an alarm twice; one cluster still refuses writes, the other has been disarmed
    interval: 1m
    input_series:
      - {series: 'etcd_debugging_server_alarms{job="full",instance="a",server_id="1",alarm_type="NOSPACE"}', values: 2+0x9}
      - {series: 'grpc_server_handled_total{job="full",instance="b",grpc_code="ResourceExhausted"}', values: 1+1x9}
      - {series: 'etcd_debugging_server_alarms{job="free",instance="a",server_id="1",alarm_type="NOSPACE"}', values: 1+0x9}
      - {series: 'grpc_server_handled_total{job="free",instance="a",grpc_code="ResourceExhausted"}', values: 9+0x9}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="KVDatabaseFull",job="full"}', value: 1}]

  - name: A member has other data than the rest
    interval: 1m
    input_series:
      - {series: 'etcd_debugging_server_alarms{job="kv",instance="a",server_id="1",alarm_type="CORRUPT"}', values: 1+0x5}
      - {series: 'etcd_debugging_server_alarms{job="kv",instance="b",server_id="1",alarm_type="CORRUPT"}', values: 1+0x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="KVDataCorrupt",job="kv"}', value: 1}]

  - name: Proposals fail for half an hour; elsewhere, a thousand fail together with the leader
    interval: 1m
    input_series:
      - {series: 'etcd_server_proposals_failed_total{job="kv",instance="a"}', values: 0+3x30}
      - {series: 'etcd_server_proposals_failed_total{job="kv",instance="b"}', values: 0+0x9 1000+0x20}
    promql_expr_test:
      - expr: *firing
        eval_time: 14m
        exp_samples: &proposals_fail [{labels: '{alertname="KVProposalsFail",job="kv",instance="a"}', value: 1}]
      - {expr: *firing, eval_time: 20m, exp_samples: *proposals_fail}

  - name: Requests take two seconds, as measured by etcd 3.5 with --metrics=extensive and by etcd 3.7
    interval: 1m
    input_series:
      - {series: 'grpc_server_handling_seconds_bucket{job="kv",instance="a",grpc_method="Put",le="1"}', values: 0+0x30}
      - {series: 'grpc_server_handling_seconds_bucket{job="kv",instance="a",grpc_method="Put",le="2.5"}', values: 0+9x30}
      - {series: 'grpc_server_handling_seconds_bucket{job="kv",instance="a",grpc_method="Put",le="+Inf"}', values: 0+9x30}
      - {series: 'grpc_server_handling_seconds_bucket{job="kv",instance="a",grpc_method="Watch",le="+Inf"}', values: 0+9x30}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="kv",instance="b",type="Txn",le="1.024"}', values: 0+0x30}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="kv",instance="b",type="Txn",le="2.048"}', values: 0+9x30}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="kv",instance="b",type="Txn",le="+Inf"}', values: 0+9x30}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="kv",instance="c",type="Put",le="0.001"}', values: 0+9x30}
      - {series: 'etcd_server_request_duration_seconds_bucket{job="kv",instance="c",type="Put",le="+Inf"}', values: 0+9x30}
    promql_expr_test:
      - expr: *firing
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KVRequestsSlow",job="kv",instance="a"}', value: 1}
          - {labels: '{alertname="KVRequestsSlow",job="kv",instance="b"}', value: 1}

  - name: A member has few file descriptors left
    interval: 1m
    input_series:
      - {series: 'etcd_server_has_leader{job="kv",instance="a"}', values: 1+0x10}
      - {series: 'process_open_fds{job="kv",instance="a"}', values: 900+0x10}
      - {series: 'process_max_fds{job="kv",instance="a"}', values: 1024+0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="KVFileDescriptors",job="kv",instance="a"}', value: 1}]

  - name: Certificates that expire after 13 and 15 days; the time begins at 0
    interval: 1m
    input_series:
      - {series: 'twistedkv_certificate_expiration_timestamp_seconds{job="kv",instance="a",file="a.crt"}', values: 1123200+0x5}
      - {series: 'twistedkv_certificate_expiration_timestamp_seconds{job="kv",instance="a",file="b.crt"}', values: 1296000+0x5}
      - {series: 'probe_ssl_earliest_cert_expiry{job="etcd-certificates",instance="b"}', values: 1123200+0x5}
      - {series: 'probe_ssl_earliest_cert_expiry{job="web",instance="c"}', values: 1123200+0x5}
      - {series: 'twistedkv_client_certificate_expiration_timestamp_seconds{job="kv",instance="d",client="shop"}', values: 1123200+0x5}
      - {series: 'twistedkv_client_certificate_expiration_timestamp_seconds{job="kv",instance="e",client="shop"}', values: 1296000+0x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="KVCertificateExpires",job="kv",instance="a"}', value: 1}
          - {labels: '{alertname="KVCertificateExpires",job="etcd-certificates",instance="b"}', value: 1}
          - {labels: '{alertname="KVClientCertificateExpires",job="kv",instance="d"}', value: 1}

  - name: The file with the workloads' CAs is unusable, briefly empty, usable, or not set
    interval: 1m
    input_series:
      - {series: 'twistedkv_workload_ca_file_usable{job="kv",instance="a",file="ca.crt"}', values: 0+0x6}
      - {series: 'twistedkv_workload_ca_file_usable{job="kv",instance="b",file="ca.crt"}', values: 1+0x5 0}
      - {series: 'twistedkv_workload_ca_file_usable{job="kv",instance="c",file="ca.crt"}', values: 1+0x6}
      - {series: 'twistedkv_workload_ca_file_usable{job="kv",instance="d"}', values: 0+0x6}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="KVWorkloadCAUnusable",job="kv",instance="a"}', value: 1}]

  - name: The clock of a member is two seconds slow, so it sees the others ahead, and they see it behind
    interval: 1m
    input_series:
      - {series: 'twistedkv_peer_clock_offset_seconds{job="kv",instance="a",To="2"}', values: 2+0x10}
      - {series: 'twistedkv_peer_clock_offset_seconds{job="kv",instance="a",To="3"}', values: 2+0x10}
      - {series: 'twistedkv_peer_clock_offset_seconds{job="kv",instance="b",To="1"}', values: -2+0x10}
      - {series: 'twistedkv_peer_clock_offset_seconds{job="kv",instance="b",To="3"}', values: 0+0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="KVClocksDiffer",job="kv",instance="a"}', value: 1}
          - {labels: '{alertname="KVClocksDiffer",job="kv",instance="b"}', value: 1}

  - name: One member stalls every minute, and another one has stalled once
    interval: 1m
    input_series:
      - {series: 'twistedkv_reactor_turn_duration_seconds_count{job="kv",instance="a"}', values: 0+600x10}
      - {series: 'twistedkv_reactor_turn_duration_seconds_bucket{job="kv",instance="a",le="0.5"}', values: 0+599x10}
      - {series: 'twistedkv_reactor_turn_duration_seconds_count{job="kv",instance="b"}', values: 0+600x4 3001+600x5}
      - {series: 'twistedkv_reactor_turn_duration_seconds_bucket{job="kv",instance="b",le="0.5"}', values: 0+600x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 10m
        exp_samples: [{labels: '{alertname="KVMemberStalls",job="kv",instance="a"}', value: 1}]

  - name: PostgreSQL does not respond to one of two members
    interval: 1m
    input_series:
      - {series: 'twistedkv_storage_accepts_changes{job="kv",instance="a"}', values: 0+0x5}
      - {series: 'twistedkv_storage_accepts_changes{job="kv",instance="b"}', values: 1+0x5}
    promql_expr_test:
      - expr: *firing
        eval_time: 5m
        exp_samples: [{labels: '{alertname="KVStorageFails",job="kv",instance="a"}', value: 1}]

  - name: One member has two writable database servers, and another one had them during a switchover
    interval: 1m
    input_series:
      - {series: 'twistedkv_storage_several_primaries{job="kv",instance="a"}', values: 1+0x3}
      - {series: 'twistedkv_storage_several_primaries{job="kv",instance="b"}', values: 0 0 0 1}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples: [{labels: '{alertname="KVSeveralPrimaries",job="kv",instance="a"}', value: 1}]

  - name: One member is stuck, and another one installs a snapshot
    interval: 1m
    input_series:
      - {series: 'twistedkv_stuck_seconds{job="kv",instance="a"}', values: 0+60x3}
      - {series: 'twistedkv_stuck_seconds{job="kv",instance="b"}', values: 0+60x3}
      - {series: 'twistedkv_stuck_seconds{job="kv",instance="c"}', values: 0+0x3}
      - {series: 'etcd_server_snapshot_apply_in_progress_total{job="kv",instance="b"}', values: 1+0x3}
    promql_expr_test:
      - expr: *firing
        eval_time: 3m
        exp_samples: [{labels: '{alertname="KVMemberStuck",job="kv",instance="a"}', value: 1}]

  - name: Hourly backups, of which the last ones were written by two members in turn, and then by none
    interval: 1m
    input_series:
      - {series: 'twistedkv_backup_interval_seconds{job="kv",instance="a"}', values: 3600+0x300}
      - {series: 'twistedkv_backup_interval_seconds{job="kv",instance="b"}', values: 3600+0x300}
      - {series: 'twistedkv_backup_last_success_timestamp_seconds{job="kv",instance="a"}', values: 0+0x300}
      - {series: 'twistedkv_backup_last_success_timestamp_seconds{job="kv",instance="b"}', values: 0+0x60 3600+0x240}
    promql_expr_test:
      - {expr: 'ALERTS', eval_time: 179m, exp_samples: []}
      - expr: *firing
        eval_time: 200m
        exp_samples: [{labels: '{alertname="KVBackupTooOld",job="kv"}', value: 1}]

  - name: One member cannot reach the bucket, and the changes of another one wait for the usual time
    interval: 1m
    input_series:
      - {series: 'twistedkv_backup_changes_waiting_seconds{job="kv",instance="a"}', values: 10+60x10}
      - {series: 'twistedkv_backup_changes_waiting_seconds{job="kv",instance="b"}', values: 13+0x10}
    promql_expr_test:
      - expr: *firing
        eval_time: 6m
        exp_samples: [{labels: '{alertname="KVChangesNotBackedUp",job="kv",instance="a"}', value: 1}]

  - name: Quotas that are nearly full, below 80 %, full for a moment, or allow nothing
    interval: 1m
    input_series:
      - {series: 'twistedkv_quota_use{job="kv",instance="a",limit="keys",prefix="full/"}', values: 80x9 79x9}
      - {series: 'twistedkv_quota_limit{job="kv",instance="a",limit="keys",prefix="full/"}', values: 100x19}
      - {series: 'twistedkv_quota_use{job="kv",instance="b",limit="keys",prefix="full/"}', values: 80x9 79x9}
      - {series: 'twistedkv_quota_limit{job="kv",instance="b",limit="keys",prefix="full/"}', values: 100x19}
      - {series: 'twistedkv_quota_use{job="kv",instance="a",limit="reads",user="shop"}', values: 45x9 0x9}
      - {series: 'twistedkv_quota_limit{job="kv",instance="a",limit="reads",user="shop"}', values: 50x19}
      - {series: 'twistedkv_quota_use{job="kv",instance="b",limit="reads",user="shop"}', values: 0x19}
      - {series: 'twistedkv_quota_limit{job="kv",instance="b",limit="reads",user="shop"}', values: 50x19}
      - {series: 'twistedkv_quota_use{job="nameless",instance="a",limit="leases"}', values: 12x9 0x9}
      - {series: 'twistedkv_quota_limit{job="nameless",instance="a",limit="leases"}', values: 10x19}
      - {series: 'twistedkv_quota_use{job="kv",instance="a",limit="writes",user="burst"}', values: 0x5 50x2 0x10}
      - {series: 'twistedkv_quota_limit{job="kv",instance="a",limit="writes",user="burst"}', values: 50x19}
      - {series: 'twistedkv_quota_use{job="kv",instance="a",limit="keys",prefix="frozen/"}', values: 7x19}
      - {series: 'twistedkv_quota_limit{job="kv",instance="a",limit="keys",prefix="frozen/"}', values: 0x19}
      - {series: 'twistedkv_quota_use{job="kv",instance="a",limit="writes",user="reader"}', values: 0x19}
      - {series: 'twistedkv_quota_limit{job="kv",instance="a",limit="writes",user="reader"}', values: 0x19}
    promql_expr_test:
      - expr: count by (alertname, job, prefix, user, limit) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="KVQuotaNearlyFull",job="kv",limit="keys",prefix="full/"}', value: 1}
          - {labels: '{alertname="KVQuotaNearlyFull",job="kv",limit="reads",user="shop"}', value: 1}
          - {labels: '{alertname="KVQuotaNearlyFull",job="nameless",limit="leases"}', value: 1}
      - {expr: 'ALERTS', eval_time: 18m, exp_samples: []}

  - name: Member a lacks CPU time, loses packets on the way out or in, had a burst of loss, or is far
    interval: 1m
    input_series:
      - {series: 'twistedkv_reactor_lag_recent_seconds{job="cpu",instance="a"}', values: 0.2x20}
      - {series: 'twistedkv_reactor_lag_recent_seconds{job="far",instance="a"}', values: 0.001x20}
      - {series: 'etcd_network_peer_round_trip_time_seconds_sum{job="far",instance="a",To="2"}', values: 0+3x20}
      - {series: 'etcd_network_peer_round_trip_time_seconds_count{job="far",instance="a",To="2"}', values: 0+15x20}
      - {series: 'etcd_server_id{job="in",instance="a",server_id="1"}', values: 1x20}
      - {series: 'etcd_server_id{job="out",instance="b",server_id="2"}', values: 1x20}
      - {series: 'twistedkv_peer_recent_sent_packets{job="out",instance="a",To="2"}', values: 600x20}
      - {series: 'twistedkv_peer_recent_lost_packets{job="out",instance="a",To="2"}', values: 30x20}
      - {series: 'twistedkv_peer_recent_sent_packets{job="out",instance="c",To="2"}', values: 600x20}
      - {series: 'twistedkv_peer_recent_lost_packets{job="out",instance="c",To="2"}', values: 0x20}
      - {series: 'twistedkv_peer_recent_sent_packets{job="in",instance="b",To="1"}', values: 600x20}
      - {series: 'twistedkv_peer_recent_lost_packets{job="in",instance="b",To="1"}', values: 30x20}
      - {series: 'twistedkv_peer_recent_sent_packets{job="in",instance="b",To="3"}', values: 600x20}
      - {series: 'twistedkv_peer_recent_lost_packets{job="in",instance="b",To="3"}', values: 0x20}
      - {series: 'twistedkv_peer_recent_sent_packets{job="burst",instance="a",To="2"}', values: 600x20}
      - {series: 'twistedkv_peer_recent_lost_packets{job="burst",instance="a",To="2"}', values: 0x5 300x1 0x12}
      - {series: 'twistedkv_peer_recent_sent_packets{job="far",instance="a",To="2"}', values: 600x20}
      - {series: 'twistedkv_peer_recent_lost_packets{job="far",instance="a",To="2"}', values: 1x20}
    promql_expr_test:
      - expr: count by (alertname, job, instance, cause) (max_over_time(ALERTS{alertstate="firing"}[20m]))
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="KVMemberSlow",job="cpu",instance="a",cause="lack of CPU time"}', value: 1}
          - {labels: '{alertname="KVMemberSlow",job="out",instance="a",cause="packet loss"}', value: 1}
          - {labels: '{alertname="KVMemberSlow",job="in",instance="a",cause="packet loss"}', value: 1}
