package offsetroute

import (
	"context"
	"errors"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// commitsV0 commits an offset of each partition of topic t.
func (r *routed) commitsV0(list ...int64) error {
	r.Helper()
	commits := make([]api.OffsetCommit, len(list))
	for i, offset := range list {
		commits[i] = api.OffsetCommit{Topic: "t", Partition: int32(i), Home: 9, Offset: offset, Timestamp: -1}
	}
	r.CommitToRegistry("g", commits)(r.Context())
	var err error
	for i := range commits {
		err = errors.Join(err, commits[i].Err)
	}
	return err
}

func (r *routed) inRegistry(number int32) string {
	r.Helper()
	kv, _, err := registry.GetKey(r.Context(), r.st, registry.Root("").Group("g").Offset(registry.Partition{Topic: "t", Home: 9, Number: number}))
	if err != nil {
		r.Fatal(err)
	}
	if kv == nil {
		return ""
	}
	return string(kv.Value)
}

// late is a registry to which the next transaction that stores something comes late: its
// caller is told that there is no answer.
type late struct {
	registry.Store
	mu   sync.Mutex
	hold bool
	held *registry.Txn
}

func (s *late) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.hold && slices.ContainsFunc(t.Then, func(op registry.Op) bool { return op.Kind != registry.OpGet }) {
		s.hold, s.held = false, &t
		return registry.TxnResult{}, context.DeadlineExceeded
	}
	return s.Store.Txn(ctx, t)
}

// What a commit that got no answer has written, though late, does not take the place of
// what was committed since: not by this daemon, whichever way it takes to the registry,
// and not by others.
func TestLateCommitsToTheRegistry(t *testing.T) {
	t.Parallel()
	for what, direct := range map[string]bool{"by the connection": false, "directly": true} {
		for whose, since := range map[string]func(r *routed) error{
			"by this daemon": func(r *routed) error { return r.commitsV0(20) },
			"by another": func(r *routed) error {
				r.put(registry.Root("").Group("g").Offset(registry.Partition{Topic: "t", Home: 9}), "20")
				return nil
			},
		} {
			for _, before := range []string{"", "5"} {
				t.Run(what+", "+whose+" after "+before, func(t *testing.T) {
					r := route(t)
					st := &late{Store: r.st}
					if direct {
						r.writer.direct, r.writer.alone = st, func() bool { return false }
					} else {
						r.opts.Store = st
					}
					if before != "" {
						r.put(registry.Root("").Group("g").Offset(registry.Partition{Topic: "t", Home: 9}), before)
					}
					r.run()
					if err := r.commitsV0(6); err != nil {
						t.Fatal(err)
					}
					st.mu.Lock()
					st.hold = true
					st.mu.Unlock()
					if err := r.commitsV0(10); !errors.Is(err, kerr.RequestTimedOut) || r.inRegistry(0) != "6" {
						t.Fatalf("it has got an answer: %v", err)
					}
					if err := since(r); err != nil {
						t.Fatal(err)
					}
					if _, err := r.st.Txn(t.Context(), *st.held); err != nil {
						t.Fatal(err)
					}
					if at := r.inRegistry(0); at != "20" {
						t.Errorf("the registry has %s", at)
					}
					if err := r.commitsV0(30, 31); err != nil || r.inRegistry(0) != "30" || r.inRegistry(1) != "31" {
						t.Errorf("then: %v, the registry has %s and %s", err, r.inRegistry(0), r.inRegistry(1))
					}
				})
			}
		}
	}
}

// What others have written since the daemon looked last does not keep a commit away.
func TestOffsetsThatOthersWrote(t *testing.T) {
	t.Parallel()
	r := route(t)
	r.run()
	for i, offset := range []string{"3", "20", "7"} {
		r.put(registry.Root("").Group("g").Offset(registry.Partition{Topic: "t", Home: 9}), offset)
		if err := r.commitsV0(int64(10+i), 1); err != nil {
			t.Fatal(err)
		}
		if at := r.inRegistry(0); at != []string{"10", "11", "12"}[i] {
			t.Errorf("the registry has %s", at)
		}
	}
}

