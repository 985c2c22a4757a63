package doctor_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const root registry.Root = "/kc"

// world is a registry with one broker, one topic, one group, all well.
type world struct {
	t              *testing.T
	st             *memory.Store
	broker, member registry.LeaseID
	answers        map[int32]string
	starts, ends   map[registry.Partition]int64
	committed      map[string]map[registry.TopicPartition]int64
}

const memberID = "node-a:0b0c"

func newWorld(t *testing.T) *world {
	w := &world{t: t, st: memory.New(), answers: map[int32]string{1: ""},
		starts: map[registry.Partition]int64{}, ends: map[registry.Partition]int64{}}
	w.broker, w.member = w.grant(), w.grant()
	w.put("/cluster/id", "abc", 0)
	w.put("/producer_ids/next", "1000", 0)
	w.put("/brokers/ids/1", `{"version":1,"host":"127.0.0.1","port":9092,"jmx_port":-1,"timestamp":"1"}`, w.broker)
	if _, err := registry.CreateTopic(t.Context(), w.st, root, registry.TopicSpec{Name: "orders", Partitions: 2, ReplicationFactor: 1}, []int32{1}); err != nil {
		t.Fatal(err)
	}
	w.put("/brokers/topics/orders/1", "2", w.broker)
	w.put("/config/groups/shop", `{"version":1,"config":{}}`, 0)
	w.put("/consumers/shop/ids/"+memberID, `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1","strategy":["range"]}`, w.member)
	for p := range 2 {
		w.put(fmt.Sprintf("/consumers/shop/owners/orders/1-%d", p), memberID+"-0", w.member)
		w.put(fmt.Sprintf("/consumers/shop/offsets/orders/1-%d", p), "5", 0)
		w.starts[registry.Partition{Topic: "orders", Home: 1, Number: int32(p)}] = 0
		w.ends[registry.Partition{Topic: "orders", Home: 1, Number: int32(p)}] = 5
	}
	return w
}

// shards makes a topic without a log, owned by a member that subscribes to it.
func (w *world) shards() {
	w.t.Helper()
	if _, err := registry.CreateTopic(w.t.Context(), w.st, root, registry.TopicSpec{Name: "shards", Partitions: 1, NoLog: true}, nil); err != nil {
		w.t.Fatal(err)
	}
	lease := w.grant()
	w.put("/consumers/run/ids/node-b:1", `{"version":1,"subscription":{"shards":1},"pattern":"static","timestamp":"1","strategy":["range"]}`, lease)
	w.put("/consumers/run/owners/shards/0-0", "node-b:1-0", lease)
}

// dual puts the group into phase dual, with those offsets in the topic.
func (w *world) dual(inTopic ...int64) {
	w.t.Helper()
	w.migrated("dual")
	w.committed = map[string]map[registry.TopicPartition]int64{"shop": {}}
	for p, offset := range inTopic {
		w.committed["shop"][registry.TopicPartition{Topic: "orders", Number: int32(p)}] = offset
	}
}

func (w *world) migrated(phase string) {
	w.t.Helper()
	w.put("/consumers/shop/migration", `{"version":1,"phase":"`+phase+`","timestamp":"1"}`, 0)
}

// stores has a consumer tell where it keeps its offsets.
func (w *world) stores(id, where string) {
	w.t.Helper()
	w.put("/consumers/shop/storage/"+id, `{"version":1,"offsets":"`+where+`","follows":false,"revision":"0","timestamp":"1"}`, w.member)
}

// grant makes a lease that somebody keeps alive.
func (w *world) grant() registry.LeaseID {
	w.t.Helper()
	l, err := w.st.Grant(w.t.Context(), 1000*time.Hour)
	if err != nil {
		w.t.Fatal(err)
	}
	return l.ID
}

func (w *world) put(path, value string, lease registry.LeaseID) {
	w.t.Helper()
	w.txn(registry.Put(root.Key(path), []byte(value), lease))
}

func (w *world) del(path string) { w.t.Helper(); w.txn(registry.Delete(root.Key(path))) }

func (w *world) txn(op registry.Op) {
	w.t.Helper()
	if _, err := w.st.Txn(w.t.Context(), registry.Txn{Then: []registry.Op{op}}); err != nil {
		w.t.Fatal(err)
	}
}

