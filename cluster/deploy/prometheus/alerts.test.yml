# promtool test rules alerts.test.yml: checks thresholds and durations with synthetic series.
# tests/system/observability/monitoring.rs checks the same rules against real nodes, and
# tests/system/observability/exhaustion checks the exhaustion alerts for each use of a counter.
rule_files: [alerts.yml]
evaluation_interval: 30s
tests:
  - name: a healthy cluster fires no alerts
    interval: 30s
    input_series:
      - {series: 'up{job="ids", instance="a"}', values: '1x300'}
      - {series: 'highwater_ready{job="ids", instance="a"}', values: '1x300'}
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x300'}
      - {series: 'highwater_voters{job="ids", instance="a"}', values: '3x300'}
      - {series: 'highwater_peer_answers{job="ids", instance="a", peer="2", role="follower"}', values: '1x300'}
      - {series: 'highwater_peer_answers{job="ids", instance="a", peer="3", role="follower"}', values: '1x300'}
      - {series: 'highwater_leaderships_total{job="ids", instance="a"}', values: '1x300'}
      - {series: 'highwater_peer_lag_entries{job="ids", instance="a", peer="2", role="follower"}', values: '3x300'}
      - {series: 'highwater_disk_stuck{job="ids", instance="a"}', values: '0x300'}
      - {series: 'highwater_disk_free_bytes{job="ids", instance="a"}', values: '10000000000x300'}
      - {series: 'highwater_disk_floor_bytes{job="ids", instance="a"}', values: '67108864x300'}
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="a", sequence="photos"}', values: '0.5x300'}
      - {series: 'highwater_sequence_ids_per_second{job="ids", instance="a", sequence="photos"}', values: '500x300'}
      - {series: 'highwater_sequence_remaining{job="ids", instance="a", sequence="photos"}', values: '50000000000x300'}
      - {series: 'highwater_sequence_exhausted_in_seconds{job="ids", instance="a", sequence="photos"}', values: '100000000x300'}
      - {series: 'highwater_refusals_total{job="ids", instance="a", code="no_leader"}', values: '0x300'}
      - {series: 'highwater_grants_total{job="ids", instance="a"}', values: '0+3000x300'}
      - {series: 'highwater_state_differences_total{job="ids", instance="a"}', values: '0x300'}
      - {series: 'highwater_build_info{job="ids", instance="a", version="1"}', values: '1x300'}
      - {series: 'highwater_build_info{job="ids", instance="b", version="1"}', values: '1x300'}
      - {series: 'highwater_certificate_expiry_timestamp_seconds{job="ids", instance="a", port="api"}', values: '10000000x300'}
      - {series: 'highwater_tokens_expiring{job="ids", instance="a"}', values: '0x300'}
    alert_rule_test:
      - {eval_time: 2h, alertname: HighwaterNoLeader}
      - {eval_time: 2h, alertname: HighwaterNodeDown}
      - {eval_time: 2h, alertname: HighwaterMetricsAbsent}
      - {eval_time: 2h, alertname: HighwaterQuorumAtRisk}
      - {eval_time: 2h, alertname: HighwaterLeaderFlapping}
      - {eval_time: 2h, alertname: HighwaterFollowerLagging}
      - {eval_time: 2h, alertname: HighwaterDiskSlow}
      - {eval_time: 2h, alertname: HighwaterDiskStuck}
      - {eval_time: 2h, alertname: HighwaterDiskNearlyFull}
      - {eval_time: 2h, alertname: HighwaterSequenceNearEnd}
      - {eval_time: 2h, alertname: HighwaterSequenceEnds}
      - {eval_time: 2h, alertname: HighwaterSequenceBurning}
      - {eval_time: 2h, alertname: HighwaterRequestsFail}
      - {eval_time: 2h, alertname: HighwaterStateDiffers}
      - {eval_time: 2h, alertname: HighwaterVersionSkew}
      - {eval_time: 2h, alertname: HighwaterCertificateEnds}
      - {eval_time: 2h, alertname: HighwaterTokenExpiring}

  - name: only a lasting host problem alerts
    interval: 1m
    input_series:
      - {series: 'highwater_host_warning{job="ids", instance="a", source="credentials"}', values: '1x3 0x3 1x10'}
    alert_rule_test:
      - {eval_time: 6m, alertname: HighwaterHostProblem}
      - eval_time: 15m
        alertname: HighwaterHostProblem
        exp_alerts:
          - exp_labels: {severity: warning, job: ids, instance: a, source: credentials}
            exp_annotations:
              summary: "a reports a problem of its host: credentials"
              runbook_url: docs/operate/alerts.md#highwaterhostproblem

  - name: no leader and one node down
    interval: 30s
    input_series:
      - {series: 'up{job="ids", instance="a"}', values: '1x20 0x20'}
      - {series: 'highwater_voters{job="ids", instance="a"}', values: '3x20'}
      - {series: 'highwater_build_info{job="ids", instance="b", version="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="b"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="b"}', values: '1x20 0x20'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="HighwaterNoLeader", severity="critical", alertstate="firing"})', eval_time: 10m, exp_samples: []}
      - {expr: 'count(ALERTS{alertname="HighwaterNoLeader", severity="critical", alertstate="firing"})', eval_time: 12m, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: 'count(ALERTS{alertname="HighwaterNodeDown", instance="a", alertstate="firing"})', eval_time: 12m30s, exp_samples: [{labels: '{}', value: 1}]}

  - name: critical alerts keep firing for hours after the last node dies
    interval: 5m
    input_series:
      - {series: 'up{job="ids", instance="a"}', values: '1x3 0x40'}
      - {series: 'up{job="other", instance="x"}', values: '0x40'}
      - {series: 'highwater_build_info{job="ids", instance="a", version="1"}', values: '1x3 stale'}
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x3 stale'}
      - {series: 'highwater_ready{job="ids", instance="a"}', values: '1x3 stale'}
      - {series: 'highwater_voters{job="ids", instance="a"}', values: '3x3 stale'}
      - {series: 'highwater_peer_answers{job="ids", instance="a", peer="2", role="follower"}', values: '1x3 stale'}
      - {series: 'highwater_disk_stuck{job="ids", instance="a"}', values: '1x3 stale'}
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="a", sequence="full"}', values: '0.96x3 stale'}
    promql_expr_test:
      - {expr: 'count by (alertname, job) (ALERTS{alertstate="firing"})', eval_time: 3h, exp_samples: [
          {labels: '{alertname="HighwaterNoLeader", job="ids"}', value: 1},
          {labels: '{alertname="HighwaterNodeDown", job="ids"}', value: 1},
          {labels: '{alertname="HighwaterQuorumAtRisk", job="ids"}', value: 1},
          {labels: '{alertname="HighwaterDiskStuck", job="ids"}', value: 1},
          {labels: '{alertname="HighwaterSequenceEnds", job="ids"}', value: 1}]}

  - name: NoLeader fires if all targets vanish, but not if only the leader cannot be scraped
    interval: 1m
    input_series:
      - {series: 'highwater_build_info{job="gone", instance="a", version="1"}', values: '1x3 stale'}
      - {series: 'highwater_build_info{job="ids", instance="b", version="1"}', values: '1x90'}
      - {series: 'highwater_voters{job="ids", instance="b"}', values: '3x90'}
      - {series: 'highwater_ready{job="ids", instance="b"}', values: '1x90'}
      - {series: 'highwater_ready{job="ids", instance="c"}', values: '1x90'}
    promql_expr_test:
      - {expr: 'count by (alertname, job) (ALERTS{alertstate="firing"})', eval_time: 90m, exp_samples: [
          {labels: '{alertname="HighwaterNoLeader", job="gone"}', value: 1}]}

  - name: a disk fills up on a node without a free-space threshold
    interval: 1m
    input_series:
      - {series: 'highwater_disk_free_bytes{job="ids", instance="a"}', values: '700000000x5 600000000x5'}
      - {series: 'highwater_disk_floor_bytes{job="ids", instance="a"}', values: '0x11'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="HighwaterDiskNearlyFull"})', eval_time: 5m, exp_samples: []}
      - {expr: 'count(ALERTS{alertname="HighwaterDiskNearlyFull"})', eval_time: 9m, exp_samples: [{labels: '{}', value: 1}]}

  - name: one of three nodes down, a lagging follower and frequent leader changes
    interval: 30s
    input_series:
      - {series: 'highwater_voters{job="ids", instance="a"}', values: '3x20'}
      - {series: 'highwater_peer_answers{job="ids", instance="a", peer="2", role="follower"}', values: '1x20'}
      - {series: 'highwater_peer_answers{job="ids", instance="a", peer="3", role="follower"}', values: '0x20'}
      - {series: 'highwater_peer_lag_entries{job="ids", instance="a", peer="2", role="follower"}', values: '6000x20'}
      - {series: 'highwater_leaderships_total{job="ids", instance="a"}', values: '0+1x20'}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing", alertname!~"HighwaterMetricsAbsent|HighwaterNoLeader"})', eval_time: 9m, exp_samples: [
          {labels: '{alertname="HighwaterQuorumAtRisk"}', value: 1},
          {labels: '{alertname="HighwaterFollowerLagging"}', value: 1},
          {labels: '{alertname="HighwaterLeaderFlapping"}', value: 1}]}

  - name: stalled, nearly full and slow disks
    interval: 30s
    input_series:
      - {series: 'highwater_disk_stuck{job="ids", instance="a"}', values: '1x30'}
      - {series: 'highwater_disk_free_bytes{job="ids", instance="a"}', values: '100000000x30'}
      - {series: 'highwater_disk_floor_bytes{job="ids", instance="a"}', values: '67108864x30'}
      - {series: 'highwater_disk_sync_duration_seconds_bucket{job="ids", instance="a", le="0.1"}', values: '0+10x30'}
      - {series: 'highwater_disk_sync_duration_seconds_bucket{job="ids", instance="a", le="0.2"}', values: '0+20x30'}
      - {series: 'highwater_disk_sync_duration_seconds_bucket{job="ids", instance="a", le="+Inf"}', values: '0+20x30'}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing", alertname!~"HighwaterMetricsAbsent|HighwaterNoLeader"})', eval_time: 12m, exp_samples: [
          {labels: '{alertname="HighwaterDiskStuck"}', value: 1},
          {labels: '{alertname="HighwaterDiskNearlyFull"}', value: 1},
          {labels: '{alertname="HighwaterDiskSlow"}', value: 1}]}

  - name: a sequence alert fires once although every node reports the sequence
    interval: 5m
    input_series:
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="a", sequence="full"}', values: '0.96x110'}
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="b", sequence="full"}', values: '0.96x110'}
      - {series: 'highwater_sequence_remaining{job="ids", instance="a", sequence="soon"}', values: '4320000x110'}
      - {series: 'highwater_sequence_exhausted_in_seconds{job="ids", instance="a", sequence="soon"}', values: '432000x110'}
      - {series: 'highwater_sequence_remaining{job="ids", instance="b", sequence="soon"}', values: '4320000x110'}
      - {series: 'highwater_sequence_exhausted_in_seconds{job="ids", instance="b", sequence="soon"}', values: '432000x110'}
      - {series: 'highwater_sequence_ids_per_second{job="ids", instance="a", sequence="fast"}', values: '10x100 5000x10'}
    promql_expr_test:
      - {expr: 'count by (alertname, sequence) (ALERTS{alertstate="firing", alertname!~"HighwaterMetricsAbsent|HighwaterNoLeader"})', eval_time: 8h45m, exp_samples: [
          {labels: '{alertname="HighwaterSequenceNearEnd", sequence="full"}', value: 1},
          {labels: '{alertname="HighwaterSequenceNearEnd", sequence="soon"}', value: 1},
          {labels: '{alertname="HighwaterSequenceEnds", sequence="full"}', value: 1},
          {labels: '{alertname="HighwaterSequenceBurning", sequence="fast"}', value: 1}]}

  - name: failed requests, divergence, version skew and certificate expiry
    interval: 1m
    input_series:
      - {series: 'highwater_refusals_total{job="ids", instance="a", code="no_leader"}', values: '0+600x90'}
      - {series: 'highwater_refusals_total{job="ids", instance="a", code="exhausted"}', values: '0+60000x90'}
      - {series: 'highwater_grants_total{job="ids", instance="a"}', values: '0+6000x90'}
      - {series: 'highwater_state_differences_total{job="ids", instance="a"}', values: '0x60 1x30'}
      - {series: 'highwater_build_info{job="ids", instance="a", version="1"}', values: '1x90'}
      - {series: 'highwater_build_info{job="ids", instance="b", version="2"}', values: '1x90'}
      - {series: 'highwater_certificate_expiry_timestamp_seconds{job="ids", instance="a", port="api"}', values: '1000000x90'}
    promql_expr_test:
      - {expr: 'count by (alertname) (ALERTS{alertstate="firing", alertname!~"HighwaterMetricsAbsent|HighwaterNoLeader"})', eval_time: 80m, exp_samples: [
          {labels: '{alertname="HighwaterRequestsFail"}', value: 1},
          {labels: '{alertname="HighwaterStateDiffers"}', value: 1},
          {labels: '{alertname="HighwaterVersionSkew"}', value: 1},
          {labels: '{alertname="HighwaterCertificateEnds"}', value: 1}]}

  - name: a halt is reported until the node runs again without it
    interval: 1m
    input_series:
      - {series: 'highwater_halted{job="ids", instance="a"}', values: '0x4 1x4 stale _x9 0x5'}
      - {series: 'up{job="ids", instance="a"}', values: '1x9 0x9 1x5'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="HighwaterHalted", alertstate="firing"})', eval_time: 4m, exp_samples: []}
      - {expr: 'count(ALERTS{alertname="HighwaterHalted", alertstate="firing"})', eval_time: 5m, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: 'count(ALERTS{alertname="HighwaterHalted", alertstate="firing"})', eval_time: 19m, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: 'count(ALERTS{alertname="HighwaterHalted", alertstate="firing"})', eval_time: 21m, exp_samples: []}

  - name: a CA expires before the certificate that it issued
    interval: 1m
    input_series:
      - {series: 'highwater_certificate_expiry_timestamp_seconds{job="ids", instance="a", port="peer"}', values: '10000000x20'}
      - {series: 'highwater_certificate_authority_expiry_timestamp_seconds{job="ids", instance="a", port="peer"}', values: '2000000x20'}
      - {series: 'highwater_certificate_authority_expiry_timestamp_seconds{job="ids", instance="a", port="api"}', values: '3000000x20'}
    promql_expr_test:
      - {expr: 'count by (port) (ALERTS{alertname="HighwaterCertificateEnds", alertstate="firing"})', eval_time: 15m, exp_samples: [{labels: '{port="peer"}', value: 1}]}

  - name: expiring tokens raise one warning per job after 10 minutes, until the last one is rotated
    interval: 1m
    input_series:
      - {series: 'highwater_tokens_expiring{job="ids", instance="a"}', values: '2x14 1x4 0x5'}
      - {series: 'highwater_tokens_expiring{job="ids", instance="b"}', values: '2x14 1x4 0x5'}
      - {series: 'highwater_tokens_expiring{job="other", instance="x"}', values: '0x25'}
    alert_rule_test:
      - {eval_time: 9m30s, alertname: HighwaterTokenExpiring}
      - eval_time: 10m
        alertname: HighwaterTokenExpiring
        exp_alerts: &expiring
          - exp_labels: {severity: warning, job: ids}
            exp_annotations:
              summary: A token that is in use in ids expires soon or has expired
              runbook_url: docs/operate/alerts.md#highwatertokenexpiring
      - {eval_time: 19m, alertname: HighwaterTokenExpiring, exp_alerts: *expiring}
      - {eval_time: 20m, alertname: HighwaterTokenExpiring}

  # Node c is partitioned, and has not learned of the token's use.
  - name: neither a rolling restart nor a node that is behind resolves the warning for a token
    interval: 1m
    input_series:
      - {series: 'highwater_tokens_expiring{job="ids", instance="a"}', values: '1x11 stale 1x7'}
      - {series: 'highwater_tokens_expiring{job="ids", instance="b"}', values: '1x13 stale 1x5'}
      - {series: 'highwater_tokens_expiring{job="ids", instance="c"}', values: '0x20'}
    alert_rule_test:
      - {eval_time: 15m, alertname: HighwaterTokenExpiring, exp_alerts: *expiring}

  - name: a restore is pending for more than an hour
    interval: 1m
    input_series:
      - {series: 'highwater_restore_pending{job="ids", instance="a"}', values: '1x70 0x10'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="HighwaterRestorePending", alertstate="firing"})', eval_time: 55m, exp_samples: []}
      - {expr: 'count(ALERTS{alertname="HighwaterRestorePending", alertstate="firing"})', eval_time: 65m, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: 'count(ALERTS{alertname="HighwaterRestorePending", alertstate="firing"})', eval_time: 75m, exp_samples: []}

  - name: a mark that fell is reported for an hour after it has recovered
    interval: 1m
    input_series:
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="p"}', values: '100+100x10 stale _x8 300 400 2000x90'}
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x10 stale _x8 1x92'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="HighwaterMarkFell", alertstate="firing"})', eval_time: 19m, exp_samples: []}
      - {expr: 'count(ALERTS{alertname="HighwaterMarkFell", alertstate="firing"})', eval_time: 21m30s, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: 'count(ALERTS{alertname="HighwaterMarkFell", alertstate="firing"})', eval_time: 70m, exp_samples: [{labels: '{}', value: 1}]}
      - {expr: 'count(ALERTS{alertname="HighwaterMarkFell", alertstate="firing"})', eval_time: 90m, exp_samples: []}

  - name: a lagging node and a leader that replays its log do not lower the mark
    interval: 30s
    input_series:
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="p"}', values: '100+100x10 stale _x3 100 1100x10'}
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x10 stale _x3 1x11'}
      - {series: 'highwater_sequence_high{job="ids", instance="b", sequence="p"}', values: '0+100x10 1000 stale'}
      - {series: 'highwater_leads{job="ids", instance="b"}', values: '0x11 stale'}
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="HighwaterMarkFell", alertstate="firing"})', eval_time: 25m, exp_samples: []}

  - name: a clock that is wrong in either direction, with the runbook at the operator's URL
    interval: 1m
    external_labels: {runbook_base: 'https://wiki.example.com/highwater'}
    input_series:
      - {series: 'highwater_clock_offset_seconds{job="ids", instance="a"}', values: '0.4x10'}
      - {series: 'highwater_clock_offset_seconds{job="ids", instance="b"}', values: '-3x10'}
      - {series: 'highwater_clock_offset_seconds{job="ids", instance="c"}', values: '0 0 0 3x7'}
    alert_rule_test:
      - {eval_time: 4m, alertname: HighwaterClockSkew}
      - eval_time: 6m
        alertname: HighwaterClockSkew
        exp_alerts:
          - exp_labels: {job: ids, instance: b, severity: warning}
            exp_annotations:
              summary: The clock of b differs from the cluster time by 3s
              runbook_url: https://wiki.example.com/highwater/operate/alerts.md#highwaterclockskew
    promql_expr_test:
      - {expr: 'count(ALERTS{alertname="HighwaterClockSkew", alertstate="firing"})', eval_time: 9m, exp_samples: [{labels: '{}', value: 2}]}

  # Load alone reaches a lead of 1.5 seconds. Node b does not know the cluster time.
  - name: a sequence is ahead from a lead of 2 seconds over the cluster time
    interval: 1m
    input_series:
      - {series: 'highwater_clock_offset_seconds{job="ids", instance="a"}', values: '0x10'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="advanced"}', values: '2x5 0x4'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="busy"}', values: '1.5x10'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="b", sequence="busy"}', values: '60x10'}
    alert_rule_test:
      - eval_time: 2m
        alertname: HighwaterSequenceAhead
        exp_alerts:
          - exp_labels: {job: ids, sequence: advanced, severity: warning}
            exp_annotations:
              summary: Time-based sequence advanced is 2s ahead of the clock
              runbook_url: docs/operate/alerts.md#highwatersequenceahead
      - {eval_time: 7m, alertname: HighwaterSequenceAhead}

  - name: the end date of a time-based sequence replaces its used ratio, unless it is ahead
    interval: 1m
    input_series:
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="a", sequence="years"}', values: '0.96x15'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="years"}', values: '0x15'}
      - {series: 'highwater_sequence_exhausted_in_seconds{job="ids", instance="a", sequence="years"}', values: '90000000x15'}
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="a", sequence="days"}', values: '0.99x15'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="days"}', values: '0x15'}
      - {series: 'highwater_sequence_exhausted_in_seconds{job="ids", instance="a", sequence="days"}', values: '864000x15'}
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="a", sequence="ahead"}', values: '0.96x15'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="ahead"}', values: '2000000000x15'}
    promql_expr_test:
      - {expr: 'count by (alertname, sequence) (ALERTS{alertstate="firing", sequence!=""})', eval_time: 12m, exp_samples: [
          {labels: '{alertname="HighwaterSequenceNearEnd", sequence="days"}', value: 1},
          {labels: '{alertname="HighwaterSequenceNearEnd", sequence="ahead"}', value: 1},
          {labels: '{alertname="HighwaterSequenceEnds", sequence="ahead"}', value: 1}]}

  # "begun", "late" and "spent" are plans of auto-increment.sh. The others are ordinary counters.
  - name: only a migration's plan with a spare band is exempt from the exhaustion alerts
    interval: 1m
    input_series:
      - {series: 'highwater_sequence_remaining{job="ids", instance="a", sequence="begun.bands"}', values: '4x15'}
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="a", sequence="begun.bands"}', values: '0.33x15'}
      - {series: 'highwater_sequence_exhausted_in_seconds{job="ids", instance="a", sequence="begun.bands"}', values: '300x15'}
      - {series: 'highwater_sequence_remaining{job="ids", instance="a", sequence="late.bands"}', values: '1x15'}
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="a", sequence="late.bands"}', values: '0.99x15'}
      - {series: 'highwater_sequence_remaining{job="ids", instance="a", sequence="spent.bands"}', values: '0x15'}
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="a", sequence="spent.bands"}', values: '1x15'}
      - {series: 'highwater_sequence_remaining{job="ids", instance="a", sequence="fast.bands"}', values: '30000x15'}
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="a", sequence="fast.bands"}', values: '0.1x15'}
      - {series: 'highwater_sequence_exhausted_in_seconds{job="ids", instance="a", sequence="fast.bands"}', values: '300x15'}
      - {series: 'highwater_sequence_remaining{job="ids", instance="a", sequence="full.bands"}', values: '4x15'}
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="a", sequence="full.bands"}', values: '0.9999x15'}
      - {series: 'highwater_sequence_remaining{job="ids", instance="a", sequence="small"}', values: '4x15'}
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="a", sequence="small"}', values: '0.33x15'}
      - {series: 'highwater_sequence_exhausted_in_seconds{job="ids", instance="a", sequence="small"}', values: '300x15'}
    promql_expr_test:
      # Each has both the warning and the critical alert.
      - {expr: 'count by (sequence) (ALERTS{alertstate="firing", sequence!=""})', eval_time: 12m, exp_samples: [
          {labels: '{sequence="spent.bands"}', value: 2},
          {labels: '{sequence="fast.bands"}', value: 2},
          {labels: '{sequence="full.bands"}', value: 2},
          {labels: '{sequence="small"}', value: 2}]}

  # All three marks fall in a restore. "skips" is idle and then skips to the clock, "repeats" grants
  # below its old mark, and "counter" has lost its layout.
  - name: the mark of a time-based sequence fell only if it grants below its old mark
    interval: 1m
    input_series:
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x30'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="skips"}', values: '1000x10 300x10 5000x8'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="skips"}', values: '0x30'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="repeats"}', values: '1000x10 300x10 400x8'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="repeats"}', values: '0x30'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="counter"}', values: '1000x10 300x19'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="counter"}', values: '0x10 stale'}
    promql_expr_test:
      - {expr: 'count by (sequence) (ALERTS{alertname="HighwaterMarkFell"})', eval_time: 30m, exp_samples: [
          {labels: '{sequence="repeats"}', value: 1},
          {labels: '{sequence="counter"}', value: 1}]}

  # The cases of HighwaterMarkFell, harmless ones first. In each case, a counter and a time-based
  # sequence have the same marks.
  - name: no mark falls in a restart, although the leader replays its log
    interval: 30s
    input_series:
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x10 stale _x1 1x28'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="counter"}', values: '100+100x10 stale _x1 500 1100x27'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="timed"}', values: '100+100x10 stale _x1 500 1100x27'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="timed"}', values: '0x10 stale _x1 0x28'}
    promql_expr_test:
      - {expr: &fell 'count by (sequence) (ALERTS{alertname="HighwaterMarkFell"})', eval_time: 20m, exp_samples: []}

  - name: no mark falls in a leader change, although the new leader is one scrape behind
    interval: 30s
    input_series:
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x10 0x29'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="counter"}', values: '100+100x10 1100x29'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="timed"}', values: '100+100x10 1100x29'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="timed"}', values: '0x40'}
      - {series: 'highwater_leads{job="ids", instance="b"}', values: '0x10 1x29'}
      - {series: 'highwater_sequence_high{job="ids", instance="b", sequence="counter"}', values: '100+100x9 1000x1 1100x28'}
      - {series: 'highwater_sequence_high{job="ids", instance="b", sequence="timed"}', values: '100+100x9 1000x1 1100x28'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="b", sequence="timed"}', values: '0x40'}
    promql_expr_test:
      - {expr: *fell, eval_time: 20m, exp_samples: []}

  - name: no mark falls while a follower lags and catches up
    interval: 30s
    input_series:
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x40'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="counter"}', values: '100+100x40'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="timed"}', values: '100+100x40'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="timed"}', values: '0x40'}
      - {series: 'highwater_leads{job="ids", instance="b"}', values: '0x40'}
      - {series: 'highwater_sequence_high{job="ids", instance="b", sequence="counter"}', values: '100+10x29 3100+100x10'}
      - {series: 'highwater_sequence_high{job="ids", instance="b", sequence="timed"}', values: '100+10x29 3100+100x10'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="b", sequence="timed"}', values: '0x40'}
    promql_expr_test:
      - {expr: *fell, eval_time: 20m, exp_samples: []}

  - name: no mark falls in a gap between scrapes
    interval: 30s
    input_series:
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x10 stale _x4 1x24'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="counter"}', values: '100+100x10 stale _x4 1700x24'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="timed"}', values: '100+100x10 stale _x4 1700x24'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="timed"}', values: '0x10 stale _x4 0x24'}
    promql_expr_test:
      - {expr: *fell, eval_time: 20m, exp_samples: []}

  - name: no mark falls while a partitioned former leader keeps its role
    interval: 30s
    input_series:
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x40'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="counter"}', values: '100+100x10 1100x29'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="timed"}', values: '100+100x10 1100x29'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="timed"}', values: '0x40'}
      - {series: 'highwater_leads{job="ids", instance="b"}', values: '0x10 1x29'}
      - {series: 'highwater_sequence_high{job="ids", instance="b", sequence="counter"}', values: '100+100x11 1200x28'}
      - {series: 'highwater_sequence_high{job="ids", instance="b", sequence="timed"}', values: '100+100x11 1200x28'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="b", sequence="timed"}', values: '0x40'}
    promql_expr_test:
      - {expr: *fell, eval_time: 20m, exp_samples: []}

  - name: only the counter's mark fell if both sequences are idle after a restore
    interval: 30s
    input_series:
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x40'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="counter"}', values: '1000x10 300x29'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="timed"}', values: '1000x10 300x29'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="timed"}', values: '0x40'}
    promql_expr_test:
      - {expr: *fell, eval_time: 20m, exp_samples: [&counter {labels: '{sequence="counter"}', value: 1}]}

  - name: only the counter's mark fell if the first grant after a restore skips the old mark
    interval: 30s
    input_series:
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x40'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="counter"}', values: '1000x10 300x9 5000x19'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="timed"}', values: '1000x10 300x9 5000x19'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="timed"}', values: '0x40'}
    promql_expr_test:
      - {expr: *fell, eval_time: 20m, exp_samples: [*counter]}

  - name: both marks fell if grants continue below the old mark
    interval: 30s
    input_series:
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x40'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="counter"}', values: '1000x10 300+10x29'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="timed"}', values: '1000x10 300+10x29'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="timed"}', values: '0x40'}
    promql_expr_test:
      - {expr: *fell, eval_time: 6m, exp_samples: []}
      - {expr: *fell, eval_time: 7m, exp_samples: [*counter, &timed {labels: '{sequence="timed"}', value: 1}]}

  - name: both marks fell after a single grant below the old mark
    interval: 30s
    input_series:
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x40'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="counter"}', values: '1000x10 300x9 400x19'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="timed"}', values: '1000x10 300x9 400x19'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="timed"}', values: '0x40'}
    promql_expr_test:
      - {expr: *fell, eval_time: 11m, exp_samples: [*counter]}
      - {expr: *fell, eval_time: 11m30s, exp_samples: [*counter, *timed]}

  - name: both marks fell if that grant is made during a short gap between scrapes
    interval: 30s
    input_series:
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x20 stale _x1 1x17'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="counter"}', values: '1000x10 300x9 stale _x1 400x17'}
      - {series: 'highwater_sequence_high{job="ids", instance="a", sequence="timed"}', values: '1000x10 300x9 stale _x1 400x17'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="timed"}', values: '0x20 stale _x1 0x17'}
    promql_expr_test:
      - {expr: *fell, eval_time: 20m, exp_samples: [*counter, *timed]}

  - name: a used ratio warns after 10 minutes and pages after 1 minute
    interval: 1m
    input_series:
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="a", sequence="p"}', values: '0.96x20'}
    promql_expr_test:
      - {expr: &exhaustion 'count by (severity) (ALERTS{alertname=~"HighwaterSequence(NearEnd|Ends)", alertstate="firing"})', eval_time: 30s, exp_samples: []}
      - {expr: *exhaustion, eval_time: 1m, exp_samples: [&critical {labels: '{severity="critical"}', value: 1}]}
      - {expr: *exhaustion, eval_time: 9m, exp_samples: [*critical]}
      - {expr: *exhaustion, eval_time: 10m, exp_samples: [&warning {labels: '{severity="warning"}', value: 1}, *critical]}

  - name: the end date of a time-based sequence needs no history
    interval: 1m
    input_series:
      - {series: 'highwater_sequence_exhausted_in_seconds{job="ids", instance="a", sequence="p"}', values: '21600-60x20'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="p"}', values: '0x20'}
    promql_expr_test:
      - {expr: *exhaustion, eval_time: 1m, exp_samples: [*critical]}
      - {expr: *exhaustion, eval_time: 10m, exp_samples: [*warning, *critical]}

  - name: a restart of a single node resolves no alert of a time-based sequence
    interval: 1m
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="a"}', values: '1x19 stale 1x20'}
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x19 stale 1x20'}
      - {series: 'highwater_ready{job="ids", instance="a"}', values: '1x19 stale 1x20'}
      - {series: 'highwater_sequence_exhausted_in_seconds{job="ids", instance="a", sequence="p"}', values: '21600x19 stale 21600x20'}
      - {series: 'highwater_sequence_ahead_seconds{job="ids", instance="a", sequence="p"}', values: '0x19 stale 0x20'}
    promql_expr_test:
      - {expr: *exhaustion, eval_time: 20m, exp_samples: [*warning, *critical]}
      - {expr: *exhaustion, eval_time: 22m, exp_samples: [*warning, *critical]}

  - name: a restart of a single node does not end the exemption of a plan
    interval: 1m
    input_series:
      - {series: 'highwater_sequence_remaining{job="ids", instance="a", sequence="p.bands"}', values: '4x19 stale'}
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="a", sequence="p.bands"}', values: '0.33x19 stale'}
      - {series: 'highwater_sequence_exhausted_in_seconds{job="ids", instance="a", sequence="p.bands"}', values: '300x19 stale'}
    promql_expr_test:
      - {expr: *exhaustion, eval_time: 22m, exp_samples: []}

  - name: a restart of a single node does not resolve the warning of a used ratio
    interval: 1m
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="a"}', values: '1x19 stale 1x20'}
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x19 stale 1x20'}
      - {series: 'highwater_ready{job="ids", instance="a"}', values: '1x19 stale 1x20'}
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="a", sequence="p"}', values: '0.85x19 stale 0.85x20'}
    promql_expr_test:
      - {expr: *exhaustion, eval_time: 20m, exp_samples: [*warning]}
      - {expr: *exhaustion, eval_time: 22m, exp_samples: [*warning]}

  - name: an outage ends neither the warning nor the page
    interval: 1m
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="a"}', values: '1x29 stale _x19 1x20'}
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x29 stale _x19 1x20'}
      - {series: 'highwater_ready{job="ids", instance="a"}', values: '1x29 stale _x19 1x20'}
      - {series: 'highwater_sequence_remaining{job="ids", instance="a", sequence="p"}', values: '3600x29 stale _x19 3600x20'}
      - {series: 'highwater_sequence_exhausted_in_seconds{job="ids", instance="a", sequence="p"}', values: '3600x29 stale _x24 3600x15'}
    promql_expr_test:
      - {expr: *exhaustion, eval_time: 36m, exp_samples: [*warning, *critical]}
      - {expr: *exhaustion, eval_time: 45m, exp_samples: [*warning, *critical]}
      - {expr: *exhaustion, eval_time: 54m, exp_samples: [*warning, *critical]}
      - {expr: *exhaustion, eval_time: 61m, exp_samples: [*warning, *critical]}

  - name: widening a sequence resolves both alerts immediately, although a node is down
    interval: 1m
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="a"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="a"}', values: '1x40'}
      - {series: 'highwater_sequence_used_ratio{job="ids", instance="a", sequence="p"}', values: '0.96x29 0.01x10'}
      - {series: 'highwater_sequence_remaining{job="ids", instance="a", sequence="p"}', values: '3600x29 90000000x10'}
      - {series: 'highwater_sequence_exhausted_in_seconds{job="ids", instance="a", sequence="p"}', values: '3600x29 90000000x10'}
      - {series: 'highwater_sequence_remaining{job="ids", instance="b", sequence="p"}', values: '3600x27 stale'}
      - {series: 'highwater_sequence_exhausted_in_seconds{job="ids", instance="b", sequence="p"}', values: '3600x27 stale'}
    promql_expr_test:
      - {expr: *exhaustion, eval_time: 29m, exp_samples: [*warning, *critical]}
      - {expr: *exhaustion, eval_time: 30m, exp_samples: []}

  - name: an estimate of 0 seconds does not outlast a widening
    interval: 1m
    input_series:
      - {series: 'highwater_sequence_remaining{job="ids", instance="a", sequence="p"}', values: '5x4 1000000000x20'}
      - {series: 'highwater_sequence_exhausted_in_seconds{job="ids", instance="a", sequence="p"}', values: '0x4 100000000x20'}
    promql_expr_test:
      - {expr: *exhaustion, eval_time: 20m, exp_samples: []}

  - name: both alerts end 7 minutes after a counter has been retired
    interval: 1m
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="a"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="a"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="a"}', values: '1x40'}
      - {series: 'highwater_sequence_remaining{job="ids", instance="a", sequence="p"}', values: '3600x29 stale'}
      - {series: 'highwater_sequence_exhausted_in_seconds{job="ids", instance="a", sequence="p"}', values: '3600x29 stale'}
    promql_expr_test:
      - {expr: *exhaustion, eval_time: 36m, exp_samples: [*warning, *critical]}
      - {expr: *exhaustion, eval_time: 37m, exp_samples: []}

  - name: summaries have whole counts, plain rates and durations with units
    interval: 1m
    input_series:
      - {series: 'highwater_leaderships_total{job="ids", instance="a"}', values: '0+0.732x20'}
      - {series: 'highwater_peer_lag_entries{job="ids", instance="a", peer="2"}', values: '1234567x20'}
      - {series: 'highwater_refusals_total{job="ids", instance="a", code="no_leader"}', values: '0+23.2x20'}
      - {series: 'highwater_grants_total{job="ids", instance="a"}', values: '0x20'}
      - {series: 'highwater_disk_sync_duration_seconds_bucket{job="ids", instance="a", le="0.1"}', values: '0+10x20'}
      - {series: 'highwater_disk_sync_duration_seconds_bucket{job="ids", instance="a", le="0.2"}', values: '0+20x20'}
      - {series: 'highwater_disk_sync_duration_seconds_bucket{job="ids", instance="a", le="+Inf"}', values: '0+20x20'}
      - {series: 'highwater_disk_free_bytes{job="ids", instance="a"}', values: '600000000x20'}
      - {series: 'highwater_disk_floor_bytes{job="ids", instance="a"}', values: '0x20'}
      - {series: 'highwater_certificate_expiry_timestamp_seconds{job="ids", instance="a"}', values: '1000000x20'}
      - {series: 'highwater_certificate_expiry_timestamp_seconds{job="ids", instance="b"}', values: '60x20'}
      - {series: 'highwater_build_info{job="ids", instance="a", version="1"}', values: '1x60'}
      - {series: 'highwater_build_info{job="ids", instance="b", version="2"}', values: '1x60'}
    alert_rule_test:
      - eval_time: 20m
        alertname: HighwaterLeaderFlapping
        exp_alerts:
          - exp_labels: {severity: warning, job: ids}
            exp_annotations:
              summary: ids changed leader 11 times in 15 minutes
              runbook_url: docs/operate/alerts.md#highwaterleaderflapping
      - eval_time: 20m
        alertname: HighwaterFollowerLagging
        exp_alerts:
          - exp_labels: {severity: warning, job: ids, instance: a, peer: "2"}
            exp_annotations:
              summary: Node 2 of ids is 1234567 log entries behind the leader
              runbook_url: docs/operate/alerts.md#highwaterfollowerlagging
      - eval_time: 20m
        alertname: HighwaterRequestsFail
        exp_alerts:
          - exp_labels: {severity: warning, job: ids}
            exp_annotations:
              summary: ids is failing 0.4 requests per second
              runbook_url: docs/operate/alerts.md#highwaterrequestsfail
      - eval_time: 20m
        alertname: HighwaterDiskSlow
        exp_alerts:
          - exp_labels: {severity: warning, job: ids, instance: a}
            exp_annotations:
              summary: p99 fsync latency on a is 198ms
              runbook_url: docs/operate/alerts.md#highwaterdiskslow
      - eval_time: 20m
        alertname: HighwaterDiskNearlyFull
        exp_alerts:
          - exp_labels: {severity: warning, job: ids, instance: a}
            exp_annotations:
              summary: a has 572.2MiB of free disk space left
              runbook_url: docs/operate/alerts.md#highwaterdisknearlyfull
      - eval_time: 20m
        alertname: HighwaterCertificateEnds
        exp_alerts:
          - exp_labels: {severity: warning, job: ids, instance: a}
            exp_annotations:
              summary: A certificate on a or its CA expires in 11d 13h 26m 40s
              runbook_url: docs/operate/alerts.md#highwatercertificateends
          - exp_labels: {severity: warning, job: ids, instance: b}
            exp_annotations:
              summary: A certificate on b or its CA has expired
              runbook_url: docs/operate/alerts.md#highwatercertificateends
      - eval_time: 1h
        alertname: HighwaterVersionSkew
        exp_alerts:
          - exp_labels: {severity: warning, job: ids}
            exp_annotations:
              summary: ids has been running 2 different versions for over an hour
              runbook_url: docs/operate/alerts.md#highwaterversionskew

  # The cases of HighwaterQuorumAtRisk and HighwaterNoLeader, harmless ones first. An instance is
  # named after its node id.
  - name: a single node does not page
    interval: 30s
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '0x40'}
    promql_expr_test:
      - {expr: &ever_paged 'last_over_time(ALERTS{severity="critical", alertstate="firing"}[1h])', eval_time: 20m, exp_samples: []}

  - name: a single voter with a learner does not page
    interval: 30s
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '0x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="2", role="learner"}', values: '1x40'}
    promql_expr_test:
      - {expr: *ever_paged, eval_time: 20m, exp_samples: []}

  - name: a learner that is down does not page
    interval: 30s
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '3x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="2", role="follower"}', values: '1x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="3", role="follower"}', values: '1x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="4", role="learner"}', values: '0x40'}
    promql_expr_test:
      - {expr: *ever_paged, eval_time: 20m, exp_samples: []}

  - name: a rolling restart does not page, although each voter catches up until the next one stops
    interval: 30s
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x15 stale _x1 0x22'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x15 stale _x1 1x22'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '3x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '1x9 0x5 stale _x1 1x22'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="2", role="follower"}', values: '1x9 0x1 1x3 stale'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="3", role="follower"}', values: '1x12 0x1 1 stale'}
      - {series: 'highwater_leads{job="ids", instance="2"}', values: '0x15 1x24'}
      - {series: 'highwater_ready{job="ids", instance="2"}', values: '1x40'}
      - {series: 'highwater_term{job="ids", instance="2"}', values: '1x15 2x24'}
      - {series: 'highwater_voters{job="ids", instance="2"}', values: '3x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="2"}', values: '1x9 0x8 1x21'}
      - {series: 'highwater_peer_answers{job="ids", instance="2", peer="1", role="follower"}', values: '_x16 0x1 1x22'}
      - {series: 'highwater_peer_answers{job="ids", instance="2", peer="3", role="follower"}', values: '_x16 1x24'}
    promql_expr_test:
      - {expr: *ever_paged, eval_time: 20m, exp_samples: []}

  - name: a restart between two scrapes does not page while the voter catches up
    interval: 30s
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '3x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '1x9 0x7 1x22'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="2", role="follower"}', values: '1x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="3", role="follower"}', values: '1x40'}
      - {series: 'process_start_time_seconds{job="ids", instance="2"}', values: '0x9 300x30'}
    promql_expr_test:
      - {expr: *ever_paged, eval_time: 20m, exp_samples: []}

  - name: an election does not page
    interval: 30s
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x9 0 1x29'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x9 0 1x29'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x9 2x30'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '3x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '1x9 NaN 0 1x28'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="2", role="follower"}', values: '1x9 stale 1x29'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="3", role="follower"}', values: '1x9 stale 1x29'}
    promql_expr_test:
      - {expr: *ever_paged, eval_time: 20m, exp_samples: []}

  - name: a partitioned follower of 5 voters does not page
    interval: 30s
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '5x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="2", role="follower"}', values: '0x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="3", role="follower"}', values: '1x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="4", role="follower"}', values: '1x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="5", role="follower"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="2"}', values: '0x40'}
      - {series: 'highwater_ready{job="ids", instance="2"}', values: '0x40'}
      - {series: 'highwater_term{job="ids", instance="2"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="2"}', values: '5x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="2"}', values: '0x40'}
      - {series: 'highwater_health{job="ids", instance="2", verdict="unavailable"}', values: '1x40'}
    promql_expr_test:
      - {expr: *ever_paged, eval_time: 20m, exp_samples: []}

  - name: a partitioned former leader of 5 voters does not page
    interval: 30s
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '0x40'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '5x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '0x40'}
      - {series: 'highwater_health{job="ids", instance="1", verdict="unavailable"}', values: '1x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="2", role="follower"}', values: '0x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="3", role="follower"}', values: '0x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="4", role="follower"}', values: '0x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="5", role="follower"}', values: '0x40'}
      - {series: 'highwater_build_info{job="ids", instance="2"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="2"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="2"}', values: '1x40'}
      - {series: 'highwater_term{job="ids", instance="2"}', values: '2x40'}
      - {series: 'highwater_voters{job="ids", instance="2"}', values: '5x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="2"}', values: '1x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="2", peer="1", role="follower"}', values: '0x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="2", peer="3", role="follower"}', values: '1x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="2", peer="4", role="follower"}', values: '1x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="2", peer="5", role="follower"}', values: '1x40'}
    promql_expr_test:
      - {expr: *ever_paged, eval_time: 20m, exp_samples: []}

  - name: a leader that cannot be scraped does not page
    interval: 30s
    input_series:
      - {series: 'up{job="ids", instance="1"}', values: '0x40'}
      - {series: 'highwater_build_info{job="ids", instance="2"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="2"}', values: '0x40'}
      - {series: 'highwater_ready{job="ids", instance="2"}', values: '1x40'}
      - {series: 'highwater_term{job="ids", instance="2"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="2"}', values: '3x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="2"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="3"}', values: '1x40'}
    promql_expr_test:
      - {expr: *ever_paged, eval_time: 20m, exp_samples: []}

  - name: a restore that waits for its hosts does not page
    interval: 30s
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '0x40'}
      - {series: 'highwater_health{job="ids", instance="1", verdict="unavailable"}', values: '1x40'}
    promql_expr_test:
      - {expr: *ever_paged, eval_time: 20m, exp_samples: []}

  - name: followers that cannot connect to each other page after 1 minute, and a restart does not end that
    interval: 30s
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '3x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '1x9 0x19 1x10'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="2", role="follower"}', values: '1x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="3", role="follower"}', values: '1x40'}
      - {series: 'process_start_time_seconds{job="ids", instance="2"}', values: '0x23 720x16'}
    promql_expr_test:
      - {expr: &paging 'count by (alertname) (ALERTS{severity="critical", alertstate="firing"})', eval_time: 5m30s, exp_samples: []}
      - {expr: *paging, eval_time: 6m, exp_samples: [&at_risk {labels: '{alertname="HighwaterQuorumAtRisk"}', value: 1}]}
      - {expr: *paging, eval_time: 14m30s, exp_samples: [*at_risk]}
      - {expr: *paging, eval_time: 15m, exp_samples: []}

  - name: a restarted voter that does not catch up pages after 6 minutes
    interval: 30s
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '3x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '1x9 0x30'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="2", role="follower"}', values: '1x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="3", role="follower"}', values: '1x40'}
      - {series: 'process_start_time_seconds{job="ids", instance="2"}', values: '0x9 300x30'}
    promql_expr_test:
      - {expr: *paging, eval_time: 10m, exp_samples: []}
      - {expr: *paging, eval_time: 11m, exp_samples: [*at_risk]}

  - name: followers that cannot connect to each other page while another of 5 voters is down
    interval: 30s
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '5x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '1x9 0x30'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="2", role="follower"}', values: '0x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="3", role="follower"}', values: '1x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="4", role="follower"}', values: '1x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="5", role="follower"}', values: '1x40'}
    promql_expr_test:
      - {expr: *paging, eval_time: 5m30s, exp_samples: []}
      - {expr: *paging, eval_time: 6m, exp_samples: [*at_risk]}

  - name: a voter that was down keeps paging until it has caught up
    interval: 30s
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '3x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '1x3 0x25 1x10'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="2", role="follower"}', values: '1x3 0x15 1x20'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="3", role="follower"}', values: '1x40'}
    promql_expr_test:
      - {expr: *paging, eval_time: 3m, exp_samples: [*at_risk]}
      - {expr: *paging, eval_time: 14m30s, exp_samples: [*at_risk]}
      - {expr: *paging, eval_time: 15m, exp_samples: []}

  - name: a partitioned follower of 3 voters pages after 1 minute
    interval: 30s
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '3x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '1x9 0x19 1x10'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="2", role="follower"}', values: '1x9 0x19 1x10'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="3", role="follower"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="2"}', values: '0x40'}
      - {series: 'highwater_ready{job="ids", instance="2"}', values: '1x9 0x19 1x10'}
      - {series: 'highwater_term{job="ids", instance="2"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="2"}', values: '3x40'}
      - {series: 'highwater_health{job="ids", instance="2", verdict="unavailable"}', values: '0x9 1x19 0x10'}
    promql_expr_test:
      - {expr: *paging, eval_time: 5m30s, exp_samples: []}
      - {expr: *paging, eval_time: 6m, exp_samples: [*at_risk]}
      - {expr: *paging, eval_time: 15m, exp_samples: []}

  - name: 2 voters page after 1 minute
    interval: 30s
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '2x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '0x40'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="2", role="follower"}', values: '1x40'}
    promql_expr_test:
      - {expr: *paging, eval_time: 30s, exp_samples: []}
      - {expr: *paging, eval_time: 1m, exp_samples: [*at_risk]}

  - name: a leader without a quorum raises both alerts
    interval: 30s
    input_series:
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x9 0x30'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x40'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '3x40'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '1x9 0x30'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="2", role="follower"}', values: '1x9 0x30'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="3", role="follower"}', values: '1x9 0x30'}
    promql_expr_test:
      - {expr: *paging, eval_time: 6m, exp_samples: [&no_leader {labels: '{alertname="HighwaterNoLeader"}', value: 1}, *at_risk]}

  - name: the loss of all nodes of a healthy cluster raises only NoLeader
    interval: 30s
    input_series:
      - {series: 'up{job="ids", instance="1"}', values: '1x9 0x30'}
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x9 stale'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x9 stale'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x9 stale'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x9 stale'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '3x9 stale'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '1x9 stale'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="2", role="follower"}', values: '1x9 stale'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="3", role="follower"}', values: '1x9 stale'}
    promql_expr_test:
      - {expr: *paging, eval_time: 5m30s, exp_samples: [*no_leader]}
      - {expr: *paging, eval_time: 20m, exp_samples: [*no_leader]}

  - name: QuorumAtRisk outlasts the nodes, until a leader reports a spare voter
    interval: 30s
    input_series:
      - {series: 'up{job="ids", instance="1"}', values: '1x13 0x13 1x12'}
      - {series: 'highwater_build_info{job="ids", instance="1"}', values: '1x13 stale _x13 1x12'}
      - {series: 'highwater_leads{job="ids", instance="1"}', values: '1x13 stale _x13 1x12'}
      - {series: 'highwater_ready{job="ids", instance="1"}', values: '1x13 stale _x13 1x12'}
      - {series: 'highwater_term{job="ids", instance="1"}', values: '1x13 stale _x13 1x12'}
      - {series: 'highwater_voters{job="ids", instance="1"}', values: '3x13 stale _x13 3x12'}
      - {series: 'highwater_tolerates_loss_of{job="ids", instance="1"}', values: '0x13 stale _x13 0x9 1x2'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="2", role="follower"}', values: '1x13 stale _x13 1x12'}
      - {series: 'highwater_peer_answers{job="ids", instance="1", peer="3", role="follower"}', values: '1x13 stale _x13 1x12'}
    promql_expr_test:
      - {expr: *paging, eval_time: 6m, exp_samples: [*at_risk]}
      - {expr: *paging, eval_time: 13m, exp_samples: [*no_leader, *at_risk]}
      - {expr: *paging, eval_time: 15m, exp_samples: [*at_risk]}
      - {expr: *paging, eval_time: 19m, exp_samples: []}
