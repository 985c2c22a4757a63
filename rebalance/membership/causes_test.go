package membership_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// A witness compares the causes in a group's history with those of `groups watch`.
type witness struct {
	*arena
	lines   []doctor.Line // since the last step
	entries int           // up to the last step
}

func newWitness(t *testing.T) *witness {
	w := &witness{arena: newArena(t)}
	w.damaged = true
	w.topic("t", 12)
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error)
	go func() {
		f := doctor.GroupFollower{Store: w.st, Group: "g"}
		done <- f.Follow(ctx, func(_ time.Time, l doctor.Line) bool { w.lines = append(w.lines, l); return true })
	}()
	t.Cleanup(func() { cancel(); w.must(<-done) })
	synctest.Wait()
	return w
}

func (w *witness) start(id string) *member {
	m := w.join(membership.Config{Store: &oneSession{Store: w.st}, ID: id}, nil)
	w.t.Cleanup(func() { m.cancel(); <-m.done })
	return m
}

// step waits until the group is stable, and returns the reasons of the new entries and lines.
func (w *witness) step() (inHistory, inWatch []string) {
	time.Sleep(2 * time.Second)
	synctest.Wait()
	entries, bad, err := groups.History(w.t.Context(), w.st, w.root, "g", groups.HistoryFilter{})
	if err != nil || len(bad) > 0 {
		w.t.Fatal(err, bad)
	}
	for _, e := range entries[w.entries:] {
		inHistory = append(inHistory, *e.Reason)
	}
	for _, l := range w.lines {
		if l.Reason == nil {
			continue
		}
		inWatch = append(inWatch, *l.Reason)
		if !strings.Contains(l.Text, *l.Reason) {
			w.t.Errorf("line %q has the reason %q", l.Text, *l.Reason)
		}
	}
	w.entries, w.lines = len(entries), nil
	return slices.Compact(inHistory), slices.Compact(inWatch)
}

// caused checks that history, watch and the newest move, which the page shows, name one cause.
func (w *witness) caused(cause string) {
	w.t.Helper()
	cause = safetext.Escape(cause)
	inHistory, inWatch := w.step()
	moves := w.moves()
	if last := moves[len(moves)-1].Cause; last != cause || !slices.Equal(inHistory, []string{cause}) || !slices.Equal(inWatch, inHistory) {
		w.t.Errorf("want %q\nhistory %q\nwatch %q\nmove %q", cause, inHistory, inWatch, last)
	}
}

func TestCausesNameAnyMember(t *testing.T) {
	long := strings.Repeat("ü", 500)
	for _, id := range []string{"R and D", "x, y and z", "x; y", "x joined", "x is gone; y", "x and 3 more", "3 more", `"x" and 'y'`, "x\ny",
		"member x", "owner x", "joined", "leaving", "x: y-0", long[:100] + "2", long + "2"} {
		t.Run(safetext.Clip(id, 20), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w := newWitness(t)
				w.start(long[:100] + "1")
				w.start(long + "1")
				w.step()
				m := w.start(id)
				w.caused(id + " joined")
				m.leave()
				w.caused(id + " left")
				m = w.start(id)
				w.caused(id + " joined")
				m.crash()
				w.caused(id + " " + history.Died)
			})
		})
	}
}

func TestManyMembersDieAtOnce(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := newWitness(t)
		w.start("survivor")
		lease, err := w.st.Grant(t.Context(), time.Hour)
		w.must(err)
		var register, claim []registry.Op
		for i := range int32(5) {
			id := fmt.Sprintf("R and D, %d", i)
			record := `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1","strategy":["range"]}`
			register = append(register, registry.Put(w.group.ID(id), []byte(record), lease.ID))
			claim = append(claim, registry.Put(w.group.Owner(registry.Partition{Topic: "t", Home: 1, Number: i}), []byte(id+"-0"), lease.ID))
		}
		w.step()
		w.write(register...)
		w.caused("R and D, 0, R and D, 1 and 3 more joined")
		w.write(claim...)
		w.step()
		w.st.Expire(lease.ID)
		want := "R and D, 0 " + history.Died + "; R and D, 1 " + history.Died + "; 3 more are gone"
		inHistory, inWatch := w.step()
		if !slices.Contains(inWatch, want) {
			t.Errorf("watch has %q, want %q", inWatch, want)
		}
		// These members wrote no entries, so the history cannot know how they went.
		if want := "R and D, 0, R and D, 1 and 3 more are gone"; !slices.Equal(inHistory, []string{want}) {
			t.Errorf("history has %q, want %q", inHistory, want)
		}
	})
}

