package pausedrain

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/historytest"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// scene is a registry with the topics t and u, whose groups a test sets up key by key.
type scene struct {
	*testing.T
	Operator
}

func inScene(t *testing.T, test func(s scene)) {
	bubble.Test(t, func(t *testing.T) {
		s := scene{t, Operator{Store: memory.New(), Order: placement.Order{By: "me", Time: time.Now().UnixMilli()}}}
		for _, topic := range []string{"t", "u"} {
			s.put(s.Root.Topic(topic), `{"version":1,"partitions":{"0":[1],"1":[1]},"topic_id":"first"}`, 0)
		}
		test(s)
	})
}

func (s scene) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

func (s scene) put(key, value string, lease registry.LeaseID) {
	_, err := s.Store.Txn(s.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, []byte(value), lease)}})
	s.must(err)
}

func (s scene) has(key string) bool {
	kv, _, err := registry.GetKey(s.Context(), s.Store, key)
	s.must(err)
	return kv != nil
}

// The fields of a registration that tell the kinds of members apart.
const (
	zooKeeper = ``
	released  = `,"strategy":["range"]`
	current   = released + `,"obeys":true`
	reserved  = current + `,"reserved":"1"`
	standIn   = released + `,"stand_in":{}`
)

// join registers a member on the host "h-<id>", and returns its lease.
func (s scene) join(group, id, topic, kind string) registry.LeaseID {
	lease, err := s.Store.Grant(s.Context(), time.Hour)
	s.must(err)
	s.put(s.Root.Group(group).ID(id), fmt.Sprintf(`{"version":1,"subscription":{%q:1},"pattern":"static","timestamp":"1","host":"h-%s"%s}`, topic, id, kind), lease.ID)
	return lease.ID
}

func (s scene) refused(err error, want string) {
	s.Helper()
	if err == nil || !strings.Contains(err.Error(), want) {
		s.Errorf("got %v, want an error with %q", err, want)
	}
}

func (s scene) drain(group string, d placement.Drain) error {
	_, err := s.Drain(s.Context(), []string{group}, d, false)
	return err
}

func TestOrdersNameTheMemberThatCannotObey(t *testing.T) {
	for kind, want := range map[string]string{zooKeeper: "b (a ZooKeeper client)", released: "b (an earlier release of Muster)", standIn: "b (a Kafka client)"} {
		inScene(t, func(s scene) {
			s.join("g", "a", "t", current)
			s.join("g", "b", "t", kind)
			_, err := s.Pause(s.Context(), "g", nil)
			s.refused(err, want)
			_, err = s.Pause(s.Context(), "g", []placement.Scope{{Topic: "t", Partitions: []int32{0}}})
			s.refused(err, want)
			s.refused(s.drain("g", placement.Drain{Member: "b"}), want)
			s.refused(s.drain("g", placement.Drain{Host: "h-b"}), want)
			if s.has(s.Root.Group("g").Paused()) {
				s.Error("a refused order is stored")
			}
			s.must(s.drain("g", placement.Drain{Member: "a"})) // b can take over
			if _, err := s.Pause(s.Context(), "g", []placement.Scope{{Topic: "u"}}); (err == nil) != (kind != zooKeeper) {
				s.Errorf("pause of a topic that b does not name: %v", err)
			}
		})
	}
}

func TestOrdersRefuseWhatDoesNotExist(t *testing.T) {
	inScene(t, func(s scene) {
		s.join("g", "a", "t", current)
		s.put(s.Root.Group("k").Protocol(), `{"version":1,"type":"classic"}`, 0)
		for want, c := range map[string]struct {
			group string
			scope placement.Scope
		}{
			"group not found":        {group: "typo"},
			"Kafka's group protocol": {group: "k"},
			"topic v does not exist": {"g", placement.Scope{Topic: "v"}},
			"and no number 2":        {"g", placement.Scope{Topic: "t", Partitions: []int32{2}}},
		} {
			_, err := s.Pause(s.Context(), c.group, []placement.Scope{c.scope})
			s.refused(err, want)
		}
		s.refused(s.drain("g", placement.Drain{Member: "typo"}), "has no member typo")
	})
}

// late lets something happen between the read of a group and the first write.
type late struct {
	registry.Store
	happen func()
}

func (l *late) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if f := l.happen; f != nil && len(t.If) > 0 {
		l.happen = nil
		f()
	}
	return l.Store.Txn(ctx, t)
}

func TestOrdersSeeWhatHappensMeanwhile(t *testing.T) {
	inScene(t, func(s scene) {
		s.join("g", "a", "t", current)
		s.join("g", "b", "t", current)
		other := s
		s.Store = &late{s.Store, func() { s.must(other.drain("g", placement.Drain{Member: "b"})) }}
		s.refused(s.drain("g", placement.Drain{Member: "a"}), "no other live member would be left for topic t")
		s.Store = &late{other.Store, func() { other.join("g", "old", "t", released) }}
		_, err := s.Pause(s.Context(), "g", nil)
		s.refused(err, "old (an earlier release")
	})
}

