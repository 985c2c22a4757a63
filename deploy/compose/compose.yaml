# Three nodes on one machine, to try things out: docker compose up --build --wait
#
# No port is published: the machine itself and its containers reach the nodes at the
# addresses below, and nobody else does. That is why the etcds may do without TLS
# (--insecure). Kafka clients on this machine use 172.30.92.11:9092, the tools
# MUSTER_ETCD_ENDPOINTS=http://172.30.92.11:2379. Where containers run in a virtual
# machine (macOS, Windows), run the clients in a container of the same network.
# secure.yaml adds TLS, passwords and rights.
name: muster

x-node: &node
  image: muster
  build:
    context: ../..
    dockerfile: deploy/container/Containerfile
  # An engine that stops ends the daemons with status 0, so on-failure would leave them down.
  restart: unless-stopped
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  stop_grace_period: 60s

# Healthy is who is registered; each service says whom to look for.
x-health: &health
  interval: 5s
  timeout: 10s
  retries: 3
  start_period: 150s

x-settings: &settings
  MUSTER_LISTEN: 0.0.0.0:9092
  # Kafka clients in this network, which includes the machine itself, may do everything.
  MUSTER_LISTEN_ALLOW: 172.30.92.0/24
  MUSTER_HTTP: 0.0.0.0:8080
  # To serve consumers of Kafka 0.8 at 172.30.92.11:2181, uncomment both lines.
  #MUSTER_ZOOKEEPER_LISTEN: 0.0.0.0:2181
  #MUSTER_ZOOKEEPER_ALLOW: 172.30.92.0/24
  MUSTER_INSECURE: "true"
  MUSTER_ETCD_LISTEN_CLIENT: http://0.0.0.0:2379
  MUSTER_ETCD_LISTEN_PEER: http://0.0.0.0:2380
  # Empty nodes found a cluster only together, and so never beside a node that has its data.
  MUSTER_ETCD_INITIAL_CLUSTER_STATE: all
  MUSTER_ETCD_INITIAL_CLUSTER: >-
    muster-1=http://172.30.92.11:2380,muster-2=http://172.30.92.12:2380,muster-3=http://172.30.92.13:2380

services:
  muster-1:
    <<: *node
    hostname: muster-1
    healthcheck:
      <<: *health
      test: [CMD, /usr/bin/muster, brokers, describe, "1"]
    environment:
      <<: *settings
      MUSTER_BROKER_ID: "1"
      MUSTER_ADVERTISE: 172.30.92.11:9092
      MUSTER_ETCD_NAME: muster-1
    volumes: [muster-1:/var/lib/muster]
    networks:
      muster: {ipv4_address: 172.30.92.11}

  muster-2:
    <<: *node
    hostname: muster-2
    healthcheck:
      <<: *health
      test: [CMD, /usr/bin/muster, brokers, describe, "2"]
    environment:
      <<: *settings
      MUSTER_BROKER_ID: "2"
      MUSTER_ADVERTISE: 172.30.92.12:9092
      MUSTER_ETCD_NAME: muster-2
    volumes: [muster-2:/var/lib/muster]
    networks:
      muster: {ipv4_address: 172.30.92.12}

  muster-3:
    <<: *node
    hostname: muster-3
    healthcheck:
      <<: *health
      test: [CMD, /usr/bin/muster, brokers, describe, "3"]
    environment:
      <<: *settings
      MUSTER_BROKER_ID: "3"
      MUSTER_ADVERTISE: 172.30.92.13:9092
      MUSTER_ETCD_NAME: muster-3
    volumes: [muster-3:/var/lib/muster]
    networks:
      muster: {ipv4_address: 172.30.92.13}

volumes:
  muster-1:
  muster-2:
  muster-3:

networks:
  muster:
    ipam:
      config:
        - subnet: 172.30.92.0/24
