package proxymember_test

import (
	"maps"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/internal/testkit/leasecheck"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// TestDirected plays schedules that are too rare among the random ones. The ledger judges them too.
func TestDirected(t *testing.T) {
	if race.Enabled {
		soak.Only(t, "each schedule starts three daemons")
	}
	// The order of goroutines differs between plays, and only some orders need a guard.
	for range soak.Choose(1, 5) {
		for name, play := range directed {
			t.Run(name, func(t *testing.T) {
				inWorld(t, 1, func(w *world) {
					play(w)
					w.settle()
				})
			})
		}
	}
}

// This is "failed-commit-in-phase-topic" with a commit that was acknowledged. The ledger must not excuse its loss.
func TestLedgerNoticesALostCommitInPhaseTopic(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		old := w.add(profile{kind: oldZooKeeper, silent: true}, "a")
		w.commitToRegistry(1)
		w.command(w.ctx, migrate.Advance)
		w.commitToRegistry(2)
		w.leave(old)
		time.Sleep(sessionTimeout)
		var violations locked.Buffer
		w.excused.Store(&violations)
		w.add(profile{kind: eager, silent: true}, "a")
		if got := violations.String(); !strings.Contains(got, "goes back from 2 to 1 in the registry") {
			w.t.Errorf("the ledger reports %q", got)
		}
	})
}

// This is "overtaken-join" with a join whose connection is open. The ledger must not excuse the second reader.
func TestLedgerNoticesTwoReadersWithoutALateJoin(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		leader := w.add(profile{kind: cooperative, initial: 'a'}, "b")
		var busy outage
		var id atomic.Pointer[string]
		w.add(profile{kind: cooperative, initial: 'z', afterRead: func(c *kafkaClient) {
			id.Store(new(c.id))
			time.Sleep(busy.left())
		}}, "a")
		var violations locked.Buffer
		w.excused.Store(&violations)
		w.rebalanceWithout(&busy, leader)
		twin := &kafkaClient{holdings: newHoldings(&member{process: w.newProcess("twin")}), id: *id.Load()}
		_, err := twin.joinGroup(kmsg.ConsumerMemberMetadata{Version: 2, Topics: []string{"a"}, Generation: -1})
		w.must(err)
		time.Sleep(time.Second)
		if got := violations.String(); !strings.Contains(got, "both deliver a/0") {
			w.t.Errorf("the ledger reports %q", got)
		}
	})
}

func TestClaimsAreShortForALimitedRole(t *testing.T) {
	inWorld(t, 1, func(w *world) {
		st := leasecheck.New(w.etcd)
		w.limited.Store(st)
		w.createTopic(registry.TopicSpec{Name: "wide", Partitions: 600})
		w.add(profile{kind: eager, silent: true}, "wide")
		w.add(profile{kind: oldZooKeeper, silent: true}, "a")
		st.WantShort(t, 600)
	})
}

// Transactions of the coordinator.
var (
	writesMixed  = has(registry.OpPut, paths.Mixed())
	dismantles   = has(registry.OpDelete, paths.Mixed())
	claims       = has(registry.OpPut, paths.Owners())
	releases     = has(registry.OpDelete, paths.Owners())
	beginsRound  = has(registry.OpGet, paths.Joinings())
	readsOwners  = has(registry.OpGet, paths.TopicOwners("a"))
	readsOffsets = has(registry.OpGet, paths.Resets())
	copies       = has(registry.OpPut, paths.Offsets())
	logsMembers  = has(registry.OpPut, coordkeys.Prefix(root, offsetsTopic, 0)+groupName+"/consumer/")
)

// catch waits for a transaction and disturbs it. Its delay lasts until open is called.
func (w *world) catch(fault string, patterns ...pattern) (open func()) {
	return w.awaitTrap(&w.trap, &trap{fault, patterns, make(chan struct{})})
}

// catchJoin waits for a JoinGroup with a member id, and breaks its connection. The request arrives when open is called.
func (w *world) catchJoin() (open func()) {
	return w.awaitTrap(&w.joinTrap, &trap{opened: make(chan struct{})})
}

