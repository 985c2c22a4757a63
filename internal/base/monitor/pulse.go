package monitor

import (
	"sync"
	"time"
)

// BeatInterval is how often an idle loop beats its Pulse.
const BeatInterval = time.Second

// A Pulse shows that a loop is making progress. The zero value is ready to use.
type Pulse struct {
	mu   sync.Mutex
	last time.Time
}

// Beat records progress.
func (p *Pulse) Beat() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.last = time.Now()
}

// Age returns the time since the last beat.
func (p *Pulse) Age() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()
	return time.Since(p.last)
}