// Commits that a connection sends one upon the other take effect in their order, though the
// group's mode becomes known in between and the first has to begin anew.
func TestCommitsInOrderWhileTheModeChanges(t *testing.T) {
	t.Parallel()
	begins := map[string]func(*routed, int64) (wait func() error){
		"version 0": func(r *routed, offset int64) func() error {
			commits := []api.OffsetCommit{{Topic: "t", Home: 9, Offset: offset, Epoch: -1, Timestamp: -1}}
			wait := r.CommitToRegistry("g", commits)
			return func() error { wait(r.Context()); return commits[0].Err }
		},
		"version 2": func(r *routed, offset int64) func() error {
			commits := []api.OffsetCommit{{Topic: "t", Home: 9, Offset: offset, Epoch: -1, Timestamp: -1}}
			wait := r.Commit(&api.OffsetCommitRequest{Group: "g", Version: 2, Retention: -1, Commits: commits})
			return func() error { return errors.Join(wait(r.Context()), commits[0].Err) }
		},
	}
	for version, begin := range begins {
		for _, phase := range []string{registry.StorageDual, registry.StorageTopic} {
			t.Run(version+", "+phase, func(t *testing.T) {
				r := route(t)
				r.run()
				if err := r.commitsV0(5); err != nil {
					t.Fatal(err)
				}
				r.put(registry.Root("").Group("g").Migration(), `{"version":1,"phase":"`+phase+`"}`)
				one := begin(r, 10)
				if _, err := r.modes.read(t.Context(), "g"); err != nil {
					t.Fatal(err)
				}
				two := begin(r, 20)
				r.CommitToRegistry("other", []api.OffsetCommit{{Topic: "t", Home: 9, Offset: 1}})(t.Context()) // what was begun is done
				if err := one(); err != nil {
					t.Error(err)
				}
				if err := two(); err != nil {
					t.Error(err)
				}
				at, err := r.fetches(offsets.Fence{})
				if at != 20 || err != nil {
					t.Errorf("the topic has %d, %v", at, err)
				}
				if text := r.inRegistry(0); phase == registry.StorageDual && text != "20" {
					t.Errorf("the registry has %s", text)
				}
			})
		}
	}
}

// Commits of one group that wait together, though they were made in different modes, do not
// spoil each other.
func TestCommitsOfTwoModesTogether(t *testing.T) {
	t.Parallel()
	r := route(t)
	r.put(registry.Root("").Group("g").Migration(), `{"version":1,"phase":"dual"}`)
	known, err := r.modes.read(t.Context(), "g")
	if err != nil {
		t.Fatal(err)
	}
	former := []api.OffsetCommit{{Topic: "t", Home: 9, Offset: 10}}
	present := []api.OffsetCommit{{Topic: "t", Home: 9, Offset: 20}}
	waits := []func(context.Context) bool{r.putToRegistry("g", putTerms{}, former), r.putToRegistry("g", putTerms{known: known}, present)}
	r.run()
	for _, wait := range waits {
		wait(t.Context())
	}
	if former[0].Err != errModeChanged || present[0].Err != nil || r.inRegistry(0) != "20" {
		t.Errorf("%v, %v, the registry has %s", former[0].Err, present[0].Err, r.inRegistry(0))
	}
}

// commitsAsMember begins a commit of a Kafka member in a group that uses both stores.
func (r *routed) commitsAsMember(offset int64, sole bool) func(context.Context) error {
	if r.modes.cached("g") == (mode{}) {
		r.put(registry.Root("").GroupConfig("g"), `{"version":1,"config":{"offsets.dual.commit":"true"}}`)
		if _, err := r.modes.read(r.Context(), "g"); err != nil {
			r.Fatal(err)
		}
	}
	r.topic.committer.IsMember, r.topic.lead = true, new(registry.Absent("/successor"))
	return r.Commit(&api.OffsetCommitRequest{Group: "g", Member: "m", Version: 8, Sole: sole, Commits: []api.OffsetCommit{{Topic: "t", Home: 9, Offset: offset}}})
}

func TestCommitThatStartsAgainIsNotOvertaken(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := route(t)
		r.run()
		r.put("/consumers/g/offsets/t/9-0", "1") // the writer does not know this revision
		first := r.commitsAsMember(2, true)
		time.Sleep(time.Second)
		second := r.commitsAsMember(3, false)
		time.Sleep(time.Second)
		if err := errors.Join(first(t.Context()), second(t.Context())); err != nil || r.inRegistry(0) != "3" {
			t.Errorf("the registry has %s: %v", r.inRegistry(0), err)
		}
	})
}

// A put that stayed in the queue could undo a commit or a reset much later.
func TestAbandonedPutDoesNotWaitForTheTopic(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		r := route(t)
		r.run()
		r.commitsAsMember(2, true)
		time.Sleep(2 * piggybackWait)
		if got := r.inRegistry(0); got != "2" {
			t.Errorf("the registry has %q", got)
		}
	})
}