func TestPauseWaitsForTheOwnerKey(t *testing.T) {
	inScene(t, func(s scene) {
		lease, g := s.join("g", "a", "t", current), s.Root.Group("g")
		s.put(g.Owner(registry.Partition{Topic: "t", Home: 1, Number: 0}), "a-0", lease)
		owner := g.Owner(registry.Partition{Topic: "t", Home: 1, Number: 1})
		s.put(owner, "a-0", lease)
		s.Wait = time.Minute
		scopes := []placement.Scope{{Topic: "t", Partitions: []int32{1}}}
		_, err := s.Pause(s.Context(), "g", scopes)
		s.refused(err, "the order is stored, but after 1m0s a-0 still owns t:1")
		time.AfterFunc(30*time.Second, func() { _, _ = s.Store.Txn(s.Context(), registry.Txn{Then: []registry.Op{registry.Delete(owner)}}) })
		if r, err := s.Pause(s.Context(), "g", scopes); err != nil || r.Changed || s.has(owner) {
			s.Errorf("the repeated pause returns %+v, %v", r, err)
		}
	})
}

func TestResumeLeavesNoKey(t *testing.T) {
	for _, topic := range []string{"", `{"version":1,"partitions":{"0":[1]},"topic_id":"second"}`} {
		inScene(t, func(s scene) {
			s.join("g", "a", "t", current)
			scopes := []placement.Scope{{Topic: "t"}}
			_, err := s.Pause(s.Context(), "g", scopes)
			s.must(err)
			_, err = s.Store.Txn(s.Context(), registry.Txn{Then: []registry.Op{registry.Delete(s.Root.Topic("t"))}})
			if s.must(err); topic != "" {
				s.put(s.Root.Topic("t"), topic, 0)
			}
			if _, err := s.Resume(s.Context(), "g", scopes); err != nil || s.has(s.Root.Group("g").Paused()) {
				s.Errorf("the pause of a deleted topic stays: %v", err)
			}
		})
	}
}

func TestDrainKeepsALiveMemberForEachTopic(t *testing.T) {
	inScene(t, func(s scene) {
		s.join("g", "a", "t", current)
		s.join("g", "elsewhere", "u", current)
		s.join("g", "restarting", "t", reserved)
		s.refused(s.drain("g", placement.Drain{Member: "a"}), "left for topic t")
		s.refused(s.drain("g", placement.Drain{Host: "h-a"}), "left for topic t")
		s.join("g", "b", "t", current)
		s.must(s.drain("g", placement.Drain{Host: "h-a"}))
		s.refused(s.drain("g", placement.Drain{Member: "b"}), "left for topic t")
		r, err := s.Drain(s.Context(), []string{"g"}, placement.Drain{Member: "a"}, true)
		if s.must(err); len(r[0].Notices) != 1 || !strings.HasSuffix(r[0].Notices[0], "muster groups drain g --host h-a --undo") {
			s.Errorf("the undo of a member on a drained host says %q", r[0].Notices)
		}
	})
}

func TestDrainEndsEvenTheLastReservation(t *testing.T) {
	inScene(t, func(s scene) {
		g := s.Root.Group("g")
		s.put(g.Storage("a"), `{"version":1,"offsets":"registry"}`, s.join("g", "a", "t", reserved))
		r, err := s.Drain(s.Context(), []string{"g"}, placement.Drain{Member: "a"}, false)
		if err != nil || !strings.Contains(fmt.Sprint(r[0].Notices), "a is not drained") {
			s.Errorf("%+v, %v", r, err)
		}
		if entries, _, _ := historytest.Read(s.Context(), s.Store, g); len(entries) != 1 || entries[0].Order.Event != "unreserved" {
			s.Errorf("the history has %+v", entries)
		}
		if s.has(g.ID("a")) || s.has(g.Storage("a")) || s.has(g.Paused()) {
			s.Error("want no reservation, no record of its store, and no drain")
		}
	})
}

func TestDrainWaitsForOwnerKeysOfAMemberWithoutRegistration(t *testing.T) {
	inScene(t, func(s scene) {
		lease, g := s.join("g", "a", "t", current), s.Root.Group("g")
		s.join("g", "b", "t", current)
		s.put(g.Owner(registry.Partition{Topic: "t", Home: 1}), "a-0", lease)
		time.AfterFunc(time.Second, func() { _, _ = s.Store.Txn(s.Context(), registry.Txn{Then: []registry.Op{registry.Delete(g.ID("a"))}}) })
		s.Wait = time.Minute
		s.refused(s.drain("g", placement.Drain{Member: "a"}), "after 1m0s a still owns t:0")
	})
}

func TestDrainOfAHostGoesThroughAllGroups(t *testing.T) {
	inScene(t, func(s scene) {
		for _, group := range []string{"g", "g-2", "g/3", "lonely"} {
			s.join(group, "a", "t", current)
			if group != "lonely" {
				s.join(group, "b", "t", current)
			}
		}
		s.put(s.Root.Group("stopped").Since(), "1", 0)
		s.put(s.Root.Group("kafka").Protocol(), `{"version":1,"type":"classic"}`, 0)
		drained := func() (names []string) {
			for _, group := range []string{"g", "g-2", "g/3", "kafka", "lonely", "stopped"} {
				if s.has(s.Root.Group(group).Paused()) {
					names = append(names, group)
				}
			}
			return names
		}
		_, err := s.Drain(s.Context(), nil, placement.Drain{Host: "h-a"}, false)
		if s.refused(err, "drain group lonely: no other live member"); fmt.Sprint(drained()) != "[g g-2 g/3 stopped]" {
			s.Errorf("drained in %v", drained())
		}
		if _, err := s.Drain(s.Context(), nil, placement.Drain{Host: "h-a"}, true); err != nil || drained() != nil {
			s.Errorf("after the undo: %v, drained in %v", err, drained())
		}
	})
}
