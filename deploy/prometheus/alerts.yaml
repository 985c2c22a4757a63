# Alert rules for Muster's daemons, which Prometheus must scrape under the job name "muster".
#
# Every daemon reports the same problems, so the first group takes the maximum over the daemons:
# a cause alerts once. With several clusters in one Prometheus, give each a target label "cluster".
groups:
  - name: muster-troubles
    rules:
      # A daemon that is merely cut off from the others also finds no quorum, and is then down to them.
      - alert: MusterNoQuorum
        expr: min by (cluster) (muster_troubles{kind="no_quorum"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: etcd has no quorum, or cannot be reached
          action: Start the daemons that are down.
      - alert: MusterDaemonDown
        expr: max by (cluster, broker) (muster_cluster_trouble{kind=~"daemon_down|daemon_silent"}) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: daemon {{ $labels.broker }} is down, or does not answer
          action: muster status
      - alert: MusterClusterTrouble
        expr: max by (cluster, kind, broker) (muster_cluster_trouble{kind!~"no_quorum|daemon_down|daemon_silent|observer_behind|certificate_expiring|records_dropped|group_room_short"}) > 0
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: '{{ if $labels.broker }}daemon {{ $labels.broker }}{{ else }}the cluster{{ end }} has the problem {{ $labels.kind }}'
          action: muster status
      # The problem records_dropped has no labels for the client, so this rule takes its place.
      - alert: MusterRecordsDropped
        expr: sum by (cluster, client_id, host, topic, cause, cure) (muster_wire_producer_drops) > 0
        labels: {severity: critical}
        annotations:
          summary: 'the records of client {{ $labels.client_id }} at {{ $labels.host }} for topic {{ $labels.topic }} are lost: {{ $labels.cause }}'
          action: '{{ $labels.cure }}'
      - alert: MusterCertificateExpiring
        expr: max by (cluster, broker) (muster_cluster_trouble{kind="certificate_expiring"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: a certificate or CA of daemon {{ $labels.broker }}, or a member's profile, expires within 30 days, or has expired
          action: muster status
      - alert: MusterGroupMemory
        expr: max by (cluster, broker) (muster_cluster_trouble{kind="group_room_short"}) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: daemon {{ $labels.broker }} is short of room for groups and their offsets, and will soon refuse new groups
          action: Delete unused groups with muster groups delete, or set --offsets-retention-minutes, which applies to every idle group.
      - alert: MusterGroupNeedsYou
        expr: max by (cluster, group, kind) (muster_group_trouble) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: group {{ $labels.group }} has the problem {{ $labels.kind }}
          action: muster status
      - alert: MusterGroupsUnobserved
        expr: min by (cluster) (muster_groups_unobserved) > 0 unless on (cluster) muster_troubles{kind="no_quorum"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: no daemon observes all groups, so problems may be missed
          action: muster status
      # No daemon is left to report the others.
      - alert: MusterAway
        expr: max by (cluster) (up{job="muster"}) == 0 or absent(up{job="muster"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: Prometheus reaches no daemon
          action: Start the daemons, or correct the scrape configuration and its password.

  - name: muster-daemons
    rules:
      # The rules above report a daemon that is down, and the problems that make others unready.
      - alert: MusterNotReady
        expr: (muster_ready == 0 or up{job="muster"} == 0) and on (cluster) up{job="muster"} == 1 unless on (cluster) muster_cluster_trouble{kind!~"certificate_expiring|records_dropped|group_room_short"}
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} is not ready, or cannot be scraped'
          action: Read its /readyz?verbose.
      - alert: MusterSessionLost
        expr: increase(muster_sessions_lost_total[10m]) > 0 unless on (cluster) max_over_time(muster_troubles{kind="no_quorum"}[15m]) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has lost its session with etcd'
      - alert: MusterPanic
        expr: increase(muster_panics_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has survived a panic; its log has the stack'
      - alert: MusterJoinsRefused
        expr: increase(muster_group_joins_refused_total[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has refused a join with {{ $labels.error }}; its log names the group'
      - alert: MusterZooKeeperClientsRefused
        expr: increase(muster_zookeeper_connections_refused_total{reason!="unavailable"}[10m]) > 0
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} refuses ZooKeeper clients'
      - alert: MusterKafkaTopicGone
        expr: max by (cluster) (muster_kafka_topics_gone) > 0
        labels: {severity: warning}
        annotations:
          summary: a topic has vanished from Kafka
          action: muster registry doctor
      - alert: MusterAppendsUndone
        expr: increase(muster_log_appends_undone_total[10m]) > 0 unless on (instance) max_over_time(muster_disk_full[15m]) == 1
        labels: {severity: warning}
        annotations:
          summary: the disk of {{ $labels.instance }} has refused a write
      - alert: MusterDiskFilling
        expr: muster_disk_usable_bytes > 0 and predict_linear(muster_disk_usable_bytes[1h], 4 * 3600) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: the disk of {{ $labels.instance }} will be full within 4 hours
      # Two backups in a row are missing. A lost quorum and a full disk have their own alerts.
      - alert: MusterBackupOld
        expr: muster_backup_age_seconds > 2 * (muster_backup_interval_seconds > 0) unless on (instance) muster_disk_full == 1 unless on (instance) muster_troubles{kind="no_quorum"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has written no backup for {{ $value | humanizeDuration }}'
          action: Search its log for "cannot back up".
      # An etcd that does not tell its quota has the default of 2 GiB. A negative quota is none.
      - alert: MusterEtcdFilling
        expr: max by (cluster) (muster_registry_size_bytes / (muster_registry_quota_bytes > 0 or (muster_registry_quota_bytes == 0) + 2 * 1024^3)) > 0.8
        labels: {severity: warning}
        annotations:
          summary: etcd has used more than 80% of its quota
          action: muster registry compact
      - alert: MusterOpenFiles
        expr: process_open_fds{job="muster"} > 0.8 * process_max_fds
        labels: {severity: warning}
        annotations:
          summary: '{{ $labels.instance }} has used more than 80% of its open files'
