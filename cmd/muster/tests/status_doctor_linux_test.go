//go:build integration

package tests

import "testing"

// Only a daemon's observer finds failing work, and only a tool finds that no daemon uses the root.
func TestStatusAndDoctorNameTheSameProblem(t *testing.T) {
	parallel(t)
	daemon, _ := startDaemon(t, daemonConfig(t))
	f := &front{t: t, etcd: daemon.EtcdEndpoints()[0]}
	f.want(1, "status --registry-root /nothing", "has no cluster", "code: no-cluster")
	f.want(1, "registry doctor --registry-root /nothing", "no-cluster", "not healthy")

	f.want(0, "topics create shards --partitions 1 --no-log")
	_, _, stop := f.start("run", "-g", "g", "-t", "shards", "--session-timeout", "60s", "--", "false")
	defer stop() // while the daemon runs
	f.await("status --settle 1ms", "code: children-failing")
	f.await("registry doctor --settle 1ms", "children-failing")
	f.want(1, "registry doctor --settle 1ms", "not healthy")
}
