package consumer_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
)

// inTopic reads what the daemon has of a group in the topic.
func inTopic(t *testing.T, group string, ps []registry.Partition) map[registry.Partition]int64 {
	t.Helper()
	o, err := offsets.NewManual(offsets.InTopic, offsets.TopicOptions{Store: shared.store, Root: root, Group: group})
	must(t, err)
	defer o.Close()
	var claims []offsets.Claim
	for _, p := range ps {
		claims = append(claims, offsets.Claim{Partition: p})
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	found, err := o.Fetch(ctx, claims...)
	must(t, err)
	return found
}

// bothAs waits until the stores have all partitions at these offsets; "none" is none.
func bothAs(t *testing.T, group string, ps []registry.Partition, inRegistry, topic string) {
	t.Helper()
	wait.For(t, func() string {
		found := inTopic(t, group, ps)
		for _, p := range ps {
			got := fmt.Sprint(found[p])
			if found[p] == offsets.None {
				got = "none"
			}
			if now := committed(t, group, p); now != inRegistry || got != topic {
				return fmt.Sprintf("%s: registry %s, topic %s; want %s and %s", p, now, got, inRegistry, topic)
			}
		}
		return ""
	})
}

// migrate writes the group's migration record.
func migrate(t *testing.T, group, phase string) (revision int64) {
	t.Helper()
	value, err := registry.Encode(registry.MigrationRecord{Version: 1, Phase: phase, Time: "1"})
	must(t, err)
	res, err := shared.store.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(root.Group(group).Migration(), value, 0)}})
	must(t, err)
	return res.Revision
}

// told waits until so many members tell that they have obeyed the record.
func told(t *testing.T, group, phase string, revision int64, members int) {
	t.Helper()
	wait.For(t, func() string {
		kvs, _, err := registry.List(t.Context(), shared.store, root.Group(group).Storages(), 0)
		must(t, err)
		n := 0
		for _, kv := range kvs {
			rec, err := registry.ParseStorage(kv)
			must(t, err)
			if rec.Offsets != phase || rec.Revision != revision || !rec.Follows {
				return fmt.Sprintf("%s tells %s", kv.Key, kv.Value)
			}
			n++
		}
		if n != members {
			return fmt.Sprintf("%d tell, want %d", n, members)
		}
		return ""
	})
}

// A group that keeps its offsets in the topic goes on where it was, and the registry
// has nothing of it but when it began.
func TestOffsetsInTheTopic(t *testing.T) {
	t.Parallel()
	topic, group := name(t, "t"), name(t, "g")
	ps := createTopic(t, topic, 3)
	produce(t, topic, 3, 0, 50)
	s := newSequence(t)
	cfg := consumer.Config{ID: "a", Group: group, Topics: map[string]int32{topic: 1}, Reset: consumer.Smallest, Storage: offsets.InTopic, Dual: new(bool)}
	a := start(t, cfg, s.handle)
	s.reach(ps, 50)
	a.stop(t)
	must(t, a.err)
	bothAs(t, group, ps, "none", "50")
	kv, _, err := registry.GetKey(t.Context(), shared.store, root.Group(group).Since())
	must(t, err)
	if kv == nil {
		t.Error("it is not told since when the group commits")
	}
	produce(t, topic, 3, 50, 50)
	cfg.ID, cfg.Reset = "b", consumer.Largest // which would skip what has come meanwhile
	b := start(t, cfg, s.handle)
	s.reach(ps, 100)
	must(t, b.Commit(t.Context(), map[registry.Partition]int64{ps[0]: 100})[ps[0]])
	b.stop(t)
	must(t, b.err)
	bothAs(t, group, ps, "none", "100")
}

// A group goes from the registry to the topic and back while it reads and members come
// and go: nothing is left out, nothing is handed over twice.
func TestMigrationOfARunningGroup(t *testing.T) {
	t.Parallel()
	topic, group := name(t, "t"), name(t, "g")
	ps := createTopic(t, topic, 6)
	s := newSequence(t)
	at := 0
	more := func() {
		t.Helper()
		produce(t, topic, 6, at, 20)
		at += 20
		s.reach(ps, int64(at))
	}
	cfg := consumer.Config{Group: group, Topics: map[string]int32{topic: 1}, Reset: consumer.Smallest, CommitInterval: 50 * time.Millisecond}
	join := func(id string) *running {
		one := cfg
		one.ID = id
		return start(t, one, s.handle)
	}
	members := []*running{join("m0"), join("m1"), join("m2")}
	told(t, group, "registry", 0, 3)
	more()
	for i, phase := range []string{"dual", "topic", "dual", "registry"} {
		revision := migrate(t, group, phase)
		told(t, group, phase, revision, 3)
		more()
		at := fmt.Sprint(at)
		switch {
		case phase == "dual":
			bothAs(t, group, ps, at, at)
		case phase == "topic":
			wait.For(t, func() string {
				for p, offset := range inTopic(t, group, ps) {
					if fmt.Sprint(offset) != at {
						return fmt.Sprintf("%s is at %d in the topic", p, offset)
					}
				}
				return ""
			})
		default:
			committedAs(t, group, ps, at)
		}
		members[i%3].stop(t)
		must(t, members[i%3].err)
		members[i%3] = join(fmt.Sprint("n", i))
		told(t, group, phase, revision, 3)
		more()
	}
}