func (w *world) doctor() *doctor.Doctor {
	return &doctor.Doctor{Store: w.st, Root: root, Ask: func(context.Context, doctor.Questions) doctor.Probes {
		return doctor.Probes{Answers: w.answers, Starts: w.starts, Ends: w.ends, Committed: w.committed}
	}}
}

func (w *world) examine(d *doctor.Doctor) *doctor.Report {
	w.t.Helper()
	r, err := d.Examine(w.t.Context())
	if err != nil {
		w.t.Fatal(err)
	}
	return r
}

// found lists findings as "code key".
func found(r *doctor.Report) []string {
	var list []string
	for _, f := range r.Findings {
		list = append(list, string(f.Code)+" "+f.Key)
	}
	return list
}

// fault is something planted, what is to be found of it, and what of that is left
// after all repairs that lose nothing, and after those that do.
type fault struct {
	name  string
	plant func(w *world)
	want  []string
	left  []string
}

func faults() []fault {
	const owner0, owner1 = "/consumers/shop/owners/orders/1-0", "/consumers/shop/owners/orders/1-1"
	const migration = "/consumers/shop/migration"
	const state0 = "/brokers/topics/orders/partitions/0/state"
	one := func(s string) []string { return []string{s} }
	always := func(name string, plant func(w *world), want string) fault {
		return fault{name, plant, one(want), one(want)}
	}
	gone := func(name string, plant func(w *world), want string) fault { return fault{name, plant, one(want), nil} }
	subscriber := func(pattern, subscription string) func(*world) {
		return func(w *world) {
			w.put("/consumers/shop/ids/z", `{"version":1,"subscription":`+subscription+`,"pattern":"`+pattern+`","strategy":["range"]}`, w.member)
		}
	}
	return []fault{
		always("misspelt topic", subscriber("static", `{"odrers":1}`), "member-without-topic /consumers/shop/ids/z"),
		always("pattern without a match", subscriber("white_list", `{"x.*":1}`), "member-without-topic /consumers/shop/ids/z"),
		always("one of two topics is missing", subscriber("static", `{"orders":1,"later":1}`), "topic-awaited /consumers/shop/ids/z"),
		{name: "pattern with a match", plant: subscriber("white_list", `{"ord.*":1}`)},
		{name: "old offset in the store that the group has left", plant: func(w *world) {
			w.migrated("topic")
			p := registry.Partition{Topic: "orders", Home: 1}
			w.starts[p], w.ends[p] = 50, 60
		}},
		{"nothing", func(*world) {}, nil, nil},
		{"topic without a log", func(w *world) { w.shards() }, nil, nil},
		gone("state of a topic without a log", func(w *world) {
			w.shards()
			w.put("/brokers/topics/shards/partitions/0/state", `{"controller_epoch":1,"leader":1,"version":1,"leader_epoch":0,"isr":[1]}`, 0)
		}, "partition-state-surplus /brokers/topics/shards/partitions/0/state"),
		{"owner without member", func(w *world) { w.put(owner0, "ghost-host-9", w.grant()) },
			one("owner-without-member " + owner0), one("partition-unowned " + owner0)},
		gone("owner of a live member without lease", func(w *world) { w.put(owner0, memberID+"-0", 0) }, "owner-without-lease "+owner0),
		{"owner of nobody without lease", func(w *world) { w.put(owner0, "ghost-0", 0) },
			one("owner-without-lease " + owner0), one("partition-unowned " + owner0)},
		always("owner under another lease", func(w *world) { w.put(owner0, memberID+"-0", w.grant()) }, "owner-under-other-lease "+owner0),
		gone("member without lease", func(w *world) {
			w.put("/consumers/shop/ids/old", `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}`, 0)
		}, "member-without-lease /consumers/shop/ids/old"),
		always("broker without lease that answers", func(w *world) {
			w.put("/brokers/ids/2", `{"version":1,"host":"h","port":1,"timestamp":"1"}`, 0)
			w.answers[2] = ""
		}, "broker-without-lease /brokers/ids/2"),
		gone("broker without lease that is silent", func(w *world) {
			w.put("/brokers/ids/2", `{"version":1,"host":"h","port":1,"timestamp":"1"}`, 0)
			w.answers[2] = "connection refused"
		}, "broker-without-lease /brokers/ids/2"),
		always("silent broker", func(w *world) { w.answers[1] = "timeout" }, "broker-silent /brokers/ids/1"),
		always("unreadable broker", func(w *world) { w.put("/brokers/ids/2", `{"host":"x"}`, w.broker) }, "unreadable-record /brokers/ids/2"),
		always("unreadable topic", func(w *world) { w.put("/brokers/topics/t", `{"version":1}`, 0) }, "unreadable-record /brokers/topics/t"),
		always("unreadable state", func(w *world) { w.put(state0, `{}`, 0) }, "unreadable-record "+state0),
		always("unreadable count", func(w *world) { w.put("/brokers/topics/orders/7", `many`, w.broker) }, "unreadable-record /brokers/topics/orders/7"),
		always("unreadable settings", func(w *world) { w.put("/config/topics/orders", `[]`, 0) }, "unreadable-record /config/topics/orders"),
		always("unreadable group settings", func(w *world) { w.put("/config/groups/g", `x`, 0) }, "unreadable-record /config/groups/g"),
		always("unreadable member", func(w *world) { w.put("/consumers/shop/ids/z", `x`, w.member) }, "unreadable-record /consumers/shop/ids/z"),
		always("unreadable offset", func(w *world) { w.put("/consumers/shop/offsets/orders/1-1", "five", 0) },
			"unreadable-record /consumers/shop/offsets/orders/1-1"),
		always("unreadable target", func(w *world) { w.put("/consumers/shop/target", `{"version":1}`, 0) }, "unreadable-record /consumers/shop/target"),
		always("unreadable history", func(w *world) { w.put("/consumers/shop/history/1", `{"version":1}`, 0) }, "unreadable-record /consumers/shop/history/1"),
		gone("target under a lease", func(w *world) {
			w.put("/consumers/shop/target", `{"version":1,"revision":3,"strategy":"sticky","members":["a"],"streams":[1],"topics":{"orders":{"created":1,"homes":[1],"owners":[0]}}}`, w.member)
		}, "record-under-lease /consumers/shop/target"),
		gone("history under a lease", func(w *world) {
			w.put("/consumers/shop/history/1", `{"version":1,"timestamp":"1","member":"c","action":"claimed","partitions":{"orders":["1-0"]},"reason":"joined"}`, w.member)
		}, "record-under-lease /consumers/shop/history/1"),
		gone("offset under a lease", func(w *world) { w.put("/consumers/shop/offsets/orders/1-1", "5", w.member) },
			"record-under-lease /consumers/shop/offsets/orders/1-1"),
		always("below the target", func(w *world) { w.put("/consumers/shop/target/1", "x", 0) }, "unknown-key /consumers/shop/target/1"),
		always("empty cluster id", func(w *world) { w.put("/cluster/id", "", 0) }, "unreadable-record /cluster/id"),
		always("odd group name", func(w *world) { w.put("/consumers/a b/offsets/orders/1-1", "5", 0) },
			"unreadable-name /consumers/a b/offsets/orders/1-1"),
		always("odd topic name", func(w *world) { w.put("/brokers/topics/%41", "{}", 0) }, "unreadable-name /brokers/topics/%41"),
		always("odd broker id", func(w *world) { w.put("/brokers/ids/01", "{}", 0) }, "unreadable-name /brokers/ids/01"),
		always("odd partition", func(w *world) { w.put("/consumers/shop/offsets/orders/3", "1", 0) },
			"unreadable-name /consumers/shop/offsets/orders/3"),
		always("unknown key", func(w *world) { w.put("/brokers/seqid", "1", 0) }, "unknown-key /brokers/seqid"),
		gone("offset below 0", func(w *world) { w.put("/consumers/shop/offsets/orders/1-1", "-1", 0) },
			"offset-below-zero /consumers/shop/offsets/orders/1-1"),
		always("offset past the end", func(w *world) { w.put("/consumers/shop/offsets/orders/1-1", "6", 0) },
			"offset-past-log-end /consumers/shop/offsets/orders/1-1"),
		always("offset past the end in the topic", func(w *world) { w.dual(5, 6); w.migrated("topic") },
			"offset-past-log-end /consumers/shop/offsets/orders/1-1"),
		always("offset past the end, of a group without keys", func(w *world) {
			w.committed = map[string]map[registry.TopicPartition]int64{"job": {{Topic: "orders"}: 500, {Topic: "gone"}: 500}}
		}, "offset-past-log-end /consumers/job/offsets/orders/1-0"),
		always("offset before the start in the topic", func(w *world) {
			w.dual(2, 5)
			w.migrated("topic")
			w.starts[registry.Partition{Topic: "orders", Home: 1}] = 3
		}, "offset-before-log-start /consumers/shop/offsets/orders/1-0"),
		{"unused offset in the topic", func(w *world) { w.dual(5, 6); w.migrated("registry") }, nil, nil},
		{"unused offset in the registry", func(w *world) {
			w.dual(5, 5)
			w.put("/consumers/shop/offsets/orders/1-1", "6", 0)
			w.migrated("topic")
		}, nil, nil},
		always("offset before the start", func(w *world) {
			w.starts[registry.Partition{Topic: "orders", Home: 1}] = 6
			w.ends[registry.Partition{Topic: "orders", Home: 1}] = 9
		},
			"offset-before-log-start /consumers/shop/offsets/orders/1-0"),
		{"unknown end", func(w *world) { clear(w.ends); clear(w.starts); w.put("/consumers/shop/offsets/orders/1-1", "600", 0) }, nil, nil},
		gone("offset of another home", func(w *world) { w.put("/consumers/shop/offsets/orders/2-1", "6", 0) },
			"offset-of-unknown-partition /consumers/shop/offsets/orders/2-1"),
		gone("owner of another home", func(w *world) { w.put("/consumers/shop/owners/orders/2-1", memberID+"-0", w.member) },
			"owner-of-unknown-partition /consumers/shop/owners/orders/2-1"),
		gone("missing state", func(w *world) { w.del(state0) }, "partition-state-missing "+state0),
		gone("surplus state", func(w *world) {
			w.put("/brokers/topics/orders/partitions/2/state", `{"version":1,"leader":1,"leader_epoch":0,"isr":[1]}`, 0)
		}, "partition-state-surplus /brokers/topics/orders/partitions/2/state"),
		gone("wrong count", func(w *world) { w.put("/brokers/topics/orders/1", "3", w.broker) }, "partition-count-mismatch /brokers/topics/orders/1"),
		always("no count", func(w *world) { w.del("/brokers/topics/orders/1") }, "partition-count-missing /brokers/topics/orders/1"),
		gone("count of nobody", func(w *world) { w.put("/brokers/topics/orders/9", "1", 0) }, "partition-count-without-lease /brokers/topics/orders/9"),
		gone("unknown leader", func(w *world) { w.put(state0, `{"version":1,"leader":5,"leader_epoch":3,"isr":[1]}`, 0) },
			"state-unknown-leader "+state0),
		gone("unknown in sync", func(w *world) { w.put(state0, `{"version":1,"leader":1,"leader_epoch":3,"isr":[1,5]}`, 0) },
			"state-unknown-isr "+state0),
		always("no leader", func(w *world) { w.put(state0, `{"version":1,"leader":-1,"leader_epoch":3,"isr":[]}`, 0) },
			"partition-without-leader "+state0),
		always("leader away", func(w *world) { w.st.Expire(w.broker) }, "leader-not-alive /brokers/ids/1"),
		gone("owner of a deleted topic", func(w *world) { w.put("/consumers/shop/owners/gone/1-0", memberID+"-0", w.member) },
			"owner-of-deleted-topic /consumers/shop/owners/gone/1-0"),
		gone("offset of a deleted topic", func(w *world) { w.put("/consumers/shop/offsets/gone/1-0", "7", 0) },
			"offset-of-deleted-topic /consumers/shop/offsets/gone/1-0"),
		{"rest of a deleted topic", func(w *world) {
			w.put("/config/topics/gone", `{"version":1,"config":{}}`, 0)
			w.put("/brokers/topics/gone/partitions/0/state", `{"version":1,"leader":1,"isr":[1]}`, 0)
		}, []string{"rest-of-deleted-topic /brokers/topics/gone/partitions/0/state", "rest-of-deleted-topic /config/topics/gone"}, nil},
		always("deletion at a standstill", func(w *world) {
			w.put("/admin/delete_topics/gone", `{"version":1}`, 0)
			w.put("/consumers/shop/offsets/gone/1-0", "7", 0)
		}, "deletion-unfinished /admin/delete_topics/gone"),
		always("unowned", func(w *world) { w.del(owner1) }, "partition-unowned "+owner1),
		always("both stores, alike", func(w *world) { w.dual(5, 5) }, "group-in-both-stores "+migration),
		{"the topic stays behind", func(w *world) { w.dual(5, 4) },
			[]string{"stores-differ /consumers/shop/offsets/orders/1-1", "group-in-both-stores " + migration},
			[]string{"stores-differ /consumers/shop/offsets/orders/1-1", "group-in-both-stores " + migration}},
		{"the topic lacks an offset", func(w *world) { w.dual(5) },
			[]string{"stores-differ /consumers/shop/offsets/orders/1-1", "group-in-both-stores " + migration},
			[]string{"stores-differ /consumers/shop/offsets/orders/1-1", "group-in-both-stores " + migration}},
		{"the registry lacks an offset", func(w *world) { w.dual(5, 5); w.del("/consumers/shop/offsets/orders/1-0") },
			[]string{"stores-differ /consumers/shop/offsets/orders/1-0", "group-in-both-stores " + migration},
			[]string{"stores-differ /consumers/shop/offsets/orders/1-0", "group-in-both-stores " + migration}},
		always("the coordinator is away", func(w *world) { w.dual(); w.committed = nil }, "group-in-both-stores "+migration),
		{"the stores of a migrated group", func(w *world) { w.migrated("topic"); w.stores(memberID, "topic") }, nil, nil},
		always("a member that did not come along", func(w *world) { w.migrated("topic"); w.stores(memberID, "registry") },
			"member-in-other-store /consumers/shop/storage/"+memberID),
		always("a member that did not come back", func(w *world) { w.migrated("registry"); w.stores(memberID, "topic") },
			"member-in-other-store /consumers/shop/storage/"+memberID),
		{"both stores fit any phase", func(w *world) { w.migrated("topic"); w.stores(memberID, "dual") }, nil, nil},
		{"members of settings", func(w *world) { w.stores(memberID, "topic"); w.stores("z", "dual") }, nil, nil},
		always("members of opposite settings", func(w *world) { w.stores(memberID, "topic"); w.stores("z", "registry") },
			"member-in-other-store /consumers/shop/storage/"+memberID),
		gone("a reset that nobody obeys", func(w *world) {
			w.put("/consumers/shop/resets/orders/1-0", `{"version":1,"offset":"3","timestamp":"1","by":"ops@node-a"}`, 0)
		}, "reset-not-obeyed /consumers/shop/resets/orders/1-0"),
	}
}

