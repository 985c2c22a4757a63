package consumer_test

import (
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
)

// order replaces the group's pauses and drains.
func order(t *testing.T, group string, r placement.Record) {
	t.Helper()
	op, err := r.Write(root.Group(group).Paused())
	must(t, err)
	_, err = shared.store.Txn(t.Context(), registry.Txn{Then: []registry.Op{op}})
	must(t, err)
}

func withholdingOrders() map[string]placement.Record {
	return map[string]placement.Record{
		"paused":  placement.Record{}.WithPause(placement.Scope{}, placement.Order{}),
		"drained": placement.Record{}.WithDrain(placement.Drain{Member: "c"}),
	}
}

func TestWithheldPartitionStartsWhereItsLogEndedAtTheJoin(t *testing.T) {
	for kind, orders := range withholdingOrders() {
		for phase, inStores := range map[string][2]string{"registry": {"3", "none"}, "dual": {"3", "none"}, "topic": {"none", "3"}} {
			t.Run(kind+"-"+phase, func(t *testing.T) {
				t.Parallel()
				topic, group := name(t, "t"), name(t, "g")
				ps := createTopic(t, topic, 2)
				produce(t, topic, 2, 0, 3)
				order(t, group, orders)
				migrate(t, group, phase)
				cfg := consumer.Config{ID: "c", Group: group, Topics: map[string]int32{topic: 1}, Reset: consumer.Largest}
				j := newJournal(t)
				c := start(t, cfg, j.handler("c", nil))
				bothAs(t, group, ps, inStores[0], inStores[1])
				produce(t, topic, 2, 3, 4)
				c.stop(t) // the start must outlast the process

				c = start(t, cfg, j.handler("c", nil))
				if err := c.WaitEnd(t.Context()); err == nil || !strings.Contains(err.Error(), kind) || !strings.Contains(err.Error(), topic+":0") {
					t.Errorf("WaitEnd: %v", err)
				}
				order(t, group, placement.Record{})
				ownedAs(t, group, topic, "0:c 1:c")
				must(t, c.WaitEnd(t.Context()))
				if n := j.total(); n != 8 {
					t.Errorf("%d records, want the 8 that came after the join", n)
				}
			})
		}
	}
}

// Without this offset, nothing would tell that the log drops records during the pause.
func TestWithheldPartitionThatStartsAtTheBeginningGetsAnOffset(t *testing.T) {
	t.Parallel()
	topic, group := name(t, "t"), name(t, "g")
	ps := createTopic(t, topic, 1)
	produce(t, topic, 1, 0, 3)
	order(t, group, withholdingOrders()["paused"])
	start(t, consumer.Config{Group: group, Topics: map[string]int32{topic: 1}}, newJournal(t).handler("c", nil))
	committedAs(t, group, ps, "0")
}

func TestPauseKeepsAnOffsetOfTheOtherStore(t *testing.T) {
	t.Parallel()
	topic, group := name(t, "t"), name(t, "g")
	ps := createTopic(t, topic, 2)
	cfg := consumer.Config{ID: "c", Group: group, Topics: map[string]int32{topic: 1}, Storage: offsets.InTopic, Dual: new(false), Reset: consumer.Largest,
		Ignore: func(p registry.Partition) bool { return p.Number == 1 }}
	j := newJournal(t)
	c := start(t, cfg, j.handler("c", nil))
	must(t, c.WaitEnd(t.Context()))
	c.stop(t)
	produce(t, topic, 2, 0, 3)

	order(t, group, withholdingOrders()["paused"])
	cfg.Ignore, cfg.Storage = nil, offsets.InRegistry
	start(t, cfg, j.handler("c", nil))
	committedAs(t, group, ps[1:], "3")
	if got := committed(t, group, ps[0]); got != "none" {
		t.Errorf("the registry has the offset %s beside that of the topic", got)
	}
}
