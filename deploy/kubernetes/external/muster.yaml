# Brokers on an existing etcd cluster. Set the addresses of that etcd in
# the ConfigMap. Needs Kubernetes 1.28 or later (the label with a pod's ordinal), and
# two things that docs/deploy-containers.md says how to make: the ConfigMap muster-etcd-ca
# with ca.crt, and the Secret muster-etcd-user with the user's password.
#
# That etcd must compact its history (--auto-compaction-mode=periodic
# --auto-compaction-retention=2m), or it fills up and stops taking writes. The daemons do
# not compact an external etcd.
apiVersion: v1
kind: ConfigMap
metadata:
  name: muster
  namespace: muster
data:
  MUSTER_ETCD_EXTERNAL: https://etcd-0.etcd.etcd.svc:2379,https://etcd-1.etcd.etcd.svc:2379,https://etcd-2.etcd.etcd.svc:2379
  # For the tools: kubectl exec muster-0 -- muster brokers list
  MUSTER_ETCD_ENDPOINTS: https://etcd-0.etcd.etcd.svc:2379,https://etcd-1.etcd.etcd.svc:2379,https://etcd-2.etcd.etcd.svc:2379
  MUSTER_ETCD_USER: muster
  MUSTER_REGISTRY_ROOT: /muster
---
apiVersion: v1
kind: Service
metadata:
  name: muster
  namespace: muster
  labels: {app.kubernetes.io/name: muster}
spec:
  clusterIP: None
  # A client may ask a broker that has just lost its session where the others are.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: muster}
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: kafka-tls, port: 9093, targetPort: kafka-tls}
    - {name: http, port: 8080, targetPort: http}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: muster
  namespace: muster
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {app.kubernetes.io/name: muster}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: muster
  namespace: muster
  labels: {app.kubernetes.io/name: muster}
spec:
  serviceName: muster
  replicas: 3
  podManagementPolicy: Parallel
  # A new pod has a new address, and DNS may give clients the old one for 30 s.
  minReadySeconds: 35
  selector:
    matchLabels: {app.kubernetes.io/name: muster}
  template:
    metadata:
      labels: {app.kubernetes.io/name: muster}
    spec:
      automountServiceAccountToken: false
      # Variables named after the Service, MUSTER_…, would be taken for settings.
      enableServiceLinks: false
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app.kubernetes.io/name: muster}
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: topology.kubernetes.io/zone
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels: {app.kubernetes.io/name: muster}
      containers:
        - name: muster
          image: muster
          args: [server]
          envFrom:
            - configMapRef: {name: muster}
            - configMapRef: {name: muster-zookeeper, optional: true} # from ../zookeeper.yaml
            - configMapRef: {name: muster-kafka, optional: true} # from ../kafka.yaml
            - configMapRef: {name: muster-secure, optional: true} # from ../secure.yaml
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: MUSTER_BROKER_ID
              valueFrom: {fieldRef: {fieldPath: "metadata.labels['apps.kubernetes.io/pod-index']"}}
            - {name: MUSTER_DATA_DIR, value: /var/lib/muster}
            - {name: MUSTER_LISTEN, value: "0.0.0.0:9092"}
            - {name: MUSTER_ADVERTISE, value: "$(POD_NAME).muster.muster.svc:9092"}
            - {name: MUSTER_HTTP, value: "0.0.0.0:8080"}
            - {name: MUSTER_ETCD_PASSWORD_FILE, value: /etc/muster/user/password}
            - {name: MUSTER_ETCD_CACERT, value: /etc/muster/ca/ca.crt}
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: kafka-tls, containerPort: 9093} # closed without ../secure.yaml
            - {name: http, containerPort: 8080}
            - {name: zookeeper, containerPort: 2181} # closed without ../zookeeper.yaml
          # Not /readyz: a restart does not help a daemon that waits for etcd or recovers logs.
          startupProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 2
            failureThreshold: 90
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            # With Parallel, Kubernetes 1.28 ignores minReadySeconds in a roll, and so does each drain.
            initialDelaySeconds: 35
            periodSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            failureThreshold: 6
          resources:
            requests: {cpu: 500m, memory: 512Mi}
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/muster}
            - {name: ca, mountPath: /etc/muster/ca, readOnly: true}
            - {name: user, mountPath: /etc/muster/user, readOnly: true}
            - {name: kafka, mountPath: /etc/muster/kafka, readOnly: true}
            - {name: listener, mountPath: /etc/muster/listener, readOnly: true}
      volumes:
        - name: ca
          configMap: {name: muster-etcd-ca}
        - name: user
          secret: {secretName: muster-etcd-user, defaultMode: 0440}
        - name: kafka # empty without the Secret of ../kafka.yaml
          secret: {secretName: muster-kafka, defaultMode: 0440, optional: true}
        - name: listener # empty without the Secret of ../secure.yaml
          secret: {secretName: muster-listener, defaultMode: 0440, optional: true}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests: {storage: 100Gi}
