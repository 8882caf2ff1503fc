# Unit tests for deploy/alerts.yaml: promtool test rules tests/alerts.yaml
rule_files: [../deploy/alerts.yaml]
evaluation_interval: 1m
tests:
  - name: every worker dies after ten minutes
    interval: 1m
    input_series:
      - {series: 'politics_is_leader{group="mailer", instance="a"}', values: "1x10 stale"}
      - {series: 'politics_is_leader{group="mailer", instance="b"}', values: "0x10 stale"}
      - {series: 'politics_is_leader{group="report", instance="b"}', values: "1x60"}
    alert_rule_test:
      - {eval_time: 9m, alertname: PoliticsNoWorker}
      - eval_time: 20m
        alertname: PoliticsNoWorker
        exp_alerts:
          - exp_labels: {group: mailer, severity: critical}
            exp_annotations:
              summary: "mailer: no worker can be scraped. All may be down. Run `politics status --check`."
      - {eval_time: 20m, alertname: PoliticsTwoLeaders}

  - name: nobody leads the mailer; shop/bill waits for its next tick; two lead the report, and two take turns
    interval: 1m
    input_series:
      - {series: 'politics_leaderless_seconds{group="mailer", instance="a"}', values: "0+60x10"}
      - {series: 'politics_leaderless_seconds{group="mailer", instance="b"}', values: "0+60x10"}
      - {series: 'politics_leaderless_seconds{group="report", instance="a"}', values: "0+60x10"}
      - {series: 'politics_leaderless_seconds{group="report", instance="b"}', values: "0x10"}
      - {series: 'politics_leaderless_seconds{group="shop/bill", instance="b"}', values: "0+60x10"}
      - {series: 'politics_is_leader{group="report", instance="a"}', values: "1x10"}
      - {series: 'politics_is_leader{group="report", instance="b"}', values: "1x10"}
      - {series: 'politics_fence{group="report", instance="a"}', values: "1000x10"}
      - {series: 'politics_fence{group="report", instance="b"}', values: "30000x10"}
      - {series: 'politics_is_leader{group="takes turns", instance="a"}', values: "1x10"}
      - {series: 'politics_is_leader{group="takes turns", instance="b"}', values: "1x10"}
      - {series: 'politics_fence{group="takes turns", instance="a"}', values: "-33000+60000x10"}
      - {series: 'politics_fence{group="takes turns", instance="b"}', values: "-3000+60000x10"}
    alert_rule_test:
      - eval_time: 5m
        alertname: PoliticsNoLeader
        exp_alerts:
          - exp_labels: {group: mailer, severity: critical}
            exp_annotations: {summary: "mailer: the workers see no leader. Run `politics doctor`."}
      - eval_time: 5m
        alertname: PoliticsTwoLeaders
        exp_alerts:
          - exp_labels: {group: report, severity: critical}
            exp_annotations:
              summary: "report: two leaders on different stores (split brain). Run `politics doctor` on both hosts."

  - name: the mailer fails on both machines; the report fails now and then
    interval: 1m
    input_series:
      - {series: 'politics_slots_total{group="mailer", instance="a", result="failed"}', values: "0+1x2 2x30"}
      - {series: 'politics_slots_total{group="mailer", instance="b", result="failed"}', values: "0x3 0+1x30"}
      - {series: 'politics_slots_total{group="mailer", instance="a", result="done"}', values: "5x60"}
      - {series: 'politics_slots_total{group="report", instance="a", result="failed"}', values: "0+1x30"}
      - {series: 'politics_slots_total{group="report", instance="a", result="done"}', values: "0+1x30"}
    alert_rule_test:
      - {eval_time: 1m, alertname: PoliticsWorkFails}
      - eval_time: 10m
        alertname: PoliticsWorkFails
        exp_alerts:
          - exp_labels: {group: mailer, severity: critical}
            exp_annotations:
              summary: "mailer: the job keeps failing. See the leader's log."

  - name: the work of the mailer hangs; that of the report has taken a bit long once
    interval: 1m
    input_series:
      - {series: 'politics_slot_overdue{group="mailer", instance="a"}', values: "0 1x20"}
      - {series: 'politics_slot_overdue{group="mailer", instance="b"}', values: "0x20"}
      - {series: 'politics_slot_overdue{group="report", instance="a"}', values: "0 1x2 0x20"}
    alert_rule_test:
      - {eval_time: 4m, alertname: PoliticsWorkHangs}
      - eval_time: 10m
        alertname: PoliticsWorkHangs
        exp_alerts:
          - exp_labels: {group: mailer, severity: warning}
            exp_annotations:
              summary: "mailer: the job is overdue and may be hung. The log shows where it is blocked."

  - name: the mailer was last done at the beginning, and its process has died; the report has never been due
    interval: 1h
    input_series:
      - {series: 'politics_last_slot_done_timestamp_seconds{group="mailer", instance="a"}', values: "0 3600x9 stale"}
      - {series: 'politics_last_slot_done_timestamp_seconds{group="report", instance="a"}', values: "0x40"}
    alert_rule_test:
      - {eval_time: 26h, alertname: PoliticsNothingDone}
      - eval_time: 28h
        alertname: PoliticsNothingDone
        exp_alerts:
          - exp_labels: {group: mailer, severity: critical}
            exp_annotations: {summary: "mailer: no successful run for 1d 3h 0m 0s."}

  - name: the mailer has failed each night since it is new; the report has failed once, and ended well an hour ago
    interval: 1h
    input_series:
      - {series: 'politics_slots_total{group="mailer", instance="a", result="failed"}', values: "0 0 1x23 2x15"}
      - {series: 'politics_last_slot_done_timestamp_seconds{group="mailer", instance="a"}', values: "0x40"}
      - {series: 'politics_slots_total{group="report", instance="a", result="failed"}', values: "0 0 1x40"}
      - {series: 'politics_last_slot_done_timestamp_seconds{group="report", instance="a"}', values: "0 0 0 10800x40"}
    alert_rule_test:
      - {eval_time: 2h, alertname: PoliticsNeverDone}
      - eval_time: 4h
        alertname: PoliticsNeverDone
        exp_alerts:
          - exp_labels: {group: mailer, severity: critical}
            exp_annotations:
              summary: "mailer: the job has failed and has not succeeded in a week. See the log."
