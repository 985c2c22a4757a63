//go:build integration

package tests

import (
	"fmt"
	"slices"
	"strconv"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/wait"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
)

// An appender creates sequential nodes, each with the number of its request. It never repeats a request,
// so the nodes show whether a write was lost, has applied twice, or has overtaken a later one.
type appender struct {
	resumingClient
	dir          string
	sent         int
	acknowledged []int
}

func newAppender(t *testing.T, d *broker.Daemon, dir string) *appender {
	a := &appender{resumingClient: resumingClient{t: t, address: d.ZooKeeperAddress()}, dir: dir}
	a.want(zk.Mkdir(dir), zk.OK, zk.NodeExists)
	a.want(zk.Create(dir+"-alive", "", zk.Ephemeral), zk.OK, zk.NodeExists)
	return a
}

// send queues writes at the daemon, which serves them one after another.
func (a *appender) send(n int) {
	a.want(zk.Ping(), zk.OK)
	for range n {
		a.sendOne()
	}
}

func (a *appender) sendOne() {
	a.sent++
	a.conn.Send(zk.Create(a.dir+"/n", strconv.Itoa(a.sent), zk.Sequential))
}

// receive takes the answers to the last n writes, and reports whether the connection has lasted.
func (a *appender) receive(n int) bool {
	for number := a.sent - n + 1; number <= a.sent; number++ {
		switch code := a.conn.Receive().Err; code {
		case zk.OK:
			a.acknowledged = append(a.acknowledged, number)
		case zk.ConnectionLoss, zk.SessionMoved:
			a.conn = nil
			return false
		default:
			a.t.Fatalf("write %d in %s: error %d", number, a.dir, code)
		}
	}
	return true
}

// moveTo leaves the old connection open, as a client does that cannot reach its daemon.
func (a *appender) moveTo(d *broker.Daemon) { a.address, a.conn = d.ZooKeeperAddress(), nil }

func (a *appender) appendOne() {
	wait.Until(a.t, "a write in "+a.dir+" is acknowledged", func() bool {
		a.send(1)
		return a.receive(1)
	})
}

func (a *appender) check(st registry.Store) {
	kvs, _, err := registry.List(a.t.Context(), st, a.dir+"/", 0)
	must(a.t, err)
	var stored []int
	for i, kv := range kvs {
		number, err := strconv.Atoi(string(kv.Value))
		must(a.t, err)
		if i > 0 && number <= stored[i-1] {
			a.t.Errorf("%s: write %d has applied after write %d", kv.Key, number, stored[i-1])
		}
		stored = append(stored, number)
	}
	for _, number := range a.acknowledged {
		if !slices.Contains(stored, number) {
			a.t.Errorf("%s: write %d was acknowledged, and is lost", a.dir, number)
		}
	}
	if reply := a.do(zk.Exists(a.dir+"-alive", false)); reply.Err != zk.OK || reply.Stat.EphemeralOwner != a.session.ID {
		a.t.Errorf("%s: the session has lost its node: %+v", a.dir, reply)
	}
}

// makeLeader returns when the etcd member of a daemon leads.
func makeLeader(t *testing.T, daemons []*broker.Daemon, next *broker.Daemon) {
	client := openStore(t, next).Client()
	var all []*clientv3.Client
	for _, d := range daemons {
		all = append(all, openStore(t, d).Client())
	}
	wait.For(t, func() string {
		status, err := client.Status(t.Context(), client.Endpoints()[0])
		if err != nil {
			return err.Error()
		}
		if status.Leader == status.Header.MemberId {
			return ""
		}
		for _, c := range all {
			_, _ = c.MoveLeader(t.Context(), status.Header.MemberId) // only the leader can
		}
		return fmt.Sprintf("member %x leads", status.Leader)
	})
}

// Clients write at all three daemons while etcd changes its leader, and while the last member is cut off.
func TestZooKeeperWritesThroughAFailover(t *testing.T) {
	t.Parallel()
	const burst = 100
	for name, leader := range map[string]int{"of a follower": 0, "of the leader": 2} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			links, daemons := startBehindLinks(t, listenForZooKeeper(t))
			var appenders []*appender
			for i, d := range daemons {
				appenders = append(appenders, newAppender(t, d, fmt.Sprint("/writer-", i)))
			}
			sendAll := func() {
				for _, a := range appenders {
					a.send(burst)
				}
			}
			for _, next := range []int{1, leader} {
				sendAll()
				makeLeader(t, daemons, daemons[next])
				for _, a := range appenders {
					a.receive(burst)
				}
			}

			cutOff := appenders[2]
			sendAll()
			links.cut()
			cutOff.sendOne() // the daemon has a write to hold even if it has finished the burst
			former := *cutOff
			cutOff.moveTo(daemons[0])
			for _, a := range appenders[:2] {
				a.receive(burst)
			}
			for _, a := range appenders {
				a.appendOne()
			}
			former.acknowledged = nil
			former.receive(burst + 1)
			cutOff.acknowledged = append(cutOff.acknowledged, former.acknowledged...)

			links.mend()
			cutOff.moveTo(daemons[2])
			st := openStore(t, daemons[0])
			for _, a := range appenders {
				a.appendOne()
				a.check(st)
			}
		})
	}
}