// A key keeps such an id, but the JSON of an entry does not.
func TestDeathOfAMemberWhoseIDIsNotUTF8(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := newWitness(t)
		w.start("a")
		m := w.start("b\xff")
		w.step()
		m.crash()
		inHistory, inWatch := w.step()
		for _, reason := range append(inHistory, inWatch...) {
			if !strings.HasSuffix(reason, history.Died) {
				t.Errorf("history has %q, watch has %q", inHistory, inWatch)
			}
		}
	})
}

// outage starts members, and then cuts them off for a minute. Unless their leases expire, these
// are kept, as etcd does while it has no quorum.
func (w *witness) outage(expires bool, ids ...string) {
	c := w.cableToCut()
	for _, id := range ids {
		m := w.join(membership.Config{Store: c, ID: id}, nil)
		w.t.Cleanup(func() { m.cancel(); <-m.done })
	}
	w.step()
	kept := w.list(w.group.IDs())
	if expires {
		kept = nil
	}
	c.cut.Store(true)
	for second := range 120 {
		for _, kv := range kept {
			stream, err := w.st.KeepAlive(w.t.Context(), kv.Lease)
			w.must(err)
			w.must(stream.Send())
		}
		time.Sleep(time.Second)
		c.cut.Store(second < 60)
	}
}

func TestMemberThatOutlivesItsSession(t *testing.T) {
	const lost, back = "web-1 lost its session", "web-1 lost its session and joined again"
	for _, c := range []struct {
		name           string
		others         []string
		expires        bool
		history, watch []string
	}{
		{"alone in an outage", nil, false, []string{lost, back}, []string{lost, back}},
		{"alone and cut off", nil, true, []string{lost, back}, []string{"web-1 " + history.Died, back}},
		{"cut off from the others", []string{"a", "z"}, true, []string{lost, back}, []string{"web-1 " + history.Died, back}},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w := newWitness(t)
				for _, id := range c.others {
					w.start(id)
				}
				w.outage(c.expires, "web-1")
				if inHistory, inWatch := w.step(); !slices.Equal(inHistory, c.history) || !slices.Equal(inWatch, c.watch) {
					t.Errorf("history has %q, want %q\nwatch has %q, want %q", inHistory, c.history, inWatch, c.watch)
				}
				moves := w.moves()
				gone, last := moves[len(moves)-2], moves[len(moves)-1]
				if gone.Cause != lost || last.Cause != back || last.Time.Sub(gone.Time) < 50*time.Second {
					t.Errorf("the last moves are %+v and %+v", gone, last)
				}
			})
		})
	}
}

func TestWholeGroupOutlivesAnOutage(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := newWitness(t)
		w.outage(false, "a", "b", "c")
		inHistory, inWatch := w.step()
		moves := w.moves()
		last := moves[len(moves)-1].Cause
		if all := strings.Join(slices.Concat(inHistory, inWatch), "\n"); strings.Contains(all, "died") || !strings.HasSuffix(last, "and joined again") {
			t.Errorf("history has %q\nwatch has %q\nthe last move is %q", inHistory, inWatch, last)
		}
	})
}

// c writes about a's absence after b has written about its return.
func TestLateEntryDoesNotEndTheNextSession(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := newWitness(t)
		w.write(history.Departure(w.group, "a", history.LostSession, time.Now()))
		for i, e := range []struct {
			member, event string
			snapshot      int64
		}{{"b", history.Joined, 40}, {"c", history.Gone, 36}, {"c", history.Joined, 40}} {
			w.write(history.Put(w.group, registry.HistoryRecord{Member: e.member, Action: registry.ActionReleased,
				Partitions: map[string][]string{"t": {"1-0"}}, Causes: history.Of("a", e.event), Snapshot: e.snapshot}, 1, uint64(i)))
		}
		const lost, back = "a lost its session", "a lost its session and joined again"
		if got, _ := w.step(); !slices.Equal(got, []string{lost, back, lost, back}) {
			t.Errorf("history has %q", got)
		}
	})
}

// Only the process that has lost its session joins again, not a later one with its id.
func TestDeathAfterALostSession(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := newWitness(t)
		w.start("a")
		m := w.join(membership.Config{ID: "b"}, nil)
		w.step()
		w.st.Expire(w.list(w.group.ID("b"))[0].Lease)
		time.Sleep(time.Minute)
		w.step()
		m.crash()
		w.caused("b " + history.Died)
		w.start("b")
		w.caused("b joined")
	})
}
