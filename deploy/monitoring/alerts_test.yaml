# promtool test rules alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 15s

tests:
  - name: only an unreachable node raises an alert
    interval: 15s
    input_series:
      - { series: 'up{job="alluvium",instance="node1:7402"}', values: "1x40" }
      - { series: 'up{job="alluvium",instance="node2:7402"}', values: "1x8 0x32" }
      - { series: 'up{job="alluvium",instance="node3:7402"}', values: "1x40" }
    alert_rule_test:
      - eval_time: 2m30s
        alertname: AlluviumNodeDown
        exp_alerts: []
      - eval_time: 5m
        alertname: AlluviumNodeDown
        exp_alerts:
          - exp_labels: { severity: warning, job: alluvium, instance: "node2:7402" }
            exp_annotations:
              summary: "node2:7402 has been unreachable for one minute"
              description: "Three nodes tolerate the loss of one. After five minutes its replicas
                are rebuilt on other nodes, if any are available."
      - eval_time: 5m
        alertname: AlluviumMajorityAtRisk
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "1 nodes are down; appends may be rejected if one more fails"
              description: "Restore or add a node before you stop any other."

  - name: losing one of five nodes does not put the majority at risk
    interval: 15s
    input_series:
      - { series: 'up{job="alluvium",instance="node1:7402"}', values: "0x40" }
      - { series: 'up{job="alluvium",instance="node2:7402"}', values: "1x40" }
      - { series: 'up{job="alluvium",instance="node3:7402"}', values: "1x40" }
      - { series: 'up{job="alluvium",instance="node4:7402"}', values: "1x40" }
      - { series: 'up{job="alluvium",instance="node5:7402"}', values: "1x40" }
    alert_rule_test:
      - eval_time: 5m
        alertname: AlluviumMajorityAtRisk
        exp_alerts: []

  - name: damaged partitions and failing seals alert immediately
    interval: 15s
    input_series:
      - { series: 'alluvium_partitions_damaged{instance="node1:7402"}', values: "0x8 2x32" }
      - { series: 'alluvium_seals_failed_total{instance="node1:7402"}', values: "0x8 1x32" }
    alert_rule_test:
      - eval_time: 1m
        alertname: AlluviumPartitionsDamaged
        exp_alerts: []
      - eval_time: 3m
        alertname: AlluviumPartitionsDamaged
        exp_alerts:
          - exp_labels: { severity: critical, instance: "node1:7402" }
            exp_annotations:
              summary: "2 partitions of node1:7402 failed integrity checks"
              description: "Other replicas repair them. SELECT * FROM system.partitions lists
                them."
      - eval_time: 3m
        alertname: AlluviumSealsFailing
        exp_alerts:
          - exp_labels: { severity: warning, instance: "node1:7402" }
            exp_annotations:
              summary: "node1:7402 cannot write segments"
              description: "The usual cause is a nearly full disk. Appends are rejected until space
                is freed."

  - name: partitions without an owner, and expiring certificates raise alerts
    interval: 15s
    input_series:
      - { series: 'alluvium_partitions_without_owner{instance="node1:7402"}', values: "0x8 3x2 0x8 3x22" }
      - { series: 'alluvium_certificate_left_seconds{instance="a",file="ca.crt"}', values: "9000000x40" }
      - { series: 'alluvium_certificate_left_seconds{instance="a",file="node.crt"}', values: "2500000x40" }
    alert_rule_test:
      - eval_time: 3m
        alertname: AlluviumPartitionsWithoutOwner
        exp_alerts: []
      - eval_time: 8m
        alertname: AlluviumPartitionsWithoutOwner
        exp_alerts:
          - exp_labels: { severity: critical, instance: "node1:7402" }
            exp_annotations:
              summary: "node1:7402 holds 3 partitions with no known owner"
              description: "They accept no appends. Restore the nodes that are down; SELECT * FROM
                system.nodes lists them."
      - eval_time: 8m
        alertname: AlluviumCertificateEnds
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, file: node.crt }
            exp_annotations:
              summary: "node.crt on a expires in less than 30 days"
              description: "Renew it with alluvium cert node NAME --force and replace the files; the
                node reloads them. A node with an expired certificate is unreachable."

  - name: an append error rate of 10% alerts, and 1% does not
    interval: 15s
    input_series:
      - { series: 'alluvium_appends_total{instance="a",outcome="ok"}', values: "0+90x40" }
      - { series: 'alluvium_appends_total{instance="a",outcome="error"}', values: "0+10x40" }
      - { series: 'alluvium_appends_total{instance="b",outcome="ok"}', values: "0+990x40" }
      - { series: 'alluvium_appends_total{instance="b",outcome="error"}', values: "0+10x40" }
    alert_rule_test:
      - eval_time: 8m
        alertname: AlluviumAppendsFailing
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "10% of appends to a fail"
              description: "See the node's log for the cause."

  - name: slow appends and slow syncs raise alerts
    interval: 15s
    input_series:
      - { series: 'alluvium_append_latency_seconds_bucket{instance="a",le="1.0"}', values: "0+5x60" }
      - { series: 'alluvium_append_latency_seconds_bucket{instance="a",le="2.5"}', values: "0+9x60" }
      - { series: 'alluvium_append_latency_seconds_bucket{instance="a",le="+Inf"}', values: "0+9x60" }
      - { series: 'alluvium_log_syncs{instance="a"}', values: "0+10x60" }
      - { series: 'alluvium_log_sync_seconds{instance="a"}', values: "0+2x60" }
    alert_rule_test:
      - eval_time: 12m
        alertname: AlluviumAppendsSlow
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "p99 append latency on a exceeds one second"
              description: "Check the mean log sync time: alluvium_log_sync_seconds divided by
                alluvium_log_syncs."
      - eval_time: 12m
        alertname: AlluviumSyncsSlow
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "A log sync on a takes 200ms"
              description: "Every append waits for a sync. The disk is too slow or is shared with
                other heavy workloads."

  - name: a failing source raises an alert, and a paused one does not
    interval: 1m
    input_series:
      - { series: 'alluvium_link_lag_seconds{kind="source",name="a",state="failing"}', values: "0x4" }
      - { series: 'alluvium_link_lag_seconds{kind="source",name="b",state="paused"}', values: "0+60x4" }
    alert_rule_test:
      - eval_time: 4m
        alertname: AlluviumSourceOrSinkFailing
        exp_alerts:
          - exp_labels: { severity: warning, kind: source, name: a, state: failing }
            exp_annotations:
              summary: "The source a is failing"
              description: "system.sources and system.sinks show the error. PostgreSQL keeps its
                log for a source that fails."
  - name: a source that retains much log raises an alert
    interval: 1m
    input_series:
      - { series: 'alluvium_source_retained_wal_bytes{name="a"}', values: "6000000000+0x6" }
    alert_rule_test:
      - eval_time: 6m
        alertname: AlluviumSourceRetainsWal
        exp_alerts:
          - exp_labels: { severity: warning, name: a }
            exp_annotations:
              summary: "PostgreSQL keeps over 5 GB of log for the source a"
              description: "Resume, repair or drop the source. max_retained_wal limits that log."
  - name: a view that stays parked raises an alert
    interval: 1m
    input_series:
      - { series: 'alluvium_views_parked{instance="a"}', values: "0 1 1 1 1" }
      - { series: 'alluvium_views_parked{instance="b"}', values: "0 1 0 0 1" }
    alert_rule_test:
      - eval_time: 4m
        alertname: AlluviumViewParked
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "View maintenance has stopped (parked) on a"
              description: "system.views shows the view and the cause. Retention keeps the events
                that the view has not processed."

  - name: a table or dataflow that stays behind raises an alert
    interval: 1m
    input_series:
      - { series: 'alluvium_dataflow_lag_seconds{instance="a"}', values: "10 70 130 190 250" }
      - { series: 'alluvium_dataflow_lag_seconds{instance="b"}', values: "10 70 0 0 70" }
    alert_rule_test:
      - eval_time: 4m
        alertname: AlluviumDataflowLagging
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "A table or dataflow is more than a minute behind on a"
              description: "system.views shows which. Reads of it on that node wait or fail."

  - name: a sink that stays behind raises an alert
    interval: 1m
    input_series:
      - { series: 'alluvium_link_lag_seconds{kind="sink",name="a",state="running"}', values: "400x6" }
      - { series: 'alluvium_link_lag_seconds{kind="sink",name="b",state="running"}', values: "400x3 1x3" }
    alert_rule_test:
      - eval_time: 6m
        alertname: AlluviumSourceOrSinkBehind
        exp_alerts:
          - exp_labels: { severity: warning, kind: sink, name: a, state: running }
            exp_annotations:
              summary: "The sink a is more than five minutes behind"
              description: "Changes arrive faster than they are copied."

  - name: tiering that fails for ten minutes raises an alert, and a short outage does not
    interval: 1m
    input_series:
      - { series: 'alluvium_tier_failing{instance="a"}', values: "1x11" }
      - { series: 'alluvium_tier_failing{instance="b"}', values: "0x8 1x3" }
    alert_rule_test:
      - eval_time: 11m
        alertname: AlluviumTieringFailing
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "Segments do not reach tiered storage from a"
              description: "The node's log has the cause. The segments stay on disk meanwhile."

  - name: a lost tiered file raises an alert, unless it is uploaded again
    interval: 1m
    input_series:
      - { series: 'alluvium_tier_lost_files{instance="a"}', values: "1x3" }
      - { series: 'alluvium_tier_lost_files{instance="b"}', values: "0 0 1 0" }
    alert_rule_test:
      - eval_time: 3m
        alertname: AlluviumTieredFilesLost
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "Tiered storage has lost files that a needs"
              description: "No replica has uploaded them again. The node's log names each file and
                what to do."

  - name: a repair raises an alert for an hour
    interval: 1m
    input_series:
      - { series: 'alluvium_segments_repaired_total{instance="a"}', values: "0 0 1x70" }
    alert_rule_test:
      - eval_time: 5m
        alertname: AlluviumSegmentsRepaired
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "a has rewritten damaged segments from other replicas"
              description: "No data was lost, but the disk has corrupted some. Check or replace it."
      - eval_time: 70m
        alertname: AlluviumSegmentsRepaired
        exp_alerts: []
