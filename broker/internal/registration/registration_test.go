package registration

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/datadir"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/fault"
	"github.com/muster-io/muster/internal/testkit/leasecheck"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// A count is written beside the topic that it is about, and nowhere else: one that
// comes late must not stand for a topic that is gone, or another of its name.
func TestCountStandsBesideItsTopic(t *testing.T) {
	st := memory.New()
	m := newRegistration(t, st)
	s, err := registry.OpenSession(t.Context(), st, registry.SessionOptions{TTL: registry.MaxTTL})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close(t.Context())
	create := func() int64 {
		_, err := registry.CreateTopic(t.Context(), st, "", registry.TopicSpec{Name: "t", Partitions: 2, ReplicationFactor: 1}, []int32{1})
		if err != nil {
			t.Fatal(err)
		}
		return st.Revision()
	}
	count := func(want string) {
		t.Helper()
		if err := m.writeCounts(t.Context(), s); err != nil {
			t.Fatal(err)
		}
		kv, _, err := registry.GetKey(t.Context(), st, "/brokers/topics/t/1")
		if err != nil {
			t.Fatal(err)
		}
		got := ""
		if kv != nil {
			got = string(kv.Value)
		}
		if got != want {
			t.Fatalf("count is %q, want %q", got, want)
		}
	}
	first := create()
	m.SetCount("t", 2, first)
	count("2")
	if _, err := registry.DeleteTopic(t.Context(), st, "", "t", registry.DeleteOptions{}); err != nil {
		t.Fatal(err)
	}
	m.SetCount("t", 3, first)
	count("")
	second := create()
	m.SetCount("t", 4, first)
	count("")
	m.SetCount("t", 2, second)
	count("2")
	m.SetCount("t", 0, 0)
	count("")
}

// What a daemon that was killed has left in the registry does not hold up its next run,
// which goes on at once under a lease of its own, and remembers that.
func TestNextRunAfterACrash(t *testing.T) {
	st := memory.New()
	lease, err := st.Grant(t.Context(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	left := registry.Put("/brokers/ids/1", []byte(`{"version":1,"host":"localhost","port":9092}`), lease.ID)
	if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{left}}); err != nil {
		t.Fatal(err)
	}
	m := newRegistration(t, st)
	registerAfter := func(former registry.LeaseID) error {
		if err := m.opts.Dir.SetLease(former); err != nil {
			t.Fatal(err)
		}
		return m.Register(t.Context())
	}
	if err := registerAfter(lease.ID + 1); err == nil {
		t.Error("took the place of another's lease")
	}
	if err := registerAfter(lease.ID); err != nil {
		t.Fatal(err)
	}
	kv, _, err := registry.GetKey(t.Context(), st, "/brokers/ids/1")
	if err != nil || kv == nil || kv.Lease == lease.ID || kv.Lease != m.Lease() || kv.Lease != m.opts.Dir.Lease() {
		t.Errorf("the record is %+v, %v; the lease that is remembered is %x", kv, err, m.opts.Dir.Lease())
	}
}

// A count that changes while the one before is being written is written, too.
func TestCountThatChangesMeanwhile(t *testing.T) {
	st := memory.New()
	m := newRegistration(t, st)
	s, err := registry.OpenSession(t.Context(), st, registry.SessionOptions{TTL: registry.MaxTTL})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close(t.Context())
	res, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/brokers/topics/t", []byte("{}"), 0)}})
	if err != nil {
		t.Fatal(err)
	}
	m.opts.Store = &during{st, func() { m.SetCount("t", 3, res.Revision) }}
	m.SetCount("t", 2, res.Revision)
	for range 2 {
		if err := m.writeCounts(t.Context(), s); err != nil {
			t.Fatal(err)
		}
	}
	kv, _, err := registry.GetKey(t.Context(), st, "/brokers/topics/t/1")
	if err != nil || kv == nil || string(kv.Value) != "3" || len(m.dirty) != 0 {
		t.Errorf("%+v, %v, dirty %v", kv, err, m.dirty)
	}
}

