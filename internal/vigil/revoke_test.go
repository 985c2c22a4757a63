//go:build linux

package vigil

import (
	"context"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry/memory"
)

// settleSlowly lets a server without sockets revoke one session, at a registry that takes delay for
// each call. calls counts them by their names.
func settleSlowly(t *testing.T, delay time.Duration) (_ *Server, calls map[string]int, death <-chan DeathInfo) {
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
	deaths := make(chan DeathInfo, 1)
	s := newServer(ServerOptions{Store: st, Hooks: Hooks{OnDeath: func(i DeathInfo) { deaths <- i }}})
	s.settle([]Session{{Lease: lease.ID, Key: key("a"), Notice: secret.Notice()}})
	return s, calls, deaths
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
