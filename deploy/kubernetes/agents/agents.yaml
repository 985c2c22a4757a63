# One agent on each node, as the alternative to the sidecar of workers.yaml. It needs Linux 6.5,
# and the Secret agents-profile in its own namespace; docs/deploy-containers.md says how to make it.
# Do not run muster-agent.service on the same nodes, because both want the same socket.
apiVersion: v1
kind: Namespace
metadata:
  name: muster-agents
  labels:
    # The levels baseline and restricted forbid hostPath, also for the workers that mount the socket.
    pod-security.kubernetes.io/enforce: privileged
---
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: muster-agent
  namespace: muster-agents
  labels: {app.kubernetes.io/name: muster-agent}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: muster-agent}
  # No surge: a second agent on a node would find the socket in use.
  updateStrategy:
    type: RollingUpdate
    rollingUpdate: {maxSurge: 0, maxUnavailable: 10%}
  template:
    metadata:
      labels: {app.kubernetes.io/name: muster-agent}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      tolerations:
        - operator: Exists
      securityContext:
        # kubelet creates the directory for root alone, and fsGroup does not apply to a hostPath.
        runAsUser: 0
        runAsGroup: 0
        seccompProfile: {type: RuntimeDefault}
      containers:
        - name: agent
          image: muster
          command: [muster, agent]
          args:
            - --profile=/etc/muster-agent/agents.profile
            - --http=0.0.0.0:8080
          ports:
            - {name: http, containerPort: 8080}
          # A roll stops at agents that no daemon takes.
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            failureThreshold: 6
          resources:
            requests: {cpu: 10m, memory: 64Mi}
            limits: {memory: 256Mi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: agent-socket, mountPath: /run/muster-agent}
            - {name: agent-profile, mountPath: /etc/muster-agent, readOnly: true}
      volumes:
        - name: agent-socket
          hostPath: {path: /run/muster-agent, type: DirectoryOrCreate}
        - name: agent-profile
          secret: {secretName: agents-profile, defaultMode: 0400}
