# Scrapes a cluster that "muster cluster init" has set up. Put that command's ca.pem, alerts.yaml
# and prometheus.password beside this file, and enter your nodes and your cluster's name.
# docs/operate.md#monitor creates the user.
global:
  scrape_interval: 15s
  evaluation_interval: 15s

rule_files: [alerts.yaml]

scrape_configs:
  # The alerts and the dashboard need this job name. For another cluster, add its targets below and
  # its CA to ca.pem, and give its user the same password.
  - job_name: muster
    # Without --http-tls, delete these three lines.
    scheme: https
    tls_config:
      ca_file: ca.pem
    # Without --http-login, delete these three lines.
    basic_auth:
      username: prometheus
      password_file: prometheus.password
    static_configs:
      - targets: ["node1:8080", "node2:8080", "node3:8080"]
        labels:
          cluster: prod
