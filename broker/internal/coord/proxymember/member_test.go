package proxymember_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

type kind string

const (
	oldZooKeeper kind = "old-zookeeper" // the consumer of 0.8 with offsets.storage=zookeeper
	oldDual      kind = "old-dual"      // with offsets.storage=kafka
	oldKafka     kind = "old-kafka"     // and with dual.commit.enabled=false
	muster       kind = "muster"
	eager        kind = "eager"
	cooperative  kind = "cooperative"
	kip848       kind = "kip848"
)

var (
	registryKinds = []kind{oldZooKeeper, muster, oldDual, oldKafka}
	kafkaKinds    = []kind{eager, cooperative, kip848}
)

// A profile is the configuration of a member.
type profile struct {
	kind     kind
	instance *string // of a static Kafka member
	silent   bool    // it commits nothing
	slow     bool    // it takes seconds to give a partition back
	regex    bool    // it subscribes by a regular expression, if it is of KIP-848

	// These are for directed schedules.
	initial      rune // of its name, which decides where it sorts
	afterRead    func(*kafkaClient)
	beforeJoin   func()
	beforeClaims func(*oldConsumer)
}

func (p profile) isKafka() bool { return slices.Contains(kafkaKinds, p.kind) }

// A member is an application that starts its consumer again whenever that fails.
type member struct {
	*process
	profile
	running      context.Context // ends when it is to leave in order
	stop         func()
	subscription atomic.Pointer[[]string]
}

func (m *member) topics() []string { return *m.subscription.Load() }

func (m *member) subscribe(topics ...string) {
	m.log.Info("subscribes", "topics", topics, "silent", m.silent, "static", m.instance != nil)
	m.subscription.Store(&topics)
}

func (w *world) join(p profile, topics ...string) *member {
	m := &member{process: w.newProcess(fmt.Sprintf("%c%03d-%s", cmp.Or(p.initial, 'a'+rune(w.intN(26))), w.intN(1000), p.kind)), profile: p}
	m.running, m.stop = context.WithCancel(m.ctx)
	m.subscribe(topics...)
	consume := map[kind]func(*member) error{oldZooKeeper: consumeOld, oldDual: consumeOld, oldKafka: consumeOld,
		muster: consumeMuster, eager: consumeClassic, cooperative: consumeClassic, kip848: consume848}[p.kind]
	w.members = append(w.members, m)
	w.work.Go(func() {
		defer m.kill()
		for again := true; again; again = pause.Sleep(m.running, time.Second) {
			m.log.Info("consumer has ended", "error", consume(m))
		}
	})
	return m
}

// leave makes a member end in order, and does not wait for that.
func (w *world) leave(m *member) {
	m.log.Info("leaves")
	m.stop()
	w.members = slices.DeleteFunc(w.members, func(other *member) bool { return other == m })
}

func (w *world) killMember(m *member) {
	m.kill()
	w.leave(m)
}

// finishRecords is the time between the request to give partitions back and their last record.
func (m *member) finishRecords() {
	if m.slow {
		pause.Sleep(m.ctx, m.w.upTo(3*time.Second))
	}
}

// holdings are the partitions of a consumer with one thread.
type holdings struct {
	*member
	tenures map[partition]*tenure
	session outage // lasts while the session is certain to be alive
}

func newHoldings(m *member) *holdings { return &holdings{member: m, tenures: map[partition]*tenure{}} }

func (h *holdings) held() []partition {
	return slices.SortedFunc(maps.Keys(h.tenures), func(a, b partition) int {
		return cmp.Or(cmp.Compare(a.topic, b.topic), cmp.Compare(a.number, b.number))
	})
}

func (h *holdings) start(at map[partition]int64) {
	for p, offset := range at {
		h.tenures[p] = h.w.ledger.begin(h.member, p, offset, func() bool { return h.session.left() > 0 })
	}
}

// poll delivers records, and returns the offsets to commit.
func (h *holdings) poll() map[partition]int64 {
	next := map[partition]int64{}
	for p, t := range h.tenures {
		if offset := h.w.ledger.deliver(t); !h.silent && offset != offsets.None {
			next[p] = offset
		}
	}
	return next
}

func (h *holdings) drop(list []partition) {
	for _, p := range list {
		h.w.ledger.end(h.tenures[p])
		delete(h.tenures, p)
	}
}

func (h *holdings) dropAll() { h.drop(h.held()) }

func without(list, others []partition) []partition {
	return slices.DeleteFunc(slices.Clone(list), func(p partition) bool { return slices.Contains(others, p) })
}

// rangeOf returns the share of reader i of n by Kafka's range strategy.
func rangeOf(list []partition, i, n int) []partition {
	each, extra := len(list)/n, len(list)%n
	return list[i*each+min(i, extra) : (i+1)*each+min(i+1, extra)]
}

func (m *member) streams() map[string]int32 {
	streams := map[string]int32{}
	for _, topic := range m.topics() {
		streams[topic] = 1
	}
	return streams
}

// consumeMuster is Muster's real member, with fenced commits to both stores.
func consumeMuster(m *member) error {
	store := offsets.NewDual(offsets.NewRegistry(m.store(), paths),
		offsets.NewTopic(offsets.TopicOptions{Store: m.store(), Group: groupName, Member: m.name, Dial: m.dial}))
	defer store.Close()
	config := membership.Config{Store: m.store(), Group: groupName, ID: m.name, Subscription: membership.Subscription{Topics: m.streams()}, Logger: m.log,
		Prepare: func(ctx context.Context, lease registry.LeaseID) error {
			value, _ := registry.Encode(registry.StorageRecord{Version: 1, Offsets: registry.StorageDual, Time: "1"})
			_, err := m.store().Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put(paths.Storage(m.name), value, lease)}})
			return err
		}}
	return membership.Run(m.running, config, func(ctx context.Context, o *membership.Ownership) error {
		for again := true; again; again = pause.Sleep(ctx, time.Second) {
			switch found, err := store.Fetch(ctx, []offsets.Claim{{Partition: o.Partition, Token: o.Token}}); {
			case err != nil:
			case errors.Is(found[0].Err, offsets.ErrFenced):
				o.Fenced()
			case found[0].Err == nil:
				m.readOwned(ctx, o, store, found[0].Position)
				return nil
			}
		}
		return nil
	})
}

func (m *member) readOwned(ctx context.Context, o *membership.Ownership, store offsets.Store, at offsets.Position) {
	l := m.w.ledger
	t := l.begin(m, partition{o.Partition.Topic, o.Partition.Number}, at.Offset, o.Alive)
	defer l.end(t)
	for more := true; more && o.Alive(); {
		more = pause.Sleep(ctx, m.w.upTo(3*time.Second))
		if !more {
			m.finishRecords()
		}
		next := l.deliver(t)
		if m.silent {
			continue
		}
		outcomes, _ := store.Commit(o.Context(), []offsets.Commit{{Partition: o.Partition, Offset: next, Token: o.Token, Previous: at.Revision}})
		at.Revision = cmp.Or(outcomes[0].Now.Revision, at.Revision)
		if outcomes[0].Stored {
			l.acknowledge(t, next)
		} else if outcomes[0].Fenced {
			o.Fenced()
		}
	}
}
