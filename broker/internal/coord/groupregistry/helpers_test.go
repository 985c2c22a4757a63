package groupregistry

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/muster-io/muster/internal/testkit/fault"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const root = registry.Root("/kc")

type settleFunc = func(ctx context.Context, group string, releasing bool) error

// start runs a Writer until stop is called or the test ends.
func start(t *testing.T, st registry.Store, settle settleFunc) (w *Writer, stop func()) {
	if settle == nil {
		settle = func(_ context.Context, group string, _ bool) error {
			t.Errorf("group %s has nothing to settle", group)
			return nil
		}
	}
	w = New(Options{Store: st, Root: root, CheckSession: func() error { return nil }, Settle: settle, Logger: slog.New(slog.DiscardHandler)})
	ctx, cancel := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	wg.Go(func() { w.Run(ctx) })
	stop = func() { cancel(); wg.Wait() }
	t.Cleanup(stop)
	return w, stop
}

// call starts a claim or a release. A second call of done panics.
func call(op func(string, func(error)), group string) <-chan error {
	result := make(chan error, 1)
	op(group, func(err error) { result <- err; close(result) })
	return result
}

func release(w *Writer, inTopic bool) func(string, func(error)) {
	return func(group string, done func(error)) { w.Release(group, inTopic, done) }
}

func wantKeys(t *testing.T, st registry.Store, want ...string) {
	t.Helper()
	if got := keysUnder(t, st, "/"); !slices.Equal(got, want) {
		t.Fatalf("keys %q, want %q", got, want)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func put(t *testing.T, st registry.Store, keys ...string) {
	t.Helper()
	for _, key := range keys {
		_, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, []byte("1"), 0)}})
		must(t, err)
	}
}

func keysUnder(t *testing.T, st registry.Store, prefix string) (keys []string) {
	t.Helper()
	kvs, _, err := registry.List(t.Context(), st, prefix, 0)
	must(t, err)
	for _, kv := range kvs {
		keys = append(keys, kv.Key)
	}
	return keys
}

func wantClaimed(t *testing.T, w *Writer, want ...string) {
	t.Helper()
	found, err := w.Survey(t.Context())
	var got []string
	for _, g := range found {
		if g.Claimed {
			got = append(got, g.Group)
		}
	}
	if err != nil || !slices.Equal(got, want) {
		t.Fatalf("claimed: %q, %v; want %q", got, err, want)
	}
}

// faultyStore can be full, hang, or deliver a transaction late.
type faultyStore struct {
	*memory.Store
	full, hung   atomic.Bool
	refused      fault.Switch // lets a test require that full refuses a transaction
	txns, ranges atomic.Int64
	delay        atomic.Pointer[registry.OpKind] // the next transaction with such an operation
	late         chan registry.Txn
}

func newFaultyStore() *faultyStore {
	return &faultyStore{Store: memory.New(), late: make(chan registry.Txn, 1)}
}

func has(t registry.Txn, kind registry.OpKind) bool {
	return slices.ContainsFunc(t.Then, func(op registry.Op) bool { return op.Kind == kind || op.Txn != nil && has(*op.Txn, kind) })
}

func (s *faultyStore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	s.txns.Add(1)
	switch kind := s.delay.Load(); {
	case kind != nil && has(t, *kind):
		s.delay.Store(nil)
		s.late <- t
		<-ctx.Done()
	case s.hung.Load():
		<-ctx.Done()
	case s.full.Load() && has(t, registry.OpPut):
		s.refused.Fire()
		return registry.TxnResult{}, registry.ErrNoSpace
	}
	return s.Store.Txn(ctx, t)
}

func (s *faultyStore) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	s.ranges.Add(1)
	return s.Store.Range(ctx, r)
}

// deliver applies the delayed transaction.
func (s *faultyStore) deliver(t *testing.T) {
	t.Helper()
	_, err := s.Store.Txn(t.Context(), <-s.late)
	must(t, err)
}
