package pausedrain

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/registry"
)

// inGrowthScene adds the topic shards, which has two partitions and no log.
func inGrowthScene(t *testing.T, test func(s scene)) {
	inScene(t, func(s scene) {
		_, err := registry.CreateTopic(s.Context(), s.Store, s.Root, registry.TopicSpec{Name: "shards", Partitions: 2, NoLog: true}, nil)
		s.must(err)
		s.Wait = time.Minute
		test(s)
	})
}

func (s scene) shards() registry.TopicRecord {
	t, err := s.readTopics(s.Context())
	s.must(err)
	return t.records["shards"]
}

func (s scene) pauses(group string) []placement.Pause {
	g, err := s.readGroup(s.Context(), group)
	s.must(err)
	return g.record.Pauses
}

// work registers a member that owns a partition of shards, and releases it after that time.
func (s scene) work(group string, release time.Duration) {
	owner := s.Root.Group(group).Owner(s.shards().List("shards")[0])
	s.put(owner, "a-0", s.join(group, "a", "shards", current))
	if release == 0 {
		return
	}
	time.AfterFunc(release, func() {
		if len(s.pauses(group)) == 0 || len(s.shards().Partitions) != 2 {
			s.Errorf("while group %s has an owner, its pauses are %v and the topic has %d partitions", group, s.pauses(group), len(s.shards().Partitions))
		}
		_, err := s.Store.Txn(s.Context(), registry.Txn{Then: []registry.Op{registry.Delete(owner)}})
		s.must(err)
	})
}

func (s scene) wantGrowth(total int32, resumed ...string) {
	s.Helper()
	got, err := s.Grow(s.Context(), "shards", total)
	if err != nil || got.Partitions != int(total) || len(s.shards().Partitions) != int(total) || !slices.Equal(got.Resumed, resumed) {
		s.Errorf("got %+v, %v; want %d partitions and the groups %v", got, err, total, resumed)
	}
}

func TestGrowthWaitsForEachGroupOfTheTopic(t *testing.T) {
	inGrowthScene(t, func(s scene) {
		for i := range 70 { // more than one request reads
			s.join(fmt.Sprint("other-", i), "a", "t", zooKeeper)
		}
		s.work("g", 10*time.Second)
		s.join("idle", "a", "shards", current)
		time.AfterFunc(5*time.Second, func() { s.work("starts-late", 20*time.Second) })
		s.wantGrowth(4, "g", "idle", "starts-late")
		if kvs, _, _ := registry.List(s.Context(), s.Store, s.Root.Groups(), 0); slices.ContainsFunc(kvs, func(kv registry.KV) bool {
			return kv.Key == s.Root.Group(s.Root.Locate(kv.Key).Group).Paused()
		}) {
			s.Error("a pause is left behind")
		}
	})
}

func TestGrowthLeavesAnOperatorsPauses(t *testing.T) {
	inGrowthScene(t, func(s scene) {
		operator := s
		operator.Wait = 0
		pause := func(group string) {
			_, err := operator.Pause(s.Context(), group, []placement.Scope{{Topic: "shards"}})
			s.must(err)
		}
		s.work("before", 10*time.Second)
		s.work("meanwhile", 10*time.Second)
		pause("before")
		time.AfterFunc(5*time.Second, func() { pause("meanwhile") })
		s.wantGrowth(4, "before", "meanwhile")
		for _, group := range []string{"before", "meanwhile"} {
			if got := s.pauses(group); len(got) != 1 || got[0].Reason != "" {
				s.Errorf("group %s has the pauses %+v, want the operator's", group, got)
			}
		}
	})
}

func TestGrowthThatFailsAddsNothingAndResumes(t *testing.T) {
	for want, obstruct := range map[string]func(scene, context.CancelFunc){
		"after 1m0s a-0 still owns shards:0": func(s scene, _ context.CancelFunc) { s.work("h", 0) },
		"b (a ZooKeeper client) cannot obey": func(s scene, _ context.CancelFunc) { s.join("h", "b", "shards", zooKeeper) },
		"context canceled": func(s scene, interrupt context.CancelFunc) {
			s.work("h", 0)
			time.AfterFunc(time.Second, interrupt)
		},
	} {
		inGrowthScene(t, func(s scene) {
			ctx, interrupt := context.WithCancel(s.Context())
			defer interrupt()
			s.join("g", "a", "shards", current)
			obstruct(s, interrupt)
			_, err := s.Grow(ctx, "shards", 4)
			s.refused(err, want)
			if len(s.shards().Partitions) != 2 || len(s.pauses("g"))+len(s.pauses("h")) > 0 {
				s.Errorf("%s: %d partitions, and the pauses %v and %v", want, len(s.shards().Partitions), s.pauses("g"), s.pauses("h"))
			}
		})
	}
}

// mortal fails each request once it has applied some writes, as if its process had died.
type mortal struct {
	registry.Store
	writes int
}

func (m *mortal) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if m.writes == 0 {
		return registry.TxnResult{}, errors.New("killed")
	}
	if len(t.If) > 0 {
		m.writes--
	}
	return m.Store.Txn(ctx, t)
}

func TestGrowthCanBeRepeatedAfterEachWrite(t *testing.T) {
	for writes, resumed := range [][]string{{"g", "h"}, {"g", "h"}, {"g", "h"}, {"g", "h"}, {"h"}} {
		inGrowthScene(t, func(s scene) {
			s.join("g", "a", "shards", current)
			s.join("h", "a", "shards", current)
			first := s
			first.Store = &mortal{s.Store, writes}
			_, err := first.Grow(s.Context(), "shards", 4)
			s.refused(err, "repeat this command")
			s.wantGrowth(4, resumed...)
			if len(s.pauses("g"))+len(s.pauses("h")) > 0 {
				s.Errorf("after %d writes, the repetition leaves a pause", writes)
			}
			_, err = s.Grow(s.Context(), "shards", 4)
			s.refused(err, "it has 4")
		})
	}
}
