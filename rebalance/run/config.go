package run

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"syscall"
	"time"

	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// Config configures a [Runner].
type Config struct {
	// Membership configures the member. The Runner overrides its LeaveTimeout, and ignores Watched. With
	// Checkpoints, a child finds its checkpoint in MUSTER_OFFSET, and writes new ones as lines to descriptor 3.
	// A Stdout that is a regular file is then synced before they are stored. If Stdout loses its reader, no more are stored, and Run fails.
	Membership membership.Config
	// Command is the program and its arguments. {partition}, {partitions}, {topic}, {group} and
	// {fence} in them are replaced, except after a $, where they name a shell's variable. A child
	// with {partitions} starts again when the number of its topic's partitions changes.
	Command []string
	// Grace is how long a child may take to exit after StopSignal. Zero means that it is killed
	// at once.
	Grace time.Duration
	// StopSignal asks a child and its descendants to stop. Zero means SIGTERM.
	StopSignal syscall.Signal
	// LeaseGrace, if not zero, sends StopSignal that long before the deadline of a session that is
	// not renewed. Such a child starts again under every policy if the session is renewed after all.
	// LeaseGrace may be up to half of the session timeout, and a little less of one below 6 s.
	LeaseGrace time.Duration
	OnExit     Policy // empty means Restart
	// Prefix starts each line that a child prints with "<topic> <home>-<partition> ".
	Prefix bool
	// Watchdog is the command line of a process that only calls [Watchdog].
	Watchdog []string
	// Stdout and Stderr receive the children's output. Give files, which the children inherit.
	// Another writer gets a copy, and must not block. A Stderr that is a pipe or a socket, and not
	// also Stdout, gets a copy too, from which lines are dropped while it is blocked.
	Stdout, Stderr io.Writer

	limits limits // for tests; zero means usualLimits
}

// Validate checks the configuration as [New] does, but does not need a store.
func (c Config) Validate() error {
	if err := c.complete(); err != nil {
		return err
	}
	return c.Membership.Validate()
}

// complete checks the Runner's own fields, and fills in the defaults.
func (c *Config) complete() error {
	if len(c.Command) == 0 || len(c.Watchdog) == 0 {
		return errors.New("want a command to run")
	}
	if c.Grace < 0 {
		return fmt.Errorf("grace %s: want 0 or more", c.Grace)
	}
	most := maxLeaseGrace(cmp.Or(c.Membership.SessionTimeout, registry.DefaultTTL))
	if c.LeaseGrace < 0 {
		return fmt.Errorf("lease grace %s: want 0 to %s", c.LeaseGrace, most)
	}
	if c.LeaseGrace > most {
		return fmt.Errorf("lease grace %s: want 0 to %s, or a longer session timeout", c.LeaseGrace, most)
	}
	if err := checkStopSignal(c.StopSignal); err != nil {
		return err
	}
	switch c.OnExit {
	case "":
		c.OnExit = Restart
	case Restart, RestartOnFailure, Stop:
	default:
		return fmt.Errorf("on exit %q: want %s, %s or %s", c.OnExit, Restart, RestartOnFailure, Stop)
	}
	if c.limits == (limits{}) {
		c.limits = usualLimits()
	}
	c.Membership.LeaveTimeout = 0 // see work.StopLimit
	return nil
}

// maxLeaseGrace returns the longest LeaseGrace that stops no child between two timely renewals. A
// session lasts nine tenths of its timeout, and is renewed after a third. The watchdog hears of that
// with the next feed.
func maxLeaseGrace(timeout time.Duration) time.Duration {
	left := timeout*9/10 - timeout/3 - 2*feedPause
	return max(min(left, timeout/2).Truncate(100*time.Millisecond), 0)
}
