package groups_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func noTroubles() []groups.Report { return nil }

// registerDaemon registers daemon 1, which has started in 1970.
func (s *stage) registerDaemon() {
	s.put(root.Broker(1), `{"version":1,"host":"h","port":1,"jmx_port":-1,"timestamp":"1"}`, 0)
}

// A chronicle writes the keys and the history of a group, as its members, its coordinator and a daemon would.
type chronicle struct {
	*stage
	r       *rand.Rand
	now     time.Time
	written uint64
	members []string
	owners  [4]string
}

func chroniclePartition(n int) registry.Partition {
	return registry.Partition{Topic: "t", Number: int32(n), Home: 1}
}

func (c *chronicle) entry(rec registry.HistoryRecord) registry.Op {
	c.now = c.now.Add(time.Second)
	c.written++
	return history.Put(c.paths, rec, c.now.UnixMilli(), c.written)
}

// transfer lets a member claim or release partitions.
func (c *chronicle) transfer(member, action string, numbers []int, causes []history.Cause) {
	var ops []registry.Op
	var names []string
	for _, n := range numbers {
		p := chroniclePartition(n)
		op, owner := registry.Delete(c.paths.Owner(p)), ""
		if action == registry.ActionClaimed {
			op, owner = registry.Put(c.paths.Owner(p), []byte(member+"-0"), c.leases[member]), member
		}
		c.owners[n] = owner
		ops, names = append(ops, op, registry.Put(c.paths.Offset(p), []byte("7"), 0)), append(names, p.Name())
	}
	if len(names) > 0 {
		c.write(append(ops, c.entry(registry.HistoryRecord{Member: member, Action: action, Partitions: map[string][]string{"t": names}, Causes: causes}))...)
	}
}

func (c *chronicle) ownedBy(member string) (numbers []int) {
	for n, owner := range c.owners {
		if owner == member {
			numbers = append(numbers, n)
		}
	}
	return numbers
}

func (c *chronicle) join(member string) {
	c.member(member, byRange, map[string]int32{"t": 1})
	c.members = append(c.members, member)
	why := history.Of(member, history.Joined)
	if n := c.r.IntN(len(c.owners)); c.owners[n] != "" {
		c.transfer(c.owners[n], registry.ActionReleased, []int{n}, why)
	}
	c.transfer(member, registry.ActionClaimed, c.ownedBy(""), why)
}

// end ends a member's session with that departure. Nobody records it if how is empty.
func (c *chronicle) end(member, how string) {
	if how == history.Left {
		c.transfer(member, registry.ActionReleased, c.ownedBy(member), history.Of(member, history.Left))
	}
	for _, n := range c.ownedBy(member) {
		c.owners[n] = ""
	}
	c.dies(member)
	c.members = slices.DeleteFunc(c.members, func(m string) bool { return m == member })
	if how != "" {
		c.write(c.entry(registry.HistoryRecord{Member: member, Action: registry.ActionReleased, Departure: how, Noticed: how == history.Died}))
	}
	if len(c.members) > 0 {
		c.transfer(c.members[c.r.IntN(len(c.members))], registry.ActionClaimed, c.ownedBy(""), history.Of(member, history.Gone))
	}
}

func (c *chronicle) rebalance() {
	c.now = c.now.Add(time.Second)
	rec := registry.HistoryRecord{Member: "client", Action: registry.ActionClaimed, Reason: "client joined", Generation: 1, Members: 1}
	rec.Restart = c.r.IntN(3) == 0
	c.put(fmt.Sprintf("%sc%013d-000001", c.paths.History(), c.now.UnixMilli()), string(history.Encode(rec, c.now.UnixMilli())), 0)
}

func (c *chronicle) step(kafka bool) {
	pauses := []time.Duration{0, time.Minute, 20 * time.Minute, 3 * time.Hour, 30 * time.Hour}
	c.now = c.now.Add(pauses[c.r.IntN(len(pauses))])
	switch member := fmt.Sprint("m", c.r.IntN(4)); {
	case kafka && len(c.members) == 0 && c.r.IntN(5) > 0:
		c.rebalance()
	case slices.Contains(c.members, member):
		c.end(member, []string{"", history.Left, history.Died, history.LostSession}[c.r.IntN(4)])
	default:
		c.join(member)
	}
}

func (s *stage) chronicle(group string, seed uint64, start time.Time) *chronicle {
	return &chronicle{stage: &stage{s.t, s.st, root.Group(group), map[string]registry.LeaseID{}}, r: rand.New(rand.NewPCG(seed, 0)), now: start}
}

