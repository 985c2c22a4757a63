package conformance

import (
	"math"
	"slices"
	"testing"
	"time"
)

// stoppedLease is long enough for who is not stopped to keep its own.
const stoppedLease = 15 * time.Second

// Of two consumers that share a topic, one of muster consume and one on the library, each
// stands past its lease with commits due, and one of them with a commit under way of which
// it has not read the answer. What the other has committed by then stays as it is in each
// store, whatever the sleeper does when it wakes up, and a commit under its former
// ownership that arrives only then is refused. Nothing that was committed is delivered
// again. Field case 03, for offsets.
func TestStoppedOwner(t *testing.T) {
	soakOnly(t, "waits out three leases in each mode")
	t.Parallel()
	for _, mode := range []string{"registry", "dual", "topic"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel() // it waits most of the time
			m := newMigration(t, []kind{commandConsumer, libraryConsumer}, stoppedLease, mode)
			m.stand(0, false)
			m.stand(1, false)
			m.stand(m.r.IntN(2), true)
			if log := m.finish(); (len(log) == 0) != (mode == "registry") {
				t.Errorf("%d commits in the topic", len(log))
			}
		})
	}
}

// held is how far an owner delivered, and its token.
type held struct{ next, token int64 }

// stand stops the consumer of a place until the other has all, and lets it go on when the
// other has committed more than it had delivered.
func (m *migration) stand(slot int, answering bool) {
	m.t.Helper()
	a, both := m.slots[slot], m.slots
	m.settled()
	lease := m.registered(a)
	var had map[place]held
	until(m.t, patience, a.id+" delivers", func() bool { // who has just got its share may have delivered nothing yet
		m.listen()
		for where := range m.delivered(a) {
			if where.topic == mainTopic {
				return true
			}
		}
		return false
	})
	due := 0
	until(m.t, patience, "a commit is due", func() bool {
		if answering {
			m.daemon.freeze()
			time.Sleep(time.Second) // five times the interval of commits
		}
		a.freeze()
		if answering {
			m.daemon.thaw()
		}
		m.listen()
		had, due = m.delivered(a), 0
		stores := m.show()
		for where, h := range had {
			if n := h.next - m.stored(stores[where]); n > 0 {
				due += int(n)
			}
		}
		if due > 0 || answering { // what was under way is done now
			return true
		}
		a.thaw()
		time.Sleep(300 * time.Millisecond) // it has a lease to renew
		return false
	})
	m.history.until(patience, a.id+" is not registered any more", func(tr tree) bool { return tr[groupBase+"/ids/"+a.id].Lease != lease })
	m.slots = []*actor{both[1-slot]}
	m.settled()
	until(m.t, patience, "its successor has committed more than it had delivered", func() bool {
		stores := m.show()
		for where, h := range had {
			if now := m.stored(stores[where]); now < h.next || now == h.next && where.topic == mainTopic {
				return false
			}
		}
		return true
	})
	m.refusesLateCommits([]*cluster{m.cluster}, had)
	m.slots = both
	a.thaw()
	m.settled()
	if now := m.registered(a); now == lease {
		m.t.Errorf("%s is registered under lease %x again", a.id, now)
	}
	m.tell("%s stood with %d partitions and %d records to commit; a commit under way: %v", a.id, len(had), due, answering)
}

// refusesLateCommits commits under tokens of a former owner. One of the daemons must refuse each
// as fenced, and none may accept it.
func (m *migration) refusesLateCommits(daemons []*cluster, had map[place]held) {
	m.t.Helper()
	for where, h := range had {
		until(m.t, patience, "the answer to a late commit", func() bool {
			return slices.ContainsFunc(daemons, func(n *cluster) bool {
				w := must(m.t, func() (*wire, error) { return dialWire(n.kafka) })
				defer w.close()
				if _, _, err := w.coordinator(scriptGroup); err != nil { // creates the offsets topic
					m.t.Fatal(err)
				}
				code, err := w.commitFenced(scriptGroup, where.topic, int32(where.partition), h.next, "late", h.token, math.MaxInt64)
				if err != nil || code != codeFenced && !retriableCommit(code) {
					m.t.Fatalf("a commit of %d for %v under the former token %d: code %d, %v", h.next, where, h.token, code, err)
				}
				return code == codeFenced
			})
		})
	}
}

// delivered is what a consumer has said of the partitions that it holds.
func (m *migration) delivered(a *actor) map[place]held {
	had := map[place]held{}
	for where, spans := range m.seen.spans {
		last := int64(0)
		for token := range spans {
			last = max(last, token)
		}
		if s := spans[last]; s != nil && s.by == a && s.next >= 0 {
			had[where] = held{s.next, last}
		}
	}
	return had
}

// stored is the offset that the group would go on from.
func (m *migration) stored(b both) int64 {
	switch m.storage {
	case "registry":
		return b.registry
	case "topic":
		return b.topic
	default:
		return min(b.registry, b.topic)
	}
}
