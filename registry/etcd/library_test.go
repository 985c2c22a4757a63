package etcd_test

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/registrytest"
)

// longEnough bounds a wait for what is sure to come, on a machine that stands still for
// seconds too.
const longEnough = time.Minute

// until waits for a condition that nothing signals.
func until(t *testing.T, d time.Duration, what string, holds func() bool) time.Duration {
	t.Helper()
	began := time.Now()
	for !holds() {
		if time.Since(began) > d {
			t.Fatalf("not within %s: %s", d, what)
		}
		time.Sleep(time.Millisecond)
	}
	return time.Since(began)
}

// viewLog keeps what the Views of a test tell of themselves.
type viewLog struct {
	mu     sync.Mutex
	events []registry.ViewEvent
}

func (l *viewLog) note(e registry.ViewEvent) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.events = append(l.events, e)
}

func (l *viewLog) count(kind registry.ViewEventKind) (n int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, e := range l.events {
		if e.Kind == kind {
			n++
		}
	}
	return n
}

// Where nobody writes after a restart of etcd, all Views of a process are soon
// current again, and stay so, without listing everything again.
func TestQuietViewsAfterARestart(t *testing.T) {
	t.Parallel()
	st := registrytest.Start(t)
	putKey(t, st, "/r/ids/a", "1")
	var log viewLog
	var views []*registry.View
	for range 3 {
		v, err := registry.OpenView(t.Context(), st, []string{"/r/ids/", "/r/topics/"}, registry.ViewOptions{Listener: log.note}, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer v.Close()
		views = append(views, v)
	}
	rev := putKey(t, st, "/r/ids/b", "2")
	until(t, longEnough, "a change seen", func() bool { return views[0].Revision() >= rev })
	st.StopServer()
	if err := st.StartServer(t.Context()); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	until(t, longEnough, "heard from the new server", func() bool {
		return !slices.ContainsFunc(views, func(v *registry.View) bool { return v.Heard() >= time.Since(began) })
	})
	before := log.count(registry.ViewTrouble) // a busy machine takes seconds for the restart
	for end := began.Add(8 * time.Second); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		for i, v := range views {
			if v.Heard() > registry.DefaultTTL {
				t.Fatalf("view %d has heard nothing for %s", i, v.Heard())
			}
		}
	}
	// The client goes on with each watch in the future, and so once in silence. Views
	// that list again and again do it every 1.5 s.
	if n, trouble := log.count(registry.ViewRelisted), log.count(registry.ViewTrouble)-before; n > 2*len(views) || trouble != 0 {
		t.Errorf("%d lists and %d times trouble in %d views", n, trouble, len(views))
	}
}

// announced keeps what an announcement tells.
type announced struct {
	mu     sync.Mutex
	events []registry.AnnounceEvent
	at     []time.Time
}

func (l *announced) note(e registry.AnnounceEvent) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.events, l.at = append(l.events, e), append(l.at, time.Now())
}

// first returns the n-th event of a kind, if it was told.
func (l *announced) nth(kind registry.AnnounceEventKind, n int) (registry.AnnounceEvent, time.Time, bool) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i, e := range l.events {
		if e.Kind == kind {
			if n--; n == 0 {
				return e, l.at[i], true
			}
		}
	}
	return registry.AnnounceEvent{}, time.Time{}, false
}

