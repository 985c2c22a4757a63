package doctor_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
)

// Registrations as the clients write them.
const (
	ofMuster     = `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1","strategy":["sticky"]}`
	ofJVM        = `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1425000000000"}`
	ofJVMFilter  = `{"version":1,"subscription":{"t.*":1},"pattern":"white_list","timestamp":"1425000000000"}`
	ofNode       = `{"version":1,"subscription":{"t": 1},"pattern":"white_list","timestamp":"1425000000000"}`
	ofNodeTwo    = `{"version":1,"subscription":{"later": 1, "t": 1},"pattern":"white_list","timestamp":"1425000000000"}`
	ofWvanbergen = `{"pattern":"static","subscription":{"t":1},"timestamp":1425000000,"version":1}`
)

// join registers a member of the group old. All but Muster's have a ZooKeeper session.
func (w *world) join(id, registration string) registry.LeaseID {
	lease := w.grant()
	if registration != ofMuster {
		w.txn(registry.Put(keys.ZooKeeperSession(root, lease), []byte(`{"version":1,"host":"10.0.0.7"}`), lease))
	}
	w.put("/consumers/old/ids/"+id, registration, lease)
	return lease
}

// oldGroup makes the group old with members a and b, and the owners of a topic of four
// partitions. "-" is no owner.
func (w *world) oldGroup(a, b, owners string) map[byte]registry.LeaseID {
	if _, err := registry.CreateTopic(w.t.Context(), w.st, root, registry.TopicSpec{Name: "t", Partitions: 4, ReplicationFactor: 1}, []int32{1}); err != nil {
		w.t.Fatal(err)
	}
	w.put("/brokers/topics/t/1", "4", w.broker)
	leases := map[byte]registry.LeaseID{'a': w.join("a", a), 'b': w.join("b", b)}
	for p, owner := range strings.Fields(owners) {
		if owner != "-" {
			w.put(fmt.Sprint("/consumers/old/owners/t/1-", p), owner, leases[owner[0]])
		}
	}
	return leases
}

func TestToolsJudgeZooKeeperMembers(t *testing.T) {
	const unowned, stuck, mixed = "partition-unowned", "zookeeper-member-stuck", "clients-incompatible"
	for name, c := range map[string]struct{ a, b, owners, described, codes, what string }{
		"JVM beside Muster":        {ofJVM, ofMuster, "a-0 a-0 b-0 b-0", "kafka-0.8 range-numeric stable", "", ""},
		"JVM with roundrobin":      {ofJVM, ofJVMFilter, "a-0 b-0 a-0 b-0", "kafka-0.8 roundrobin stable", "", ""},
		"JVM with its own rule":    {ofJVM, ofJVM, "b-0 a-0 a-0 a-0", "kafka-0.8 client-defined stable", "", ""},
		"kafka-node":               {ofNode, ofNode, "b b a a", "kafka-node client-defined stable", "", ""},
		"kafka-node, two topics":   {ofNodeTwo, ofNodeTwo, "b b a a", "kafka-node client-defined stable", "topic-awaited", "later"},
		"kafka-node joins":         {ofNode, "", "a a a a", "kafka-node client-defined stable", "", ""},
		"pykafka":                  {"t", "t", "b a b a", "pykafka client-defined stable", "", ""},
		"wvanbergen":               {ofWvanbergen, ofWvanbergen, "a b b a", "wvanbergen client-defined stable", "", ""},
		"poseidon":                 {"{}", "{}", "a a b b", "poseidon client-defined stable", "", ""},
		"unknown client":           {"", `{ "t": 1 }`, "a a b b", "unknown client-defined stable", "", ""},
		"JVM gave up":              {ofJVMFilter, ofJVMFilter, "a-0 a-0 - -", "kafka-0.8 range-numeric ownerless", stuck + " " + unowned, "b on host 10.0.0.7 owns 0 of the 2"},
		"roundrobin gave up":       {ofJVM, ofJVM, "a-0 - a-0 -", "kafka-0.8 roundrobin ownerless", stuck + " " + unowned, "b on host"},
		"JVM is blocked":           {ofJVM, ofMuster, "- b-0 b-0 b-0", "kafka-0.8 range-numeric ownerless", stuck + " " + unowned, "b-0 still owns t/1-1"},
		"roundrobin beside Muster": {ofJVM, ofMuster, "a-0 - a-0 b-0", "kafka-0.8 range-numeric ownerless", stuck + " " + unowned, "owns 1 of the 2"},
		"poseidon gave up":         {"{}", "{}", "a a - -", "poseidon client-defined ownerless", unowned, "b owns the fewest"},
		"pykafka beside JVM":       {"t", ofJVM, "a a a a", "pykafka client-defined stable", mixed, "a (pykafka) and b (kafka-0.8)"},
		"kafka-node beside Muster": {ofNode, ofMuster, "a a b-0 b-0", "kafka-node client-defined stable", mixed, "b (Muster)"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w := newWorld(t)
				w.oldGroup(c.a, c.b, c.owners)
				r := w.examine(w.doctor())
				var codes []string
				for _, f := range r.Findings {
					codes = append(codes, string(f.Code))
				}
				if strings.Join(slices.Compact(codes), " ") != c.codes || c.what != "" && !strings.Contains(r.Findings[0].What, c.what) {
					t.Errorf("findings: %+v", r.Findings)
				}
				d, bad, err := groups.Describe(t.Context(), w.st, root, "old", nil, nil, groups.Elsewhere{})
				if err != nil || len(bad) > 0 {
					t.Fatal(err, bad)
				}
				if a := d.Members[0]; fmt.Sprint(a.ZooKeeperClient, " ", *d.Strategy, " ", d.State) != c.described || a.Host != "10.0.0.7" {
					t.Errorf("strategy %s, %+v", *d.Strategy, d)
				}
				verify := groups.Verify
				if r.Healthy {
					verify = groups.VerifyUntil
				}
				if v, _, err := verify(t.Context(), w.st, root, "old"); err != nil || v.Right != r.Healthy {
					t.Errorf("verdict %+v, %v", v, err)
				}
				plan, _, err := groups.MakePlan(t.Context(), w.st, root, "old", groups.Change{})
				if (err != nil) != (*d.Strategy == "client-defined") || err == nil && (len(plan.Moves) == 0) != r.Healthy {
					t.Errorf("plan %+v, %v", plan, err)
				}
			})
		})
	}
}

