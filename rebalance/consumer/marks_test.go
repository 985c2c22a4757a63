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

// A markedGroup has a topic with the records 0 to 4.
type markedGroup struct {
	t            *testing.T
	topic, group string
	p            registry.Partition
	got, log     locked.Buffer
}

func newMarkedGroup(t *testing.T) *markedGroup {
	g := &markedGroup{t: t, topic: fmt.Sprint("marked", names.Add(1)), group: fmt.Sprint("marked", names.Add(1))}
	g.p = createTopic(t, g.topic, 1)[0]
	produce(t, g.topic, 1, 0, 5)
	return g
}

func (g *markedGroup) put(key, value string) {
	_, err := shared.store.Txn(g.t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, []byte(value), 0)}})
	must(g.t, err)
}

func (g *markedGroup) mark(value string) { g.put(root.Group(g.group).LostLog(g.p), value) }

func (g *markedGroup) isMarked() bool {
	kv, _, err := registry.GetKey(g.t.Context(), shared.store, root.Group(g.group).LostLog(g.p))
	must(g.t, err)
	return kv != nil
}

func (g *markedGroup) start(cfg consumer.Config) *running {
	cfg.Group, cfg.Topics, cfg.Logger = g.group, map[string]int32{g.topic: 1}, slog.New(slog.NewTextHandler(&g.log, nil))
	return start(g.t, cfg, func(_ context.Context, r *consumer.Record) error {
		_, err := g.got.Write(r.Value)
		return err
	})
}

func TestConsumerStartsAtAMarkAndClearsIt(t *testing.T) {
	t.Parallel()
	for what, c := range map[string]struct {
		mark, offset string
		cfg          consumer.Config
		want         string
		warns, stays bool
	}{
		"a lost log":                 {mark: `{}`, offset: "3", want: "01234", warns: true},
		"an unreadable mark":         {mark: `?`, offset: "3", want: "01234", warns: true},
		"a shorter log":              {mark: `{"end":"2"}`, offset: "3", want: "234", warns: true},
		"a former topic":             {mark: `{"topic_id":"other"}`, offset: "3", want: "34", stays: true},
		"a start at the mark's end":  {mark: `{"end":"2"}`, offset: "2", want: "234"},
		"no offset":                  {mark: `{"end":"2"}`, want: "01234"},
		"Largest, beyond the log":    {mark: `{"end":"2"}`, offset: "9", cfg: consumer.Config{Reset: consumer.Largest}, want: "234", warns: true},
		"Largest, nothing rewritten": {mark: `{"end":"5"}`, offset: "9", cfg: consumer.Config{Reset: consumer.Largest}, warns: true},
		"manual commits":             {mark: `{"end":"2"}`, offset: "3", cfg: consumer.Config{ManualCommit: true}, want: "234", warns: true},
		"a consumer that only looks": {mark: `{"end":"2"}`, offset: "3", cfg: consumer.Config{ManualCommit: true, NoStartCommit: true}, want: "234", warns: true, stays: true},
	} {
		t.Run(what, func(t *testing.T) {
			t.Parallel()
			g := newMarkedGroup(t)
			g.put(root.Group(g.group).Offset(g.p), c.offset)
			g.mark(c.mark)
			r := g.start(c.cfg)
			must(t, r.WaitEnd(t.Context()))
			if !c.stays {
				wait.Until(t, "the mark is cleared", func() bool { return !g.isMarked() })
			}
			r.stop(t)
			if got := g.got.String(); got != c.want || g.log.HasLine("WARN", "lost records") != c.warns || g.isMarked() != c.stays {
				t.Errorf("got %q, want %q; marked: %t; the log is:\n%s", got, c.want, g.isMarked(), g.log.String())
			}
		})
	}
}

// A consumer keeps running through the restarts at which a daemon finds the same older copy of a log.
func TestRunningConsumerGoesBackToEachNewMark(t *testing.T) {
	t.Parallel()
	g := newMarkedGroup(t)
	r := g.start(consumer.Config{})
	for _, want := range []string{"01234", "01234234", "01234234234"} {
		if want != "01234" {
			g.mark(`{"offset":"5","end":"2"}`)
		}
		wait.Until(t, "the consumer has got "+want, func() bool { return g.got.String() == want && !g.isMarked() })
	}
	r.stop(t)
	if got := committed(t, g.group, g.p); got != "5" {
		t.Errorf("committed %s", got)
	}
}