// during is a store in which something else happens while a transaction is under way.
type during struct {
	registry.Store
	do func()
}

func (s *during) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	res, err := s.Store.Txn(ctx, t)
	if s.do != nil {
		s.do()
	}
	return res, err
}

func newRegistration(t *testing.T, st registry.Store) *Registration {
	dir, err := datadir.Open(t.Context(), t.TempDir(), 1)
	if err != nil {
		t.Fatal(err)
	}
	r := New(Options{BrokerID: 1, Host: "localhost", Port: 9092, SessionTimeout: registry.MaxTTL, Store: st, Dir: dir,
		Metrics: prometheus.NewRegistry(), Logger: slog.New(slog.DiscardHandler)})
	t.Cleanup(func() {
		if err := errors.Join(r.Close(), dir.Close()); err != nil {
			t.Error(err)
		}
	})
	return r
}

// The address of a former run that does not answer may be that of a busy daemon.
func TestSilentAddressLosesNoLease(t *testing.T) {
	for _, runs := range []bool{true, false} {
		bubble.Test(t, func(t *testing.T) {
			st := memory.New()
			other, err := registry.OpenSession(t.Context(), st, registry.SessionOptions{TTL: 6 * time.Second})
			if err != nil {
				t.Fatal(err)
			}
			defer other.Close(t.Context())
			lease := other.Lease()
			if !runs {
				left, _ := st.Grant(t.Context(), 6*time.Second)
				lease = left.ID
			}
			m := newRegistration(t, st)
			m.dialer.Dial = func(ctx context.Context, _ string) (net.Conn, error) {
				<-ctx.Done()
				return nil, ctx.Err()
			}
			record := registry.Put("/brokers/ids/1", []byte(`{"version":1,"host":"elsewhere","port":9092}`), lease)
			_, err = st.Txn(t.Context(), registry.Txn{Then: []registry.Op{record}})
			if err := errors.Join(err, m.opts.Dir.SetLease(lease)); err != nil {
				t.Fatal(err)
			}
			err = m.Register(t.Context())
			_, errLease := st.Remaining(t.Context(), lease)
			if (err != nil) != runs || (errLease == nil) != runs {
				t.Errorf("the other daemon runs: %v; the registration: %v; its lease: %v", runs, err, errLease)
			}
		})
	}
}

func TestCountsAreWrittenInShortTransactionsForALimitedRole(t *testing.T) {
	st := leasecheck.New(memory.New())
	m := newRegistration(t, st)
	s, err := registry.OpenSession(t.Context(), st, registry.SessionOptions{TTL: registry.MaxTTL})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close(t.Context())
	for i := range 1000 {
		m.SetCount(fmt.Sprint("t", i), 1, 1)
	}
	if err := m.writeCounts(t.Context(), s); err != nil {
		t.Fatal(err)
	}
	st.WantShort(t, 1000)
}

func TestWritesThatKeepFailingAreReported(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := memory.New()
		r := newRegistration(t, st)
		if err := errors.Join(r.Identify(t.Context()), r.Register(t.Context())); err != nil {
			t.Fatal(err)
		}
		refusal := fault.On(t)
		st.SetHooks(memory.Hooks{Before: func(_ context.Context, op string) error {
			if op == "txn" && refusal.Fire() {
				return errors.New("injected")
			}
			return nil
		}})
		go r.Run(t.Context())
		r.SetCount("t", 1, 1)
		r.SetClosed(uuid.UUID{1}, 0, true)
		time.Sleep(2 * retrylog.Limit)
		got := fmt.Sprint(r.opts.Failures.Lasting(time.Now()))
		if !strings.Contains(got, "which logs are closed keeps failing") || !strings.Contains(got, "counts of partitions keeps failing") {
			t.Errorf("the report is %s", got)
		}
		refusal.Off()
		time.Sleep(2 * countsRetry)
		if left := r.opts.Failures.Lasting(time.Now()); len(left) > 0 {
			t.Errorf("after the mend, the report is %v", left)
		}
	})
}
