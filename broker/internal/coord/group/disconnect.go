package group

import (
	"cmp"
	"time"
)

// A process that dies closes its connections. With Env.DisconnectGrace, a dynamic member is removed
// if it has closed the connection of its heartbeats, and its next heartbeat is that much overdue.
//
// A proxy that ends closes connections too, and may stay away for longer. So members that are cut
// off together keep their sessions, and so does one whose partitions nobody could take.

// Disconnected notes that the client has closed a connection with heartbeats of a group.
func (m *Machine) Disconnected(name string, conn uint64, now time.Time) Output {
	s := m.begin(name, now)
	if grace := m.disconnectGrace(name); s.g != nil && grace > 0 {
		for c := range s.g.contacts {
			if c.conn == conn {
				c.closed, c.away = s.now, true
				s.after(grace)
			}
		}
	}
	return s.finish()
}

func (m *Machine) disconnectGrace(name string) time.Duration {
	if m.env.DisconnectGrace == nil {
		return 0
	}
	return m.env.DisconnectGrace(name)
}

// contacts iterates over the contacts of the members.
func (g *group) contacts(yield func(*contact) bool) {
	switch {
	case g.consumer != nil:
		for _, mb := range g.consumer.members {
			if !yield(&mb.contact) {
				return
			}
		}
	case g.share != nil:
		for _, mb := range g.share.members {
			if !yield(&mb.contact) {
				return
			}
		}
	default:
		for _, mb := range g.members {
			if mb.contact != nil && !yield(mb.contact) {
				return
			}
		}
	}
}

// hungUp reports whether a dynamic member is to be removed for its closed connection, and otherwise
// sets the timer for that. heard is its latest sign of life. c may be nil.
func (s *step) hungUp(c *contact, heard instant, session time.Duration) bool {
	if c == nil || !c.away {
		return false
	}
	// Many clients notice a broken connection only at their next heartbeat. Kafka advises an
	// interval of at most a third of the session.
	grace, expected := s.disconnectGrace(s.g.name), max(c.counted, heard)+instant(cmp.Or(c.period, session/3))
	if grace == 0 || !s.due(max(c.closed, expected)+instant(grace)) {
		return false
	}
	successor := s.g.joined > 0 || s.isMixed()
	for other := range s.g.contacts {
		if other != c && other.closed != never && time.Duration(other.closed-c.closed).Abs() <= grace {
			return false
		}
		successor = successor || other.conn != 0 && !other.away
	}
	if !successor {
		s.after(max(grace, retryDelay))
	}
	return successor
}
