package tests

import (
	"fmt"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/internal/inspect/page"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// daemonProcess is a daemon with an embedded etcd, in a process of its own.
type daemonProcess struct {
	t                *testing.T
	args             []string
	etcd, http, peer string
	cmd              *exec.Cmd
}

func startNodes(t *testing.T) (nodes []*daemonProcess) {
	var cluster []string
	for id := range 3 {
		n := &daemonProcess{t: t, etcd: "http://" + daemontest.Address(t), http: daemontest.Address(t), peer: "http://" + daemontest.Address(t)}
		nodes, cluster = append(nodes, n), append(cluster, fmt.Sprintf("n%d=%s", id+1, n.peer))
	}
	for id, n := range nodes {
		n.args = []string{"server", "--broker-id", fmt.Sprint(id + 1), "--data-dir", t.TempDir(), "--listen", daemontest.Address(t), "--http", n.http,
			"--etcd-name", fmt.Sprint("n", id+1), "--etcd-listen-client", n.etcd, "--etcd-listen-peer", n.peer,
			"--etcd-initial-cluster", strings.Join(cluster, ","), "--session-timeout", "60s", "--log-level", "error"}
		n.start()
	}
	return nodes
}

func (n *daemonProcess) start() {
	cmd := testedCommand(n.t.Context(), n.args)
	if err := cmd.Start(); err != nil {
		n.t.Fatal(err)
	}
	n.cmd = cmd
	n.t.Cleanup(func() { _ = cmd.Wait() })
}

func (n *daemonProcess) stop(sig syscall.Signal) {
	_ = n.cmd.Process.Signal(sig)
	_ = n.cmd.Wait()
}

func matches(t *testing.T, text string, patterns ...string) {
	t.Helper()
	for _, p := range patterns {
		if !regexp.MustCompile("(?m)" + p).MatchString(text) {
			t.Errorf("want %s in\n%s", p, text)
		}
	}
}

// The groups of a daemon that is away are held up, and never blamed.
func TestSituationsOfACluster(t *testing.T) {
	soak.Only(t, "waits for troubles to last")
	parallelUnlessSoak(t)
	nodes := startNodes(t)
	f, eyes := &front{t: t, etcd: nodes[0].etcd}, witnesses{t, nodes[0].etcd, nodes[0].http}
	f.await("status --settle 1ms", "healthy: 3 daemons up")
	f.want(0, "topics create orders --partitions 3")
	for _, group := range []string{"a", "b"} {
		_, _, stop := f.start("consume", "-g", group, "-t", "orders", "--set", "zookeeper.session.timeout.ms=60000")
		defer stop() // while the daemons run
	}
	f.await("status --settle 1ms", "healthy: 3 daemons up; 2 groups, none unhealthy")
	f.want(0, "status", "0 findings")

	nodes[1].stop(syscall.SIGTERM)
	matches(t, eyes.await("daemon 2 daemon_down"),
		`\Adaemon 2 is down, since [\d:]+ \(\S+\): 1 partition waits; it blocks 2 groups: a, b\n  see: muster brokers describe 2 `,
		`^not healthy: 2 of 3 daemons up; 2 groups, 2 blocked; .* 0 findings$`)
	f.want(0, "brokers list", "BROKER STATE", " 2 down 127.0.0.1 ", " 3 up ")
	for args, want := range map[string]int{"brokers list -o json": 2, "brokers list -o json --all": 3} {
		if out := f.want(0, args); strings.Count(out, `"broker"`) != want {
			t.Errorf("%s: want %d brokers: %s", args, want, out)
		}
	}
	if out := f.want(1, "brokers describe 2", "daemon 2 is down; it last ran at 127.0.0.1", "Replace a lost node", "orders"); strings.Contains(out, "brokers forget") {
		t.Errorf("the advice would be refused: %s", out)
	}
	f.want(0, "groups list", "a held-up 1", "daemon 2 blocks 2 groups")
	f.want(1, "brokers forget 2", "stores 1 partition", "(orders)")
	f.want(1, "doctor --settle 1ms", "daemon-down", "daemon 2 is not registered and leads 1 partition")
	f.await("groups describe a -o json", `"kind": "unknown"`) // the kind that programs know
	eyes.await("daemon 2 daemon_down")

	nodes[2].stop(syscall.SIGKILL)
	matches(t, eyes.await("etcd no_quorum"), `\Aetcd has no quorum: `)

	nodes[1].start()
	matches(t, eyes.await("daemon 3 daemon_silent"), `\Adaemon 3 does not answer, .* it blocks 2 groups`)
	nodes[2].start()
	eyes.await()
	f.await("status --settle 1ms", "healthy: 3 daemons up; 2 groups, none unhealthy")

	// A member is added, and never started.
	st, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: []string{nodes[0].etcd}})
	if err != nil {
		t.Fatal(err)
	}
	defer st.Close()
	var id string
	wait.Until(t, "etcd adds a member", func() bool {
		added, err := st.Client().MemberAdd(t.Context(), []string{"http://" + daemontest.Address(t)})
		if err == nil {
			id = strconv.FormatUint(added.Member.ID, 16)
		}
		return err == nil
	})
	matches(t, eyes.await("etcd etcd_voter_silent"), `\Aetcd has a voter that does not answer, .* muster cluster remove `+id)
	matches(t, f.want(0, "cluster members"), `- `+id+` voter \S+ no`, `n3 \S+ \w+ `+nodes[2].peer+` yes`)
	f.want(1, "cluster remove n4", "etcd has 0 members with the name or id")
	f.want(0, "cluster remove "+id, "removed member")
	eyes.await()

	nodes[2].stop(syscall.SIGTERM)
	eyes.await("daemon 3 daemon_down")
	matches(t, f.want(0, "cluster members"), `n3 \S+ voter \S+ unknown from here`)
	f.want(0, "cluster members -o json", `"runs": null`)
	f.want(1, "cluster remove n2", "would have no quorum; first start or remove n3")
	nodes[2].start()
	eyes.await()
}

