//go:build integration

package tests

import (
	"net"
	"strings"
	"syscall"
	"testing"

	"github.com/muster-io/muster/internal/testkit/locked"
)

// Other programs have the usual ports on each host, so a daemon that wants one of them does not start.
func TestClusterRunsBesideProgramsOnTheUsualPorts(t *testing.T) {
	parallel(t)
	o := &operator{T: t, dir: t.TempDir(), said: map[string]string{}}
	var hosts string
	for id := 1; id <= 3; id++ {
		m := &machine{id: id, host: newHost(t), folder: t.TempDir(), log: new(locked.Buffer)}
		t.Cleanup(func() {
			m.stop(syscall.SIGKILL)
			if t.Failed() || m.log.Contains("panic") {
				t.Errorf("daemon %d:\n%s", m.id, m.log)
			}
		})
		for port := range strings.FieldsSeq("9092 9093 8080 2379 2380") {
			neighbour, err := net.Listen("tcp", net.JoinHostPort(m.host, port))
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { neighbour.Close() })
		}
		o.machines, hosts = append(o.machines, m), hosts+" "+m.host
	}
	mustCall(t, 0, "cluster init --name prod --dir "+o.dir+hosts+otherPorts)
	o.installAll()
	o.restartAll()
	o.heal()

	mustCall(t, 0, "profiles create worker --super --dir "+o.dir)
	worker := " --profile " + o.dir + "/worker.profile"
	mustCall(t, 0, "topics create orders --partitions 1"+worker)
	mustCall(t, 0, "produce orders"+worker)
	mustCall(t, 0, "consume orders --from-beginning -c 1"+worker, "input")
	mustCall(t, 0, "brokers list --profile "+o.machines[2].folder+"/node.profile", " 7092 ")
}
