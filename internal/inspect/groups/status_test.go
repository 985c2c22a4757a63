package groups_test

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/kafka/checkup"
	"github.com/muster-io/muster/internal/testkit/brittle"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/churn"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestStatusOfDaemons(t *testing.T) {
	refused := errors.New("refused")
	for _, c := range []struct {
		name     string
		reports  [3]checkup.Report
		errs     [3]error
		noQuorum bool
		cause    error // of etcd's silence
		lasts    time.Duration
		want     string
	}{
		{name: "all is well", lasts: time.Minute},
		{name: "a moment of silence", errs: [3]error{1: refused}, lasts: 8 * time.Second},
		{name: "silence", errs: [3]error{1: refused}, lasts: 15 * time.Second, want: "daemon 2 does not answer: refused; 1 partition waits; it blocks 1 group: g"},
		{name: "a full disk", reports: [3]checkup.Report{1: {Disk: "full"}}, lasts: time.Minute, want: "daemon 2 cannot store records: full"},
		{name: "a failed log", reports: [3]checkup.Report{2: {Logs: "u/0"}}, lasts: time.Minute, want: "daemon 3 has logs that have failed: u/0"},
		{name: "dropped records", reports: [3]checkup.Report{{Dropped: "client p"}}, lasts: 15 * time.Second, want: "daemon 1 has dropped records: client p"},
		{name: "an alarm", reports: [3]checkup.Report{{Alarm: "full"}, {Alarm: "full"}, {Alarm: "full"}}, lasts: time.Minute, want: "etcd rejects writes: full"},
		{name: "one without Kafka", reports: [3]checkup.Report{{Kafka: "cut"}}, lasts: time.Minute, want: "daemon 1 cannot reach Kafka: cut"},
		{name: "all without Kafka", reports: [3]checkup.Report{{Kafka: "cut"}, {Kafka: "cut"}, {Kafka: "cut"}}, lasts: time.Minute, want: "Kafka is unreachable from all daemons: cut"},
		{name: "a quota", reports: [3]checkup.Report{{Delays: "throttled"}}, lasts: time.Minute, want: "daemon 1 has clients that wait for Kafka: throttled"},
		{name: "an election", reports: [3]checkup.Report{{NoLeader: true}}, lasts: time.Minute},
		{name: "a moment without etcd", noQuorum: true, lasts: 6 * time.Second},
		{name: "a slow etcd", noQuorum: true, lasts: time.Minute, want: "etcd is slow: its answers are late"},
		{name: "no etcd", noQuorum: true, cause: registry.ErrUnreachable, lasts: time.Minute, want: "etcd cannot be reached: Muster's consumers stop"},
		{name: "no quorum", noQuorum: true, reports: [3]checkup.Report{{NoLeader: true}}, errs: [3]error{nil, refused, refused}, lasts: 10 * time.Minute,
			want: "etcd has no quorum: no answer from daemon 2, daemon 3; Muster's"},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w, o := churn.New(0), groups.NewObserver()
				for id := range int32(3) {
					put(t, w.Store, root.Broker(id+1), brokerRecord)
				}
				put(t, w.Store, root.Topic("t"), `{"version":1,"partitions":{"0":[2]}}`)
				s := &stage{t, w.Store, root.Group("g"), map[string]registry.LeaseID{}}
				s.member("a", byRange, map[string]int32{"t": 1})
				s.put(s.paths.Owners()+"t/2-0", "a-0", s.leases["a"])
				var broken atomic.Bool
				o.AskInstead(slowBrokers{w})
				o.CheckWith(func(id int32) (checkup.Report, error) {
					if broken.Load() {
						return c.reports[id-1], c.errs[id-1]
					}
					return checkup.Report{}, nil
				})
				w.Store.SetHooks(memory.Hooks{Before: func(ctx context.Context, _ string) error {
					if c.noQuorum && broken.Load() {
						<-ctx.Done()
						return errors.Join(c.cause, ctx.Err())
					}
					return ctx.Err()
				}})
				runObserver(t, o, groups.ObserverOptions{Store: w.Store, Root: root})
				troubles := func() (list []string) {
					for _, r := range o.Latest().Status().Troubles {
						list = append(list, fmt.Sprintf("%s %s: %s", r.Subject, r.What, r.Why))
					}
					return list
				}
				time.Sleep(time.Minute)
				broken.Store(true)
				time.Sleep(c.lasts)
				if got := troubles(); len(got) != min(len(c.want), 1) || !strings.HasPrefix(strings.Join(got, ""), c.want) {
					t.Errorf("%q, want %q", got, c.want)
				}
				broken.Store(false)
				time.Sleep(7 * time.Second)
				for range 60 {
					if time.Sleep(time.Second); len(troubles()) > 0 {
						t.Fatalf("afterwards: %q", troubles())
					}
				}
			})
		})
	}
}

