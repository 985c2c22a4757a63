# Run with: promtool test rules alerts_test.yaml
# Each test lists all alerts that fire, so that a cause cannot alert twice.
rule_files: [alerts.yaml]
evaluation_interval: 30s
tests:
  - name: a dead daemon alerts once
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x20}
      - {series: 'up{job="muster",instance="n2"}', values: 0x20}
      - {series: 'up{job="muster",instance="n3"}', values: 1x20}
      - {series: 'muster_cluster_trouble{instance="n1",kind="daemon_down",broker="2"}', values: 1x20}
      - {series: 'muster_cluster_trouble{instance="n3",kind="daemon_down",broker="2"}', values: 1x20}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterDaemonDown",broker="2"}', value: 1}
  - name: a silent daemon that then counts as down does not start anew
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x20}
      - {series: 'muster_cluster_trouble{instance="n1",kind="daemon_silent",broker="2"}', values: 1 1 stale}
      - {series: 'muster_cluster_trouble{instance="n1",kind="daemon_down",broker="2"}', values: _ _ 1x10}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples:
          - {labels: '{alertname="MusterDaemonDown",broker="2"}', value: 1}
  - name: a restart is no alert
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x20}
      - {series: 'up{job="muster",instance="n2"}', values: 1 1 0 1x10}
      - {series: 'muster_cluster_trouble{instance="n1",kind="daemon_down",broker="2"}', values: _ _ 1 stale}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples: []
  - name: a lost quorum alerts once
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x20}
      - {series: 'up{job="muster",instance="n2"}', values: 0x20}
      - {series: 'up{job="muster",instance="n3"}', values: 0x20}
      - {series: 'muster_troubles{instance="n1",kind="no_quorum"}', values: 1x20}
      - {series: 'muster_cluster_trouble{instance="n1",kind="no_quorum"}', values: 1x20}
      - {series: 'muster_ready{instance="n1"}', values: 0x20}
      - {series: 'muster_groups_unobserved{instance="n1"}', values: 1x20}
      - {series: 'muster_sessions_lost_total{instance="n1"}', values: 0 1x20}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="MusterNoQuorum"}', value: 1}
  - name: a daemon that is cut off is down, and the quorum is not lost
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x20}
      - {series: 'up{job="muster",instance="n2"}', values: 1x20}
      - {series: 'muster_troubles{instance="n1",kind="no_quorum"}', values: 0x20}
      - {series: 'muster_troubles{instance="n2",kind="no_quorum"}', values: 1x20}
      - {series: 'muster_cluster_trouble{instance="n2",kind="no_quorum"}', values: 1x20}
      - {series: 'muster_ready{instance="n2"}', values: 0x20}
      - {series: 'muster_cluster_trouble{instance="n1",kind="daemon_down",broker="2"}', values: 1x20}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterDaemonDown",broker="2"}', value: 1}
  - name: Kafka's outage alerts once
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x20}
      - {series: 'up{job="muster",instance="n2"}', values: 1x20}
      - {series: 'muster_cluster_trouble{instance="n1",kind="kafka_down"}', values: 1x20}
      - {series: 'muster_cluster_trouble{instance="n2",kind="kafka_down"}', values: 1x20}
      - {series: 'muster_ready{instance="n1"}', values: 0x20}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterClusterTrouble",kind="kafka_down"}', value: 1}
  - name: a full disk alerts once
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x20}
      - {series: 'muster_cluster_trouble{instance="n1",kind="disk",broker="1"}', values: 1x20}
      - {series: 'muster_disk_full{instance="n1"}', values: 1x20}
      - {series: 'muster_log_appends_undone_total{instance="n1"}', values: 0 1x20}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterClusterTrouble",broker="1",kind="disk"}', value: 1}
  - name: a group alerts once, and lag alone does not
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x20}
      - {series: 'up{job="muster",instance="n2"}', values: 1x20}
      - {series: 'muster_group_trouble{instance="n1",group="shop",kind="stalled"}', values: 1x20}
      - {series: 'muster_group_trouble{instance="n2",group="shop",kind="stalled"}', values: 1x20}
      - {series: 'muster_group_lag{instance="n1",group="old"}', values: 0+1000x20}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterGroupNeedsYou",group="shop",kind="stalled"}', value: 1}
  - name: nobody observes the groups
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x20}
      - {series: 'muster_groups_unobserved{instance="n1"}', values: 1x20}
      - {series: 'muster_troubles{instance="n1",kind="no_quorum"}', values: 0x20}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="MusterGroupsUnobserved"}', value: 1}
  - name: all daemons are away
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 0x20}
      - {series: 'up{job="muster",instance="n2"}', values: 0x20}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterAway"}', value: 1}
  - name: the job is missing
    interval: 30s
    input_series:
      - {series: 'up{job="other"}', values: 1x20}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterAway"}', value: 1}
  - name: a daemon is not ready for a reason of its own
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x20}
      - {series: 'muster_ready{instance="n1"}', values: 0x20}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterNotReady"}', value: 1}
  - name: single events
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x20}
      - {series: 'muster_sessions_lost_total{instance="n1"}', values: 0 1x20}
      - {series: 'muster_panics_total{instance="n1"}', values: 0 1x20}
      - {series: 'muster_group_joins_refused_total{instance="n1",error="UNSUPPORTED_ASSIGNOR"}', values: 0 1x20}
      - {series: 'muster_zookeeper_connections_refused_total{instance="n1",reason="limit"}', values: 0 1x20}
      - {series: 'muster_log_appends_undone_total{instance="n1"}', values: 0 1x20}
      - {series: 'muster_kafka_topics_gone{instance="n1"}', values: 0 1x20}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterSessionLost"}', value: 1}
          - {labels: '{alertname="MusterPanic"}', value: 1}
          - {labels: '{alertname="MusterJoinsRefused"}', value: 1}
          - {labels: '{alertname="MusterZooKeeperClientsRefused"}', value: 1}
          - {labels: '{alertname="MusterAppendsUndone"}', value: 1}
          - {labels: '{alertname="MusterKafkaTopicGone"}', value: 1}
  - name: resources run out
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x80}
      - {series: 'muster_cluster_trouble{instance="n1",kind="group_room_short",broker="1"}', values: 1x80}
      - {series: 'muster_disk_usable_bytes{instance="n1"}', values: 1000-5x80}
      - {series: 'process_open_fds{instance="n1",job="muster"}', values: 81x80}
      - {series: 'process_max_fds{instance="n1",job="muster"}', values: 100x80}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - {labels: '{alertname="MusterGroupMemory",broker="1"}', value: 1}
          - {labels: '{alertname="MusterDiskFilling"}', value: 1}
          - {labels: '{alertname="MusterOpenFiles"}', value: 1}
  - name: backups are missing, unless they are off or only late, or another alert has the cause
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="failing"}', values: 1x40}
      - {series: 'muster_backup_age_seconds{instance="failing"}', values: 7230+30x40}
      - {series: 'muster_backup_interval_seconds{instance="failing"}', values: 3600x40}
      - {series: 'muster_backup_age_seconds{instance="late"}', values: 3600+30x40}
      - {series: 'muster_backup_interval_seconds{instance="late"}', values: 3600x40}
      - {series: 'muster_backup_age_seconds{instance="daily"}', values: 7230+30x40}
      - {series: 'muster_backup_interval_seconds{instance="daily"}', values: 86400x40}
      - {series: 'muster_backup_age_seconds{instance="off"}', values: '-1x40'}
      - {series: 'muster_backup_interval_seconds{instance="off"}', values: 0x40}
      - {series: 'muster_backup_age_seconds{instance="restarted"}', values: 90000 90030 0+30x38}
      - {series: 'muster_backup_interval_seconds{instance="restarted"}', values: 3600x40}
      - {series: 'muster_backup_age_seconds{instance="full"}', values: 7230+30x40}
      - {series: 'muster_backup_interval_seconds{instance="full"}', values: 3600x40}
      - {series: 'muster_disk_full{instance="full"}', values: 1x40}
      - {series: 'muster_backup_age_seconds{instance="cut"}', values: 7230+30x40}
      - {series: 'muster_backup_interval_seconds{instance="cut"}', values: 3600x40}
      - {series: 'muster_troubles{instance="cut",kind="no_quorum"}', values: 1x40}
      - {series: 'muster_troubles{instance="failing",kind="no_quorum"}', values: 0x40}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 30s
        exp_samples: []
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="MusterBackupOld",instance="failing"}', value: 1}
  - name: etcd fills the quota that it does not tell
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x20}
      - {series: 'muster_registry_size_bytes{instance="n1"}', values: 2100000000x20}
      - {series: 'muster_registry_quota_bytes{instance="n1"}', values: 0x20}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterEtcdFilling"}', value: 1}
  - name: etcd fills its quota
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x20}
      - {series: 'muster_registry_size_bytes{instance="n1"}', values: 81x20}
      - {series: 'muster_registry_quota_bytes{instance="n1"}', values: 100x20}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterEtcdFilling"}', value: 1}
  - name: etcd has a larger quota, or none
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x20}
      - {series: 'muster_registry_size_bytes{instance="n1"}', values: 2100000000x20}
      - {series: 'muster_registry_quota_bytes{instance="n1"}', values: 8000000000x20}
      - {series: 'muster_registry_size_bytes{instance="n2"}', values: 2100000000x20}
      - {series: 'muster_registry_quota_bytes{instance="n2"}', values: -1x20}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
  - name: dropped records alert once, with their client and cure
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x20}
      - {series: 'muster_cluster_trouble{instance="n1",kind="records_dropped",broker="1"}', values: 1x20}
      - {series: 'muster_wire_producer_drops{instance="n1",client_id="shop",host="10.1.0.7",topic="orders",cause="MESSAGE_TOO_LARGE",cure="raise it"}', values: 1x20}
      - {series: 'muster_wire_producer_drops{instance="n2",client_id="shop",host="10.1.0.7",topic="orders",cause="MESSAGE_TOO_LARGE",cure="raise it"}', values: 3x20}
    promql_expr_test:
      - expr: count by (alertname, client_id, topic, cause, cure) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterRecordsDropped",client_id="shop",topic="orders",cause="MESSAGE_TOO_LARGE",cure="raise it"}', value: 1}
  - name: a certificate that expires alerts once
    interval: 30s
    input_series:
      - {series: 'up{job="muster",instance="n1"}', values: 1x20}
      - {series: 'muster_cluster_trouble{instance="n1",kind="certificate_expiring",broker="2"}', values: 1x20}
      - {series: 'muster_cluster_trouble{instance="n2",kind="certificate_expiring",broker="2"}', values: 1x20}
    promql_expr_test:
      - expr: count by (alertname, broker, group, kind) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - {labels: '{alertname="MusterCertificateExpiring",broker="2"}', value: 1}
