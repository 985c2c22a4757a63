package zookeeper

// Connections returns the number of open connections. It takes no lock.
func (s *Server) Connections() int { return int(s.connections.Load()) }

// Serving reports whether the server takes sessions.
func (s *Server) Serving() bool { return s.replica.Load() != nil }
