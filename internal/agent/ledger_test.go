package agent

import (
	"errors"
	"maps"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/agent/deathwatch"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

// Members come, go and die while requests are under way, and daemons refuse, fail and change.
func TestLedgerSchedules(t *testing.T) {
	for _, seed := range soak.Seeds(t, 200) {
		random := rand.New(rand.NewPCG(seed, 0))
		l := newLedger(nil)
		asking, watched := map[*entry]bool{}, map[*entry]bool{} // as the members see it
		atDaemon, unsettled := map[registry.LeaseID]bool{}, map[string]bool{}
		var all []*entry
		hear := func(verdicts []verdict) {
			for _, v := range verdicts {
				if v.withdraws != watched[v.entry] || !v.withdraws && !asking[v.entry] {
					t.Fatalf("seed %d: verdict %+v for a member that does not expect it", seed, v)
				}
				if v.err == nil && !atDaemon[v.Lease] {
					t.Fatalf("seed %d: watched without the daemon", seed)
				}
				delete(asking, v.entry)
				delete(watched, v.entry)
				if v.err == nil {
					watched[v.entry] = true
				}
			}
		}
		act := func() {
			e := &entry{Session: deathwatch.Session{Lease: registry.LeaseID(1 + random.IntN(100)), Key: string(rune(len(all)))}}
			if len(all) == 0 || random.IntN(3) > 0 {
				if all = append(all, e); l.add(e) == nil {
					asking[e] = true
				}
				return
			}
			if e = all[random.IntN(len(all))]; watched[e] && random.IntN(2) == 0 {
				l.report(e, time.Time{})
				unsettled[e.Key] = true
			} else {
				l.cancel(e)
			}
			delete(asking, e)
			delete(watched, e)
		}
		exchange := func(b batch, refusals int) {
			res := response{Refused: map[int]string{}}
			for _, r := range b.reports {
				delete(unsettled, r.Key)
			}
			for _, lease := range b.forget {
				delete(atDaemon, lease)
			}
			for i, e := range b.watch {
				if random.IntN(100) < refusals {
					res.Refused[i] = "no"
				} else {
					atDaemon[e.Lease] = true
				}
			}
			hear(l.apply(b, res))
		}
		for range 40 {
			b := l.next()
			if max(len(b.forget), len(b.watch), len(b.reports)) > maxItems {
				t.Fatalf("seed %d: the batch is too large", seed)
			}
			for range random.IntN(60) {
				act()
			}
			if fate := random.IntN(10); fate > 1 {
				exchange(b, 5)
			} else if clear(atDaemon); fate == 1 {
				l.disconnect()
			} else {
				l.disconnect()
				if hear(l.fail(errors.New("no daemon"))); len(asking)+len(watched) > 0 {
					t.Fatalf("seed %d: members count on an agent without a daemon", seed)
				}
			}
		}
		for b := l.next(); !b.isEmpty(); b = l.next() {
			exchange(b, 0)
		}
		want := map[registry.LeaseID]bool{}
		for e := range watched {
			want[e.Lease] = true
		}
		if len(asking)+len(unsettled) > 0 || !maps.Equal(atDaemon, want) {
			t.Fatalf("seed %d: %d members wait, %d deaths are lost, and the daemon has %d sessions of %d", seed, len(asking), len(unsettled), len(atDaemon), len(want))
		}
	}
}

func TestLedgerIsBounded(t *testing.T) {
	l, died := newLedger(nil), time.Unix(1000, 0)
	for range maxSessions {
		l.report(&entry{}, died)
	}
	if err := l.add(&entry{}); err != errTooMany {
		t.Errorf("got %v, want %v", err, errTooMany)
	}
	if n := len(l.expire(died.Add(registry.MaxTTL))); n != 0 {
		t.Errorf("%d reports expire while their leases may stand", n)
	}
	if n := len(l.expire(died.Add(registry.MaxTTL + 1))); n != maxSessions || l.add(&entry{}) != nil {
		t.Errorf("only %d reports expire", n)
	}
}
