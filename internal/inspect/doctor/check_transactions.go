package doctor

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// youngTransaction is the age below which a transaction is no suspect. A busy cluster always has
// some that are just ending.
const youngTransaction = 2 * time.Second

// transactionProbes is what the daemons say of transactions.
type transactionProbes struct {
	at         time.Time
	unfinished []groupapi.Transaction
	hanging    []hangingTransaction
}

// A hangingTransaction is open in a log, and no coordinator will end it.
type hangingTransaction struct {
	registry.TopicPartition
	*groupapi.OpenTransaction
	broker int32
	first  int64
}

func askTransactions(ctx context.Context, alive map[int32]registry.BrokerRecord, q Questions) (p transactionProbes) {
	if q.kafka != nil {
		return p
	}
	brokers, err := kafkagroup.Connect(q.dialer, alive)
	if err != nil {
		return p
	}
	defer brokers.Close()
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	// The logs come first: a coordinator knows a transaction before any log does.
	open := askOpen(ctx, brokers, alive, q)
	if q.coordinated {
		p.unfinished, err = brokers.Transactions(ctx)
		q.timeouts.note("transactions", err)
	}
	p.at = time.Now()
	// Only a complete list proves that nobody knows a transaction. Without the key, ACLs may hide some.
	if err == nil && !client.LacksKey(q.dialer) {
		p.hanging = slices.DeleteFunc(open, func(h hangingTransaction) bool {
			return slices.ContainsFunc(p.unfinished, func(t groupapi.Transaction) bool {
				return t.ProducerID == h.ProducerID && slices.Contains(t.Partitions, h.TopicPartition)
			})
		})
	}
	return p
}

// askOpen returns the oldest open transaction of each log, unless it is young.
func askOpen(ctx context.Context, brokers *groupapi.Client, alive map[int32]registry.BrokerRecord, q Questions) (list []hangingTransaction) {
	ctx, cancel := context.WithTimeout(ctx, answerLimit)
	defer cancel()
	leaders := map[registry.TopicPartition]int32{}
	for id := range alive {
		for _, p := range q.led[id] {
			leaders[p] = id
		}
	}
	ends, err := brokers.Ends(ctx, slices.Collect(maps.Keys(leaders)), func(registry.TopicPartition) []int64 { return nil }, nil)
	q.timeouts.note("transactions", err) // other failures have their own findings
	for p, id := range leaders {
		if t, first := ends.Open(p); t != nil && t.Age >= youngTransaction {
			list = append(list, hangingTransaction{p, t, id, first})
		}
	}
	return list
}

func (c *checker) checkTransactions() {
	p := &c.probes.transactions
	for _, t := range p.unfinished {
		if t.Decided() && p.at.Sub(t.Start) >= youngTransaction {
			c.unfinishedTransaction(t)
		}
	}
	for _, h := range p.hanging {
		f := c.suspect(CodeTransactionHanging, registry.KV{Key: c.root.PartitionState(h.Topic, h.Number)},
			fmt.Sprintf("%s has held %s at offset %d for %v; to abort it: kafka-transactions.sh --bootstrap-server %s abort --topic %s --partition %d --start-offset %d",
				h.Producer(), h.TopicPartition, h.first, h.Age.Round(time.Second), safetext.ShellWord(c.brokers[h.broker].rec.Address()), safetext.ShellWord(h.Topic), h.Number, h.first))
		f.Broker, f.episode = &h.broker, h.first
	}
	for name, facts := range c.probes.observed {
		for _, t := range facts.Troubles {
			if t.Kind == groups.TroubleTransaction {
				what := fmt.Sprintf("%s, for %v: %s", t.What, time.Since(t.Since).Round(time.Second), t.Why)
				c.find(CodeTransactionAwaited, registry.KV{Key: c.root.Group(name).Prefix()}, what).Group = &name
			}
		}
	}
}

// unfinishedTransaction names the daemons whose partitions lack the markers of t.
func (c *checker) unfinishedTransaction(t groupapi.Transaction) {
	byLeader := map[int32][]string{}
	for _, p := range t.Partitions {
		leader := int32(-1)
		c.eachPartition(p.Topic, func(number, id int32, _ []int32) {
			if number == p.Number {
				leader = id
			}
		})
		byLeader[leader] = append(byLeader[leader], p.String())
	}
	what := fmt.Sprintf("the transaction of %s from %s stays in %s", groupapi.OpenTransaction{ID: t.ID}.Producer(), t.Start.UTC().Format(time.RFC3339), t.State)
	var awaited []string
	var broker *int32
	for _, id := range slices.Sorted(maps.Keys(byLeader)) {
		name := "a leader"
		if id >= 0 {
			name, broker = fmt.Sprint("daemon ", id), &id
		}
		awaited = append(awaited, fmt.Sprintf("%s (%s)", name, kafkagroup.Names(byLeader[id])))
	}
	if len(awaited) > 0 {
		what += ": it waits for " + strings.Join(awaited, " and ")
	}
	f := c.suspect(CodeTransactionUnfinished, registry.KV{Key: c.root.Topic(offsetsTopic)}, what)
	f.Broker, f.episode = broker, t.Start.UnixMilli()
}
