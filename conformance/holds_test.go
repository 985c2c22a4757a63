package conformance

import (
	"slices"
	"strings"
	"testing"
	"time"
)

const hungUp = "died (its connection closed)"

var graceFlags = []string{"--group-disconnect-grace-ms", "1500"}

// isHeld reports whether the daemon holds a client's heartbeats.
func (c *groupClient) isHeld() bool {
	return c.client == "kcat" || c.consumer || slices.Contains(bilingualClients, c)
}

// holdRun is two members of one client, whose commits are far enough apart to meet holds.
type holdRun struct {
	*groupRun
	daemon *cluster
	proxy  *clientProxy // nil if the clients connect directly
}

func newHoldRun(t *testing.T, client *groupClient, proxied bool, flags ...string) holdRun {
	t.Helper()
	c := newCluster(newSandbox(t))
	h, address := holdRun{daemon: c}, c.kafka
	if proxied {
		address = "127.0.0.1:" + freePorts(c.sandbox, 1)[0]
		h.proxy = &clientProxy{sandbox: c.sandbox, address: address, daemon: c.kafka}
		h.proxy.listen()
		flags = append(slices.Clone(flags), "--advertise", address)
	}
	c.startDaemon(flags...)
	h.groupRun = newGroupRun(&outside{c.sandbox, address}, 6, client.assignors[len(client.assignors)-1], longSession)
	h.template.keepsMetadata = proxied
	h.slower.Store(int64(630 * time.Millisecond))
	h.addAll([]*groupClient{client, client})
	return h
}

// await polls the members' output until a condition holds, and returns how long that took.
func (h holdRun) await(what string, holds func() bool) time.Duration {
	h.t.Helper()
	began := time.Now()
	for h.collect(); !holds(); h.collect() {
		if time.Since(began) > javaPatience {
			h.t.Fatalf("after %v, still waiting until %s", javaPatience, what)
		}
		time.Sleep(2 * time.Millisecond)
	}
	return since(began)
}

// commitTimes returns the sorted times from the first member's next reads to their commits.
func (h holdRun) commitTimes(n int) (times []time.Duration) {
	h.t.Helper()
	m := h.live()[0]
	if m.client.client == "kcat" { // it commits every 5 s
		n = min(n, 2)
	}
	for range n {
		reads, commits := len(m.reads), len(m.commits)
		h.await("a member reads", func() bool { return len(m.reads) > reads })
		times = append(times, h.await("it commits", func() bool { return len(m.commits) > commits }))
	}
	slices.Sort(times)
	return times
}

func (h holdRun) history() string {
	h.t.Helper()
	return string(h.daemon.run(h.daemon.muster, "groups", "history", "--etcd-endpoints", h.daemon.etcd, classicGroup))
}

// No client loses its session or its connection to a hold, and each one that is held commits during holds.
// With -v, the test prints how long commits, a close and the following rebalance take.
func TestHeldClients(t *testing.T) {
	t.Parallel()
	type way struct {
		heartbeatMode
		proxied bool
	}
	ways := map[string]way{"proxy": {withHolds, true}}
	if soaking() {
		ways["direct"], ways["answered"] = way{withHolds, false}, way{withoutHolds, false}
	}
	for _, client := range shortOrFull(groupClients[:1], slices.Concat(groupClients, consumerClients)) {
		for name, way := range ways {
			t.Run(client.String()+"/"+name, func(t *testing.T) {
				t.Parallel()
				newHoldRun(t, client, way.proxied, way.flags...).checkHolds(client)
			})
		}
	}
}

