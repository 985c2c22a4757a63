package groups_test

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/churn"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// browse subscribes as the views of the page do, until the test ends.
func browse(t *testing.T, o *groups.Observer) {
	for _, name := range append(churn.Groups(), "") {
		_, cancel := o.Subscribe(name)
		t.Cleanup(cancel)
	}
}

// contradiction returns what cannot be true of the facts, or "".
func contradiction(f *groups.Facts) string {
	if _, err := json.Marshal([]any{f, f.Description, f.Moves}); err != nil {
		return err.Error()
	}
	if f.Lag == nil && f.Trend != "" {
		return "a trend without a lag"
	}
	for _, trouble := range f.Troubles {
		if strings.Contains(trouble.Why, " never committed ") { // such a partition has no lag
			continue
		}
		if f.Lag == nil && !f.LagPartial && slices.Contains([]groups.TroubleKind{groups.TroubleStalled, groups.TroubleNoMembers, groups.TroubleFallingBehind}, trouble.Kind) {
			return fmt.Sprintf("no lag, but the trouble %+v", trouble)
		}
	}
	for _, s := range f.Stalls {
		if s.NeverCommitted && f.NeverCommitted == 0 {
			return "a stall without an offset, but all owned partitions have one"
		}
		if !s.NeverCommitted && !f.LagPartial && !slices.ContainsFunc(f.Topics, func(l groups.TopicLag) bool { return l.Topic == s.Topic }) {
			return "a stall in a topic without a lag"
		}
	}
	return ""
}

func TestObserverUnderRandomEvents(t *testing.T) {
	t.Parallel()
	for _, seed := range soak.Seeds(t, soak.Rounds(2, 400)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w := churn.New(seed)
				w.Brokers = true
				o := groups.NewObserver()
				o.AskInstead(w)
				runObserver(t, o, groups.ObserverOptions{Store: w.Store, Root: churn.Root})
				if seed%2 == 0 { // a page makes it poll at another pace
					browse(t, o)
				}
				for step := range 150 {
					before := o.Latest()
					w.Step()
					surveyed, _, err := groups.Survey(t.Context(), w.Store, churn.Root, w, w)
					if err != nil {
						t.Fatal(err)
					}
					if _, err := json.Marshal(o.Latest().Status()); err != nil {
						t.Fatal(err)
					}
					all := slices.Clone(o.Latest().Groups)
					for _, s := range surveyed {
						if i := slices.IndexFunc(before.Groups, func(f *groups.Facts) bool { return f.Group == s.Facts.Group }); i >= 0 {
							s.Facts.Adopt(before.Groups[i])
						}
						all = append(all, s.Facts)
					}
					for _, f := range all {
						if what := contradiction(f); what != "" {
							t.Fatalf("step %d, group %q: %s", step, f.Group, what)
						}
					}
				}
			})
		})
	}
}

// slowBrokers takes a second to tell that each log ends at 100. The group g has committed 5 to them.
type slowBrokers struct{ *churn.World }

func (slowBrokers) ListOffsets(ctx context.Context, partitions []registry.TopicPartition, timestamp int64) (map[registry.TopicPartition]int64, error) {
	if timestamp == groupapi.Earliest {
		return nil, nil
	}
	ends := map[registry.TopicPartition]int64{}
	for _, p := range partitions {
		ends[p] = 100
	}
	pause.Sleep(ctx, time.Second)
	return ends, nil
}

func (slowBrokers) FetchPending(context.Context, ...string) (map[string]map[registry.TopicPartition]groupapi.Offset, map[string]groupapi.Pending, error) {
	return map[string]map[registry.TopicPartition]groupapi.Offset{"g": {{Topic: "t"}: {Offset: 5}}}, nil, nil
}

