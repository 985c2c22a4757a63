package groupmetrics

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// scene is a Collector on a registry in memory, in virtual time.
type scene struct {
	t        *testing.T
	registry *prometheus.Registry
	c        *Collector
	store    *memory.Store
	lease    registry.LeaseID
	follower *follower.Follower
}

func play(t *testing.T, script func(*scene)) {
	bubble.Test(t, func(t *testing.T) {
		r, st := prometheus.NewRegistry(), memory.New()
		lease, err := st.Grant(t.Context(), 24*time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		script(&scene{t: t, registry: r, c: New(r), store: st, lease: lease.ID})
	})
}

func (s *scene) follow() {
	var err error
	if s.follower, err = follower.Open(s.t.Context(), s.store, follower.Options{}, s.c.Observe); err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(s.follower.Close)
	synctest.Wait()
}

// evaluate passes all changes since its last call to the Collector as one batch.
func (s *scene) evaluate() {
	ctx, cancel := context.WithCancel(s.t.Context())
	go func() { synctest.Wait(); cancel() }()
	s.follower.Run(ctx, s.c.Observe)
}

func (s *scene) write(op registry.Op) {
	if _, err := s.store.Txn(s.t.Context(), registry.Txn{Then: []registry.Op{op}}); err != nil {
		s.t.Fatal(err)
	}
	synctest.Wait()
}

func (s *scene) put(key, value string) { s.write(registry.Put(key, []byte(value), s.lease)) }

func (s *scene) delete(key string) { s.write(registry.Delete(key)) }

func (s *scene) join(group, member string) {
	s.put("/consumers/"+group+"/ids/"+member, `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1","strategy":["range"]}`)
}

// shown reads all samples of the metrics of groups.
func (s *scene) shown() map[string]float64 {
	s.t.Helper()
	families, err := s.registry.Gather()
	if err != nil {
		s.t.Fatal(err)
	}
	all := map[string]float64{}
	for _, f := range families {
		name := strings.TrimPrefix(f.GetName(), "muster_group_")
		for _, m := range f.GetMetric() {
			for _, l := range m.GetLabel() {
				name += " " + l.GetValue()
			}
			switch {
			case m.Gauge != nil:
				all[name] = m.GetGauge().GetValue()
			case m.Counter != nil:
				all[name] = m.GetCounter().GetValue()
			default:
				all[name] = m.GetHistogram().GetSampleSum()
			}
			name = strings.TrimPrefix(f.GetName(), "muster_group_")
		}
	}
	return all
}

func (s *scene) want(want map[string]float64) {
	s.t.Helper()
	shown := s.shown()
	for name, v := range want {
		if got, ok := shown[name]; got != v || !ok {
			s.t.Errorf("%s is %v (%v), want %v", name, got, ok, v)
		}
	}
}

func TestGroupMetrics(t *testing.T) {
	play(t, func(s *scene) {
		s.follow()
		s.put("/brokers/topics/t", `{"version":1,"partitions":{"0":[1],"1":[1]}}`)
		s.put("/consumers/g/offsets/t/1-0", "5")
		s.evaluate()
		if _, there := s.shown()["members g"]; there {
			s.t.Error("a group without members is shown")
		}
		s.join("g", "a")
		s.evaluate()
		s.want(map[string]float64{"members g": 1, "partitions_owned g": 0, "partitions_ownerless g": 2, "rebalancing g": 1, "rebalances_total g member_joined": 0})
		time.Sleep(2 * time.Second)
		s.put("/consumers/g/owners/t/1-0", "a-0")
		s.put("/consumers/g/owners/t/1-1", "a-0")
		s.evaluate()
		s.want(map[string]float64{"members g": 1, "partitions_owned g": 2, "partitions_ownerless g": 0, "rebalancing g": 0, "claims_total g": 2,
			"rebalances_total g member_joined": 1, "ownerless_partition_seconds_total g": 4, "rebalance_duration_seconds member_joined": 2})

		// A rebalance that begins and ends within one batch.
		s.join("g", "b")
		time.Sleep(time.Second)
		s.delete("/consumers/g/owners/t/1-1")
		time.Sleep(time.Second)
		s.put("/consumers/g/owners/t/1-1", "b-0")
		s.evaluate()
		s.want(map[string]float64{"members g": 2, "claims_total g": 3, "rebalances_total g member_joined": 2,
			"ownerless_partition_seconds_total g": 5, "rebalance_duration_seconds member_joined": 4})

		time.Sleep(time.Second)
		s.put("/brokers/topics/t", `{"version":1,"partitions":{"0":[1],"1":[1],"2":[1]}}`)
		s.evaluate()
		s.want(map[string]float64{"partitions_ownerless g": 1, "rebalancing g": 1})
		time.Sleep(3 * time.Second)
		s.want(map[string]float64{"ownerless_partition_seconds_total g": 8})
	})
}

func TestWaitingGroupLacksNoOwner(t *testing.T) {
	play(t, func(s *scene) {
		facts := &groups.Facts{Group: "g", State: groups.StateWaiting}
		s.c.Observed = func() *groups.Observation { return &groups.Observation{Groups: []*groups.Facts{facts}} }
		s.follow()
		s.put("/brokers/topics/t", `{"version":1,"partitions":{"0":[1]}}`)
		s.join("g", "a")
		s.evaluate()
		time.Sleep(time.Minute)
		s.want(map[string]float64{"partitions_ownerless g": 0, "rebalancing g": 0, "ownerless_partition_seconds_total g": 0, "muster_groups registry waiting": 1})
		facts.State = groups.StateOwnerless
		time.Sleep(2 * time.Second)
		s.want(map[string]float64{"partitions_ownerless g": 1, "rebalancing g": 1, "ownerless_partition_seconds_total g": 2})
	})
}

// A rebalance that is under way when the daemon starts has no known cause.
func TestGroupFound(t *testing.T) {
	play(t, func(s *scene) {
		s.put("/brokers/topics/t", `{"version":1,"partitions":{"0":[1]}}`)
		s.join("g", "a")
		s.put("/consumers/g/owners/t/1-0", "a-0")
		s.join("h", "a")
		s.follow()
		s.put("/consumers/h/owners/t/1-0", "a-0")
		s.evaluate()
		s.want(map[string]float64{"claims_total g": 0, "rebalances_total g found": 0, "claims_total h": 1, "rebalances_total h found": 1})
	})
}

// The number of named groups is limited, and the counters of the others never fall.
func TestManyGroups(t *testing.T) {
	play(t, func(s *scene) {
		s.follow()
		s.put("/brokers/topics/t", `{"version":1,"partitions":{"0":[1]}}`)
		const more = 5
		for i := range maxNamed + more {
			s.join(fmt.Sprintf("g%03d", i), "a")
			s.evaluate()
			s.put(fmt.Sprintf("/consumers/g%03d/owners/t/1-0", i), "a-0")
			s.evaluate()
		}
		s.join("%FF", "a") // a name that no label can have
		s.evaluate()
		names := 0
		for name := range s.shown() {
			if strings.HasPrefix(name, "members ") {
				names++
			}
		}
		if names != maxNamed+1 {
			s.t.Errorf("%d names", names)
		}
		s.want(map[string]float64{"members ": more + 1, "partitions_owned ": more, "claims_total ": more, "rebalances_total  member_joined": more})
		for i := range maxNamed + more {
			s.delete(fmt.Sprintf("/consumers/g%03d/owners/t/1-0", i))
			s.delete(fmt.Sprintf("/consumers/g%03d/ids/a", i))
		}
		s.evaluate()
		time.Sleep(time.Hour + time.Second)
		s.put("/brokers/topics/other", `{"version":1,"partitions":{"0":[1]}}`)
		s.evaluate()
		if n := len(s.c.groups); n != 1 {
			s.t.Errorf("%d groups are remembered", n)
		}
		s.want(map[string]float64{"members ": 1, "partitions_owned ": 0, "claims_total ": more, "rebalances_total  member_joined": more})
	})
}

func TestPausesDrainsAndReservationsLackNoOwner(t *testing.T) {
	play(t, func(s *scene) {
		s.follow()
		s.put("/brokers/topics/t", `{"version":1,"partitions":{"0":[1],"1":[1]}}`)
		s.put("/consumers/g/ids/a", `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1","obeys":true,"reserved":"2"}`)
		s.put("/consumers/g/ids/b", `{"version":1,"subscription":{},"pattern":"static","timestamp":"1","obeys":true,"drained":{"subscription":{"t":1},"pattern":"static"}}`)
		s.evaluate()
		s.put("/consumers/g/target/paused", `{"version":1,"pauses":[{"topic":"t","partitions":[1],"timestamp":"1"}]}`)
		s.evaluate()
		time.Sleep(time.Minute)
		s.want(map[string]float64{"partitions_paused g": 1, "members_reserved g": 1, "members_drained g": 1, "muster_groups registry reserved": 1,
			"partitions_ownerless g": 0, "ownerless_partition_seconds_total g": 0, "rebalancing g": 0})
	})
}
