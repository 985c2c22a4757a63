package zookeeper

// Buffered returns the bytes that count against maxBufferedBytes. A leak there would show
// only after a long time.
func (s *Server) Buffered() int64 { return s.buffered.Load() }