func TestObserverForgetsADeletedTopicAtOnce(t *testing.T) {
	const topic = `{"version":1,"partitions":{"0":[1]}}`
	g, p, deletion := root.Group("g"), registry.Partition{Topic: "t", Home: 1}, registry.Delete(root.Topic("t"))
	for name, ops := range map[string][][]registry.Op{
		"after its last member":   {{registry.Delete(g.ID("a")), registry.Delete(g.Owner(p)), deletion}},
		"before the group's keys": {{deletion}},
		"and is created again":    {{deletion}, {registry.Put(root.Topic("t"), []byte(topic), 0)}},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w, o := churn.New(0), groups.NewObserver()
				for key, value := range map[string]string{root.Topic("t"): topic, root.Topic("__consumer_offsets"): topic, g.ID("a"): registration, g.Owner(p): "a-0",
					root.Broker(1): brokerRecord} {
					put(t, w.Store, key, value)
				}
				o.AskInstead(slowBrokers{w})
				runObserver(t, o, groups.ObserverOptions{Store: w.Store, Root: root})
				_, cancel := o.Subscribe("g")
				defer cancel()
				time.Sleep(2*time.Minute + 250*time.Millisecond) // not at the moment when a poll ends
				if f := o.Latest().Groups[0]; f.Trend != groups.TrendStandingStill || len(f.Stalls) != 1 {
					t.Fatalf("want a stall: %+v", f)
				}
				for _, then := range ops {
					if _, err := w.Store.Txn(t.Context(), registry.Txn{Then: then}); err != nil {
						t.Fatal(err)
					}
				}
				for range 50 {
					time.Sleep(100 * time.Millisecond)
					if f := o.Latest().Groups[0]; f.Trend != "" || len(f.Stalls) > 0 || len(ops) == 1 && f.Lag != nil {
						t.Fatalf("trend %q, stalls %v, lag %s", f.Trend, f.Stalls, show(f.Lag))
					}
				}
			})
		})
	}
}

// growingLogs get a record each second.
type growingLogs struct{ *churn.World }

func (growingLogs) ListOffsets(_ context.Context, partitions []registry.TopicPartition, timestamp int64) (map[registry.TopicPartition]int64, error) {
	ends := map[registry.TopicPartition]int64{}
	for _, p := range partitions {
		if timestamp == groupapi.Latest {
			ends[p] = time.Now().Unix()
		}
	}
	return ends, nil
}

// Without members or offsets, the group has no row that names the topic.
func TestObserverForgetsADeletedTopicThatWasNeverCommitted(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w, o, g := churn.New(0), groups.NewObserver(), root.Group("g")
		for key, value := range map[string]string{root.Topic("t"): `{"version":1,"partitions":{"0":[1]}}`, root.Broker(1): brokerRecord,
			g.Storage("a"): `{"version":1,"storage":"registry"}`} {
			put(t, w.Store, key, value)
		}
		session, err := registry.OpenSession(t.Context(), w.Store, registry.SessionOptions{})
		if err != nil {
			t.Fatal(err)
		}
		defer session.Close(t.Context())
		join := []registry.Op{registry.Put(g.ID("a"), []byte(registration), session.Lease()), registry.Put(g.Owners()+"t/1-0", []byte("a-0"), session.Lease())}
		if _, err := w.Store.Txn(t.Context(), registry.Txn{Then: join}); err != nil {
			t.Fatal(err)
		}
		o.AskInstead(growingLogs{w})
		runObserver(t, o, groups.ObserverOptions{Store: w.Store, Root: root})
		wantAfter := func(wait time.Duration, want string) {
			t.Helper()
			time.Sleep(wait)
			got := ""
			for _, trouble := range o.Latest().Groups[0].Troubles {
				got += string(trouble.Kind)
			}
			if got != want {
				t.Fatalf("troubles %q, want %q", got, want)
			}
		}
		wantAfter(2*time.Minute, "stalled")
		remove(t, w.Store, g.IDs())
		remove(t, w.Store, g.Owners())
		wantAfter(time.Minute, "no_members")
		remove(t, w.Store, root.Topic("t"))
		wantAfter(5*time.Second, "")
	})
}
