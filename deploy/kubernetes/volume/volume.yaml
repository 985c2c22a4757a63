# A shell that has one claim at /volume, because Muster's image has no shell. The manual replaces CLAIM by the
# claim's name. The pod ends after an hour, so that a forgotten one does not keep the claim from its owner.
apiVersion: v1
kind: Pod
metadata:
  name: volume
  namespace: muster
  labels: {app.kubernetes.io/name: muster-volume}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  # As a container's first process, sleep ignores SIGTERM.
  terminationGracePeriodSeconds: 1
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: shell
      image: shell
      command: [sleep, "3600"]
      workingDir: /volume
      resources:
        requests: {cpu: 10m, memory: 16Mi}
        limits: {memory: 256Mi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: volume, mountPath: /volume}
  volumes:
    - name: volume
      persistentVolumeClaim: {claimName: CLAIM}
