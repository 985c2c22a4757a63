package groupcoord

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// day is shortened, because the tickers of a daemon make a virtual week take seconds.
const day = 10 * time.Minute

// resting is a manager without a retention, which runs in virtual time.
type resting struct {
	*raced
}

func withoutRetention(t *testing.T, test func(*resting)) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		r := &resting{raced: race(t)}
		r.opts.Retention = 0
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

func (r *resting) tryCommit(group string) error {
	commits := []api.OffsetCommit{{Topic: "t", Epoch: -1, Timestamp: -1, Sender: &api.Sender{Client: "c", Connected: time.Now()}}}
	_, err := r.Commit(&api.OffsetCommitRequest{Group: group, Version: 8, Generation: -1, Retention: -1, Commits: commits}, nil).Wait(r.Context())
	return err
}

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

func TestWrongClockCostsNoOffsetOnceARetentionIsSet(t *testing.T) {
	withoutRetention(t, func(r *resting) {
		r.timestamp = 0
		r.commit("wrong-clock")
		r.opts.Retention = 7 * day
		r.check(day, "wrong-clock")
	})
}

func TestShortRoomIsReportedAndCostsNoGroup(t *testing.T) {
	const remedies = "% full, and new groups are refused at 100%; delete unused groups with muster groups delete, " +
		"or let offsets expire with --offsets-retention-minutes, which applies to every idle group"
	for room, c := range map[string]struct {
		limit   func(*resting)
		refusal error
	}{
		"the memory for offsets": {func(r *resting) { r.opts.MaxOffsetMemory = 40_000 }, errOffsetMemory},
		"the share of etcd's quota": {func(r *resting) {
			r.opts.MaxOffsetMemory, r.opts.EtcdShare = 1<<30, func() int64 { return 80 * keyBytes }
			r.runtime.Post(0, func(t *shard, _ time.Time) coordinator.Result {
				t.memory.perOffset = keyBytes // as if the topic were in etcd
				return coordinator.Result{}
			})
		}, errEtcdShare},
	} {
		t.Run(room, func(t *testing.T) {
			withoutRetention(t, func(r *resting) {
				c.limit(r)
				r.opts.RetentionCheck = 24 * time.Hour
				r.work.Go(func() { r.sweepLoop(r.Context()) })
				var accepted []string
				warned := 0
				for {
					name := fmt.Sprintf("g%03d", len(accepted))
					if err := r.tryCommit(name); err == c.refusal {
						break
					} else if err != nil {
						r.Fatal(err)
					}
					accepted = append(accepted, name)
					synctest.Wait()
					if r.Shortage() != "" {
						warned++
					}
				}
				if warned < len(accepted)/5 || warned > len(accepted)/3 {
					r.Errorf("%d of the %d groups before the first refusal came with a warning, want a quarter", warned, len(accepted))
				}
				if got := r.Shortage(); !strings.HasPrefix(got, room+" is ") || !strings.HasSuffix(got, remedies) {
					r.Errorf("the shortage is %q", got)
				}
				r.check(8*24*time.Hour, strings.Join(accepted, " "))

				for _, name := range accepted[:len(accepted)/2] {
					if err := r.DeleteGroup(r.Context(), name); err != nil {
						r.Fatal(err)
					}
				}
				synctest.Wait()
				if got, err := r.Shortage(), r.tryCommit("new"); got != "" || err != nil {
					r.Errorf("without half of the groups, the shortage is %q, and a new group gets %v", got, err)
				}
			})
		})
	}
}

func TestShortMemoryOfKafkaGroupsIsReported(t *testing.T) {
	withoutRetention(t, func(r *resting) {
		r.opts.Groups.MaxMemory = 2000
		for used, want := range map[int64]string{740: "", 750: "the memory for Kafka groups is 75% full", 1900: "the memory for Kafka groups is 100% full"} {
			r.opts.GroupMemory.Store(used)
			if got, _, _ := strings.Cut(r.Shortage(), ","); got != want {
				r.Errorf("with %d bytes, the shortage is %q, want %q", used, got, want)
			}
		}
	})
}

// No group is refused for the share of etcd while the offsets topic is on disk.
func TestShareOfEtcdIsNotShortForOffsetsOnDisk(t *testing.T) {
	withoutRetention(t, func(r *resting) {
		r.opts.MaxOffsetMemory, r.opts.EtcdShare = 1<<30, func() int64 { return keyBytes }
		r.commit("a", "b")
		if got := r.Shortage(); got != "" {
			r.Errorf("the shortage is %q", got)
		}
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
