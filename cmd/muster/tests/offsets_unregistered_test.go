//go:build integration

package tests

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
)

// A job commits through the ZooKeeper port and never registers, as Flink's does.
type job struct {
	*zktest.Client
	dir string
}

func (g frontedGroup) startJob() job {
	j := job{zktest.Dial(g, g.daemon.ZooKeeperAddress()), "/consumers/" + g.name + "/offsets/orders"}
	j.MkdirAll(j.dir + "/0")
	j.MkdirAll(j.dir + "/1")
	return j
}

func (j job) commit(offsets ...int) {
	for n, offset := range offsets {
		j.Must(zktest.SetData(fmt.Sprint(j.dir, "/", n), fmt.Sprint(offset), -1))
	}
}

func (j job) stop() { j.Must(zktest.CloseSession()) }

// jobStartsAt requires the offsets that a job would read.
func (g frontedGroup) jobStartsAt(want ...int) {
	g.Helper()
	c := zktest.Dial(g, g.daemon.ZooKeeperAddress())
	c.Must(zktest.Sync())
	for n, offset := range want {
		if got := c.Must(zktest.GetData(fmt.Sprint("/consumers/", g.name, "/offsets/orders/", n), false)).Data; string(got) != fmt.Sprint(offset) {
			g.Fatalf("a job starts partition %d at %s, want %d", n, got, offset)
		}
	}
}

func (g frontedGroup) describe(parts ...string) {
	g.Helper()
	(&front{t: g.T, etcd: g.daemon.EtcdEndpoints()[0]}).want(0, "groups describe "+g.name, parts...)
}

// stopMember waits until the coordinator has finished with the group.
func (g frontedGroup) stopMember(leave func()) {
	leave()
	g.await("the protocol key is gone", func() bool {
		kv, _, err := registry.GetKey(g.Context(), g.daemon.Registry(), g.paths().Protocol())
		return kv == nil && err == nil
	})
}

const unregisteredText = "on 127.0.0.1 commits to the group without registering"

func unregisteredReaderIsSeen(g frontedGroup) {
	j := g.startJob()
	j.commit(2, 3)
	g.describe(unregisteredText, "who has it: Muster, with a reader without a registration")
	g.offsets(1, "delete G", unregisteredText, "--force readers")
	g.offsets(0, "show G", unregisteredText)
	g.offsets(0, "migrate G", "phase registry -> dual")
	g.offsets(0, "migrate status G", unregisteredText, "cannot share the group")

	trial := upstreamtest.Client(g, []string{g.daemon.Address()}, kgo.ConsumerGroup(g.name), kgo.ConsumeTopics("orders"))
	ctx, cancel := context.WithTimeout(g.Context(), upstreamtest.Patience)
	defer cancel()
	if err := trial.PollFetches(ctx).Err(); !errors.Is(err, kerr.InconsistentGroupProtocol) {
		g.Fatalf("a trial beside the job got %v", err)
	}
	j.commit(4, 5)
	trial.Close()
	g.offsets(0, "export G", "/orders/0-0:4\n", "/orders/0-1:5\n")
	g.offsets(1, "release G", unregisteredText, "(readers)")
	g.offsets(1, "migrate G --to copy", "(readers)")
	g.offsets(1, "reset G --to-earliest --execute", unregisteredText, "--force readers")
	g.offsets(0, "reset G --to-offset 1 --execute --force readers")
	g.offsets(1, "undo G --execute", unregisteredText)
	g.offsetsFrom("/consumers/"+g.name+"/offsets/orders/0:2\n", 0, "import -", "its next commit replaces the imported offsets")
	j.commit(6, 7)
	j.stop()
	g.offsets(0, "release G")
	g.inKafka("[6 7], 0 members")
}

// The job starts while a Kafka client has the group, so its commits become positions.
func TestPositionsAreNamedAndAdopted(t *testing.T) {
	parallel(t)
	g := startFronted(t)
	g.setInRegistry(2, 3)
	leave := g.join([]string{g.daemon.Address()})
	j := g.startJob()
	j.commit(4)
	g.describe("both read all records", "POSITION")
	(&front{t: g.T, etcd: g.daemon.EtcdEndpoints()[0]}).want(0, "groups verify --wait 1m "+g.name, "both read all records")
	g.stopMember(leave)
	j.commit(6)
	j.stop()

	const differs = "its own position in orders:0, which differs from the group's offset"
	g.describe(differs, "POSITION")
	g.offsets(0, "show G -o json", `"position": 6`)
	g.offsets(0, "lag G", differs)
	g.offsets(0, "migrate status G", "resumes at its own position, 6")
	for _, command := range []string{"release G", "export G", "migrate rollback G"} {
		g.offsets(1, command, differs, "reset "+g.name+" --to-position")
	}
	g.offsets(1, "export", "/orders/0-0:2\n")
	g.offsets(0, "release G --force positions")
	g.offsets(0, "export G --store topic", "/orders/0-0:2\n")
	g.offsets(1, "reset G --shift-by 1", "adopt it with --to-position")

	g.offsets(0, "reset G --to-earliest --execute", "is dropped")
	g.jobStartsAt(0, 0)
	g.offsets(0, "undo G --execute", "is restored")
	g.jobStartsAt(6, 3)
	g.inKafka("[2 3], 0 members")

	j = g.startJob()
	j.commit(7)
	g.offsets(0, "reset G --to-position --execute", "no ZooKeeper client has its own position there")
	g.jobStartsAt(7, 3)
	g.inKafka("[7 3], 0 members")
	j.commit(8)
	j.stop()
	g.offsets(0, "release G")
	g.inKafka("[8 3], 0 members")
}
