# A copy of deploy/monitoring/alerts.yaml. deploy/test/kubernetes.sh checks that they match.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: alluvium
spec:
  groups:
    - name: alluvium
      rules:
        - alert: AlluviumNodeDown
          expr: up{job="alluvium"} == 0
          for: 1m
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.instance }} has been unreachable for one minute"
            description: "Three nodes tolerate the loss of one. After five minutes its replicas are
              rebuilt on other nodes, if any are available."
        - alert: AlluviumMajorityAtRisk
          expr: count(up{job="alluvium"} == 0) >= (count(up{job="alluvium"}) - 1) / 2
          for: 30s
          labels: { severity: critical }
          annotations:
            summary: "{{ $value }} nodes are down; appends may be rejected if one more fails"
            description: "Restore or add a node before you stop any other."
        - alert: AlluviumPartitionsDamaged
          expr: alluvium_partitions_damaged > 0
          labels: { severity: critical }
          annotations:
            summary: "{{ $value }} partitions of {{ $labels.instance }} failed integrity checks"
            description: "Other replicas repair them. SELECT * FROM system.partitions lists them."
        - alert: AlluviumSegmentsRepaired
          expr: increase(alluvium_segments_repaired_total[1h]) > 0
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.instance }} has rewritten damaged segments from other replicas"
            description: "No data was lost, but the disk has corrupted some. Check or replace it."
        - alert: AlluviumPartitionsWithoutOwner
          expr: alluvium_partitions_without_owner > 0
          for: 1m
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.instance }} holds {{ $value }} partitions with no known owner"
            description: "They accept no appends. Restore the nodes that are down; SELECT * FROM
              system.nodes lists them."
        - alert: AlluviumCertificateEnds
          expr: alluvium_certificate_left_seconds < 30 * 86400
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.file }} on {{ $labels.instance }} expires in less than 30 days"
            description: "Renew it with alluvium cert node NAME --force and replace the files; the
              node reloads them. A node with an expired certificate is unreachable."
        - alert: AlluviumSealsFailing
          expr: increase(alluvium_seals_failed_total[10m]) > 0
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.instance }} cannot write segments"
            description: "The usual cause is a nearly full disk. Appends are rejected until space is
              freed."
        - alert: AlluviumAppendsFailing
          expr: >-
            sum by (instance) (rate(alluvium_appends_total{outcome="error"}[5m]))
            / sum by (instance) (rate(alluvium_appends_total[5m])) > 0.05
          for: 2m
          labels: { severity: critical }
          annotations:
            summary: "{{ $value | humanizePercentage }} of appends to {{ $labels.instance }} fail"
            description: "See the node's log for the cause."
        - alert: AlluviumAppendsSlow
          expr: >-
            histogram_quantile(0.99,
            sum by (instance, le) (rate(alluvium_append_latency_seconds_bucket[5m]))) > 1
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "p99 append latency on {{ $labels.instance }} exceeds one second"
            description: "Check the mean log sync time: alluvium_log_sync_seconds divided by
              alluvium_log_syncs."
        - alert: AlluviumSyncsSlow
          expr: >-
            increase(alluvium_log_sync_seconds[5m]) / (increase(alluvium_log_syncs[5m]) > 0) > 0.1
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "A log sync on {{ $labels.instance }} takes {{ $value | humanizeDuration }}"
            description: "Every append waits for a sync. The disk is too slow or is shared with other
              heavy workloads."
        - alert: AlluviumSourceOrSinkFailing
          expr: alluvium_link_lag_seconds{state="failing"}
          for: 2m
          labels: { severity: warning }
          annotations:
            summary: "The {{ $labels.kind }} {{ $labels.name }} is failing"
            description: "system.sources and system.sinks show the error. PostgreSQL keeps its log for
              a source that fails."
        - alert: AlluviumSourceOrSinkBehind
          expr: alluvium_link_lag_seconds{state="running"} > 300
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "The {{ $labels.kind }} {{ $labels.name }} is more than five minutes behind"
            description: "Changes arrive faster than they are copied."
        - alert: AlluviumSourceRetainsWal
          expr: alluvium_source_retained_wal_bytes > 5e9
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "PostgreSQL keeps over 5 GB of log for the source {{ $labels.name }}"
            description: "Resume, repair or drop the source. max_retained_wal limits that log."
        - alert: AlluviumTieredFilesLost
          expr: alluvium_tier_lost_files > 0
          for: 2m
          labels: { severity: critical }
          annotations:
            summary: "Tiered storage has lost files that {{ $labels.instance }} needs"
            description: "No replica has uploaded them again. The node's log names each file and what
              to do."
        - alert: AlluviumTieringFailing
          expr: alluvium_tier_failing > 0
          for: 10m
          labels: { severity: warning }
          annotations:
            summary: "Segments do not reach tiered storage from {{ $labels.instance }}"
            description: "The node's log has the cause. The segments stay on disk meanwhile."
        - alert: AlluviumDataflowLagging
          expr: alluvium_dataflow_lag_seconds > 60
          for: 2m
          labels: { severity: warning }
          annotations:
            summary: "A table or dataflow is more than a minute behind on {{ $labels.instance }}"
            description: "system.views shows which. Reads of it on that node wait or fail."
        - alert: AlluviumViewParked
          expr: alluvium_views_parked > 0
          for: 2m
          labels: { severity: warning }
          annotations:
            summary: "View maintenance has stopped (parked) on {{ $labels.instance }}"
            description: "system.views shows the view and the cause. Retention keeps the events that
              the view has not processed."