func TestStoredDropsOutlastTheirDaemonForEightDays(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w, o := churn.New(0), groups.NewObserver()
		put(t, w.Store, root.Broker(1), brokerRecord)
		o.CheckWith(func(int32) (checkup.Report, error) { return checkup.Report{Dropped: "a stranger"}, nil })
		runObserver(t, o, groups.ObserverOptions{Store: w.Store, Root: root})
		at := time.Now().Add(2*time.Minute - cutover.ClientLasts - cutover.RewriteAfter).UTC()
		drops := []cutover.Drop{{Topic: "a\nb", Broker: 1, Why: "too large", Fix: "raise it", First: at, Last: at}, {Broker: 7, First: at, Last: at}}
		if err := cutover.StoreClients(t.Context(), w.Store, root, []cutover.Client{{Name: "shop@h", LastSeen: at, Drops: drops}}, 0); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		got := o.Latest().Status().Troubles
		want := `client shop@h, topic "a\nb" (since ` + at.Format(time.RFC3339) + "): too large; raise it; then send those records again, " +
			"and run: muster cutover accept --finding records-dropped; also a stranger"
		if len(got) != 2 || !strings.HasPrefix(got[0].Why, want) || got[1].Subject != "daemon 7" || got[1].Kind != groups.TroubleDropped {
			t.Errorf("got %+v", got)
		}
		time.Sleep(2 * time.Minute)
		if got := o.Latest().Status().Troubles; len(got) != 1 || !strings.HasPrefix(got[0].Why, "a stranger") {
			t.Errorf("after eight days: %+v", got)
		}
	})
}

func TestReserveOfTheQuorum(t *testing.T) {
	for name, c := range map[string]struct {
		reports [2]checkup.Report
		want    string
	}{
		"an external etcd":     {want: "null"},
		"an earlier release":   {[2]checkup.Report{{SilentVoters: "c"}, {SilentVoters: "c"}}, "null"},
		"no leader":            {[2]checkup.Report{{Voters: 3, NoLeader: true}, {Voters: 3, NoLeader: true}}, "null"},
		"a single member":      {[2]checkup.Report{{Voters: 1}}, `{"voters":1,"silent":[],"reserve":0}`},
		"all of three":         {[2]checkup.Report{{Voters: 3}, {Voters: 3}}, `{"voters":3,"silent":[],"reserve":1}`},
		"three of four":        {[2]checkup.Report{{Voters: 4, SilentVoters: "d"}}, `{"voters":4,"silent":["d"],"reserve":0}`},
		"four of five":         {[2]checkup.Report{{Voters: 5, SilentVoters: "e"}, {Voters: 5, SilentVoters: "e"}}, `{"voters":5,"silent":["e"],"reserve":1}`},
		"each misses another":  {[2]checkup.Report{{Voters: 5, SilentVoters: "d"}, {Voters: 5, SilentVoters: "e"}}, `{"voters":5,"silent":["d","e"],"reserve":0}`},
		"two miss each other":  {[2]checkup.Report{{Voters: 3, SilentVoters: "b"}, {Voters: 3, SilentVoters: "a"}}, `{"voters":3,"silent":["a","b"],"reserve":0}`},
		"one is cut off":       {[2]checkup.Report{{Voters: 5, SilentVoters: "b"}, {Voters: 5, SilentVoters: "a c d e", NoLeader: true}}, `{"voters":5,"silent":["b"],"reserve":1}`},
		"a member is removed":  {[2]checkup.Report{{Voters: 2}, {Voters: 3, SilentVoters: "c"}}, "null"},
		"a member is promoted": {[2]checkup.Report{{Voters: 5}, {Voters: 4}}, `{"voters":4,"silent":[],"reserve":1}`},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w, o := churn.New(0), groups.NewObserver()
				for id := range int32(2) {
					put(t, w.Store, root.Broker(id+1), brokerRecord)
				}
				o.AskInstead(slowBrokers{w})
				o.CheckWith(func(id int32) (checkup.Report, error) { return c.reports[id-1], nil })
				runObserver(t, o, groups.ObserverOptions{Store: w.Store, Root: root})
				time.Sleep(10 * time.Second)
				status := o.Latest().Status()
				if got, _ := json.Marshal(status.Quorum); string(got) != c.want || len(status.Troubles) > 0 {
					t.Errorf("%s with the troubles %v, want %s and none", got, status.Troubles, c.want)
				}
			})
		})
	}
}

// The Observer asks the registry only every few seconds, and the time before a question is no part of an outage.
func TestOutageOfEtcdCountsFromTheFirstUnansweredCall(t *testing.T) {
	t.Run("calls hang", func(t *testing.T) { checkStartOfOutage(t, false) })
	t.Run("watches and calls fail", func(t *testing.T) { checkStartOfOutage(t, true) })
}

func checkStartOfOutage(t *testing.T, watchesEnd bool) {
	for begins := time.Minute; begins < time.Minute+6*time.Second; begins += 700 * time.Millisecond {
		bubble.Test(t, func(t *testing.T) {
			w, o := churn.New(0), groups.NewObserver()
			var broken atomic.Bool
			w.Store.SetHooks(memory.Hooks{Before: func(ctx context.Context, _ string) error {
				if broken.Load() && watchesEnd {
					return registry.ErrSlow
				}
				if broken.Load() {
					<-ctx.Done()
				}
				return ctx.Err()
			}})
			store := brittle.New(w.Store, registry.ErrSlow)
			runObserver(t, o, groups.ObserverOptions{Store: store, Root: root})
			time.Sleep(begins)
			broken.Store(true)
			if watchesEnd {
				close(store.Fail)
			}
			time.Sleep(9900 * time.Millisecond)
			if got := o.Latest().Status().Troubles; len(got) > 0 {
				t.Errorf("9.9 s into an outage that began at %v: %v", begins, got)
			}
			time.Sleep(10 * time.Second)
			if got := o.Latest().Status().Troubles; len(got) != 1 || got[0].Kind != groups.TroubleEtcdSlow {
				t.Errorf("19.9 s into an outage that began at %v: %v", begins, got)
			}
		})
	}
}
