package groupcoord

import (
	"bytes"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// day is shortened, because the tickers of a daemon make a virtual week take seconds.
const day = 10 * time.Minute

// resting is a manager without a retention, which runs in virtual time.
type resting struct {
	*raced
	log bytes.Buffer
}

func withoutRetention(t *testing.T, test func(*resting)) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		r := &resting{raced: race(t)}
		r.opts.Retention, r.opts.Logger = 0, slog.New(slog.NewTextHandler(&r.log, nil))
		r.minRest = 7 * day
		test(r)
	})
}

// commit commits for each group as a client that is no member, a second apart. A group takes about 1,400 bytes.
func (r *resting) commit(groups ...string) {
	r.Helper()
	for _, group := range groups {
		sender := &api.Sender{Client: "c", Connected: time.Now()}
		commits := []api.OffsetCommit{{Topic: "t", Offset: 5, Epoch: -1, Timestamp: r.timestamp, Metadata: strings.Repeat("m", 1000), Sender: sender}}
		err := r.routed.Commit(&api.OffsetCommitRequest{Group: group, Version: 8, Generation: -1, Retention: r.retention, Echo: true, Commits: commits})(r.Context())
		if err := errors.Join(err, commits[0].Err); err != nil {
			r.Fatalf("commit for %s: %v", group, err)
		}
		time.Sleep(time.Second)
	}
}

// check lets time pass, does what the loop does at a tick, and expects the groups that are left.
func (r *resting) check(after time.Duration, want string) {
	r.Helper()
	time.Sleep(after)
	r.sweep(r.Context())
	r.evictResting(r.Context())
	if got := r.groups(); got != want {
		r.Errorf("after %v more, the groups are %q, want %q", after, got, want)
	}
}

func (r *resting) groups() (names string) {
	r.Helper()
	synctest.Wait()
	err := r.runtime.Submit(0, func(t *shard, _ time.Time) coordinator.Result {
		names = strings.Join(t.Groups(), " ")
		return coordinator.Result{}
	}).Wait(r.Context())
	if err != nil {
		r.Fatal(err)
	}
	return names
}

// roomFor sets the limit from which n groups are just enough.
func (r *resting) roomFor(n int64) { r.opts.MaxOffsetMemory = (n*1400 + 700) * 8 / 3 }

func TestNothingExpiresWithoutARetention(t *testing.T) {
	withoutRetention(t, func(r *resting) {
		r.commit("plain")
		r.retention = 1000
		r.commit("short")
		r.check(8*day, "plain short")
		r.opts.Retention = 7 * day
		r.check(0, "")
	})
}

func TestLongestRestingGroupsAreEvictedAfterAWeek(t *testing.T) {
	withoutRetention(t, func(r *resting) {
		r.commit("c", "a", "d", "b")
		r.timestamp = 0
		r.commit("wrong-clock")
		r.roomFor(3)
		r.minRest = minRest
		r.check(7*24*time.Hour-time.Minute, "a b c d wrong-clock")
		r.reload()
		r.check(time.Hour, "b d wrong-clock")
		if log := r.log.String(); strings.Count(log, "evicted") != 2 || !strings.Contains(log, "group=a ") || !strings.Contains(log, "group=c ") {
			r.Errorf("the log has:\n%s", log)
		}
	})
}

func TestSomeGroupsAreNeverEvicted(t *testing.T) {
	withoutRetention(t, func(r *resting) {
		r.commit("automatic", "keyed", "migrated", "plain", "running", "unreadable")
		time.Sleep(8 * day)
		paths := r.opts.Root.Group
		r.put(paths("automatic").Migration(), string(keys.AutomaticMigration(time.Now())))
		r.put(paths("keyed").Migration(), string(keys.AutomaticMigration(time.Now())))
		r.put(paths("keyed").Offset(registry.Partition{Topic: "t", Home: 9}), "1")
		r.put(paths("migrated").Migration(), `{"version":1,"phase":"topic","timestamp":"1"}`)
		r.put(paths("unreadable").Migration(), "?")
		r.put(paths("running").ID("m"), "{}")
		r.roomFor(0)
		r.check(0, "keyed migrated running unreadable")
		r.put(paths("running").ID("m"), "")
		r.check(0, "keyed migrated running unreadable")
		r.check(7*day, "keyed migrated unreadable")
	})
}

func TestNothingIsEvictedWithARetention(t *testing.T) {
	withoutRetention(t, func(r *resting) {
		r.commit("a")
		r.opts.Retention = 30 * day
		r.roomFor(0)
		r.check(8*day, "a")
	})
}

func TestEvictionComesBeforeARefusal(t *testing.T) {
	withoutRetention(t, func(r *resting) {
		r.roomFor(20)
		r.opts.RetentionCheck = 100 * day
		r.work.Go(func() { r.sweepLoop(r.Context()) })
		for _, age := range []string{"old", "young"} {
			time.Sleep(8 * day)
			for i := range 20 {
				r.commit(fmt.Sprint(age, i))
			}
		}
		if got := r.groups(); strings.Contains(got, "old") || strings.Count(got, "young") != 20 {
			r.Errorf("the groups are %s", got)
		}
	})
}

func TestShareOfEtcdIsALimitToo(t *testing.T) {
	withoutRetention(t, func(r *resting) {
		r.opts.MaxOffsetMemory, r.opts.EtcdShare = 1<<30, func() int64 { return 3 * keyBytes }
		r.runtime.Post(0, func(t *shard, _ time.Time) coordinator.Result {
			t.memory.perOffset = keyBytes // as if the topic were in etcd
			return coordinator.Result{}
		})
		r.commit("a", "b")
		commits := []api.OffsetCommit{{Topic: "t", Epoch: -1, Timestamp: -1, Sender: &api.Sender{Client: "c", Connected: time.Now()}}}
		if _, err := r.Commit(&api.OffsetCommitRequest{Group: "c", Version: 8, Generation: -1, Retention: -1, Commits: commits}, nil).Wait(r.Context()); err != errEtcdShare {
			r.Errorf("a new group gets %v", err)
		}
		r.check(8*day, "b")
		r.commit("c")
	})
}

func TestExpiryNotesWhetherTheKeyIsAhead(t *testing.T) {
	withoutRetention(t, func(r *resting) {
		r.opts.Retention = time.Hour
		p := registry.Partition{Topic: "t", Home: 9}
		want := map[string]int64{"3": 3, "5": 5, "6": offsets.None} // by the key's offset, which names the group
		for key := range want {
			r.commit(key)
			r.put(r.opts.Root.Group(key).Offset(p), key)
			r.put(r.opts.Root.Group(key).Migration(), `{"version":1,"phase":"topic","timestamp":"1"}`)
		}
		r.commit("no-migration")
		r.put(r.opts.Root.Group("no-migration").Offset(p), "6")
		want["no-migration"] = offsets.None
		r.check(2*time.Hour, "")
		for group, offset := range want {
			topic := offsets.NewTopic(offsets.TopicOptions{Store: r.st, Group: group})
			found, err := topic.FetchFallback(r.Context(), offsets.InTopic, []registry.Partition{p})
			if err != nil || found[0].Offset != offset {
				r.Errorf("group %s goes on at %+v, %v; want %d", group, found, err, offset)
			}
			topic.Close()
		}
	})
}