func TestEachFaultIsFoundAndRepaired(t *testing.T) {
	for _, f := range faults() {
		t.Run(f.name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w := newWorld(t)
				f.plant(w)
				d := w.doctor()
				r := w.examine(d)
				if got := found(r); !slices.Equal(got, f.want) {
					t.Fatalf("found %q, want %q", got, f.want)
				}
				if r.Unsettled != 0 {
					t.Errorf("%d unsettled though nothing moves", r.Unsettled)
				}
				var codes []doctor.Code
				for _, x := range r.Findings {
					codes = append(codes, x.Code)
					if x.Means == "" || x.Do == "" || x.What == "" || x.Severity == "" {
						t.Errorf("nothing is said of %+v", x)
					}
				}
				if errs := d.Repair(t.Context(), r, doctor.Repairable(r.Findings, codes)); len(errs) > 0 {
					t.Fatal(errs)
				}
				if after := found(w.examine(d)); !slices.Equal(after, f.left) {
					t.Errorf("after the repair %q, want %q", after, f.left)
				}
			})
		})
	}
}

// What is found once is not repaired if it has changed since.
func TestRepairsAreConditional(t *testing.T) {
	for _, f := range faults() {
		bubble.Test(t, func(t *testing.T) {
			w := newWorld(t)
			f.plant(w)
			d := w.doctor()
			r := w.examine(d)
			for i, x := range r.Findings {
				if x.Repair == nil {
					continue
				}
				key := root.Key(x.Key)
				kv, _, err := registry.GetKey(t.Context(), w.st, key)
				if err != nil {
					t.Fatal(err)
				}
				again := registry.KV{Value: []byte("appeared")}
				if kv != nil {
					again = *kv // the same value, written once more
				}
				w.txn(registry.Put(key, again.Value, again.Lease))
				before := w.st.Revision()
				if errs := d.Repair(t.Context(), r, []int{i}); len(errs) != 1 || !strings.Contains(errs[0].Error(), "changed") {
					t.Errorf("%s: %v", f.name, errs)
				}
				if w.st.Revision() != before || r.Findings[i].Repaired {
					t.Errorf("%s: something was repaired", f.name)
				}
			}
		})
	}
}

