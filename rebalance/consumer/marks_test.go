package consumer_test

import (
	"context"
	"fmt"
	"log/slog"
	"testing"

	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
)

func TestConsumerWarnsOfAMarkAndClearsItByGoingBack(t *testing.T) {
	t.Parallel()
	for what, c := range map[string]struct {
		mark    string
		offset  int64
		reset   consumer.Reset
		seeks   []int64 // after the start
		advice  string  // in the warning; "" for none
		cleared bool
	}{
		"a lost log":                    {mark: `{}`, offset: 3, advice: "--to-earliest"},
		"an unreadable mark":            {mark: `?`, offset: 3, advice: "--to-earliest"},
		"a shorter log":                 {mark: `{"end":"2"}`, offset: 3, advice: "--to-offset 2"},
		"a former topic":                {mark: `{"topic_id":"other"}`, offset: 3},
		"a start at the mark's end":     {mark: `{"end":"2"}`, offset: 2, cleared: true},
		"a reset policy that skips":     {mark: `{"end":"2"}`, offset: 9, reset: consumer.Largest, advice: "--to-offset 2"},
		"a reset policy that goes back": {mark: `{"end":"5"}`, offset: 9, reset: consumer.Largest, cleared: true},
		"a seek that falls short":       {mark: `{"end":"2"}`, offset: 4, seeks: []int64{3}, advice: "--to-offset 2"},
		"a seek to the mark's end":      {mark: `{"end":"2"}`, offset: 4, seeks: []int64{2}, advice: "--to-offset 2", cleared: true},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			topic, group := fmt.Sprint("marked", names.Add(1)), fmt.Sprint("marked", names.Add(1))
			p := createTopic(t, topic, 1)[0]
			produce(t, topic, 1, 0, 5)
			key := root.Group(group).LostLog(p)
			_, err := shared.store.Txn(t.Context(), registry.Txn{Then: []registry.Op{
				registry.Put(root.Group(group).Offset(p), registry.FormatOffset(c.offset), 0), registry.Put(key, []byte(c.mark), 0)}})
			must(t, err)
			var log locked.Buffer
			r := start(t, consumer.Config{Group: group, Topics: map[string]int32{topic: 1}, Reset: c.reset, Logger: slog.New(slog.NewTextHandler(&log, nil))},
				func(context.Context, *consumer.Record) error { return nil })
			wait.Until(t, "the consumer is at the end", func() bool { return committed(t, group, p) == "5" })
			for _, offset := range c.seeks {
				must(t, r.Seek(p, offset))
			}
			produce(t, topic, 1, 5, 1)
			wait.Until(t, "the consumer goes on", func() bool { return committed(t, group, p) == "6" })
			r.stop(t)

			command := fmt.Sprintf("muster offsets reset %s --topic %s:0 %s --execute", group, topic, c.advice)
			if warned := log.Contains("may skip new records"); warned != (c.advice != "") || warned && !log.HasLine("WARN", command) {
				t.Errorf("want the advice %q; the log is:\n%s", c.advice, log.String())
			}
			kv, _, err := registry.GetKey(t.Context(), shared.store, key)
			if must(t, err); (kv == nil) != c.cleared {
				t.Errorf("the mark is %v, want it cleared: %t", kv, c.cleared)
			}
		})
	}
}

// A consumer keeps running through the restart at which a daemon finds a shorter log.
func TestRunningConsumerWarnsOfANewMark(t *testing.T) {
	t.Parallel()
	topic, group := fmt.Sprint("marked", names.Add(1)), fmt.Sprint("marked", names.Add(1))
	p := createTopic(t, topic, 1)[0]
	produce(t, topic, 1, 0, 5)
	var log locked.Buffer
	r := start(t, consumer.Config{Group: group, Topics: map[string]int32{topic: 1}, Reset: consumer.Smallest, Logger: slog.New(slog.NewTextHandler(&log, nil))},
		func(context.Context, *consumer.Record) error { return nil })
	defer r.stop(t)
	wait.Until(t, "the consumer is at the end", func() bool { return committed(t, group, p) == "5" })
	_, err := shared.store.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(root.Group(group).LostLog(p), []byte(`{"end":"2"}`), 0)}})
	must(t, err)
	wait.Until(t, "the consumer warns", func() bool { return log.HasLine("WARN", "may skip new records", "--to-offset 2") })
}