func announce(t *testing.T, st registry.Store, key string, ttl time.Duration, l *announced) *registry.Announcement {
	t.Helper()
	a, err := registry.Announce(t.Context(), st, registry.AnnounceOptions{Key: key, Value: []byte("here"), TTL: ttl, Listener: l.note})
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// A restart within the time to live is a non-event; one that takes longer costs the
// session, and the key comes back under the same name with a new lease.
func TestAnnounceOverARestart(t *testing.T) {
	t.Parallel()
	st := registrytest.Start(t)
	// A busy machine may take seconds for the restart itself.
	const patientTTL = 4 * registry.DefaultTTL
	var patientLog announced
	patient := announce(t, st, "/r/ids/patient", patientTTL, &patientLog)
	before, _ := patient.Registration()
	session := patient.Session()
	began := time.Now()
	st.StopServer()
	if err := st.StartServer(t.Context()); err != nil {
		t.Fatal(err)
	}
	took := time.Since(began)
	until(t, longEnough, "a renewal after the restart", func() bool { return time.Since(began)-took > session.Renewed() })
	if reg, ok := patient.Registration(); !ok || reg != before {
		t.Fatalf("after a restart of %s: %+v, %t; had %+v; %v", took, reg, ok, before, patientLog.events)
	}
	if err := patient.Close(t.Context()); err != nil {
		t.Error(err)
	}

	var log announced
	a := announce(t, st, "/r/ids/a", registry.DefaultTTL, &log)
	before, _ = a.Registration()
	lease := a.Session().Lease()
	st.StopServer()
	until(t, longEnough, "the loss is told", func() bool { _, _, ok := log.nth(registry.AnnounceLost, 1); return ok })
	if e, _, _ := log.nth(registry.AnnounceLost, 1); !errors.Is(e.Err, registry.ErrSessionExpired) || a.Alive() {
		t.Errorf("lost: %v, alive %t", e, a.Alive())
	}
	time.Sleep(time.Second) // a few attempts in vain
	if err := st.StartServer(t.Context()); err != nil {
		t.Fatal(err)
	}
	t.Logf("registered %s after the start", until(t, longEnough, "registered again", a.Alive))
	kv, _, err := registry.GetKey(t.Context(), st, "/r/ids/a")
	if err != nil || kv == nil || kv.Lease == lease || kv.Lease != a.Session().Lease() || kv.CreateRevision <= before.Revision {
		t.Errorf("key %+v, error %v", kv, err)
	}
	if err := a.Close(t.Context()); err != nil {
		t.Error(err)
	}
	if kv, _, err := registry.GetKey(t.Context(), st, "/r/ids/a"); err != nil || kv != nil {
		t.Errorf("after Close: %+v, error %v", kv, err)
	}
}

// A lease revoked by hand is noticed by the watch on the key, not by the next renewal.
func TestAnnounceWhenTheLeaseIsRevokedByHand(t *testing.T) {
	t.Parallel()
	const ttl = 5 * registry.DefaultTTL // so that the next renewal is far
	st := registrytest.Start(t)
	var log announced
	a := announce(t, st, "/r/ids/a", ttl, &log)
	for round := 1; round <= 5; round++ {
		before, _ := a.Registration()
		lease := a.Session().Lease()
		began := time.Now()
		if err := st.Revoke(t.Context(), lease); err != nil {
			t.Fatal(err)
		}
		until(t, longEnough, "registered again", func() bool { _, _, ok := log.nth(registry.AnnounceRegistered, round+1); return ok })
		lost, noticed, ok := log.nth(registry.AnnounceLost, round)
		again, at, _ := log.nth(registry.AnnounceRegistered, round+1)
		if !ok || !errors.Is(lost.Err, registry.ErrLeaseGone) || lost.Lease != lease {
			t.Errorf("lost: %v", lost)
		}
		if again.Lease == lease || again.Registration.Key != before.Key || again.Registration.Revision <= before.Revision {
			t.Errorf("again: %v after %v", again, before)
		}
		if took := noticed.Sub(began); took > ttl/4 {
			t.Errorf("noticed after %s", took)
		}
		if took := at.Sub(noticed); took > ttl/4 {
			t.Errorf("registered again %s after the notice", took)
		}
		t.Logf("noticed after %s, registered again %s later", noticed.Sub(began), at.Sub(noticed))
	}
	if err := a.Close(t.Context()); err != nil {
		t.Error(err)
	}
}

// From Release's return for one owner to Own's for the next.
func TestOwnHandOver(t *testing.T) {
	t.Parallel()
	st := registrytest.Start(t)
	var sessions []*registry.Session
	for range 2 {
		s, err := registry.OpenSession(t.Context(), st, registry.SessionOptions{})
		if err != nil {
			t.Fatal(err)
		}
		defer s.Close(t.Context())
		sessions = append(sessions, s)
	}
	holder, err := registry.Own(t.Context(), sessions[0], "/r/jobs/1", []byte("0"))
	if err != nil {
		t.Fatal(err)
	}
	type owned struct {
		o   *registry.Ownership
		at  time.Time
		err error
	}
	// What the watch takes to tell of the release: not what the machine takes to write.
	var took []time.Duration
	const rounds = 40
	for i := 1; i <= rounds; i++ {
		next := make(chan owned, 1)
		go func() {
			o, err := registry.Own(t.Context(), sessions[i%2], "/r/jobs/1", fmt.Append(nil, i))
			next <- owned{o, time.Now(), err}
		}()
		time.Sleep(20 * time.Millisecond) // so that it waits
		began := time.Now()
		putKey(t, st, "/r/write", "")
		write := time.Since(began)
		if err := holder.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		released := time.Now()
		n := <-next
		if n.err != nil {
			t.Fatal(n.err)
		}
		if n.o.Token <= holder.Token {
			t.Fatalf("token %d after %d", n.o.Token, holder.Token)
		}
		took = append(took, n.at.Sub(released)-write)
		holder = n.o
	}
	slices.Sort(took)
	t.Logf("hand-over: 25 %% %s, median %s, most %s", took[rounds/4], took[rounds/2], took[rounds-1])
	// etcd's own loop of 100 ms is what must not show. Each round would begin when the
	// loop has just run, and wait for the rest of it; a busy machine lets some be fast.
	if took[rounds/4] > 40*time.Millisecond {
		t.Errorf("three quarters take more than %s", took[rounds/4])
	}
}