// A repair that loses something is made only if its code is named.
func TestWhatLosesIsAskedFor(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.put("/consumers/shop/offsets/gone/1-0", "7", 0)
		r := w.examine(w.doctor())
		if got := doctor.Repairable(r.Findings, nil); len(got) != 0 {
			t.Error("a position would be lost unasked")
		}
		if got := doctor.Repairable(r.Findings, []doctor.Code{doctor.CodeOffsetOfDeletedTopic}); len(got) != 1 {
			t.Error("it is not repaired even if asked for")
		}
	})
}

// Something that looks wrong and changes before the second look is no finding.
func TestSuspicionsThatPass(t *testing.T) {
	for name, c := range map[string]struct {
		plant, pass func(w *world)
		unsettled   int
	}{
		"claimed meanwhile": {func(w *world) { w.del("/consumers/shop/owners/orders/1-1") },
			func(w *world) { w.put("/consumers/shop/owners/orders/1-1", memberID+"-0", w.member) }, 0},
		"claimed and released again": {func(w *world) { w.del("/consumers/shop/owners/orders/1-1") },
			func(w *world) {
				w.put("/consumers/shop/owners/orders/1-1", memberID+"-0", w.member)
				w.del("/consumers/shop/owners/orders/1-1")
			}, 1},
		"a member came": {func(w *world) { w.del("/consumers/shop/owners/orders/1-1") },
			func(w *world) {
				w.put("/consumers/shop/ids/z", `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1","strategy":["range"]}`, w.member)
			}, 1},
		"states follow": {func(w *world) {
			w.del("/brokers/topics/orders/partitions/0/state")
			w.del("/brokers/topics/orders/partitions/1/state")
		},
			func(w *world) {
				w.put("/brokers/topics/orders/partitions/0/state", `{"version":1,"leader":1,"isr":[1]}`, 0)
			}, 1},
		"a deletion that goes on": {func(w *world) {
			w.put("/admin/delete_topics/gone", `{"version":1}`, 0)
			w.put("/consumers/shop/offsets/gone/1-0", "7", 0)
			w.put("/consumers/shop/offsets/gone/1-1", "7", 0)
		}, func(w *world) { w.del("/consumers/shop/offsets/gone/1-0") }, 1},
		"a member that follows": {func(w *world) { w.migrated("topic"); w.stores(memberID, "registry") },
			func(w *world) { w.stores(memberID, "topic") }, 0},
		"a reset that is obeyed": {func(w *world) {
			w.put("/consumers/shop/resets/orders/1-0", `{"version":1,"offset":"3","timestamp":"1","by":"ops@node-a"}`, 0)
		}, func(w *world) { w.del("/consumers/shop/resets/orders/1-0") }, 0},
		"a broker that comes back": {func(w *world) { w.answers[1] = "refused" }, func(w *world) { w.answers[1] = "" }, 0},
	} {
		bubble.Test(t, func(t *testing.T) {
			w := newWorld(t)
			c.plant(w)
			d := w.doctor()
			d.Waiting = func(int, time.Duration) { c.pass(w) }
			if r := w.examine(d); len(r.Findings) != 0 || r.Unsettled != c.unsettled {
				t.Errorf("%s: %v, %d unsettled", name, found(r), r.Unsettled)
			}
		})
	}
}

