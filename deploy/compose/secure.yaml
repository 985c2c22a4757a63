# Optional: the nodes of compose.yaml with TLS, passwords and rights. Kafka clients use
# 172.30.92.11:9093. Run `muster cluster init` as in docs/deploy-containers.md#compose, then:
#
#   docker compose -f compose.yaml -f secure.yaml up --build --wait
#
# Whoever can use etcd owns the cluster, so etcd demands certificates here. Its members then
# have other addresses than the volumes of compose.yaml remember. This name gives it new volumes.
name: muster-secure

x-folder: &folder
  type: bind
  target: /etc/muster
  read_only: true
  bind: {create_host_path: false}

# The variables of compose.yaml would override muster.conf. The profile is for the health check.
services:
  muster-1:
    environment: !override
      MUSTER_CONFIG: /etc/muster/muster.conf
      MUSTER_PROFILE: /etc/muster/node.profile
    volumes:
      - {<<: *folder, source: ../../secrets/compose/172.30.92.11}

  muster-2:
    environment: !override
      MUSTER_CONFIG: /etc/muster/muster.conf
      MUSTER_PROFILE: /etc/muster/node.profile
    volumes:
      - {<<: *folder, source: ../../secrets/compose/172.30.92.12}

  muster-3:
    environment: !override
      MUSTER_CONFIG: /etc/muster/muster.conf
      MUSTER_PROFILE: /etc/muster/node.profile
    volumes:
      - {<<: *folder, source: ../../secrets/compose/172.30.92.13}
