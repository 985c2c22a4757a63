# TLS, passwords and rights for the Kafka clients of either muster.yaml, on port
# 9093. Apply this file, and restart the pods. It refuses all present clients, so take a
# running cluster there in the steps of docs/secure-running.md.
#
# It needs a Secret with a certificate for *.muster.muster.svc:
#
#   kubectl -n muster create secret tls muster-listener --cert node.pem --key node-key.pem
#
# A renewed Secret needs no restart. A pod refuses to start unless this ConfigMap sets MUSTER_ACLS or MUSTER_LISTEN_ALLOW.
apiVersion: v1
kind: ConfigMap
metadata:
  name: muster-secure
  namespace: muster
data:
  # Clients are told the host of MUSTER_ADVERTISE with this port.
  MUSTER_LISTENER: apps=SASL_SSL://0.0.0.0:9093
  MUSTER_TLS_CERT: /etc/muster/listener/tls.crt
  MUSTER_TLS_KEY: /etc/muster/listener/tls.key
  MUSTER_ACLS: enforce
  # Who may use port 9092 besides Muster's own processes. Add the networks of clients that
  # cannot log in, such as those of Kafka 0.8.
  MUSTER_LISTEN_ALLOW: 127.0.0.1
