// Package roundtrip tells a distant store from a busy one. The interface registry.Store is released,
// so the round trip cannot be one of its methods.
package roundtrip

import "time"

// A Meter knows how long the network takes to carry a request and its answer.
type Meter interface {
	RoundTrip() time.Duration
}

// Of returns the round trip to store, or 0 if the store is no Meter.
func Of(store any) time.Duration {
	if m, ok := store.(Meter); ok {
		return m.RoundTrip()
	}
	return 0
}
