# promtool test rules alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 15s

tests:
  - name: a node that does not answer is told of, one that does is not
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
              summary: "node2:7402 has not answered for a minute"
              description: "Three nodes bear the loss of one. After five minutes its replicas are
                made again elsewhere, if there is a node for them."
      - eval_time: 5m
        alertname: AlluviumMajorityAtRisk
        exp_alerts:
          - exp_labels: { severity: critical }
            exp_annotations:
              summary: "1 nodes are away: one more, and appends may be refused"
              description: "Bring a node back, or add one, before any other is stopped."

  - name: five nodes bear the loss of one without more ado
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

  - name: damage and failing seals are told of at once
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
              summary: "2 partitions of node1:7402 failed their checks"
              description: "They are not served there: SELECT * FROM system.partitions names them."
      - eval_time: 3m
        alertname: AlluviumSealsFailing
        exp_alerts:
          - exp_labels: { severity: warning, instance: "node1:7402" }
            exp_annotations:
              summary: "node1:7402 cannot write segments"
              description: "Most often its disk is nearly full: appends are refused until there is
                room."

  - name: partitions without an owner, and certificates that end soon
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
              summary: "node1:7402 knows no owner of 3 partitions that it holds"
              description: "They take no events. Bring back the nodes that are away: SELECT * FROM
                system.nodes names them."
      - eval_time: 8m
        alertname: AlluviumCertificateEnds
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, file: node.crt }
            exp_annotations:
              summary: "node.crt of a ends in less than 30 days"
              description: "Renew it by alluvium cert node NAME --force, and put it in place: the node
                takes it up by itself. With an ended one it is reached by nobody."

  - name: one failing append in ten is told of, one in a hundred is not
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
              description: "The node's log says why."

  - name: slow appends and slow syncs are told of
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
              summary: "One append in a hundred takes a more than a second"
              description: "Look at the time of one sync: alluvium_log_sync_seconds over
                alluvium_log_syncs."
      - eval_time: 12m
        alertname: AlluviumSyncsSlow
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "A sync of a's disk takes 200ms"
              description: "Appends wait for it: this disk is too slow, or shared with too much."

  - name: a view that stays parked is told of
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
              summary: "A view folds no more events on a"
              description: "system.views says which, and why. Retention keeps what it has not
                folded."
