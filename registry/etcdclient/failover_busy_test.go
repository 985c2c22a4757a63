package etcdclient

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/soak"
)

// On a busy machine the members take turns at being the slowest.
func TestFailoverStaysAmongEquallySlowMembers(t *testing.T) {
	for _, seed := range soak.Seeds(t, 20) {
		w := newWorld(seed, "http://a")
		w.takes = func() time.Duration { return time.Duration(300+w.rnd.IntN(1200)) * time.Millisecond }
		w.run(t, 30*time.Second) // to learn the pace
		w.turns = 0
		if w.run(t, 6*time.Minute); w.turns > 0 {
			t.Fatalf("seed %d: turned %d times", seed, w.turns)
		}

		// Once the machine is calm again, silence is noticed as soon as ever.
		w.takes = nil
		w.run(t, w.now+time.Minute)
		lost := w.member(w.f.current)
		lost.state = silent
		if w.run(t, w.now+askEvery+silence+110*time.Millisecond); w.f.current == lost.endpoint {
			t.Fatalf("seed %d: still uses the silent member", seed)
		}
	}
}

// While the leader waits for its disk nobody answers, and then all do.
func TestFailoverStaysThroughAStall(t *testing.T) {
	for _, seed := range soak.Seeds(t, 300) {
		w := newWorld(seed, "http://a")
		w.run(t, time.Duration(w.rnd.IntN(2000))*time.Millisecond)
		end := w.now + time.Duration(1500+w.rnd.IntN(8000))*time.Millisecond
		w.takes = func() time.Duration { return max(end-w.now, 0) + time.Duration(1+w.rnd.IntN(50))*time.Millisecond }
		if w.run(t, end+10*time.Second); w.turns > 0 || w.f.doubt {
			t.Fatalf("seed %d: turned %d times; doubt %v", seed, w.turns, w.f.doubt)
		}
	}
}

// Slowness delays the turn from a silent member only so far that a session of 6 s survives,
// and the turn from a lost connection not at all.
func TestFailoverOnABusyMachineIsInTime(t *testing.T) {
	for _, seed := range soak.Seeds(t, 300) {
		for _, broken := range []bool{false, true} {
			w := newWorld(seed, "http://a")
			w.takes = func() time.Duration { return 1500 * time.Millisecond }
			w.run(t, 30*time.Second+time.Duration(w.rnd.IntN(2000))*time.Millisecond)
			w.takes = func() time.Duration { return time.Duration(1+w.rnd.IntN(200)) * time.Millisecond }
			for len(w.flights) > 0 {
				w.run(t, w.now+time.Millisecond)
			}
			lost, limit := w.member(w.f.current), 3400*time.Millisecond
			if lost.state = silent; broken {
				w.broken, limit = lost.endpoint, 201*time.Millisecond
			}
			if w.run(t, w.now+limit); w.f.current == lost.endpoint {
				t.Fatalf("seed %d, broken %v: still uses the lost member after %s", seed, broken, limit)
			}
		}
	}
}

// A write cannot be repeated, so it may finish on a slow member. A read starts anew at once.
func TestCallsUnderWayAtATurn(t *testing.T) {
	t.Parallel()
	st := openOwn(t)
	for _, r := range []repeat{once, again} {
		former, _ := st.conns.use(t.Context())
		next, err := st.conns.dial(t.Context(), former.endpoint, nil)
		if err == nil {
			_, err = next.ask(within(t, longEnough))
		}
		if err != nil {
			t.Fatal(err)
		}
		err = st.call(within(t, longEnough), r, func(ctx context.Context, c *conn) error {
			switch {
			case c == next && r == once:
				return errors.New("it was repeated")
			case c == former:
				st.conns.turnTo(next, time.Hour)
				if r == again {
					<-ctx.Done()
				}
			}
			return ctx.Err()
		})
		if err != nil {
			t.Errorf("repeatable %v: %v", r, err)
		}
	}
}