func (w *world) awaitTrap(place *atomic.Pointer[trap], t *trap) (open func()) {
	place.Store(t)
	for began := time.Now(); place.Load() == t; time.Sleep(latency) {
		if time.Since(began) > 2*kafkaSession {
			w.t.Fatal("the transaction or join that the schedule needs does not come")
		}
	}
	return func() { close(t.opened) }
}

// add lets a member join, and the group come to rest.
func (w *world) add(p profile, topics ...string) *member {
	defer w.settle()
	return w.join(p, topics...)
}

// commitAsZombie sends old offsets of some partitions of topic a, as a consumer of 0.8 does that has lost its session.
func (w *world) commitAsZombie(version int16, numbers ...int32) {
	c, next := &kafkaClient{holdings: newHoldings(&member{process: w.newProcess("zombie")}), generation: -1}, map[partition]int64{}
	defer c.kill()
	for _, p := range inTopic("a", numbers) {
		next[p] = 1
	}
	c.commit(version, next)
}

// setOffsetKey writes the registry's offset of a/0.
func (w *world) setOffsetKey(offset int64) {
	_, err := w.etcd.Txn(w.ctx, registry.Txn{Then: []registry.Op{registry.Put(paths.Offset(w.topic("a").Partition("a", 0)), registry.FormatOffset(offset), 0)}})
	w.must(err)
}

// commitToRegistry is a commit to a/0 by an owner that uses only that store.
func (w *world) commitToRegistry(offset int64) {
	w.setOffsetKey(offset)
	defer w.ledger.lock()()
	w.ledger.account(partition{"a", 0}).acknowledged = offset
}

// addAndCommitAside adds a Kafka member that gets a/0, and begins its commit of offset 1 on another connection.
func (w *world) addAndCommitAside() *member {
	var client atomic.Pointer[kafkaClient]
	m := w.add(profile{kind: kip848, initial: 'A', silent: true, afterRead: func(c *kafkaClient) {
		client.Store(&kafkaClient{holdings: newHoldings(&member{process: w.newProcess("committer")}), id: c.id, generation: c.generation})
	}}, "a")
	w.work.Go(func() { client.Load().commit(9, map[partition]int64{{"a", 0}: 1}) })
	return m
}

// wantReaders requires that each partition of a topic is being read.
func (w *world) wantReaders(topic string) {
	defer w.ledger.lock()()
	for _, p := range w.partitions(topic) {
		if !w.ledger.account(p).reader.delivering() {
			w.violated("%v has no reader", p)
		}
	}
}

// restsWithin requires that a hand-over waits for no timeout.
func (w *world) restsWithin(limit time.Duration) {
	time.Sleep(limit)
	if problem := w.ledger.unsettled(w.members); problem != "" {
		w.violated("after %v, %s", limit, problem)
	}
}

// thereAndBack replaces one member by another, and that by one like the first.
func thereAndBack(first, second profile) func(*world) {
	return func(w *world) {
		w.add(first, "a")
		for _, next := range []profile{second, first} {
			w.add(next, "a")
			w.leave(w.members[0])
			w.settle()
		}
	}
}

// staleRead has a Kafka member commit and give back between an old consumer's read and its claim.
func staleRead(meanwhile func(*oldConsumer)) func(*world) {
	return func(w *world) {
		w.add(profile{kind: cooperative}, "c").stalled.begin(time.Second)
		var once sync.Once
		w.join(profile{kind: oldKafka, beforeClaims: func(c *oldConsumer) {
			once.Do(func() {
				time.Sleep(4 * time.Second)
				meanwhile(c)
			})
		}}, "c")
	}
}

