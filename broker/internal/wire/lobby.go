package wire

import "container/list"

// loginMemory is the most that a connection holds before it has logged in.
const loginMemory = 192 << 10

// A lobby holds the connections that have not logged in, oldest first. Those that have sent nothing
// are kept apart, so that a flood of them does not push out a client in the middle of its login.
// Server.mu guards it.
type lobby struct{ silent, talking list.List }

func (l *lobby) len() int { return l.silent.Len() + l.talking.Len() }

func (l *lobby) remove(c *conn) {
	if c.waiting != nil {
		l.silent.Remove(c.waiting) // a list ignores the elements of another
		l.talking.Remove(c.waiting)
		c.waiting = nil
	}
}

// makeRoom removes the oldest connection of the larger kind if the lobby or the server is full. The
// caller holds s.mu, and closes that connection.
func (s *Server) makeRoom() (evicted *conn) {
	limit := min(s.opts.MaxConnections/4, s.opts.MaxRequestMemory/loginMemory)
	if n := s.lobby.len(); n == 0 || n < limit && len(s.connections) < s.opts.MaxConnections {
		return nil
	}
	larger := &s.lobby.silent
	if s.lobby.talking.Len() > larger.Len() {
		larger = &s.lobby.talking
	}
	evicted = larger.Front().Value.(*conn)
	s.lobby.remove(evicted)
	delete(s.connections, evicted)
	return evicted
}

// heardFrom notes that a connection has sent its first byte.
func (s *Server) heardFrom(c *conn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c.waiting != nil {
		s.lobby.remove(c)
		c.waiting = s.lobby.talking.PushBack(c)
	}
}