func TestProblemWhoseKeysKeepChanging(t *testing.T) {
	const owner, other = "/consumers/shop/owners/orders/1-1", "/consumers/shop/ids/z"
	for name, change := range map[string]func(w *world, second int){
		"each claim is taken back": func(w *world, _ int) {
			w.put(owner, memberID+"-0", w.member)
			w.del(owner)
		},
		"the second look meets a claim": func(w *world, second int) {
			w.del(owner)
			if second%2 == 1 {
				w.put(owner, memberID+"-0", w.member)
			}
		},
		"a member comes and goes": func(w *world, _ int) {
			w.put(other, `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}`, w.member)
			w.del(other)
		},
	} {
		bubble.Test(t, func(t *testing.T) {
			w := newWorld(t)
			w.del(owner)
			done := make(chan struct{})
			go func() {
				defer close(done)
				for second := range 120 {
					time.Sleep(time.Second - time.Millisecond)
					change(w, second)
				}
			}()
			if r := w.examine(w.doctor()); r.Healthy || len(r.Findings) != 1 || r.Findings[0].Code != doctor.CodePartitionUnowned || r.Unsettled != 0 {
				t.Errorf("%s: %v, %d unsettled", name, found(r), r.Unsettled)
			}
			<-done
		})
	}
}

// A group that commits while it is looked at has more in one store than in the other.
func TestStoresOfAGroupThatCommits(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.dual(5, 4)
		d := w.doctor()
		d.Waiting = func(int, time.Duration) { w.put("/consumers/shop/offsets/orders/1-1", "5", 0) }
		if r := w.examine(d); !r.Healthy || r.Unsettled != 1 {
			t.Errorf("%v, %d unsettled", found(r), r.Unsettled)
		}
	})
}