func (h holdRun) checkHolds(client *groupClient) {
	t, stays := h.t, h.live()[0]
	generation := h.settle("the group rests")
	commits := h.commitTimes(shortOrFull(1, 12))
	if p := h.proxy; p != nil {
		h.await("a commit ends a hold", func() bool {
			// kcat commits in step with its heartbeats.
			return !client.isHeld() || p.followed.Load() > 0 || client.client == "kcat" && p.held.Load() > 0
		})
		t.Logf("%d holds, %d ended by a commit, %d abandoned", p.held.Load(), p.followed.Load(), p.abandoned.Load())
		// With the consumer protocol, librdkafka also gives up whenever the machine stalls for a second.
		if p.abandoned.Load() > 0 && !(client.consumer && client.client == "confluent-kafka") {
			t.Error("the client has closed a connection during a hold")
		}
	}
	if now := h.settle("heartbeats are held"); now != generation || stays.losses > 0 {
		t.Errorf("generation %d became %d, and a member lost its partitions %d times", generation, now, stays.losses)
	}
	began, before := time.Now(), stays.generation
	if client.client == "kcat" {
		h.leaveIdle(h.live()[1])
	} else {
		h.leave(h.live()[1])
	}
	closed := since(began)
	h.await("the other member has rejoined", func() bool { return stays.generation > before })
	t.Logf("commit: median %v, longest %v; close: %v; close and rejoin: %v", commits[len(commits)/2], slices.Max(commits), closed, since(began))
	h.settle("a member leaves")
	h.judge()
}

// With a disconnect grace, members outlast their proxy and their daemon, and a killed one is replaced long before its session ends.
func TestDisconnectedClients(t *testing.T) {
	t.Parallel()
	for _, client := range shortOrFull([]*groupClient{clientNamed("franz-go")}, slices.Concat(groupClients, consumerClients)) {
		t.Run(client.String(), func(t *testing.T) {
			t.Parallel()
			flags := slices.Concat(graceFlags, groupFlags)
			h := newHoldRun(t, client, true, flags...)
			if soaking() {
				h.outlast(client, "the proxy restarts", func() {
					h.proxy.stop()
					time.Sleep(5 * time.Second) // the fault: longer than any interval with the grace
					h.proxy.listen()
				})
				h.outlast(client, "the daemon restarts", func() {
					h.daemon.daemon.Kill()
					h.daemon.startDaemon(append(flags, "--advertise", h.proxy.address)...)
				})
			}
			h.checkKill()
		})
	}
}

// checkKill kills a member, which must be removed for its closed connection.
func (h holdRun) checkKill() {
	h.await("the daemon knows the intervals", h.proxy.beatsAgain(h.live()[1].name))
	h.live()[1].kill()
	h.settle("a member is killed")
	until(h.t, patience, "the history has the cause", func() bool { return strings.Contains(h.history(), hungUp) })
	h.judge()
}

// Held heartbeats and the disconnect grace also work when the records are in Kafka.
func TestHeldClientsInFrontOfKafka(t *testing.T) {
	soakOnly(t, "each case starts a Kafka")
	t.Parallel()
	for _, client := range []*groupClient{groupClients[0], consumerClients[0]} {
		start := func(t *testing.T, flags ...string) holdRun {
			k := startKafka(newSandbox(t), kafkaSetup{})
			h := newHoldRun(t, client, true, append([]string{"--kafka", k.front}, flags...)...)
			h.behind = &outside{k.sandbox, k.direct}
			return h
		}
		t.Run(client.String()+"/hold", func(t *testing.T) { start(t, withHolds.flags...).checkHolds(client) })
		t.Run(client.String()+"/kill", func(t *testing.T) { start(t, slices.Concat(graceFlags, groupFlags)...).checkKill() })
	}
}

// outlast checks that a fault removes no member. Some classic clients join again by themselves
// when they cannot connect.
func (h holdRun) outlast(client *groupClient, fault string, cause func()) {
	h.t.Helper()
	generation := h.settle("before " + fault)
	for _, m := range h.live() {
		h.await("the daemon knows the intervals", h.proxy.beatsAgain(m.name))
	}
	cause()
	patient := client.consumer || client.isHeld() && client.client != "franz-go"
	if now := h.settle(fault); now != generation && patient || strings.Contains(h.history(), hungUp) {
		h.t.Fatalf("%s: generation %d became %d:\n%s", fault, generation, now, h.history())
	}
}
