# Optional: the nodes of compose.yaml with TLS, passwords and rights. Kafka clients use
# 172.30.92.11:9093. Make the certificates as in docs/secure.md#compose, then:
#
#   docker compose -f compose.yaml -f secure.yaml up --build --wait
#
# Whoever can use etcd owns the cluster, so etcd demands certificates here. Its members then
# have other addresses than the volumes of compose.yaml remember. This name gives it new volumes.
name: muster-secure

x-secure: &secure
  environment:
    MUSTER_LISTENER: apps=SASL_SSL://0.0.0.0:9093
    MUSTER_TLS_CERT: /etc/muster/listener.pem
    MUSTER_TLS_KEY: /etc/muster/listener-key.pem
    MUSTER_ACLS: enforce
    # Who may use port 9092 besides Muster's own processes.
    MUSTER_LISTEN_ALLOW: 127.0.0.1
    MUSTER_INSECURE: "false"
    MUSTER_ETCD_LISTEN_CLIENT: https://0.0.0.0:2379
    MUSTER_ETCD_LISTEN_PEER: https://0.0.0.0:2380
    MUSTER_ETCD_INITIAL_CLUSTER: >-
      muster-1=https://172.30.92.11:2380,muster-2=https://172.30.92.12:2380,muster-3=https://172.30.92.13:2380
    MUSTER_ETCD_CACERT: /etc/muster/etcd-ca.pem
    MUSTER_ETCD_CERT: /etc/muster/etcd.pem
    MUSTER_ETCD_KEY: /etc/muster/etcd-key.pem
    # For the tools and the health check.
    MUSTER_ETCD_ENDPOINTS: https://127.0.0.1:2379
  volumes:
    - type: bind
      source: ../../secrets/compose
      target: /etc/muster
      read_only: true
      bind: {create_host_path: false}

services:
  muster-1: *secure
  muster-2: *secure
  muster-3: *secure
