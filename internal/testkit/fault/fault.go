// Package fault fails a test whose injected fault never fires. Such a test would otherwise keep
// passing after the product has changed the request that the fault matches.
package fault

import (
	"sync/atomic"
	"testing"
)

// A Switch turns a fault on and off. Its zero value is off. It is safe for concurrent use.
type Switch struct {
	fired atomic.Pointer[atomic.Bool] // since the last On; nil while off
}

// On returns a Switch that is on.
func On(t testing.TB) *Switch {
	t.Helper()
	s := &Switch{}
	s.On(t)
	return s
}

// On turns the fault on. The test fails at its end, unless the fault fires before the next Off or On.
func (s *Switch) On(t testing.TB) {
	t.Helper()
	fired := &atomic.Bool{}
	s.fired.Store(fired)
	t.Cleanup(func() {
		t.Helper()
		if !fired.Load() && !t.Failed() {
			t.Error("the fault has never fired")
		}
	})
}

// Off turns the fault off.
func (s *Switch) Off() { s.fired.Store(nil) }

// Fire reports whether the fault is on, and then counts it as fired. Call it after all other
// conditions of the fault.
func (s *Switch) Fire() bool {
	fired := s.fired.Load()
	if fired != nil {
		fired.Store(true)
	}
	return fired != nil
}
