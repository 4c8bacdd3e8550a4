# promtool test rules backups.test.yml: checks HighwaterBackupOverdue. These tests span days, so
# they evaluate the rules less often than those in alerts.test.yml.
#
# promtool's clock starts at 0, so a large negative value stands for the 0 that a node exports
# before its first backup.
rule_files: [alerts.yml]
evaluation_interval: 5m
tests:
  - name: a cluster without a backup is overdue only after its first day
    interval: 5m
    input_series:
      - {series: 'highwater_last_backup_timestamp_seconds{job="ids", instance="a"}', values: '-1000000000x300'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="HighwaterBackupOverdue", alertstate="firing"})', eval_time: 23h55m, exp_samples: []}
      - {expr: 'count by (job) (ALERTS{alertname="HighwaterBackupOverdue", alertstate="firing"})', eval_time: 24h5m, exp_samples: [{labels: '{job="ids"}', value: 1}]}

  # Node a sends a backup after 1 hour and restarts 1 hour later. Node b sends the next backup
  # after 28 hours.
  - name: the age of the last backup survives a restart and covers all nodes
    interval: 5m
    input_series:
      - {series: 'highwater_last_backup_timestamp_seconds{job="ids", instance="a"}', values: '-1000000000x11 3600x11 stale -1000000000x320'}
      - {series: 'highwater_last_backup_timestamp_seconds{job="ids", instance="b"}', values: '-1000000000x335 100800x9'}
    promql_expr_test:
      - {expr: 'count by (job) (ALERTS{alertname="HighwaterBackupOverdue", alertstate="firing"})', eval_time: 26h55m, exp_samples: []}
      - {expr: 'count by (job) (ALERTS{alertname="HighwaterBackupOverdue", alertstate="firing"})', eval_time: 27h5m, exp_samples: [{labels: '{job="ids"}', value: 1}]}
      - {expr: 'count by (job) (ALERTS{alertname="HighwaterBackupOverdue", alertstate="firing"})', eval_time: 28h5m, exp_samples: []}