// The keys of a process that was killed look wrong until its lease has run out:
// the doctor waits for that.
func TestWaitsForALeaseToRunOut(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := newWorld(t)
		l, err := w.st.Grant(t.Context(), 30*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		w.put("/consumers/shop/owners/orders/1-1", "killed-0", l.ID)
		d := w.doctor()
		var waited time.Duration
		d.Waiting = func(n int, wait time.Duration) {
			waited = wait
			time.AfterFunc(30*time.Second+time.Millisecond, func() {
				w.put("/consumers/shop/owners/orders/1-1", memberID+"-0", w.member)
			})
		}
		if r := w.examine(d); len(r.Findings) != 0 || waited < 30*time.Second {
			t.Errorf("%v after %s", found(r), waited)
		}
		if r := w.examine(d); !r.Healthy {
			t.Error(found(r))
		}
	})
}

// Questions names the partitions of topics that exist, and all brokers.
func TestQuestions(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.put("/consumers/shop/offsets/gone/1-0", "7", 0)
		var asked doctor.Questions
		d := w.doctor()
		d.Ask = func(_ context.Context, q doctor.Questions) doctor.Probes { asked = q; return doctor.Probes{} }
		w.examine(d)
		if len(asked.Partitions) != 2 || len(asked.Brokers) != 1 || asked.Brokers[1].Port != 9092 {
			t.Errorf("%+v", asked)
		}
	})
}

// A killed broker is silent at the first look and unregistered at the second.
func TestKilledBrokerIsReported(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.answers[1] = "connection refused"
		d := w.doctor()
		d.Waiting = func(int, time.Duration) { w.st.Expire(w.broker) }
		if got := found(w.examine(d)); !slices.Equal(got, []string{"leader-not-alive /brokers/ids/1"}) {
			t.Errorf("found %q", got)
		}
	})
}

func TestCheckpointIsNoDifferenceBetweenStores(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.shards()
		w.dual(5, 5)
		before := w.examine(w.doctor()).Findings
		w.put("/consumers/shop/offsets/shards/0-0", "40", 0)
		w.put("/consumers/run/offsets/shards/0-0", "40", 0)
		if after := w.examine(w.doctor()).Findings; len(after) != len(before) {
			t.Errorf("found %v, want %v", after, before)
		}
	})
}
