# Prometheus alerts for workers that run with `--metrics-port` or a `Monitor`. Add this file to `rule_files`. The workers
# export the same verdict as `politics status --check`, and these rules only decide how long a problem may last.
# If one Prometheus scrapes several environments with the same group names, add your own label to each `by (...)`, or
# their stores will count as a split brain.
# Test with: promtool test rules tests/alerts.yaml
groups:
  - name: politics
    rules:
      - alert: PoliticsNoWorker
        # Dead processes export no metrics, so compare with the groups seen in the last day.
        expr: count by (group) (max_over_time(politics_is_leader[1d])) unless count by (group) (politics_is_leader)
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.group }}: no worker can be scraped. All may be down. Run `politics status --check`."
      - alert: PoliticsStoreUnreachable
        expr: count by (group) (politics_problem{reason="store"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.group }}: {{ $value }} of its workers cannot reach the store. Run `politics doctor`."
      - alert: PoliticsNoLeader
        expr: max by (group) (politics_problem{reason=~"leaderless|late|unreadable"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.group }}: the workers are up, but none runs the job. Run `politics status`."
      - alert: PoliticsTwoLeaders
        # A restarted store may have a new identity, which workers notice up to 40 s apart.
        expr: count by (group) (count by (group, store) (politics_store_info)) > 1
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.group }}: the workers use {{ $value }} stores (split brain). Run `politics doctor` on each host."
      - alert: PoliticsWorkFails
        # The window bridges the restarts of a worker that exits after each failure.
        expr: max by (group) (max_over_time(politics_problem{reason="failing"}[5m]))
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.group }}: the job keeps failing. Run `politics status` for the error."
      - alert: PoliticsWorkHangs
        expr: max by (group) (politics_problem{reason=~"overdue|hanging"})
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.group }}: the job is overdue and may be hung. The log shows where it is blocked."
      - alert: PoliticsWorkerStuck
        expr: max by (group, instance) (politics_problem{reason="stuck"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.group }}: {{ $labels.instance }} is blocked by a job that lost its lease. Restart it."
      - alert: PoliticsNothingDone
        # For a daily schedule. For interval workers, replace 26 hours with two or three times `iteration_length`.
        # The window remembers a success that the store has lost.
        expr: time() - (max by (group) (max_over_time(politics_last_success_timestamp_seconds[7d])) > 0) > 26 * 3600
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.group }}: no successful run for {{ $value | humanizeDuration }}."
      - alert: PoliticsNeverDone
        # The alert above misses a job that has never succeeded.
        expr: >-
          max by (group) (max_over_time(politics_consecutive_failures[5m])) > 0
          unless max by (group) (max_over_time(politics_last_success_timestamp_seconds[7d])) > 0
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.group }}: the job has failed, and no success is recorded. Run `politics status`."
