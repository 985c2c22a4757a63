package api

import (
	"slices"
)

// A client is told the addresses of the listener that it came through, because it can use no other.

// through returns the broker with its address for the clients of a listener, if it has one.
func (b Broker) through(listener string) (Broker, bool) {
	if listener == "" {
		return b, true
	}
	l, ok := b.Listeners.All()[listener]
	b.Host, b.Port = l.Host, l.Port
	return b, ok
}

// through returns the cluster as the clients of a listener see it.
func (s Snapshot) through(listener string) Snapshot {
	if listener == "" {
		return s
	}
	all := s.Brokers
	s.Brokers, s.Controller = nil, -1
	for _, b := range all {
		if b, ok := b.through(listener); ok {
			s.Brokers = append(s.Brokers, b)
		} else {
			s.unlisted = append(s.unlisted, b.ID)
		}
	}
	if len(s.Brokers) > 0 {
		s.Controller = s.Brokers[0].ID // any daemon serves the controller's requests
	}
	return s
}

// having returns the brokers that have a listener, with the addresses that daemons use.
func having(brokers []Broker, listener string) []Broker {
	return slices.DeleteFunc(slices.Clone(brokers), func(b Broker) bool {
		_, ok := b.through(listener)
		return !ok
	})
}