func TestZooKeeperMemberInOtherStore(t *testing.T) {
	for _, c := range []struct {
		store               string // of Muster's member
		inRegistry, inTopic int64
		healthy             bool
	}{{"topic", 9, 0, false}, {"topic", 9, 9, true}, {"topic", 0, 9, true}, {"registry", 0, 9, false}, {"registry", 5, 9, true}, {"dual", 9, 0, true}} {
		bubble.Test(t, func(t *testing.T) {
			w := newWorld(t)
			leases := w.oldGroup(ofJVM, ofMuster, "a-0 a-0 b-0 b-0")
			w.put("/consumers/old/storage/b", `{"version":1,"offsets":"`+c.store+`"}`, leases['b'])
			if c.inRegistry > 0 {
				w.put("/consumers/old/offsets/t/1-0", fmt.Sprint(c.inRegistry), 0)
			}
			w.committed = map[string]map[registry.TopicPartition]int64{"old": {{Topic: "t"}: c.inTopic}}
			if r := w.examine(w.doctor()); r.Healthy != c.healthy {
				t.Errorf("%+v: found %v", c, found(r))
			}
		})
	}
}

// The daemons wrote the member's key in phase dual. After the rollback it commits to the topic alone.
func TestZooKeeperMemberLeftInTheTopic(t *testing.T) {
	for phase, healthy := range map[string]bool{"registry": false, "topic": true} {
		bubble.Test(t, func(t *testing.T) {
			w := newWorld(t)
			leases := w.oldGroup(ofJVM, ofMuster, "a-0 a-0 b-0 b-0")
			w.put("/consumers/old/offsets/t/1-0", "5", 0)
			w.put("/consumers/old/migration", `{"version":1,"phase":"`+phase+`","from":"dual"}`, 0)
			w.put("/consumers/old/storage/b", `{"version":1,"offsets":"`+phase+`"}`, leases['b'])
			w.committed = map[string]map[registry.TopicPartition]int64{"old": {{Topic: "t"}: 9}}
			if r := w.examine(w.doctor()); r.Healthy != healthy {
				t.Errorf("phase %s: found %v", phase, found(r))
			}
		})
	}
}
