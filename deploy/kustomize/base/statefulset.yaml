apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: alluvium
spec:
  serviceName: alluvium-peers
  # More join by themselves. Where there are fewer, the last ones leave the cluster by themselves.
  replicas: 3
  # The first nodes of a cluster wait for each other.
  podManagementPolicy: Parallel
  updateStrategy: { type: RollingUpdate }
  # A pod that is only just ready does not let the next one be stopped.
  minReadySeconds: 10
  persistentVolumeClaimRetentionPolicy: { whenDeleted: Retain, whenScaled: Retain }
  template:
    spec:
      serviceAccountName: alluvium
      # A pod that is stopped asks whether it will come back.
      automountServiceAccountToken: true
      # A service named alluvium would put variables into the pods that look like ours.
      enableServiceLinks: false
      # Time to give everything away. Whoever comes back needs seconds.
      terminationGracePeriodSeconds: 3600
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
            matchLabels:
              app.kubernetes.io/name: alluvium
              app.kubernetes.io/instance: alluvium
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: alluvium
              app.kubernetes.io/instance: alluvium
      containers:
        - name: alluvium
          image: alluvium
          imagePullPolicy: IfNotPresent
          args: [start]
          env:
            - name: ALLUVIUM_NAME
              valueFrom: { fieldRef: { fieldPath: metadata.name } }
            - name: ALLUVIUM_ADVERTISE
              value: $(ALLUVIUM_NAME).alluvium-peers
            - name: ALLUVIUM_SEEDS
              value: alluvium-0.alluvium-peers:7401,alluvium-1.alluvium-peers:7401,alluvium-2.alluvium-peers:7401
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
            - name: ALLUVIUM_INSECURE
              value: "true"
            - name: ALLUVIUM_LOG_FORMAT
              value: json
          ports:
            - { name: client, containerPort: 7400 }
            - { name: peer, containerPort: 7401 }
            - { name: http, containerPort: 7402 }
            - { name: postgresql, containerPort: 7432 }
          # A node replays before it answers; nobody knows how long that takes.
          startupProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 5
            failureThreshold: 720
            terminationGracePeriodSeconds: 30
          livenessProbe:
            httpGet: { path: /livez, port: http }
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
            # Who does not answer any more has nothing to hand over.
            terminationGracePeriodSeconds: 30
          readinessProbe:
            httpGet: { path: /readyz, port: http }
            periodSeconds: 5
            timeoutSeconds: 5
          lifecycle:
            # Out of the service from now on, a node goes on until the others can do without it, and
            # one that will not come back gives everything away first. Told to stop after that, it
            # hands over what it owns and ends within ten seconds.
            preStop:
              exec:
                command: [/usr/bin/alluvium, node, pre-stop, --grace=5, --wait=600]
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: { drop: [ALL] }
          resources:
            requests: { cpu: "1", memory: 2Gi }
            limits: { memory: 2Gi }
          volumeMounts:
            - { name: data, mountPath: /var/lib/alluvium }
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: 20Gi } }
