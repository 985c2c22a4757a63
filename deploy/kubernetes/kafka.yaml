# Optional: puts the daemons of either muster.yaml in front of an existing Kafka, which then
# keeps all records. Set Kafka's addresses below, and apply this file before the pods first
# start. A cluster that has topics of its own refuses these settings.
#
# It needs a Secret with the CA that has signed the certificates of Kafka's brokers,
# and with the user's password:
#
#   kubectl -n muster create secret generic muster-kafka --from-file=ca.crt --from-file=password
#
# The daemons read the password for each connection, so a new one needs no restart. Their
# volumes hold no records, so you can lower the request for storage in muster.yaml.
apiVersion: v1
kind: ConfigMap
metadata:
  name: muster-kafka
  namespace: muster
data:
  MUSTER_KAFKA: kafka-0.kafka.kafka.svc:9093,kafka-1.kafka.kafka.svc:9093,kafka-2.kafka.kafka.svc:9093
  MUSTER_KAFKA_TLS: "true"
  MUSTER_KAFKA_CACERT: /etc/muster/kafka/ca.crt
  # The daemons act as this user for all their clients. Give it only the rights
  # that the old applications need.
  MUSTER_KAFKA_SASL: scram-sha-512
  MUSTER_KAFKA_USER: muster
  MUSTER_KAFKA_PASSWORD_FILE: /etc/muster/kafka/password
