# Prometheus alerting rules for Highwater. Critical alerts should page; warnings can wait for
# working hours. docs/operate/alerts.md has a runbook for each alert. Set the external label
# runbook_base to the URL of your copy of the docs directory, so that runbook_url is a link.
#
# Use one job per cluster, and scrape /metrics on every node directly.
#
# A dead node exports nothing, which would resolve its alerts. A critical alert therefore also
# matches its own ALERTS series, and keeps firing until a node reports that the problem is gone.
groups:
  - name: highwater
    rules:
      # The jobs that are Highwater clusters. A job stays listed while it has targets, even if all
      # of them are down.
      - record: job:highwater:known
        expr: |
          group by (job) (highwater_build_info)
          or (group by (job) (up) and on (job) last_over_time(job:highwater:known[1d]))
      # The clusters that can grant. A follower is ready even if its leader has no quorum, so one is
      # not enough. A majority is, which covers a leader that cannot be scraped.
      - record: job:highwater:serving
        expr: |
          group by (job) (highwater_leads == 1 and highwater_ready == 1)
          or group by (job) (count by (job) (highwater_ready == 1) > max by (job) (highwater_voters) / 2)
      - alert: HighwaterNoLeader
        expr: group by (job) (last_over_time(job:highwater:known[1d])) unless on (job) job:highwater:serving
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} cannot grant ids: no leader has a quorum"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwaternoleader'
      - alert: HighwaterHalted
        expr: |
          highwater_halted == 1
          or (
            max without (alertname, alertstate, severity) (ALERTS{alertname="HighwaterHalted", alertstate="firing"})
            and on (job, instance) up
            unless on (job, instance) highwater_halted == 0
          )
        labels: {severity: critical}
        annotations:
          summary: "Highwater node {{ $labels.instance }} has halted because of a history conflict: ids may have been granted twice"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwaterhalted'
      - alert: HighwaterNodeDown
        expr: up == 0 and on (job) job:highwater:known
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Highwater node {{ $labels.instance }} is unreachable"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwaternodedown'
      - alert: HighwaterMetricsAbsent
        expr: absent_over_time(job:highwater:known[5m])
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Prometheus has no metrics from any Highwater node"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwatermetricsabsent'
      # The number of voters that may fail, according to the leader. A partitioned leader keeps its
      # role, so the highest term takes precedence. A single voter never has a spare, and is omitted.
      - record: job:highwater_tolerates_loss_of:leader
        expr: |
          max by (job) (
            highwater_tolerates_loss_of >= 0
            and on (job, instance) topk by (job) (1, highwater_term and highwater_leads == 1)
            and on (job, instance) highwater_voters > 1
          )
      - alert: HighwaterQuorumAtRisk
        # The leader's number is also 0 while a voter catches up, so the first condition pauses for 5
        # minutes after a node restarts or reconnects. The second condition does not pause: it counts
        # the followers that respond.
        expr: |
          (
            job:highwater_tolerates_loss_of:leader == 0
            unless on (job) changes(process_start_time_seconds[5m]) > 0
            unless on (job) changes(highwater_peer_answers{role="follower"}[5m]) > 0
          )
          or sum by (job) (highwater_peer_answers{role="follower"}) <= floor(max by (job) (highwater_voters) / 2)
          or (
            max by (job) (ALERTS{alertname="HighwaterQuorumAtRisk", alertstate="firing"})
            and on (job) last_over_time(job:highwater:known[1d])
            unless on (job) (highwater_leads == 1 unless on (job) job:highwater_tolerates_loss_of:leader == 0)
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }} will lose its quorum if one more voter fails"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwaterquorumatrisk'
      - alert: HighwaterLeaderFlapping
        expr: max by (job) (increase(highwater_leaderships_total[15m])) > 5
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} changed leader {{ $value | printf "%.0f" }} times in 15 minutes'
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwaterleaderflapping'
      - alert: HighwaterFollowerLagging
        expr: highwater_peer_lag_entries > 5000
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: 'Node {{ $labels.peer }} of {{ $labels.job }} is {{ $value | printf "%.0f" }} log entries behind the leader'
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwaterfollowerlagging'
      - alert: HighwaterDiskSlow
        expr: |
          histogram_quantile(0.99, sum by (job, instance, le) (rate(highwater_disk_sync_duration_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "p99 fsync latency on {{ $labels.instance }} is {{ $value | humanizeDuration }}"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwaterdiskslow'
      - alert: HighwaterDiskStuck
        expr: |
          highwater_disk_stuck == 1
          or (
            max without (alertname, alertstate, severity) (ALERTS{alertname="HighwaterDiskStuck", alertstate="firing"})
            and on (job, instance) up
            unless on (job, instance) highwater_disk_stuck == 0
          )
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Disk writes on {{ $labels.instance }} have stalled"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwaterdiskstuck'
      - alert: HighwaterDiskNearlyFull
        # A node without a free-space threshold is compared with the default, 64 MiB.
        expr: highwater_disk_free_bytes < 10 * (highwater_disk_floor_bytes > 0 or highwater_disk_floor_bytes + 64 * 2^20)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space left"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwaterdisknearlyfull'
      - alert: HighwaterHostProblem
        expr: highwater_host_warning == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} reports a problem of its host: {{ $labels.source }}"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwaterhostproblem'
      # A sequence that follows the clock has an exact end date, and can be 80% used years before it.
      - record: job_sequence:highwater_sequence_used_ratio:max
        expr: max by (job, sequence) (highwater_sequence_used_ratio unless highwater_sequence_ahead_seconds < 2)
      # The plans of auto-increment.sh that have a spare band. A plan has about 2 values per shard, so
      # one band is a large part of it. Its size tells it from a counter with such a name.
      - record: job_sequence:highwater_sequence_remaining:plans
        expr: |
          min by (job, sequence) (
            highwater_sequence_remaining{sequence=~".+[.]bands"} < 10000 * (1 - highwater_sequence_used_ratio)
          )
      # The time left of a time-based sequence, which is exact.
      - record: job_sequence:highwater_sequence_exhausted_in_seconds:exact
        expr: min by (job, sequence) (highwater_sequence_exhausted_in_seconds and highwater_sequence_ahead_seconds)
      # The ids that a sequence has left. A node that is not ready may have missed a widening, so it
      # counts only if no node is ready.
      - record: job_sequence:highwater_sequence_remaining:min
        expr: |
          min by (job, sequence) (highwater_sequence_remaining unless on (job, instance) highwater_ready == 0)
          or min by (job, sequence) (highwater_sequence_remaining)
      # A counter's demand: the rate behind a node's estimate, which omits first grants and advances.
      # An estimate of 0 would give an infinite rate.
      #
      # Every node measures the whole cluster's demand. A follower that returns from a partition reports
      # all the grants that it missed as recent ones, so this is the median, and idle nodes count too.
      - record: job_sequence:highwater_sequence_ids_per_second:demand
        expr: |
          quantile by (job, sequence) (
            0.5,
            (highwater_sequence_remaining / (highwater_sequence_exhausted_in_seconds > 0) or highwater_sequence_ids_per_second == 0)
            unless highwater_sequence_ahead_seconds
            unless on (job, instance) highwater_ready == 0
          )
          unless job_sequence:highwater_sequence_remaining:plans
      # Each step is a mean too, because one reading in 5 minutes could halve or double a short job.
      - record: job_sequence:highwater_sequence_ids_per_second:demand1d
        expr: sum_over_time(avg_over_time(job_sequence:highwater_sequence_ids_per_second:demand[5m])[1d:5m]) / 288
      # The mean that keeps a page firing. A restart or an outage is no sign of less demand, so it skips
      # the minutes without a measurement. A node's rate covers an outage for 10 more minutes.
      - record: job_sequence:highwater_sequence_ids_per_second:measured2h
        expr: |
          avg_over_time((
            job_sequence:highwater_sequence_ids_per_second:demand
            unless on (job) last_over_time(ALERTS{alertname="HighwaterNoLeader", alertstate="firing"}[10m])
          )[2h:1m])
      # The next two alerts compare a counter's mean demand with the ids that it has left now. The mean
      # is a sum divided by the number of steps, because avg_over_time would skip the steps without a
      # demand. Reading the last value within 7 minutes bridges a restart.
      - alert: HighwaterSequenceNearEnd
        expr: |
          (
            job_sequence:highwater_sequence_used_ratio:max >= 0.8
            or (
              max by (job, sequence) (ALERTS{alertname="HighwaterSequenceNearEnd", alertstate="firing"})
              and last_over_time(job_sequence:highwater_sequence_used_ratio:max[7m]) >= 0.8
            )
            or last_over_time(job_sequence:highwater_sequence_exhausted_in_seconds:exact[7m]) < 30 * 86400
            or last_over_time(job_sequence:highwater_sequence_remaining:min[7m])
              < 30 * 86400 * job_sequence:highwater_sequence_ids_per_second:demand1d
          ) unless job_sequence:highwater_sequence_remaining:plans
          or (
            max by (job, sequence) (ALERTS{alertname="HighwaterSequenceNearEnd", alertstate="firing"})
            and (
              last_over_time(job_sequence:highwater_sequence_exhausted_in_seconds:exact[1d]) < 30 * 86400
              or last_over_time(job_sequence:highwater_sequence_remaining:min[1d])
                < 30 * 86400 * job_sequence:highwater_sequence_ids_per_second:demand1d
            )
            and on (job) last_over_time(job:highwater:known[1d])
            unless on (job) job:highwater:serving
          )
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Sequence {{ $labels.sequence }} is at least 80% used or will be exhausted within 30 days"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwatersequencenearend'
      - alert: HighwaterSequenceEnds
        expr: |
          (
            job_sequence:highwater_sequence_used_ratio:max >= 0.95
            or last_over_time(job_sequence:highwater_sequence_exhausted_in_seconds:exact[7m]) < 86400
            or last_over_time(job_sequence:highwater_sequence_remaining:min[7m])
              < 86400 * sum_over_time(job_sequence:highwater_sequence_ids_per_second:demand[2h:1m]) / 120
            or (
              max by (job, sequence) (ALERTS{alertname="HighwaterSequenceEnds", alertstate="firing"})
              and last_over_time(job_sequence:highwater_sequence_remaining:min[7m])
                < 86400 * last_over_time(job_sequence:highwater_sequence_ids_per_second:measured2h[1d])
            )
          ) unless job_sequence:highwater_sequence_remaining:plans
          or (
            max by (job, sequence) (ALERTS{alertname="HighwaterSequenceEnds", alertstate="firing"})
            and on (job) last_over_time(job:highwater:known[1d])
            unless on (job) job:highwater:serving
          )
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Sequence {{ $labels.sequence }} is at least 95% used or will be exhausted within 1 day"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwatersequenceends'
      - alert: HighwaterSequenceBurning
        expr: |
          max by (job, sequence) (highwater_sequence_ids_per_second)
            > 10 * max by (job, sequence) (avg_over_time(highwater_sequence_ids_per_second[1d])) > 100
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Sequence {{ $labels.sequence }} is consuming ids at more than 10 times its daily average"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwatersequenceburning'
      - alert: HighwaterSequenceAhead
        # A node without a clock offset does not know the cluster time, and compares with its own clock.
        expr: max by (job, sequence) (highwater_sequence_ahead_seconds and on (job, instance) highwater_clock_offset_seconds) >= 2
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Time-based sequence {{ $labels.sequence }} is {{ $value | humanizeDuration }} ahead of the clock"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwatersequenceahead'
      - alert: HighwaterClockSkew
        expr: abs(highwater_clock_offset_seconds) > 0.5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The clock of {{ $labels.instance }} differs from the cluster time by {{ $value | humanizeDuration }}"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwaterclockskew'
      - alert: HighwaterRequestsFail
        expr: |
          sum by (job) (rate(highwater_refusals_total{code=~"no_leader|overloaded|disk_full|disk_stuck|timed_out|leader_lost"}[5m]))
            > 0.01 * sum by (job) (rate(highwater_grants_total[5m])) + 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.job }} is failing {{ $value | printf "%.1f" }} requests per second'
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwaterrequestsfail'
      - alert: HighwaterStateDiffers
        expr: max by (job) (increase(highwater_state_differences_total[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "Replica divergence in {{ $labels.job }}: one node's state differs from the others' after applying the same log"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwaterstatediffers'
      - alert: HighwaterVersionSkew
        expr: count by (job) (count by (job, version) (highwater_build_info)) > 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has been running {{ $value }} different versions for over an hour"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwaterversionskew'
      - alert: HighwaterCertificateEnds
        expr: >-
          highwater_certificate_expiry_timestamp_seconds - time() < 14 * 86400
          or highwater_certificate_authority_expiry_timestamp_seconds - time() < 30 * 86400
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: >-
            A certificate on {{ $labels.instance }} or its CA
            {{ if gt $value 0.0 }}expires in {{ $value | humanizeDuration }}{{ else }}has expired{{ end }}
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwatercertificateends'
      - alert: HighwaterTokenExpiring
        # Every node counts the same tokens, but can learn of a use later than the others.
        expr: max by (job) (highwater_tokens_expiring) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A token that is in use in {{ $labels.job }} expires soon or has expired"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwatertokenexpiring'
      - alert: HighwaterBackupOverdue
        # Fires 26 hours after the last backup: 2 hours here and 1 day in `for`, which also gives a
        # new cluster 1 day for its first backup. A restart resets a node's gauge to 0, so the rule
        # reads the gauge's history.
        expr: time() - max by (job) (max_over_time(highwater_last_backup_timestamp_seconds[1d])) > 2 * 3600
        for: 1d
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }} has not been backed up for more than a day"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwaterbackupoverdue'
      - alert: HighwaterRestorePending
        expr: max by (job) (highwater_restore_pending) == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The restore of {{ $labels.job }} has not been finished"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwaterrestorepending'
      # The marks that are lower on the leader than they were before. The offset allows for scrapes
      # that happen at different times. The next grant of a time-based sequence normally skips past its
      # old mark, so a lower mark matters only if it has risen and is still lower. With a scrape per
      # minute, a rise needs a range of 3 minutes to be visible in 2 evaluations.
      - record: job_sequence:highwater_sequence_high:lower
        expr: |
          max by (job, sequence) (
            highwater_sequence_high and on (job, instance) highwater_leads == 1
            unless (highwater_sequence_ahead_seconds and highwater_sequence_high == min_over_time(highwater_sequence_high[3m]))
          )
          < max by (job, sequence) (max_over_time(highwater_sequence_high[1d] offset 2m))
      # After a crash, a leader reports lower marks until it has applied its log.
      - record: job_sequence:highwater_sequence_high:fallen
        expr: job_sequence:highwater_sequence_high:lower and job_sequence:highwater_sequence_high:lower offset 45s
      - alert: HighwaterMarkFell
        # A busy sequence soon passes its old mark, so the alert lasts for another hour.
        expr: last_over_time(job_sequence:highwater_sequence_high:fallen[1h])
        labels: {severity: critical}
        annotations:
          summary: "The high-water mark of {{ $labels.sequence }} in {{ $labels.job }} fell, so ids can repeat"
          runbook_url: '{{ or $externalLabels.runbook_base "docs" }}/operate/alerts.md#highwatermarkfell'
