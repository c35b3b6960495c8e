# Scenarios that depend on time or on several targets. Each counts the firing alerts.
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: all nodes are down
    interval: 1m
    input_series:
      - {series: 'up{job="tenure",instance="a"}', values: 1 1 0x20}
      - {series: 'tenure_has_leader{job="tenure",instance="a"}', values: 1 1 stale}
    promql_expr_test:
      - expr: count(ALERTS{alertname="TenureNoLeader",alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count(ALERTS{alertname="TenureNoLeader",alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{}', value: 1}]
  - name: all targets have disappeared
    interval: 1m
    input_series:
      - {series: 'up{job="tenure",instance="a"}', values: 1 1 stale}
      - {series: 'tenure_has_leader{job="tenure",instance="a"}', values: 1 1 stale}
    promql_expr_test:
      - expr: count(ALERTS{alertname="TenureNoLeader",alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{}', value: 1}]
  - name: one node is down
    interval: 1m
    input_series:
      - {series: 'up{job="tenure",instance="a"}', values: 0x9}
      - {series: 'up{job="tenure",instance="b"}', values: 1x9}
      - {series: 'tenure_has_leader{job="tenure",instance="b"}', values: 1x9}
    promql_expr_test:
      - expr: count(ALERTS{alertname="TenureNoLeader",alertstate="firing"})
        eval_time: 5m
        exp_samples: []
  - name: a certificate is valid for 20 minutes
    interval: 1m
    input_series:
      - {series: 'tenure_certificate_expiry_timestamp_seconds{job="tenure",instance="a"}', values: 1200x25}
      - {series: 'tenure_certificate_start_timestamp_seconds{job="tenure",instance="a"}', values: 0x25}
    promql_expr_test:
      - expr: count(ALERTS{alertname="TenureCertificateEnds",alertstate="firing"})
        eval_time: 14m
        exp_samples: []
      - expr: count(ALERTS{alertname="TenureCertificateEnds",alertstate="firing"})
        eval_time: 16m
        exp_samples: [{labels: '{}', value: 1}]
      - expr: count(ALERTS{alertname="TenureCertificateEnds",alertstate="firing"})
        eval_time: 21m
        exp_samples: [{labels: '{}', value: 1}]
  - name: a node does not export the start of its certificate
    interval: 1m
    input_series:
      - {series: 'tenure_certificate_expiry_timestamp_seconds{job="tenure",instance="a"}', values: 86400x9}
    promql_expr_test:
      - expr: count(ALERTS{alertname="TenureCertificateEnds",alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{}', value: 1}]
  - name: a follower lacks entries
    interval: 1m
    input_series:
      - {series: 'tenure_commit_index{job="tenure",instance="a"}', values: 50000x9}
      - {series: 'tenure_applied_index{job="tenure",instance="a"}', values: 50000x9}
      - {series: 'tenure_commit_index{job="tenure",instance="b"}', values: 100x9}
      - {series: 'tenure_applied_index{job="tenure",instance="b"}', values: 100x9}
    promql_expr_test:
      - expr: count(ALERTS{alertname="TenureBehind",alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{}', value: 1}]
  - name: a busy follower is scraped 30 s before the leader
    interval: 1m
    input_series:
      - {series: 'tenure_commit_index{job="tenure",instance="a"}', values: 30000+60000x9}
      - {series: 'tenure_applied_index{job="tenure",instance="b"}', values: 0+60000x9}
    promql_expr_test:
      - expr: count(ALERTS{alertname="TenureBehind",alertstate="firing"})
        eval_time: 5m
        exp_samples: []
  - name: there is no quota
    interval: 1m
    input_series:
      - {series: 'tenure_keys{job="tenure",instance="a"}', values: 90x20}
      - {series: 'tenure_key_quota{job="tenure",instance="a"}', values: 0x20}
    promql_expr_test:
      - expr: count(ALERTS{alertname="TenureKeyQuotaNearlyFull",alertstate="firing"})
        eval_time: 10m
        exp_samples: []
  - name: a failover, then a lasting outage
    interval: 1m
    input_series:
      - {series: 'tenure_fleet_tenants_unserved{job="tenure",instance="a"}', values: 0 500 0 1x9}
    promql_expr_test:
      - expr: count(ALERTS{alertname="TenureFleetTenantsUnserved",alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: count(ALERTS{alertname="TenureFleetTenantsUnserved",alertstate="firing"})
        eval_time: 4m
        exp_samples: [{labels: '{}', value: 1}]
  - name: tenants move
    interval: 1m
    input_series:
      - {series: 'tenure_fleet_forward_failures_total{job="tenure",instance="a",reason="moved"}', values: 0+500x20}
      - {series: 'tenure_fleet_forwards_total{job="tenure",instance="a"}', values: 0+1000x20}
    promql_expr_test:
      - expr: count(ALERTS{alertname="TenureFleetForwardingFails",alertstate="firing"})
        eval_time: 10m
        exp_samples: []
  - name: one replica crashes
    interval: 1m
    input_series:
      - {series: 'tenure_fleet_forward_failures_total{job="tenure",instance="a",reason="unreachable"}', values: 0 900x19}
      - {series: 'tenure_fleet_forwards_total{job="tenure",instance="a"}', values: 0+1000x20}
    promql_expr_test:
      - expr: count(ALERTS{alertname="TenureFleetForwardingFails",alertstate="firing"})
        eval_time: 2m
        exp_samples: []
      - expr: count(ALERTS{alertname="TenureFleetForwardingFails",alertstate="firing"})
        eval_time: 7m
        exp_samples: []
  - name: a link stays down
    interval: 1m
    input_series:
      - {series: 'tenure_fleet_forward_failures_total{job="tenure",instance="a",reason="unreachable"}', values: 0+500x20}
      - {series: 'tenure_fleet_forwards_total{job="tenure",instance="a"}', values: 0+1000x20}
    promql_expr_test:
      - expr: count(ALERTS{alertname="TenureFleetForwardingFails",alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{}', value: 1}]
  - name: one client's tenant keeps failing to open
    interval: 15s
    input_series:
      - {series: 'tenure_fleet_problems{job="tenure",instance="a",kind="open"}', values: 0 1x40}
      - {series: 'tenure_fleet_open_failures_total{job="tenure",instance="a"}', values: 0+1x40}
    promql_expr_test:
      - expr: count(ALERTS{alertname="TenureFleetTenantsFailing",alertstate="firing"})
        eval_time: 1m
        exp_samples: [{labels: '{}', value: 1}]
      - expr: count(ALERTS{alertname="TenureFleetOpensFailing",alertstate="firing"})
        eval_time: 5m
        exp_samples: [{labels: '{}', value: 1}]
  - name: one Open fails once
    interval: 15s
    input_series:
      - {series: 'tenure_fleet_open_failures_total{job="tenure",instance="a"}', values: 0 1x40}
    promql_expr_test:
      - expr: count(max_over_time(ALERTS{alertname="TenureFleetOpensFailing",alertstate="firing"}[10m]))
        eval_time: 10m
        exp_samples: []
