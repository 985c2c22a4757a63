# An example of workers: three pods of `muster run` share the topic shards, in the group crawl.
# A roll moves no partition, and stops at the first pod of a broken build. Replace the image with
# one that has muster and your program. Needs the Secrets crawl-profile and agents-profile;
# docs/deploy-containers.md says how to make them.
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
  # With Parallel, Kubernetes 1.28 ignores minReadySeconds in a roll. With OrderedReady, an unready
  # pod also stops the roll that would mend it: apply the mended build, and then delete that pod.
  podManagementPolicy: OrderedReady
  # A pod is ready as soon as it has joined. A child that fails at once makes it unready about
  # 4 s later, and the probe needs 6 s more. Raise this if your program takes longer to fail.
  minReadySeconds: 30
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
        # With Linux 6.5 or later, the other pods take over at once if the container above dies. Do not
        # set shareProcessNamespace: `muster run` must be the first process of its pid namespace.
        # The agent is no init container, because one that cannot start would keep the worker from starting.
        # It has no probes, because a pod is unready while any of its containers is unready or restarts.
        - name: agent
          image: crawl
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
      volumes:
        - name: profile
          secret: {secretName: crawl-profile, defaultMode: 0440}
        - name: agent-socket
          emptyDir: {medium: Memory, sizeLimit: 1Mi}
        # It is optional, so that the worker starts without it. The agent then fails, and the pod stays unready.
        - name: agent-profile
          secret: {secretName: agents-profile, defaultMode: 0440, optional: true}
