# The case of tests/system/monitoring/alerts_test.yml that takes long, because promtool evaluates a whole day.
rule_files: [../../../contrib/alerts.yml]
evaluation_interval: 1m

tests:
  - name: A cluster stays down for more than a day, and its member gets another address meanwhile
    interval: 5m
    input_series:
      - {series: 'up{job="kv",instance="a"}', values: 1 1 0x10 stale}
      - {series: 'up{job="kv",instance="b"}', values: _x13 0x300}
      - {series: 'etcd_server_has_leader{job="kv",instance="a"}', values: 1 1 stale}
      - {series: 'up{job="removed",instance="a"}', values: 1 1 stale}
      - {series: 'etcd_server_has_leader{job="removed",instance="a"}', values: 1 1 stale}
    promql_expr_test:
      - expr: count by (alertname, job, instance) (ALERTS{alertstate="firing"})
        eval_time: 25h
        exp_samples:
          - {labels: '{alertname="KVNoLeader",job="kv"}', value: 1}
          - {labels: '{alertname="KVMemberDown",job="kv",instance="b"}', value: 1}