func TestStatusRemarksOnAQuorumWithoutReserve(t *testing.T) {
	parallel(t)
	nodes := startNodes(t)
	f := &front{t: t, etcd: nodes[0].etcd}
	f.await("status --settle 1ms -o json", `"reserve": 1`)
	if _, out := f.call("", "status --settle 1ms"); strings.Contains(out, "quorum") {
		t.Errorf("with all members: %s", out)
	}
	nodes[2].stop(syscall.SIGTERM)
	f.await("status --settle 1ms", "one more failure would cost etcd its quorum: 1 of its 3 voters is down (n3)")
	f.await("status --settle 1ms", "run: muster cluster remove n3 --etcd-endpoints "+nodes[0].etcd)
	f.await("status --settle 1ms -o json", `"reserve": 0`)
	f.want(0, "cluster remove n3")
	if _, out := f.call("", "status --settle 1ms"); strings.Contains(out, "cost etcd its quorum") {
		t.Errorf("right after the removal: %s", out)
	}
}

// In front of Kafka a daemon has no partitions by which to miss it.
func TestSituationsInFrontOfKafka(t *testing.T) {
	parallel(t)
	kafka, web := upstreamtest.Kafka(t, kfake.SeedTopics(2, "orders")), page.New()
	cfg := upstreamtest.Config(t, kafka)
	cfg.HTTP, cfg.Page = "127.0.0.1:0", web
	first := upstreamtest.Start(t, cfg)
	web.Start(page.Sources{Observer: first.Observer(), Store: first.Registry(), Dialer: first.Dialer(), Broker: 1})
	t.Cleanup(web.Close)
	peer := first.Peer(t, 2)
	peer.HTTP, peer.Page = "", nil
	second := upstreamtest.Start(t, peer)
	f, eyes := &front{t: t, etcd: first.EtcdEndpoints()[0]}, witnesses{t, first.EtcdEndpoints()[0], first.HTTPAddress()}
	f.want(1, "brokers forget 2", "is running")
	f.want(1, "brokers forget 3", "no such broker")

	second.Stop()
	matches(t, eyes.await("daemon 2 daemon_down"), `\Adaemon 2 is down, .*: no partition waits for it$`)
	f.want(0, "brokers forget 2")
	eyes.await()

	if soak.Enabled() {
		f.start("consume", "-g", "shop", "-t", "orders")
		f.await("groups verify shop --wait 10s", "successful")
		kafka.Close()
		eyes.await("Kafka kafka_down")
		f.await("status --settle 1ms", "it blocks 1 group: shop")
		eyes.await("Kafka kafka_down")
	}
}