// The owner obeys a request to go on from another offset, in both stores, while it reads.
func TestResetOfARunningGroup(t *testing.T) {
	t.Parallel()
	topic, group := name(t, "t"), name(t, "g")
	ps := createTopic(t, topic, 2)
	produce(t, topic, 2, 0, 50)
	j := newJournal(t)
	start(t, consumer.Config{ID: "c", Group: group, Topics: map[string]int32{topic: 1}, Reset: consumer.Smallest,
		Storage: offsets.InTopic, CommitInterval: 50 * time.Millisecond}, j.handler("c", nil))
	bothAs(t, group, ps, "50", "50")
	value, err := registry.Encode(registry.ResetRecord{Version: 1, Offset: 20, Time: "1", By: "test"})
	must(t, err)
	key := root.Group(group).Reset(ps[1])
	write(t, registry.Put(key, value, 0))
	wait.For(t, func() string {
		kv, _, err := registry.GetKey(t.Context(), shared.store, key)
		must(t, err)
		if kv != nil {
			return "the request is still there"
		}
		return ""
	})
	wait.For(t, func() string {
		if n := j.total(); n != 130 {
			return fmt.Sprintf("%d records, want 130", n)
		}
		return ""
	})
	bothAs(t, group, ps, "50", "50")
	j.each(ps, 50, func(p registry.Partition, offset int64, by []string) {
		want := 1
		if p == ps[1] && offset >= 20 {
			want = 2
		}
		if len(by) != want {
			t.Errorf("%s offset %d was handed over %d times, want %d", p, offset, len(by), want)
		}
	})
}

// Field case 25: what was committed to the registry is found by a consumer that has
// changed over to the topic, which has nothing yet; it does not begin at the end.
func TestCase25(t *testing.T) {
	t.Parallel()
	topic, group := name(t, "t"), name(t, "g")
	ps := createTopic(t, topic, 1)
	produce(t, topic, 1, 0, 50)
	write(t, registry.Put(root.Group(group).Offset(ps[0]), []byte("42"), 0))
	s := newSequence(t)
	s.from(ps[0], 42)
	start(t, consumer.Config{ID: "c", Group: group, Topics: map[string]int32{topic: 1}, Storage: offsets.InTopic}, s.handle)
	s.reach(ps, 50)
	bothAs(t, group, ps, "50", "50")
}

// F-18: 0.8 fenced no commit. What a former owner commits after its successor has
// claimed is refused in both stores, by the daemon too.
func TestF18LateCommitIsRefusedInBothStores(t *testing.T) {
	t.Parallel()
	topic, group := name(t, "t"), name(t, "g")
	ps := createTopic(t, topic, 1)
	p, key := ps[0], root.Group(group).Owner(ps[0])
	own := func(id string) (*registry.Session, *registry.Ownership, *offsets.Manual) {
		t.Helper()
		s, err := registry.OpenSession(t.Context(), shared.store, registry.SessionOptions{TTL: registry.MaxTTL})
		must(t, err)
		t.Cleanup(func() { _ = s.Close(context.Background()) })
		mine, err := registry.Own(t.Context(), s, key, []byte(id+"-0"))
		must(t, err)
		o, err := offsets.NewManual(offsets.InBoth, offsets.TopicOptions{Store: shared.store, Root: root, Group: group, Member: id})
		must(t, err)
		t.Cleanup(func() { _ = o.Close() })
		return s, mine, o
	}
	commit := func(o *offsets.Manual, token, offset int64) error {
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		defer cancel()
		return o.Commit(ctx, map[offsets.Claim]int64{{Partition: p, Token: token}: offset})[p]
	}
	s, former, a := own("a")
	must(t, commit(a, former.Token, 10))
	must(t, s.Close(t.Context())) // as its lease would run out
	_, next, b := own("b")
	found, err := b.Fetch(t.Context(), offsets.Claim{Partition: p, Token: next.Token})
	must(t, err)
	if found[p] != 10 {
		t.Errorf("the successor reads %d", found[p])
	}
	if err := commit(a, former.Token, 20); !errors.Is(err, offsets.ErrFenced) {
		t.Errorf("answered %v", err)
	}
	bothAs(t, group, ps, "10", "10")
	must(t, commit(b, next.Token, 5)) // the owner may go back
	bothAs(t, group, ps, "5", "5")
}
