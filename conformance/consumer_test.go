package conformance

import (
	"fmt"
	"slices"
	"testing"
)

// The three clients share a consumer group, which does not notice restarts of the daemon.
func TestConsumerGroup(t *testing.T) {
	inModes(t, withoutHolds, func(t *testing.T, mode heartbeatMode) {
		c, g := mode.start(t, 12, "")
		first := g.addAll(consumerClients)
		g.undisturbed("the daemon is killed", func() { mode.crash(c) })
		g.leave(first[0])
		g.settle(first[0].name + " leaves")
		if soaking() {
			g.addAll(consumerClients)
			g.undisturbed("the daemon is terminated", func() {
				c.terminate()
				c.startDaemon(mode.flags...)
			})
			for _, m := range g.live()[2:] {
				m.kill()
			}
			g.settle("a member of each client is killed")
		}
		g.judge()
	})
}

// Each client has a group to itself, with each assignor.
func TestConsumerGroupOfOneClient(t *testing.T) {
	soakOnly(t, "runs six groups in each mode")
	inModes(t, withHolds, func(t *testing.T, mode heartbeatMode) {
		for _, client := range consumerClients {
			for _, assignor := range []string{"uniform", "range"} {
				t.Run(client.client+"-"+assignor, func(t *testing.T) {
					_, g := mode.start(t, 6, "")
					g.server = assignor
					first := g.addAll([]*groupClient{client})[0]
					g.addAll([]*groupClient{client, client})
					g.leave(first)
					g.settle("the first leaves")
					if got := g.awaitStable("at the end").AssignorName; got != assignor {
						t.Errorf("the assignor is %s", got)
					}
					g.judge()
				})
			}
		}
	})
}

// A team moves its members to the consumer protocol one by one, and back.
func TestRollToConsumerProtocol(t *testing.T) {
	inModes(t, withHolds, func(t *testing.T, mode heartbeatMode) {
		for _, assignor := range shortOrFull([]string{"cooperative-sticky"}, []string{"cooperative-sticky", "range"}) {
			t.Run(assignor, func(t *testing.T) {
				c, g := mode.start(t, 12, assignor)
				// confluent-kafka leads, because its cooperative assignments carry user data.
				members := g.addAll(bilingualClients[1:2])
				members = []*groupMember{g.add(bilingualClients[0]), members[0], g.add(bilingualClients[2])}
				g.settle("the others join")
				for _, clients := range [][]*groupClient{consumerClients, bilingualClients} {
					for i, client := range clients {
						old := members[i]
						if i == 1 { // a deployment may also start the successor first
							members[i] = g.addAll([]*groupClient{client})[0]
							g.leave(old)
						} else {
							g.leave(old)
							members[i] = g.add(client)
						}
						g.settle(members[i].name + " replaces " + old.name)
						if i == 0 && soaking() {
							g.undisturbed("the daemon is killed", func() { mode.crash(c) })
						}
					}
				}
				g.awaitClassic()
				g.judge()
			})
		}
	})
}

// Every classic client goes on while its group becomes a consumer group, and a classic one again.
func TestClassicClientsInConsumerGroup(t *testing.T) {
	soakOnly(t, "runs all clients")
	t.Parallel()
	for _, assignor := range []string{"roundrobin", "cooperative-sticky"} {
		t.Run(assignor, func(t *testing.T) {
			clients := clientsWith(assignor)
			_, g := withoutHolds.start(t, 2*len(clients)+2, assignor)
			g.addAll(clients)
			newer := g.add(franzConsumer)
			g.settle("the group is upgraded")
			g.leave(newer)
			g.settle("the group is downgraded")
			g.awaitClassic()
			g.judge()
		})
	}
}

// A static member that is closed and restarted gets its partitions back without a rebalance.
func TestStaticConsumers(t *testing.T) {
	soakOnly(t, "restarts each client")
	inModes(t, withHolds, func(t *testing.T, mode heartbeatMode) {
		session := fmt.Sprint(longSession.Milliseconds())
		mode.flags = append([]string{"--group-consumer-session-timeout-ms", session, "--group-consumer-max-session-timeout-ms", session}, mode.flags...)
		c, g := mode.start(t, 6, "")
		g.static = true
		for _, m := range g.addAll(consumerClients) {
			g.undisturbed(m.name+" restarts", func() {
				g.leave(m)
				if m.client.client == "Java" { // the daemon must load that the member is away
					mode.crash(c)
				}
				g.addAs(m.client, m.name)
			})
		}
		g.judge()
	})
}

// Members that subscribe by a regular expression read a topic that is created and grown later.
func TestRegexSubscription(t *testing.T) {
	soakOnly(t, "waits for several rounds of heartbeats")
	inModes(t, withHolds, func(t *testing.T, mode heartbeatMode) {
		c, g := mode.start(t, 0, "")
		g.template.topic = "^eve.*s$"
		g.createTopic(g.client, "evenings", 1)
		g.createTopic(g.client, "eventually", 1)
		for _, client := range consumerClients {
			g.add(client)
		}
		until(t, patience, "the expression is resolved", func() bool { return len(g.assignedTopics()) > 0 })
		g.grow(6)
		g.settle("the topic is created")
		g.undisturbed("the daemon is killed", func() { mode.crash(c) })
		g.grow(9)
		g.settle("the topic is grown")
		if got, want := g.assignedTopics(), []string{"evenings", classicTopic}; !slices.Equal(got, want) {
			t.Errorf("the group reads %v, want %v", got, want)
		}
		g.judge()
	})
}

// A consumer group goes on unchanged on another daemon when its coordinator is killed, and when
// its records move to another store.
func TestConsumerGroupOnThreeDaemons(t *testing.T) {
	soakOnly(t, "runs three daemons")
	need(t, "etcdctl")
	for _, mode := range []heartbeatMode{withoutHolds, withHolds} {
		t.Run(mode.name, func(t *testing.T) {
			c := newThree(newSandbox(t), mode.flags...)
			c.startAll()
			c.storeOffsets("etcd")
			g := newGroupRun(&outside{c.sandbox, c.kafka}, 12, "cooperative-sticky", longSession)
			g.compacted = true
			g.addAll(append([]*groupClient{clientNamed("Java-4.4")}, consumerClients...))
			for range 3 {
				n := c.nodes[c.offsetsStates()[0].Leader-1]
				g.undisturbed(fmt.Sprintf("daemon %d is killed", n.id), func() {
					n.daemon.Kill()
					until(t, patience, "another daemon coordinates", func() bool {
						leader := c.offsetsStates()[0].Leader
						return leader > 0 && leader != n.id
					})
					g.awaitStable("without the daemon")
					c.restart(n) // some partitions of the topic are on its disk
				})
				// The new coordinator must also be able to move partitions.
				old := g.live()[1]
				g.leave(old)
				g.addAll([]*groupClient{old.client})
			}
			for _, store := range []string{"disk", "etcd"} {
				g.undisturbed("the offsets topic moves to "+store, func() { c.storeOffsets(store) })
				g.addAll([]*groupClient{franzConsumer})
			}
			g.judge()
		})
	}
}
