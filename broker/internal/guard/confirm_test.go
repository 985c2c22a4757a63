package guard

import (
	"errors"
	"log/slog"
	"maps"
	"slices"
	"testing"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/broker/internal/datadir"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// A confirmerRig has a Confirmer whose registry has the user ex. The test takes the place of Run.
type confirmerRig struct {
	*Confirmer
	t  *testing.T
	st registry.Store
}

func startConfirmer(t *testing.T) confirmerRig {
	dir, err := datadir.Open(t.Context(), t.TempDir(), 1)
	if err != nil {
		t.Fatal(err)
	}
	log, st := slog.New(slog.DiscardHandler), memory.New()
	g := New(Options{Store: st, Metrics: prometheus.NewRegistry(), Logger: log})
	t.Cleanup(func() { g.Close(); dir.Close() })
	r := confirmerRig{&Confirmer{Guard: g, BrokerID: 1, Dir: dir, Failures: retrylog.NewTracker(log)}, t, st}
	r.write(registry.Put(registry.Root("").ClusterID(), []byte("ours"), 0), putUser("ex"))
	if err := errors.Join(g.Open(t.Context()), r.Start(t.Context())); err != nil {
		t.Fatal(err)
	}
	return r
}

func putUser(name string) registry.Op {
	return registry.Put(access.UsersPrefix("")+name, []byte(`{"version":1}`), 0)
}

func (r confirmerRig) write(ops ...registry.Op) int64 {
	res, err := r.st.Txn(r.t.Context(), registry.Txn{Then: ops})
	if err != nil {
		r.t.Fatal(err)
	}
	return res.Revision
}

func (r confirmerRig) change(ops ...registry.Op) (saved bool, err error) {
	if err := r.Guard.view.CatchUp(r.t.Context(), r.write(ops...)); err != nil {
		r.t.Fatal(err)
	}
	_, saved, err = r.confirm(r.t.Context(), *r.Guard.applied.Load())
	return saved, err
}

func (r confirmerRig) wantCopy(when string, want ...string) {
	r.t.Helper()
	c, err := access.ReadCopy(r.Dir.Path())
	if got := slices.Sorted(maps.Keys(c.Records)); err != nil || !slices.Equal(got, want) {
		r.t.Errorf("%s, the copy has %q, want %q: %v", when, got, want, err)
	}
}

func TestCopyFollowsRevocationsButNoLoss(t *testing.T) {
	deleteAll := func(prefix string) registry.Op {
		return registry.Op{Kind: registry.OpDelete, Key: prefix, Prefix: true}
	}
	r := startConfirmer(t)
	r.wantCopy("at the start", "users/ex")
	r.change(deleteAll(access.UsersPrefix("")))
	r.wantCopy("after the deletion of the last user")
	r.change(putUser("bob"))
	r.change(deleteAll(access.Prefix("")))
	r.wantCopy("after the loss of all records", "users/bob")
	r.change(deleteAll("/"))
	if _, err := r.change(registry.Put(registry.Root("").ClusterID(), []byte("ours"), 0), putUser("ex")); !errors.Is(err, errOtherRegistry) {
		t.Errorf("during a restore: %v", err)
	}
	r.wantCopy("during a restore", "users/bob")
	if kv, _, err := registry.GetKey(t.Context(), r.st, r.key()); kv != nil || err != nil {
		t.Errorf("the restore finds %v in its way: %v", kv, err)
	}
}

func TestFullDiskHoldsUpNoConfirmation(t *testing.T) {
	r := startConfirmer(t)
	r.Dir.Spend = func(int64, func() error) error { return errors.New("no space") }
	if saved, err := r.change(putUser("bob")); saved || err != nil || r.record.Records != 3 {
		t.Errorf("saved: %t, confirmed: %+v, %v", saved, r.record, err)
	}
}

func TestStopLeavesTheConfirmationOfASuccessor(t *testing.T) {
	r := startConfirmer(t)
	successor := &Confirmer{Guard: r.Guard, BrokerID: 1, Dir: r.Dir, Failures: r.Failures}
	if err := successor.Start(t.Context()); err != nil {
		t.Fatal(err)
	}
	for _, c := range []*Confirmer{r.Confirmer, successor} {
		c.Close()
		if kv, _, err := registry.GetKey(t.Context(), r.st, r.key()); err != nil || (kv == nil) != (c == successor) {
			t.Errorf("the confirmation is %v: %v", kv, err)
		}
	}
}

// A snapshot of etcd is restored with etcd's tools, which know nothing of the users.
func TestStartNoticesAUserThatASnapshotHasRevived(t *testing.T) {
	for name, c := range map[string]struct {
		edit    func(*access.Copy)
		noticed bool
	}{
		"a plain restart":                 {func(*access.Copy) {}, false},
		"the user is newer than the copy": {func(c *access.Copy) { clear(c.Records); c.Revision = 1 }, false},
		"the copy is of another cluster":  {func(c *access.Copy) { clear(c.Records); c.ClusterID = "other" }, false},
		"the user was deleted":            {func(c *access.Copy) { clear(c.Records); c.Revision += 5 }, true},
		"the user was changed":            {func(c *access.Copy) { c.Records["users/ex"] = []byte("{}"); c.Revision += 5 }, true},
	} {
		t.Run(name, func(t *testing.T) {
			r := startConfirmer(t)
			var log locked.Buffer
			r.Guard.opts.Logger = slog.New(slog.NewTextHandler(&log, nil))
			own, errRead := access.ReadCopy(r.Dir.Path())
			c.edit(&own)
			data, errEncode := own.Encode()
			if err := errors.Join(errRead, errEncode, r.Dir.SaveAccess(data), r.Start(t.Context())); err != nil {
				t.Fatal(err)
			}
			mark, _, err := registry.GetKey(t.Context(), r.st, access.UnconfirmedPath(""))
			if err != nil || (mark != nil) != c.noticed {
				t.Errorf("the users are unconfirmed: %t, want %t: %v", mark != nil, c.noticed, err)
			}
			r.wantCopy("after the start", "users/ex")
			if name == "the user was changed" && !log.HasLine("lacks or has otherwise", "users=ex") {
				t.Errorf("the log does not name the user:\n%s", &log)
			}
		})
	}
}
