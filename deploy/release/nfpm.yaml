# The Debian package. The script dist sets the variables, and prepares the files in WORK.
name: muster
version: ${VERSION}
arch: ${ARCH}
section: net
maintainer: The Muster authors <muster-io@users.noreply.github.com>
homepage: https://github.com/muster-io/muster
description: |
  Kafka's consumer coordination on etcd
  Muster coordinates consumer groups, and shows who owns each partition, who is
  behind, and why a partition moved. It stands in front of a Kafka cluster, or
  stores records itself. This package has the daemon, the agent for hosts
  without a daemon, and the tools.
depends:
  - systemd | systemd-standalone-sysusers | systemd-sysusers
suggests:
  - etcd-client
  - kcat
scripts:
  postinstall: deploy/release/postinst
  preremove: deploy/release/prerm
  postremove: deploy/release/postrm
# Each file has its mode, or it would depend on the umask of the checkout.
contents:
  - {dst: /usr/bin/muster, src: "${WORK}/linux/${ARCH}/muster", expand: true, file_info: {mode: 0755}}
  - {dst: /etc/muster, type: dir, file_info: {mode: 0750}}
  - {dst: /etc/muster/muster.env, src: deploy/release/muster.env, type: config, file_info: &plain {mode: 0644}}
  - {dst: /usr/lib/systemd/system/muster.service, src: "${WORK}/muster.service", expand: true, file_info: *plain}
  - {dst: /usr/lib/sysusers.d/muster.conf, src: deploy/systemd/muster.sysusers, file_info: *plain}
  - {dst: /etc/muster-agent, type: dir, file_info: {mode: 0755}}
  - {dst: /usr/lib/systemd/system/muster-agent.service, src: "${WORK}/muster-agent.service", expand: true, file_info: *plain}
  - {dst: /usr/lib/sysusers.d/muster-agent.conf, src: deploy/systemd/muster-agent.sysusers, file_info: *plain}
  - {dst: /usr/share/man/man1/muster.1.gz, src: "${WORK}/muster.1.gz", expand: true, file_info: *plain}
  - {dst: /usr/share/bash-completion/completions/muster, src: "${WORK}/files/completions/muster.bash", expand: true, file_info: *plain}
  - {dst: /usr/share/zsh/vendor-completions/_muster, src: "${WORK}/files/completions/_muster", expand: true, file_info: *plain}
  - {dst: /usr/share/fish/vendor_completions.d/muster.fish, src: "${WORK}/files/completions/muster.fish", expand: true, file_info: *plain}
  - {dst: /usr/share/muster/, src: deploy/systemd/*.env, file_info: *plain}
  - {dst: /usr/share/muster/worker.service, src: deploy/systemd/worker.service, file_info: *plain}
  - {dst: /usr/share/muster/alerts.yaml, src: deploy/prometheus/alerts.yaml, file_info: *plain}
  - {dst: /usr/share/muster/prometheus.yaml, src: deploy/prometheus/prometheus.yaml, file_info: *plain}
  - {dst: /usr/share/muster/dashboard.json, src: deploy/grafana/dashboard.json, file_info: *plain}
  # With a slash at the end of dst, nfpm would put the files of all folders into one.
  - {dst: /usr/share/doc/muster, src: "${WORK}/manual/*", expand: true, file_info: *plain}
  - {dst: /usr/share/doc/muster/copyright, src: LICENSE, file_info: *plain}
