# An example of workers: three pods of `muster run` share the topic shards, in the group crawl.
# A roll moves no partition, and stops at the first pod of a broken build. The image crawl has muster
# and your program. Needs Kubernetes 1.29 or later (the sidecar), and the Secrets crawl-profile and
# agents-profile; docs/deploy-containers.md says how to make them.
apiVersion: v1
kind: Service
metadata:
  name: crawl
  namespace: muster
  labels: {app.kubernetes.io/name: crawl}
spec:
  clusterIP: None
  selector: {app.kubernetes.io/name: crawl}
  ports:
    - {name: http, port: 8080, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: crawl
  namespace: muster
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: crawl}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: crawl
  namespace: muster
  labels: {app.kubernetes.io/name: crawl}
spec:
  serviceName: crawl
  replicas: 3
  # With OrderedReady, an evicted pod would get no successor while a pod before it is new or lost.
  # A roll still replaces one pod at a time.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app.kubernetes.io/name: crawl}
  template:
    metadata:
      labels: {app.kubernetes.io/name: crawl}
    spec:
      automountServiceAccountToken: false
      # Variables named after the Service muster, MUSTER_…, would be taken for settings.
      enableServiceLinks: false
      # This must exceed --grace. A pod that is killed reserves nothing.
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: crawl}
      initContainers:
        # With Linux 6.5 or later, the other pods take over at once if the worker's container dies. Do not
        # set shareProcessNamespace: `muster run` must be the first process of its pid namespace.
        # As an init container that restarts, the agent starts before the worker and stops after it.
        # It has no probes, so that an agent that cannot reach its cluster holds up neither the worker nor a roll.
        - name: agent
          image: crawl
          restartPolicy: Always
          command: [muster, agent]
          args:
            - --profile=/etc/muster-agent/agents.profile
          resources:
            requests: {cpu: 10m, memory: 32Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: agent-socket, mountPath: /run/muster-agent}
            - {name: agent-profile, mountPath: /etc/muster-agent, readOnly: true}
      containers:
        - name: crawl
          image: crawl
          command: [muster, run]
          args:
            - --group=crawl
            - --topic=shards
            - --id=$(POD_NAME)
            - --strategy=sticky
            # The successor starts only after this pod has ended, so the window must cover its
            # scheduling and the pull of its image. Nobody works on the partitions meanwhile.
            - --restart-window=60s
            - --grace=10s
            - --http=0.0.0.0:8080
            - --unready-when-failing
            - --
            - /app/crawl
            - --shard={partition}
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - {name: MUSTER_PROFILE, value: /etc/muster/profile/crawl.profile}
          ports:
            - {name: http, containerPort: 8080}
          # Not /readyz: a restart helps neither a member that waits for etcd nor a broken build.
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            failureThreshold: 60
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            # A member is ready as soon as it has joined, and a child that fails at once makes it unready
            # about 4 s later. Raise this if your program takes longer to fail. minReadySeconds would not
            # do, because drains ignore it, and so do the rolls of some releases of Kubernetes.
            initialDelaySeconds: 30
            periodSeconds: 2
            failureThreshold: 3
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            failureThreshold: 6
          resources:
            requests: {cpu: 100m, memory: 256Mi}
            limits: {memory: 1Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: profile, mountPath: /etc/muster/profile, readOnly: true}
            - {name: agent-socket, mountPath: /run/muster-agent, readOnly: true}
      volumes:
        - name: profile
          secret: {secretName: crawl-profile, defaultMode: 0440}
        - name: agent-socket
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        - name: agent-profile
          secret: {secretName: agents-profile, defaultMode: 0440}
