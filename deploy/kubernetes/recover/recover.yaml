# Runs `muster recover` on the claim of one daemon of ../embedded/muster.yaml, with that daemon's settings
# for etcd. The manual replaces ORDINAL by the daemon's number.
apiVersion: v1
kind: Pod
metadata:
  # With the daemon's name, this pod and the daemon's pod cannot exist at the same time.
  name: muster-ORDINAL
  namespace: muster
  labels: {app.kubernetes.io/name: muster-recover}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    fsGroup: 65532
    fsGroupChangePolicy: OnRootMismatch
    seccompProfile: {type: RuntimeDefault}
  containers:
    - name: muster
      image: muster
      args: [recover, --broker-id=ORDINAL]
      envFrom:
        - configMapRef: {name: muster-members}
      env:
        - name: POD_NAME
          valueFrom: {fieldRef: {fieldPath: metadata.name}}
        - {name: MUSTER_DATA_DIR, value: /var/lib/muster}
        - {name: MUSTER_LISTEN, value: "0.0.0.0:9092"}
        - {name: MUSTER_ADVERTISE, value: "$(POD_NAME).muster.muster.svc:9092"}
        - {name: MUSTER_ETCD_NAME, value: $(POD_NAME)}
        - {name: MUSTER_ETCD_LISTEN_CLIENT, value: "https://0.0.0.0:2379"}
        - {name: MUSTER_ETCD_LISTEN_PEER, value: "https://0.0.0.0:2380"}
        - {name: MUSTER_ETCD_CACERT, value: /etc/muster/tls/ca.crt}
        - {name: MUSTER_ETCD_CERT, value: /etc/muster/tls/tls.crt}
        - {name: MUSTER_ETCD_KEY, value: /etc/muster/tls/tls.key}
      resources:
        requests: {cpu: 500m, memory: 1Gi}
        limits: {memory: 4Gi}
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities: {drop: [ALL]}
      volumeMounts:
        - {name: data, mountPath: /var/lib/muster}
        - {name: tls, mountPath: /etc/muster/tls, readOnly: true}
  volumes:
    - name: data
      persistentVolumeClaim: {claimName: data-muster-ORDINAL}
    - name: tls
      secret: {secretName: muster-etcd, defaultMode: 0440}
