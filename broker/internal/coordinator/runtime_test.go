package coordinator

import (
	"context"
	"errors"
	"maps"
	"testing"
	"time"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/testkit/wait"
)

const (
	dir      = "data/__consumer_offsets-0"
	deadline = time.Minute
)

func openLog(t testing.TB, fs storage.FS, epoch int32) *partition.Local {
	t.Helper()
	log, _, err := partition.OpenLocal(partition.LocalOptions{Dir: dir, FS: fs, TopicID: storage.TopicID{1}, LeaderEpoch: epoch})
	if err != nil {
		t.Fatal(err)
	}
	return log
}

func awaitCall(t testing.TB, call *Call) error {
	t.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), deadline)
	defer cancel()
	err := call.Wait(ctx)
	if errors.Is(err, context.DeadlineExceeded) {
		t.Fatalf("a call was not answered within %s", deadline)
	}
	return err
}

// do submits until the partition is loaded.
func do(t testing.TB, r *Runtime[*toy], op func(*toy, time.Time) Result) error {
	t.Helper()
	var err error
	wait.Until(t, "the load", func() bool {
		err = awaitCall(t, r.Submit(0, op))
		return !errors.Is(err, ErrLoading)
	})
	return err
}

func TestStateComesBack(t *testing.T) {
	fs := storage.NewMemFS()
	log := openLog(t, fs, 0)
	r := New(Options[*toy]{New: newToy, CommitTimeout: deadline})
	defer r.Close()
	if err := awaitCall(t, r.Submit(0, put("a", "1"))); !errors.Is(err, ErrNotCoordinator) {
		t.Errorf("before it is led: %v", err)
	}
	r.Lead(0, log)
	for _, kv := range [][2]string{{"a", "1"}, {"b", "2"}, {"a", "3"}, {"empty", ""}} {
		if err := do(t, r, put(kv[0], kv[1])); err != nil {
			t.Fatal(err)
		}
	}
	want := map[string]string{"a": "3", "b": "2", "empty": ""}
	check := func() {
		t.Helper()
		var state, shown map[string]string
		if err := do(t, r, look(&state, &shown)); err != nil {
			t.Fatal(err)
		}
		if !maps.Equal(state, want) || !maps.Equal(shown, want) {
			t.Errorf("state %v, shown %v, want %v", state, shown, want)
		}
	}
	check()
	r.Resign(0)
	if err := awaitCall(t, r.Submit(0, put("a", "1"))); !errors.Is(err, ErrNotCoordinator) {
		t.Errorf("resigned: %v", err)
	}
	if err := log.Close(); err != nil {
		t.Fatal(err)
	}
	log = openLog(t, fs, 1)
	r.Lead(0, log)
	check()
	r.Close()
	if err := log.Close(); err != nil {
		t.Fatal(err)
	}
}

// A turn that is more than the log takes at once is several batches, whatever the limits of
// the topic are.
func TestBatchesAreThoseOfTheLog(t *testing.T) {
	for what, opts := range map[string]partition.LocalOptions{
		"max.message.bytes": {MaxBatchBytes: 500},
		"segment.bytes":     {SegmentBytes: 500},
	} {
		opts.Dir, opts.FS, opts.TopicID = dir, storage.NewMemFS(), storage.TopicID{1}
		log, _, err := partition.OpenLocal(opts)
		if err != nil {
			t.Fatal(err)
		}
		r := New(Options[*toy]{New: newToy, CommitTimeout: deadline})
		r.Lead(0, log)
		if err := do(t, r, barrier); err != nil {
			t.Fatal(err)
		}
		letGo := make(chan struct{})
		calls := []*Call{r.Submit(0, func(*toy, time.Time) Result { <-letGo; return Result{} })}
		for range 20 {
			calls = append(calls, r.Submit(0, put("a", string(make([]byte, 100)))))
		}
		close(letGo)
		for _, call := range calls {
			if err := awaitCall(t, call); err != nil {
				t.Errorf("%s: %v", what, err)
			}
		}
		if err := awaitCall(t, r.Submit(0, put("a", string(make([]byte, 500))))); !errors.Is(err, ErrTooLarge) {
			t.Errorf("%s, a record that is too large: %v", what, err)
		}
		r.Close()
		if err := log.Close(); err != nil {
			t.Error(err)
		}
	}
}
