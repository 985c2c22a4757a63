# Three nodes, each a broker and a member of the etcd cluster that they form. Needs
# Kubernetes 1.28 or later (the label with a pod's ordinal) and the Secret muster-etcd
# with ca.crt, tls.crt and tls.key; docs/deploy-containers.md says how to make it.
#
# The members are not in the pods' template, so that a change of their number restarts no pod.
apiVersion: v1
kind: ConfigMap
metadata:
  name: muster-members
  namespace: muster
data:
  MUSTER_ETCD_INITIAL_CLUSTER: "muster-0=https://muster-0.muster.muster.svc:2380,\
    muster-1=https://muster-1.muster.muster.svc:2380,\
    muster-2=https://muster-2.muster.muster.svc:2380"
---
apiVersion: v1
kind: Service
metadata:
  name: muster
  namespace: muster
  labels: {app.kubernetes.io/name: muster}
spec:
  clusterIP: None
  # Members must find each other before any of them can be ready.
  publishNotReadyAddresses: true
  selector: {app.kubernetes.io/name: muster}
  ports:
    - {name: kafka, port: 9092, targetPort: kafka}
    - {name: kafka-tls, port: 9093, targetPort: kafka-tls}
    - {name: etcd-client, port: 2379, targetPort: etcd-client}
    - {name: etcd-peer, port: 2380, targetPort: etcd-peer}
    - {name: http, port: 8080, targetPort: http}
---
# Two of three members are a quorum: one at a time may be away.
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
  # One after the other would wait for ever: the first is not ready without a quorum.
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
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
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
            - configMapRef: {name: muster-members}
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
            - {name: MUSTER_ETCD_NAME, value: $(POD_NAME)}
            - {name: MUSTER_ETCD_LISTEN_CLIENT, value: "https://0.0.0.0:2379"}
            - {name: MUSTER_ETCD_LISTEN_PEER, value: "https://0.0.0.0:2380"}
            # Empty pods found a cluster only together, and so never beside a pod that has its data.
            - {name: MUSTER_ETCD_INITIAL_CLUSTER_STATE, value: all}
            - {name: MUSTER_ETCD_CACERT, value: /etc/muster/tls/ca.crt}
            - {name: MUSTER_ETCD_CERT, value: /etc/muster/tls/tls.crt}
            - {name: MUSTER_ETCD_KEY, value: /etc/muster/tls/tls.key}
            # For the tools: kubectl exec muster-0 -- muster brokers list
            - {name: MUSTER_ETCD_ENDPOINTS, value: "https://$(POD_NAME).muster.muster.svc:2379"}
          ports:
            - {name: kafka, containerPort: 9092}
            - {name: kafka-tls, containerPort: 9093} # closed without ../secure.yaml
            - {name: etcd-client, containerPort: 2379}
            - {name: etcd-peer, containerPort: 2380}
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
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 4Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /var/lib/muster}
            - {name: tls, mountPath: /etc/muster/tls, readOnly: true}
            - {name: kafka, mountPath: /etc/muster/kafka, readOnly: true}
            - {name: listener, mountPath: /etc/muster/listener, readOnly: true}
      volumes:
        - name: tls
          secret: {secretName: muster-etcd, defaultMode: 0440}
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