// forgottenRead takes the group out of phase dual. An owner then commits and releases between an old
// consumer's read and its claim, which comes on a new connection.
func forgottenRead(command migrate.Command, owner kind) func(*world) {
	return func(w *world) {
		w.command(w.ctx, command)
		m := w.join(profile{kind: owner}, "c")
		time.Sleep(2 * time.Second)
		m.stalled.begin(time.Second)
		var once sync.Once
		w.join(profile{kind: oldZooKeeper, beforeClaims: func(c *oldConsumer) {
			once.Do(func() {
				time.Sleep(3 * time.Second)
				c.zk.Close()
			})
		}}, "c")
		time.Sleep(8 * time.Second)
	}
}

// slowZombie gives a partition to a stand-in after the coordinator has looked up its owner.
func slowZombie(successor profile) func(*world) {
	return func(w *world) {
		w.add(profile{kind: muster, silent: true}, "b")
		guest := w.add(profile{kind: muster, initial: 'a'}, "a")
		w.add(successor, "a")
		w.work.Go(func() { w.commitAsZombie(1, 0) })
		defer w.catch(answeredSlowly, readsOwners, has(registry.OpGet, paths.IDs()))()
		w.leave(guest)
		time.Sleep(4 * time.Second)
	}
}

// rebalanceWithout lets the leader ask for a share of topic a, while that topic's reader is busy and sends nothing.
// The reader stays busy for 4 s after the call, which is within its session.
func (w *world) rebalanceWithout(busy *outage, leader *member) {
	busy.begin(10 * time.Second)
	time.Sleep(3 * time.Second)
	leader.subscribe("a", "b")
	time.Sleep(3 * time.Second)
}

// overtakenJoin lets a member's first join arrive in a later rebalance, when its repetition has got the
// member all of topic a. shared is how many partitions then have two readers. meanwhile runs before the arrival.
func (w *world) overtakenJoin(k kind, shared int, meanwhile func()) {
	leader := w.add(profile{kind: cooperative, initial: 'a'}, "b")
	var busy outage
	w.join(profile{kind: k, initial: 'z', afterRead: func(*kafkaClient) { time.Sleep(busy.left()) }}, "a")
	open := w.catchJoin()
	w.settle()
	w.rebalanceWithout(&busy, leader)
	meanwhile()
	open()
	time.Sleep(busy.left() + 3*time.Second)
	defer w.ledger.lock()()
	if got := w.ledger.reached[twoReadersAfterLateJoin]; got != shared {
		w.violated("%d partitions have had two readers, want %d", got, shared)
	}
}

