# Made of deploy/monitoring/alerts.yaml; deploy/test/kubernetes.sh compares them.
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
            summary: "{{ $labels.instance }} has not answered for a minute"
            description: "Three nodes bear the loss of one. After five minutes its replicas are made
              again elsewhere, if there is a node for them."
        - alert: AlluviumMajorityAtRisk
          expr: count(up{job="alluvium"} == 0) >= (count(up{job="alluvium"}) - 1) / 2
          for: 30s
          labels: { severity: critical }
          annotations:
            summary: "{{ $value }} nodes are away: one more, and appends may be refused"
            description: "Bring a node back, or add one, before any other is stopped."
        - alert: AlluviumPartitionsDamaged
          expr: alluvium_partitions_damaged > 0
          labels: { severity: critical }
          annotations:
            summary: "{{ $value }} partitions of {{ $labels.instance }} failed their checks"
            description: "They are not served there: SELECT * FROM system.partitions names them."
        - alert: AlluviumPartitionsWithoutOwner
          expr: alluvium_partitions_without_owner > 0
          for: 1m
          labels: { severity: critical }
          annotations:
            summary: "{{ $labels.instance }} knows no owner of {{ $value }} partitions that it holds"
            description: "They take no events. Bring back the nodes that are away: SELECT * FROM
              system.nodes names them."
        - alert: AlluviumCertificateEnds
          expr: alluvium_certificate_left_seconds < 30 * 86400
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.file }} of {{ $labels.instance }} ends in less than 30 days"
            description: "Renew it by alluvium cert node NAME --force, and put it in place: the node
              takes it up by itself. With an ended one it is reached by nobody."
        - alert: AlluviumSealsFailing
          expr: increase(alluvium_seals_failed_total[10m]) > 0
          labels: { severity: warning }
          annotations:
            summary: "{{ $labels.instance }} cannot write segments"
            description: "Most often its disk is nearly full: appends are refused until there is room."
        - alert: AlluviumAppendsFailing
          expr: >-
            sum by (instance) (rate(alluvium_appends_total{outcome="error"}[5m]))
            / sum by (instance) (rate(alluvium_appends_total[5m])) > 0.05
          for: 2m
          labels: { severity: critical }
          annotations:
            summary: "{{ $value | humanizePercentage }} of appends to {{ $labels.instance }} fail"
            description: "The node's log says why."
        - alert: AlluviumAppendsSlow
          expr: >-
            histogram_quantile(0.99,
            sum by (instance, le) (rate(alluvium_append_latency_seconds_bucket[5m]))) > 1
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "One append in a hundred takes {{ $labels.instance }} more than a second"
            description: "Look at the time of one sync: alluvium_log_sync_seconds over
              alluvium_log_syncs."
        - alert: AlluviumSyncsSlow
          expr: >-
            increase(alluvium_log_sync_seconds[5m]) / (increase(alluvium_log_syncs[5m]) > 0) > 0.1
          for: 5m
          labels: { severity: warning }
          annotations:
            summary: "A sync of {{ $labels.instance }}'s disk takes {{ $value | humanizeDuration }}"
            description: "Appends wait for it: this disk is too slow, or shared with too much."
        - alert: AlluviumViewParked
          expr: alluvium_views_parked > 0
          for: 2m
          labels: { severity: warning }
          annotations:
            summary: "A view folds no more events on {{ $labels.instance }}"
            description: "system.views says which, and why. Retention keeps what it has not folded."
