package broker

import (
	"cmp"
	"errors"
	"fmt"
	"runtime/debug"
	"time"

	"github.com/muster-io/muster/broker/internal/coord/group"
)

// checkGroups fills in the defaults of the settings of classic groups.
func (c *Config) checkGroups() error {
	c.GroupMaxSize = cmp.Or(c.GroupMaxSize, group.DefaultMaxSize)
	c.GroupMinSessionTimeout = cmp.Or(c.GroupMinSessionTimeout, group.DefaultMinSessionTimeout)
	c.GroupMaxSessionTimeout = cmp.Or(c.GroupMaxSessionTimeout, group.DefaultMaxSessionTimeout)
	c.GroupInitialRebalanceDelay = max(0, cmp.Or(c.GroupInitialRebalanceDelay, group.DefaultInitialRebalanceDelay))
	c.GroupMaxMemoryBytes = cmp.Or(c.GroupMaxMemoryBytes, defaultGroupMemory())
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

// coordinatorMemory returns the share of the process's memory limit that groups may use, and that
// offsets may use besides.
func coordinatorMemory() int64 {
	return max(debug.SetMemoryLimit(-1)/4, minGroupMemory) // -1 only reads the limit
}

func defaultGroupMemory() int64 { return min(group.DefaultMaxMemory, coordinatorMemory()) }

// minGroupMemory catches a value that was meant as megabytes.
const minGroupMemory = 1 << 20
