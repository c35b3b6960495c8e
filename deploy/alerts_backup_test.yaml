# This scenario spans days, so it needs a longer evaluation interval.
rule_files: [alerts.yaml]
evaluation_interval: 6h
tests:
  - name: a restart follows the last backup
    interval: 6h
    input_series:
      - {series: 'tenure_last_backup_timestamp_seconds{job="tenure",instance="a"}', values: 1 0x20}
    promql_expr_test:
      - expr: count(ALERTS{alertname="TenureNoBackup",alertstate="firing"})
        eval_time: 42h
        exp_samples: []
      - expr: count(ALERTS{alertname="TenureNoBackup",alertstate="firing"})
        eval_time: 96h
        exp_samples: [{labels: '{}', value: 1}]
