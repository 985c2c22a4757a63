# Optional: serves ZooKeeper clients, such as the consumers of Kafka 0.8, with either
# muster.yaml. Set your pod network below, apply this file, and restart the pods.
#
# These clients need no password. Only the NetworkPolicy keeps other pods out, so your
# cluster's network plugin must enforce it.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: muster-zookeeper
  namespace: muster
spec:
  podSelector:
    matchLabels: {app.kubernetes.io/name: muster}
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels: {muster-zookeeper-client: "true"}
      ports: [{port: 2181}]
    # A policy closes every port that it does not name. Policies add up, so remove
    # this rule if you have your own for these ports.
    - ports: [{port: 9092}, {port: 9093}, {port: 2379}, {port: 2380}, {port: 8080}]
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: muster-zookeeper
  namespace: muster
data:
  MUSTER_ZOOKEEPER_LISTEN: 0.0.0.0:2181
  MUSTER_ZOOKEEPER_ALLOW: 10.244.0.0/16
---
# Old clients resolve a name only once, so they need an address that outlives the pods.
apiVersion: v1
kind: Service
metadata:
  name: muster-zookeeper
  namespace: muster
  labels: {app.kubernetes.io/name: muster}
spec:
  selector: {app.kubernetes.io/name: muster}
  ports:
    - {name: zookeeper, port: 2181, targetPort: zookeeper}
