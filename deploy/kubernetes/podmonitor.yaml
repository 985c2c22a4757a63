# Optional: lets the Prometheus Operator scrape the daemons, with the labels that
# deploy/prometheus/alerts.yaml and the dashboard need. See docs/operate-kubernetes.md#monitor.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: muster
  namespace: muster
  labels: {app.kubernetes.io/name: muster}
spec:
  selector:
    matchLabels: {app.kubernetes.io/name: muster}
  # The alerts need the job name "muster", which is the value of this label.
  jobLabel: app.kubernetes.io/name
  podMetricsEndpoints:
    - port: http
      interval: 15s
      # The pods of external/muster.yaml have no TLS or login on this port, so delete basicAuth, scheme and tlsConfig for them.
      basicAuth:
        username: {name: muster-prometheus, key: username}
        password: {name: muster-prometheus, key: password}
      scheme: https
      tlsConfig:
        ca:
          secret: {name: muster-listener, key: ca.crt}
        # Prometheus dials a pod's address, which the certificate does not name.
        serverName: muster.muster.svc
      relabelings:
        - {action: replace, targetLabel: cluster, replacement: pods}
        # A pod's address changes with each restart, and the alerts compare a daemon with its own past.
        - {action: replace, targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
