package broker

import (
	"cmp"
	"errors"
	"fmt"
	"math"
	"time"
)

// Defaults of the settings of classic groups. All but the memory are Kafka's.
const (
	defaultGroupMaxSize      = math.MaxInt32
	defaultGroupMinSession   = 6 * time.Second
	defaultGroupMaxSession   = 30 * time.Minute
	defaultGroupInitialDelay = 3 * time.Second
	defaultGroupMaxMemory    = 512 << 20
)

// checkGroups fills in the defaults of the settings of classic groups.
func (c *Config) checkGroups() error {
	c.GroupMaxSize = cmp.Or(c.GroupMaxSize, defaultGroupMaxSize)
	c.GroupMinSessionTimeout = cmp.Or(c.GroupMinSessionTimeout, defaultGroupMinSession)
	c.GroupMaxSessionTimeout = cmp.Or(c.GroupMaxSessionTimeout, defaultGroupMaxSession)
	c.GroupInitialRebalanceDelay = max(0, cmp.Or(c.GroupInitialRebalanceDelay, defaultGroupInitialDelay))
	c.GroupMaxMemoryBytes = cmp.Or(c.GroupMaxMemoryBytes, defaultGroupMaxMemory)
	switch {
	case c.GroupMaxSize < 1:
		return fmt.Errorf("--group-max-size %d: want 1 or more", c.GroupMaxSize)
	case c.GroupMinSessionTimeout < time.Millisecond:
		return errors.New("--group-min-session-timeout-ms: want 1 or more")
	case c.GroupMaxSessionTimeout < c.GroupMinSessionTimeout:
		return fmt.Errorf("--group-max-session-timeout-ms %d: want at least --group-min-session-timeout-ms, which is %d",
			c.GroupMaxSessionTimeout.Milliseconds(), c.GroupMinSessionTimeout.Milliseconds())
	case c.GroupMaxMemoryBytes < minGroupMemory:
		return fmt.Errorf("--group-max-memory-bytes %d: want %d or more", c.GroupMaxMemoryBytes, minGroupMemory)
	}
	return nil
}

// minGroupMemory catches a value that was meant as megabytes.
const minGroupMemory = 1 << 20