func TestAPeriodOfTheClusterIsThatOfEachWholeHistory(t *testing.T) {
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	s := newStage(t)
	s.registerDaemon()
	var names []string
	for seed := range 40 {
		names = append(names, fmt.Sprint([]string{"g", "g-", "group-", "other/"}[seed%4], seed/4*7))
		c := s.chronicle(names[seed], uint64(seed), start)
		for range 5 + 3*seed {
			c.step(seed%3 == 0)
		}
	}
	for hours := 0; hours < 1100; hours += 101 {
		f := groups.HistoryFilter{Since: start.Add(time.Duration(hours) * time.Hour)}
		if hours%3 == 0 {
			f.Only = map[string][]int32{"t": {1}}
		}
		events, bad, err := groups.ClusterHistory(t.Context(), s.st, root, f, noTroubles)
		if err != nil || len(bad) > 0 {
			t.Fatal(err, bad)
		}
		got := map[string][]groups.Entry{}
		for _, e := range events {
			got[*e.Group] = append(got[*e.Group], e.Entry)
		}
		for _, name := range names {
			want, _, err := groups.History(t.Context(), s.st, root, name, f)
			if err != nil {
				t.Fatal(err)
			}
			if offsets, _, _ := registry.List(t.Context(), s.st, root.Group(name).Offsets(), 0); f.Only != nil && len(offsets) == 0 {
				want = want[:0] // nothing says that the group has the topic
			}
			a, _ := json.Marshal(append([]groups.Entry{}, got[name]...))
			b, _ := json.Marshal(want)
			if string(a) != string(b) {
				t.Fatalf("after %d hours, group %s has\n%s, want\n%s", hours, name, a, b)
			}
		}
	}
}

// countingStore counts the keys that its lists return.
type countingStore struct {
	*memory.Store
	keys atomic.Int64
}

func (s *countingStore) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	res, err := s.Store.Range(ctx, r)
	s.keys.Add(int64(len(res.KVs)))
	return res, err
}

func TestAPeriodReadsLittleOfLongHistories(t *testing.T) {
	s := newStage(t)
	s.registerDaemon()
	const size, hours = 12, 500
	start := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	for g := range size {
		c := s.chronicle(fmt.Sprint("g", g), 0, start.Add(-time.Duration(g/2%2)*48*time.Hour)) // half of them have come to rest
		for i := range hours {
			c.now = c.now.Add(time.Hour).Truncate(time.Hour)
			if member := fmt.Sprint("m", i); g%2 == 0 {
				c.join(member)
				c.end(member, history.Left)
			} else {
				c.rebalance()
			}
		}
	}
	st := &countingStore{Store: s.st}
	events, _, err := groups.ClusterHistory(t.Context(), st, root, groups.HistoryFilter{Since: start.Add((hours - 5) * time.Hour)}, noTroubles)
	changed := map[string]bool{}
	for _, e := range events {
		changed[*e.Group] = true
	}
	if err != nil || len(changed) != size/2 {
		t.Fatal(slices.Sorted(maps.Keys(changed)), err)
	}
	if read, all := st.keys.Load(), int64(size*2*hours); read > all/3 {
		t.Errorf("a hundredth of the time has cost %d of %d keys", read, all)
	}
}

// Without a daemon, nothing but its old claim tells of a member that had a topic to itself, and no offsets in the registry.
func TestAPeriodHasADeathThatNoDaemonCanRecord(t *testing.T) {
	s := stageWithOwner(t)
	s.dies("a")
	rec := registry.HistoryRecord{Member: "b", Action: registry.ActionClaimed, Partitions: map[string][]string{"u": {"1-0"}}, Causes: history.Of("b", history.Joined)}
	s.write(registry.Put(s.paths.Owners()+"u/1-0", []byte("b-0"), 0), history.Put(s.paths, rec, time.Now().Add(-90*time.Minute).UnixMilli(), 1))
	events, _, err := groups.ClusterHistory(t.Context(), s.st, root, groups.HistoryFilter{Since: time.Now().Add(-time.Hour)}, noTroubles)
	if err != nil || len(events) != 1 || events[0].Member != "a" {
		t.Errorf("the last hour has %+v, %v", events, err)
	}
}

func TestAnOutageBeforeThePeriodDoesNotUseUpTheLimit(t *testing.T) {
	s := stageWithOwner(t)
	s.put(root.Topic("stored"), `{"version":1,"partitions":{"0":[2]}}`, 0)
	troubles := func() []groups.Report {
		var r groups.Report
		r.Kind, r.Broker, r.Since = groups.TroubleDaemonDown, new(int32(2)), time.Now().Add(-100*time.Hour)
		return []groups.Report{r}
	}
	for since, want := range map[time.Duration]string{72 * time.Hour: registry.ActionClaimed, 200 * time.Hour: groups.ActionDown} {
		events, _, err := groups.ClusterHistory(t.Context(), s.st, root, groups.HistoryFilter{Since: time.Now().Add(-since), Limit: 1}, troubles)
		if err != nil || len(events) != 1 || events[0].Action != want || events[0].Time == nil {
			t.Errorf("the last %v end with %+v, %v, want %s", since, events, err, want)
		}
	}
}

// groupsOnly is the store of a user who may not read the daemons.
type groupsOnly struct{ *memory.Store }

func (s groupsOnly) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if strings.HasPrefix(r.Key, root.Brokers()) {
		return registry.RangeResult{}, registry.ErrPermission
	}
	return s.Store.Range(ctx, r)
}

func TestDaemonsThatMayNotBeReadAreUnknown(t *testing.T) {
	s := stageWithOwner(t)
	events, bad, err := groups.ClusterHistory(t.Context(), groupsOnly{s.st}, root, groups.HistoryFilter{}, noTroubles)
	if err != nil || len(events) != 1 || len(bad) != 1 || !errors.Is(bad[0], groups.ErrUnknownDaemons) || !errors.Is(bad[0], registry.ErrPermission) {
		t.Errorf("%+v, %v, %v", events, bad, err)
	}
}
