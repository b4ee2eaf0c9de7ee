{{- $certificates := include "alluvium.certificates" . }}
{{- if not (or .Values.insecure $certificates) }}
{{- fail "There are no certificates: name a secret by tls.secretName, or an issuer of cert-manager by tls.issuer.name. If whoever reaches the pods is trusted, say so instead: --set insecure=true" }}
{{- end }}
{{- if not (or .Values.insecure .Values.adminPasswordSecret) }}
{{- fail "Nobody could log in: name a secret with the password of the first user by adminPasswordSecret" }}
{{- end }}
{{- $name := include "alluvium.name" . }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "alluvium.labels" . | nindent 4 }}
spec:
  serviceName: {{ $name }}-peers
  replicas: {{ .Values.replicas }}
  # The first nodes of a cluster wait for each other.
  podManagementPolicy: Parallel
  updateStrategy: { type: RollingUpdate }
  # A pod that is only just ready does not let the next one be stopped.
  minReadySeconds: 10
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  selector:
    matchLabels: {{- include "alluvium.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "alluvium.selector" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "alluvium.account" . }}
      # A pod that is stopped asks whether it will come back.
      automountServiceAccountToken: true
      # A service named alluvium would put variables into the pods that look like ours.
      enableServiceLinks: false
      # Time to give everything away. Whoever comes back needs seconds.
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: { type: RuntimeDefault }
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "alluvium.selector" . | nindent 14 }}
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {{- include "alluvium.selector" . | nindent 14 }}
      {{- with .Values.affinity }}
      affinity: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.nodeSelector }}
      nodeSelector: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations: {{- toYaml . | nindent 8 }}
      {{- end }}
      containers:
        - name: alluvium
          image: {{ include "alluvium.image" . }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          args: [start]
          env:
            - name: ALLUVIUM_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: ALLUVIUM_ADVERTISE
              value: $(ALLUVIUM_NAME).{{ $name }}-peers
            - name: ALLUVIUM_SEEDS
              value: {{ include "alluvium.seeds" . }}
            # With the volume of a node that has left, a pod joins as a new one.
            - name: ALLUVIUM_REJOIN
              value: "true"
            - name: ALLUVIUM_LISTEN
              value: "0.0.0.0:7400"
            - name: ALLUVIUM_PEER_LISTEN
              value: "0.0.0.0:7401"
            - name: ALLUVIUM_HTTP_LISTEN
              value: "0.0.0.0:7402"
            - name: ALLUVIUM_PG_LISTEN
              value: "0.0.0.0:7432"
            {{- if .Values.insecure }}
            - name: ALLUVIUM_INSECURE
              value: "true"
            {{- end }}
            {{- with include "alluvium.secrets.env" . }}
            {{- trim . | nindent 12 }}
            {{- end }}
            - name: ALLUVIUM_LOG_FORMAT
              value: json
            {{- with .Values.locality }}
            - name: ALLUVIUM_LOCALITY
              value: {{ . | quote }}
            {{- end }}
            {{- range $key, $value := .Values.config }}
            - name: {{ $key }}
              value: {{ $value | quote }}
            {{- end }}
          ports:
            - { name: client, containerPort: 7400 }
            - { name: peer, containerPort: 7401 }
            - { name: http, containerPort: 7402 }
            - { name: postgresql, containerPort: 7432 }
          # A node replays before it answers; nobody knows how long that takes.
          startupProbe:
            httpGet: { path: /livez, port: http{{ if $certificates }}, scheme: HTTPS{{ end }} }
            periodSeconds: 5
            failureThreshold: 720
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: { path: /livez, port: http{{ if $certificates }}, scheme: HTTPS{{ end }} }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            # Who does not answer any more has nothing to hand over.
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: { path: /readyz, port: http{{ if $certificates }}, scheme: HTTPS{{ end }} }
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            # Out of the service from now on, a node goes on until the others can do without it, and
            # one that will not come back gives everything away first. Told to stop after that, it
            # hands over what it owns and ends within ten seconds.
            preStop:
              exec:
                command: [/usr/bin/alluvium, node, pre-stop, --grace={{ .Values.preStopSeconds }}, --wait={{ .Values.catchUpSeconds }}]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - { name: data, mountPath: /var/lib/alluvium }
            {{- with include "alluvium.secrets.mounts" . }}
            {{- trim . | nindent 12 }}
            {{- end }}
      {{- with include "alluvium.secrets.volumes" . }}
      volumes: {{- trim . | nindent 8 }}
      {{- end }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ . }}
        {{- end }}
        resources: { requests: { storage: {{ .Values.storage.size }} } }
