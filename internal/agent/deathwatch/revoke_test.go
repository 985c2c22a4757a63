//go:build linux

package deathwatch

import (
	"context"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry/memory"
)

// settleSlowly lets a slowServer revoke its session.
func settleSlowly(t *testing.T, delay time.Duration) (_ *Server, calls map[string]int, death <-chan DeathInfo) {
	s, dead, calls, death := slowServer(t, delay)
	s.settle([]Session{dead})
	return s, calls, death
}

// slowServer returns a server without sockets, and one session of a registry that takes delay for
// each call. calls counts them by their names.
func slowServer(t *testing.T, delay time.Duration) (_ *Server, _ Session, calls map[string]int, death <-chan DeathInfo) {
	st, secret := memory.New(), NewSecret()
	lease, err := st.Grant(t.Context(), time.Minute)
	must(t, err)
	must(t, putRegistration(t.Context(), st, key("a"), lease.ID, secret))
	calls = map[string]int{}
	st.SetHooks(memory.Hooks{Before: func(ctx context.Context, op string) error {
		calls[op]++
		pause.Sleep(ctx, delay)
		return ctx.Err()
	}})
	deaths := make(chan DeathInfo, 1000)
	s := newServer(ServerOptions{Store: st, Hooks: Hooks{OnDeath: func(i DeathInfo) { deaths <- i }}})
	return s, Session{Lease: lease.ID, Key: key("a"), Secret: secret, Notice: secret.Notice()}, calls, deaths
}

func TestSlowRevocationIsNotRepeated(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, calls, death := settleSlowly(t, 5*time.Second)
		result := (<-death).Result
		must(t, s.Close())
		if result != DeathRevoked || calls["txn"] != 1 || calls["revoke"] != 1 {
			t.Errorf("result %q after the calls %v, want one proof and one revocation", result, calls)
		}
	})
}

func TestCloseDoesNotWaitLongForASilentRegistry(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, _, death := settleSlowly(t, time.Hour)
		began := time.Now()
		must(t, s.Close())
		if took, result := time.Since(began), (<-death).Result; took > 3*time.Second || result != DeathFailed {
			t.Errorf("Close took %v, with the result %q", took, result)
		}
	})
}

// An agent gives up after a few seconds, and repeats its report.
func TestRepeatedReportsOfADeathShareOneRevocation(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, dead, calls, death := slowServer(t, 15*time.Second+time.Millisecond) // no call ends at the same instant as a report
		report := func(a Session) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return s.Revoke(ctx, []Session{a, a}, "host")
		}
		reports := 1
		for ; report(dead) != nil; reports++ {
			if reports == 100 {
				t.Fatal("no report gets its answer")
			}
		}
		must(t, s.Close())
		if result := (<-death).Result; reports < 20 || result != DeathRevoked || len(death) > 0 || calls["txn"] != 1 || calls["revoke"] != 1 {
			t.Errorf("%d reports: result %q and %d more after the calls %v, want one proof and one revocation", reports, result, len(death), calls)
		}
	})
}

func TestFalseReportDoesNotAnswerForTheTrueOne(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, dead, calls, _ := slowServer(t, time.Second)
		forged := dead
		forged.Secret = NewSecret()
		must(t, s.Revoke(t.Context(), []Session{forged, dead}, "host"))
		must(t, s.Close())
		if calls["revoke"] != 1 {
			t.Errorf("calls %v, want one revocation", calls)
		}
	})
}

func TestReportAfterAFailedRevocationStartsAnother(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		s, dead, calls, _ := slowServer(t, time.Hour)
		for range 2 {
			before := calls["txn"]
			if err := s.Revoke(t.Context(), []Session{dead}, "host"); err == nil || calls["txn"] == before {
				t.Errorf("error %v after the calls %v", err, calls)
			}
		}
		must(t, s.Close())
	})
}