var directed = map[string]func(*world){
	"replacement":   thereAndBack(profile{kind: oldZooKeeper}, profile{kind: cooperative}),
	"silent-old":    thereAndBack(profile{kind: oldZooKeeper, silent: true}, profile{kind: kip848, silent: true}),
	"silent-client": thereAndBack(profile{kind: eager, silent: true}, profile{kind: muster, silent: true}),

	"stale-read":     staleRead(func(*oldConsumer) {}),
	"forgotten-read": staleRead(func(c *oldConsumer) { c.zk.Close() }),
	"unchecked-claim": staleRead(func(c *oldConsumer) {
		c.w.trap.Store(&trap{fault: unanswered, patterns: []pattern{claims}})
		c.w.t.Cleanup(func() {
			if c.w.trap.Load() != nil {
				c.w.t.Error("no claim has lost its answer")
			}
		})
	}),

	"forgotten-read-in-phase-registry": forgottenRead(migrate.Rollback, oldZooKeeper),
	"forgotten-read-in-phase-topic":    forgottenRead(migrate.Advance, oldZooKeeper),
	"forgotten-read-without-a-key":     forgottenRead(migrate.Advance, muster),

	// Each daemon gets a partition while it is down, and takes the missing log for a lost one.
	"partition-of-an-absent-daemon": func(w *world) {
		w.add(profile{kind: muster}, "a")
		w.add(profile{kind: cooperative}, "a")
		for id := range daemons {
			w.stopDaemon(id)
		}
		for range daemons {
			w.growTopic("a")
		}
		w.startDaemons()
		w.settle()
		w.leave(w.members[1])
	},
	"new-subscription": func(w *world) {
		w.add(profile{kind: oldZooKeeper}, "a", "b")
		w.add(profile{kind: kip848}, "a").subscribe("b")
	},
	"quick-start": func(w *world) {
		w.add(profile{kind: kip848, silent: true}, "a").stalled.begin(time.Second / 2)
		w.join(profile{kind: oldZooKeeper, silent: true}, "a")
		w.restsWithin(rebalanceBackoff - 100*latency)
	},
	"absent-member": func(w *world) {
		w.add(profile{kind: muster}, "b")
		w.leave(w.add(profile{kind: kip848, instance: new("i")}, "a"))
		time.Sleep(2 * time.Second)
		m := w.join(profile{kind: oldZooKeeper, initial: 'a'}, "a")
		time.Sleep(time.Second)
		defer w.ledger.lock()()
		if w.ledger.account(partition{"a", 0}).reader.member != m {
			w.violated("%s waits for a static member that has stopped", m.name)
		}
	},

	// The partition is due to its stand-in again before the release arrives.
	"late-release": func(w *world) {
		w.add(profile{kind: muster}, "b")
		w.add(profile{kind: kip848}, "a")
		guest := w.join(profile{kind: muster}, "a")
		defer w.catch(late, releases)()
		w.nodes[w.coordinator()].cut.begin(time.Second)
		w.leave(guest)
		w.settle()
	},
	// The topic grows, so that the partitions are due to the registry member again.
	"slow-claim": func(w *world) {
		w.add(profile{kind: muster, initial: 'a'}, "a")
		w.join(profile{kind: kip848, initial: 'z'}, "a")
		defer w.catch(slow, claims)()
		for range 4 {
			w.growTopic("a")
		}
		time.Sleep(time.Second)
	},
	"slow-dismantling": func(w *world) {
		w.add(profile{kind: kip848}, "a")
		w.leave(w.add(profile{kind: muster}, "b"))
		defer w.catch(slow, dismantles)()
		w.join(profile{kind: oldZooKeeper}, "b")
		time.Sleep(time.Second)
	},
	"advance-meets-join": func(w *world) {
		w.add(profile{kind: oldZooKeeper}, "a")
		w.join(profile{kind: kip848}, "a")
		defer w.catch(slow, writesMixed)()
		w.command(w.ctx, migrate.Advance)
	},
	// A member takes partitions during the round that finds them due to another.
	"slow-round": func(w *world) {
		w.add(profile{kind: muster}, "b")
		guest := w.add(profile{kind: muster, initial: 'a'}, "a")
		w.add(profile{kind: cooperative, initial: 'z'}, "a").stalled.begin(2 * time.Second)
		w.leave(guest)
		time.Sleep(time.Second)
		w.join(guest.profile, "a")
		defer w.catch(slow, beginsRound)()
		time.Sleep(2 * time.Second)
	},
	// A member joins during the round that finds the group empty.
	"join-meets-end": func(w *world) {
		w.add(profile{kind: muster}, "a")
		w.leave(w.add(profile{kind: kip848}, "a"))
		w.catch(slow, dismantles)()
		defer w.catch(slow, beginsRound)()
		w.join(profile{kind: kip848}, "a")
		time.Sleep(time.Second)
	},
	// The next coordinator does not know that the member has been removed.
	"unwritten-removal": func(w *world) {
		w.add(profile{kind: muster, silent: true}, "a")
		w.add(profile{kind: cooperative, silent: true}, "a").stalled.begin(kafkaSession + 4*time.Second)
		w.catch(slow, logsMembers)
		w.growTopic("b") // starts a round
		time.Sleep(2 * time.Second)
		w.killDaemon(w.coordinator())
	},
	// The next coordinator would take the group for a Kafka group, and assign all partitions.
	"unwritten-mix": func(w *world) {
		w.add(profile{kind: kip848}, "missing")
		w.join(profile{kind: muster}, "a")
		defer w.catch(slow, logsMembers)()
		time.Sleep(time.Second)
		if state, _ := w.ledger.now(); state != kafkaOnly {
			w.violated("the group opens before the log has it as mixed")
		}
	},
	"rollback-meets-join": func(w *world) {
		old := w.add(profile{kind: oldZooKeeper}, "a")
		w.join(profile{kind: kip848}, "a")
		open := w.catch(slow, writesMixed)
		w.leave(old)
		time.Sleep(time.Second)
		w.command(w.ctx, migrate.Rollback)
		open()
		time.Sleep(5 * time.Second)
		if state, phase := w.ledger.now(); state != kafkaOnly || phase != registry.StorageTopic {
			w.violated("a %s group is in phase %s", state, phase)
		}
	},
	// A heartbeat from before the last grant of an epoch arrives after a new target.
	"overtaken-heartbeat": func(w *world) {
		w.add(profile{kind: kip848}, "a")
		twin := &kafkaClient{holdings: newHoldings(&member{process: w.newProcess("twin")})}
		twin.subscribe("a")
		w.must(twin.connect())
		var once sync.Once
		w.add(profile{kind: kip848, afterRead: func(c *kafkaClient) {
			once.Do(func() { twin.id, twin.generation = c.id, c.generation })
		}}, "a").stalled.begin(8 * time.Second)
		time.Sleep(2 * time.Second)
		w.join(profile{kind: kip848}, "a")
		w.join(profile{kind: kip848}, "a")
		time.Sleep(2 * time.Second)
		twin.heartbeat848(nil)
	},
	// A classic group cannot tell the order of two joins, as in Kafka. A mixed group refuses the older one.
	"overtaken-join":       func(w *world) { w.overtakenJoin(cooperative, 2, func() {}) },
	"overtaken-eager-join": func(w *world) { w.overtakenJoin(eager, 2, func() {}) },
	"overtaken-join-while-mixed": func(w *world) {
		w.add(profile{kind: muster}, "c")
		w.overtakenJoin(cooperative, 0, func() {})
	},
	"overtaken-join-after-mix": func(w *world) {
		old := w.add(profile{kind: muster}, "c")
		w.overtakenJoin(cooperative, 2, func() {
			w.leave(old)
			time.Sleep(3 * time.Second)
		})
	},
	// It stands still beyond its session, and then joins with the partitions that it had.
	"expired-member-joins": func(w *world) {
		w.add(profile{kind: muster}, "a")
		w.add(profile{kind: eager}, "a")
		var stalls atomic.Bool
		w.add(profile{kind: cooperative, beforeJoin: func() {
			if stalls.Swap(false) {
				time.Sleep(kafkaSession + 5*time.Second)
			}
		}}, "a")
		stalls.Store(true)
		w.growTopic("b")
		time.Sleep(2 * kafkaSession)
	},
	"slow-shares": func(w *world) {
		w.add(profile{kind: muster}, "b")
		w.add(profile{kind: kip848}, "a")
		w.join(profile{kind: kip848}, "a")
		defer w.catch(slow, beginsRound)()
		time.Sleep(3 * time.Second)
		w.wantReaders("a")
	},
	"quick-classic-start": func(w *world) {
		w.add(profile{kind: muster, silent: true}, "a")
		w.join(profile{kind: eager, afterRead: func(c *kafkaClient) {
			if len(c.held()) == 0 {
				w.violated("a classic member is told an empty assignment although its share is about to be free")
			}
		}}, "a")
	},
	// One of the two members that must give partitions to a classic member hangs.
	"partial-share": func(w *world) {
		w.add(profile{kind: muster}, "c")
		hung, late := w.add(profile{kind: kip848}, "a"), w.add(profile{kind: kip848}, "b")
		hung.stalled.begin(8 * time.Second)
		late.stalled.begin(2 * time.Second)
		w.join(profile{kind: eager}, "a", "b")
		time.Sleep(6 * time.Second)
		w.wantReaders("b")
	},
	"pending-reset": func(w *world) {
		w.add(profile{kind: muster, silent: true}, "a")
		value, _ := registry.Encode(registry.ResetRecord{Version: 1, Offset: 2, Time: "1"})
		_, err := w.etcd.Txn(w.ctx, registry.Txn{Then: []registry.Op{registry.Put(paths.Reset(w.topic("a").Partition("a", 0)), value, 0)}})
		w.must(err)
		w.add(profile{kind: kip848, initial: 'A', silent: true}, "a")
		defer w.ledger.lock()()
		if stored := w.ledger.account(partition{"a", 0}).stored; stored[registry.StorageTopic] != 2 {
			w.violated("after a reset to 2, the stores have %v", stored)
		}
	},
	// As in overtaken-copy, but a stand-in has claimed the partition again.
	"twice-overtaken-copy": func(w *world) {
		w.add(profile{kind: muster, silent: true}, "a")
		w.add(profile{kind: kip848, silent: true}, "b")
		m := w.addAndCommitAside()
		open := w.catch(slow, readsOffsets)
		w.leave(m)
		time.Sleep(2 * time.Second)
		w.commitToRegistry(2)
		w.join(profile{kind: kip848, initial: 'A', silent: true}, "a")
		defer w.catch(slow, readsOffsets)()
		open()
		time.Sleep(time.Second)
	},
	// A Kafka group has become a registry group before the registry's half of a commit arrives.
	"outlived-commit": func(w *world) {
		m := w.addAndCommitAside()
		open := w.catch(slow, copies)
		w.join(profile{kind: muster, silent: true}, "a")
		time.Sleep(time.Second)
		w.leave(m)
		time.Sleep(2 * time.Second)
		before := w.etcd.Revision()
		open()
		time.Sleep(time.Second)
		if w.etcd.Revision() != before {
			w.violated("a Kafka member's commit reaches a partition of a registry member")
		}
	},
	"deposed-round": func(w *world) {
		w.add(profile{kind: muster}, "a")
		w.add(profile{kind: kip848}, "a")
		open := w.catch(slow, beginsRound)
		w.slander(w.coordinator())
		time.Sleep(2 * time.Second)
		before := w.mixedKey()
		open()
		time.Sleep(time.Second)
		if w.mixedKey().ModRevision != before.ModRevision {
			w.violated("a former coordinator writes the mixed key")
		}
	},
	"takeover": func(w *world) {
		w.add(profile{kind: muster}, "a")
		w.add(profile{kind: kip848}, "a")
		before, _ := w.etcd.Remaining(w.ctx, w.mixedKey().Lease)
		w.killDaemon(w.coordinator())
		time.Sleep(time.Second)
		if left, _ := w.etcd.Remaining(w.ctx, w.mixedKey().Lease); left < before {
			w.violated("the next coordinator does not renew the lease of the stand-ins")
		}
	},
	"orphans": func(w *world) {
		w.add(profile{kind: muster}, "a")
		w.leave(w.add(profile{kind: kip848}, "a"))
		w.catch(slow, releases)
		w.killDaemon(w.coordinator())
	},

	"late-copy": func(w *world) {
		w.add(profile{kind: muster}, "b")
		w.add(profile{kind: kip848}, "a")
		defer w.catch(late, copies)()
		time.Sleep(5 * time.Second)
	},
	// The last commit reaches only the topic, and the first try to hand it over fails too.
	"lost-copies": func(w *world) {
		w.add(profile{kind: muster}, "b")
		m := w.add(profile{kind: kip848}, "a")
		w.catch(lost, copies)
		w.killMember(m)
		w.catch(lost, copies)
	},
	"failed-last-hand-over": func(w *world) {
		old := w.add(profile{kind: oldZooKeeper, silent: true}, "a")
		w.add(profile{kind: kip848, silent: true}, "a")
		w.leave(old)
		w.catch(lost, readsOffsets)
	},
	// The registry member is gone before the round that follows the stand-in's registration.
	"brief-overlap": func(w *world) {
		old := w.add(profile{kind: muster, silent: true}, "a")
		w.join(profile{kind: kip848}, "a")
		defer w.catch(answeredSlowly, has(registry.OpPut, paths.IDs()))()
		time.Sleep(time.Second)
		w.leave(old)
		time.Sleep(time.Second)
	},
	"failed-first-hand-over": func(w *world) {
		w.add(profile{kind: muster, silent: true}, "a")
		w.join(profile{kind: kip848, silent: true}, "a")
		defer w.catch(slow, readsOffsets)()
		time.Sleep(3 * time.Second)
	},
	// The next owner has committed to the registry before a Kafka member's commit is copied.
	"overtaken-copy": func(w *world) {
		w.add(profile{kind: muster, silent: true}, "a")
		w.add(profile{kind: kip848, silent: true}, "b")
		m := w.addAndCommitAside()
		defer w.catch(slow, readsOffsets)()
		w.leave(m)
		time.Sleep(2 * time.Second)
		w.commitToRegistry(2)
	},
	// Only a registry member has read the topic, and its last commit is only in the registry.
	"abandoned-topic": func(w *world) {
		old := w.add(profile{kind: muster, silent: true}, "a")
		m := w.add(profile{kind: kip848}, "b")
		w.commitToRegistry(2)
		w.leave(old)
		w.settle()
		m.subscribe("a")
	},
	// It goes on committing the partitions that it has given back.
	"careless-client": func(w *world) {
		positions := map[partition]int64{}
		w.add(profile{kind: cooperative, afterRead: func(c *kafkaClient) {
			maps.Copy(positions, c.poll())
			c.commit(9, positions)
		}}, "a")
		w.add(profile{kind: muster}, "a")
	},
	"zombie": func(w *world) {
		w.add(profile{kind: oldKafka}, "a", "b")
		w.join(profile{kind: kip848, initial: 'A'}, "a")
		open := w.catch(slow, claims, writesMixed)
		w.commitAsZombie(1, 0, 1) // between two owners
		open()
		w.settle()
		w.commitAsZombie(1, 0, 1)
		w.commitAsZombie(0, 0, 1)
	},
	// The registry's half of a commit arrives after the group has become mixed.
	"commit-meets-mix": func(w *world) {
		w.add(profile{kind: oldZooKeeper, silent: true}, "b")
		w.leave(w.add(profile{kind: oldZooKeeper, silent: true}, "a"))
		w.settle()
		w.work.Go(func() { w.commitAsZombie(1, 0) })
		open := w.catch(late, copies)
		w.add(profile{kind: kip848, silent: true}, "b")
		before := w.etcd.Revision()
		open()
		time.Sleep(latency)
		if w.etcd.Revision() != before {
			w.violated("a commit reaches a mixed group without its coordinator")
		}
	},
	// In phase topic, a ZooKeeper client's last commit fails after the registry has stored it.
	"failed-commit-in-phase-topic": func(w *world) {
		old := w.add(profile{kind: oldZooKeeper, silent: true}, "a")
		w.commitToRegistry(1)
		w.command(w.ctx, migrate.Advance)
		w.setOffsetKey(2)
		w.leave(old)
		time.Sleep(sessionTimeout)
		w.add(profile{kind: eager, silent: true}, "a")
		defer w.ledger.lock()()
		if stored := w.ledger.account(partition{"a", 0}).stored; stored[registry.StorageRegistry] != 1 || stored[registry.StorageTopic] != 1 {
			w.violated("the stores have %v, want the acknowledged offset 1", stored)
		}
	},
	"slow-zombie": slowZombie(profile{kind: kip848, initial: 'z'}),
	// Without a commit of the successor, only the fence of the hand-over stops the zombie.
	"slow-zombie-silent": slowZombie(profile{kind: kip848, initial: 'z', silent: true}),
}

func (w *world) mixedKey() registry.KV {
	defer w.ledger.lock()()
	return w.ledger.keys[paths.Mixed()]
}
