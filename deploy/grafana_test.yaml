# Tests for the queries of grafana.json. `scripts/check/deploy` writes them to panels.yaml as rules, and runs this file.

rule_files: [panels.yaml]
evaluation_interval: 1m

tests:
  - name: the summary shows 0 only while nodes report that all is well
    interval: 1m
    input_series:
      # n2 stops after 10 min and n1 after 20. After 30 min, their targets are gone.
      - {series: 'up{job="quorate", instance="n1"}', values: '1x19 0x9 stale'}
      - {series: 'up{job="quorate", instance="n2"}', values: '1x9 0x19 stale'}
      - {series: 'up{job="other", instance="web"}', values: '0x40'}
      - {series: 'quorate_ready{job="quorate", instance="n1"}', values: '1x19 stale'}
      - {series: 'quorate_ready{job="quorate", instance="n2"}', values: '1x9 stale'}
      - {series: 'quorate_peer_up{job="quorate", instance="n1", peer="n2"}', values: '1x9 0x9 stale'}
      - {series: 'quorate_peer_up{job="quorate", instance="n2", peer="n1"}', values: '1x9 stale'}
      - {series: 'quorate_request_seconds_count{instance="n1", outcome="answered"}', values: '0+60x19 stale'}
      - {series: 'quorate_request_seconds_count{instance="n1", outcome="failed"}', values: '0x19 stale'}
    promql_expr_test:
      - expr: &summary sum by (panel) ({panel=~"Nodes down|Nodes that are not ready|Failed requests"})
        eval_time: 5m
        exp_samples:
          - {labels: '{panel="Nodes down"}', value: 0}
          - {labels: '{panel="Nodes that are not ready"}', value: 0}
          - {labels: '{panel="Failed requests"}', value: 0}
      - expr: *summary
        eval_time: 15m
        exp_samples:
          - {labels: '{panel="Nodes down"}', value: 1}
          - {labels: '{panel="Nodes that are not ready"}', value: 1}
          - {labels: '{panel="Failed requests"}', value: 0}
      - expr: *summary
        eval_time: 21m
        exp_samples:
          - {labels: '{panel="Nodes down"}', value: 2}
          - {labels: '{panel="Nodes that are not ready"}', value: 2}
      - {expr: *summary, eval_time: 35m, exp_samples: []}

  - name: the archive's lag is shown only for a cluster with a follower
    interval: 1m
    input_series:
      - {series: 'quorate_archive_complete_timestamp_seconds{job="a", instance="n1"}', values: '50x5'}
      - {series: 'quorate_archive_complete_timestamp_seconds{job="a", instance="n2"}', values: '55x5'}
      - {series: 'quorate_archive_complete_timestamp_seconds{job="b", instance="n1"}', values: '0x5'}
    promql_expr_test:
      - expr: sum by (job) ({panel="Archive lag"})
        eval_time: 5m
        exp_samples: [{labels: '{job="a"}', value: 245}]