func TestStatusSaysWhatNobodyObserves(t *testing.T) {
	parallel(t)
	c := startTrio(t, func(*broker.Config) {})
	c.want(0, "offsets reset shop --topic orders --to-earliest --store registry --execute")
	var stopping sync.WaitGroup
	for _, d := range c.daemons {
		stopping.Go(d.Stop)
	}
	stopping.Wait()
	const unobserved = "trends, stalls and problems of groups are unknown, because no daemon observes them"
	c.want(1, "status --settle 1ms", "daemon 1 is down: ", "daemon 3 is down: ", "0 of 3 daemons up; groups unknown", "unknown: "+unobserved)
	c.want(0, "groups list", unobserved)
	c.want(1, "groups list --state needs-you", unobserved)
}

// atSecondLook is a stderr that runs a function when the doctor begins to wait.
type atSecondLook func()

func (f atSecondLook) Write(p []byte) (int, error) {
	if strings.Contains(string(p), "checking again") {
		f()
	}
	return len(p), nil
}

func TestStatusCountsTheDaemonsAfterItsSecondLook(t *testing.T) {
	parallel(t)
	first := daemontest.Start(t, daemontest.Config(t))
	var others []*upstreamtest.Daemon
	for _, id := range []int32{2, 3} {
		cfg := daemontest.Config(t)
		cfg.ID, cfg.Etcd.Endpoints = id, first.EtcdEndpoints()
		others = append(others, upstreamtest.Start(t, cfg))
	}
	reach := " --etcd-endpoints " + first.EtcdEndpoints()[0]
	status := "status --settle 1ms" + reach
	mustCall(t, 0, "topics create orders --partitions 3"+reach)
	others[0].Stop()
	awaitCall(t, status, "2 of 3 daemons up")
	ghost := keptAliveFor(t, first.Registry(), registry.DefaultTTL)
	plant(t, first.Registry(), "/consumers/shop/owners/orders/1-0", "ghost-0", ghost.Lease()) // a reason to look twice

	var out locked.Buffer
	app.Run(t.Context(), strings.Fields("muster "+status), strings.NewReader(""), &out, atSecondLook(func() {
		others[1].Stop()
		awaitCall(t, status, "1 of 3 daemons up")
	}))
	for _, text := range []string{"daemon 2 is down", "daemon 3 is down", "1 of 3 daemons up"} {
		if strings.Count(out.String(), text) != 1 {
			t.Errorf("want %q once in\n%s", text, &out)
		}
	}
}

func TestStatusFailsForANodeThatListsOnlyItself(t *testing.T) {
	t.Parallel()
	first, second := daemontest.Config(t), daemontest.Config(t)
	first.ID, second.ID = 1, 2
	first.EtcdInitialCluster = "muster-1=" + first.EtcdListenPeer
	second.EtcdInitialCluster = first.EtcdInitialCluster + ",muster-2=" + second.EtcdListenPeer
	d := daemontest.Start(t, first)
	daemontest.Start(t, second)
	awaitStatus := func(want int, text string) {
		t.Helper()
		wait.For(t, func() string {
			status, stdout, stderr := call(t, "status", "--settle", "1ms", "--etcd-endpoints", second.EtcdListenClient)
			return unless(status == want && strings.Contains(stdout, text), stdout, stderr)
		})
	}
	awaitStatus(1, "its --etcd-initial-cluster lacks muster-2")
	if err := d.Close(); err != nil {
		t.Fatal(err)
	}
	first.EtcdInitialCluster = second.EtcdInitialCluster
	daemontest.Start(t, first)
	awaitStatus(0, "healthy: 2 daemons up")
}
