package run

import (
	"fmt"
	"time"

	"github.com/muster-io/muster/rebalance/internal/retry"
)

// A Policy says what to do when a child exits while its partition is still owned. No policy releases
// that one partition, because the strategy would assign it to the same member again.
type Policy string

const (
	// Restart starts it again, whatever its exit status.
	Restart Policy = "restart"
	// RestartOnFailure starts it again unless its exit status is 0. After status 0 the
	// partition stays owned, and no child runs for it until it is claimed again.
	RestartOnFailure Policy = "restart-on-failure"
	// Stop makes the member leave the group, so that other members take its partitions.
	Stop Policy = "stop"
	// once is for the command of a batch. It never starts again, and gets its grace without a signal.
	once Policy = "once"
)

// An ExitError is the failure of the child that has ended [Runner.Run] under the policy [Stop].
type ExitError struct {
	// Status is the child's exit status, or 128 plus the number of the signal that ended it. It
	// is 0 if the child could not be started.
	Status  int
	failure string
}

func (e *ExitError) Error() string { return "it ended: " + e.failure }

// child is the state machine for the process of one ownership. It does no I/O and reads no
// clock: step takes an event and returns what to do.
type child struct {
	policy     Policy
	grace      time.Duration
	leaseGrace time.Duration

	state   childState
	owned   bool          // neither revoked nor lost
	until   time.Duration // when the grace period or the pause ends
	began   time.Duration // when the process was started
	failure string        // how the process ended by itself; "" for status 0
	status  int           // its exit status
	ownEnd  bool          // it ended by itself

	outdated    bool // it was stopped because its command line has changed
	interrupted bool // it was stopped for another child's sake
	streak      retry.Streak
}

type childState int

const (
	childWaiting childState = iota // for the partition's previous child to end
	childUp                        // started, as far as is known
	childClosing                   // the child, or what it left behind, has been sent the stop signal
	childKilling
	childPausing   // to be started again at until
	childResting   // nothing runs, and nothing will under this ownership
	childOver      // nothing runs, and the ownership or the batch has ended
	childFinishing // the command of a batch may run on until its grace ends
)

// input is what happened to a child.
type input struct {
	kind    inputKind
	failure string // with inExited, how it failed; with inFailed, why it did not start
	status  int    // with inExited
	ours    bool   // with inExited, inFailed, inGone: it was not the program's fault
	fatal   bool   // with inFailed: it would fail again
}

type inputKind int

const (
	inTurn   inputKind = iota // nothing is left of the partition's former child
	inFailed                  // it could not be started
	inExited                  // the process has exited; its descendants may still run
	inGone                    // the process and its descendants have all ended
	inRevoke
	inLose
	inHurry // end the grace period now
	inTick
	inAsked // the watchdog has sent the stop signal, because the lease is about to end
	// inOutdated says that the command line of the last process is no longer right.
	inOutdated
	// inEntangled says that the watchdog stops the child, because it may have started a process that must end.
	inEntangled
)

// order holds the actions that a step asks for.
type order struct {
	start, term, kill bool
	stop              bool  // end the whole run
	err               error // with stop: why; nil if the child was done
}

func newChild(policy Policy, grace time.Duration) *child {
	return &child{policy: policy, grace: grace, owned: true}
}

// wake returns when the next inTick is due.
func (c *child) wake() (at time.Duration, ok bool) {
	return c.until, c.inGrace() || c.state == childPausing
}

func (c *child) step(now time.Duration, in input) order {
	switch in.kind {
	case inTurn:
		if c.state == childWaiting {
			return c.begin(now)
		}
	case inFailed:
		if c.running() {
			c.ownEnd, c.failure = !in.ours, in.failure
			if c.ownEnd {
				c.countFailure(now)
			}
			return c.end(now, in.fatal)
		}
	case inExited:
		return c.exited(now, in)
	case inGone:
		if c.running() {
			c.ownEnd = c.ownEnd && !in.ours
			return c.end(now, false)
		}
	case inAsked:
		if c.state == childUp {
			c.state, c.until = childClosing, now+max(c.grace, c.leaseGrace)
		}
	case inOutdated:
		return c.replace(now)
	case inEntangled:
		c.interrupt(now)
	case inRevoke:
		return c.revoke(now)
	case inLose:
		c.owned = false
		if c.running() {
			return c.kill()
		}
		c.rest()
	case inHurry:
		if c.running() {
			return c.kill()
		}
	case inTick:
		switch {
		case c.inGrace() && now >= c.until:
			return c.kill()
		case c.state == childPausing && now >= c.until:
			return c.begin(now)
		}
	}
	return order{}
}

// failing reports whether the child keeps failing. A process that runs much longer than the
// one before has recovered, unless it fails again.
func (c *child) failing(now time.Duration) bool {
	recovered := c.state == childUp && now-c.began >= c.streak.Recovery()
	return c.owned && c.streak.Failure() != "" && !recovered
}

// countFailure updates the count of failures when a process has ended by itself, or did not start.
func (c *child) countFailure(now time.Duration) { c.streak.Count(now-c.began, c.failure) }

// replace stops the process so that it starts again with a new command line. A child that was done
// starts again too, because its share of the work has changed.
func (c *child) replace(now time.Duration) order {
	done := c.state == childResting && c.policy == RestartOnFailure && c.failure == ""
	switch {
	case done:
		return c.begin(now)
	case c.state == childUp:
		c.state, c.until, c.outdated = childClosing, now+c.grace, true
		return order{term: true}
	}
	return order{}
}

// interrupt notes that the watchdog stops a working process for another child's sake. That is no failure, and
// how the process then exits says nothing about its work.
func (c *child) interrupt(now time.Duration) {
	if !c.working() {
		return
	}
	if c.state == childUp {
		c.until = now + c.grace
	}
	c.state, c.interrupted = childClosing, true
}

// working reports whether the child's own process runs, as far as is known, and has got no signal.
func (c *child) working() bool { return c.state == childUp || c.state == childFinishing }

// running reports whether a process of the child may be running.
func (c *child) running() bool {
	return c.state == childUp || c.inGrace() || c.state == childKilling
}

// inGrace reports whether the child's processes are killed at until.
func (c *child) inGrace() bool { return c.state == childClosing || c.state == childFinishing }

func (c *child) begin(now time.Duration) order {
	if !c.owned {
		c.state = childOver
		return order{}
	}
	c.state, c.began, c.ownEnd, c.failure = childUp, now, false, ""
	c.status, c.outdated = 0, false
	c.interrupted = false
	return order{start: true}
}

// exited stops the processes that the child has left behind. Otherwise they would run beside
// the restarted child and do the same work twice.
func (c *child) exited(now time.Duration, in input) order {
	if !c.working() {
		return order{}
	}
	c.ownEnd, c.failure = !in.ours, in.failure
	c.status = in.status
	if c.ownEnd {
		c.countFailure(now)
	}
	if c.state == childUp {
		c.until = now + c.grace
	}
	c.state = childClosing
	return order{term: true}
}

func (c *child) revoke(now time.Duration) order {
	c.owned = false
	if c.state == childUp && c.policy == once {
		c.state, c.until = childFinishing, now+c.grace
		return order{}
	}
	if c.state == childUp {
		c.state, c.until = childClosing, now+c.grace
		return order{term: true}
	}
	c.rest()
	return order{}
}

// rest handles the end of the ownership while no process of the child runs. A child that
// waits for its turn keeps waiting, because the previous child may still run.
func (c *child) rest() {
	if c.state == childPausing || c.state == childResting {
		c.state = childOver
	}
}

func (c *child) kill() order {
	c.state = childKilling
	return order{kill: true} // repeating the signal is harmless
}

// end decides what follows after the child's last process has ended.
func (c *child) end(now time.Duration, fatal bool) order {
	switch {
	case !c.owned, c.policy == once:
		c.state = childOver
		return order{}
	case fatal:
		c.state = childResting
		return order{stop: true, err: fmt.Errorf("it cannot be started: %s", c.failure)}
	case c.ownEnd && c.policy == Stop:
		c.state = childResting
		if c.failure != "" {
			return order{stop: true, err: &ExitError{Status: c.status, failure: c.failure}}
		}
		return order{stop: true}
	case c.ownEnd && c.policy == RestartOnFailure && c.failure == "":
		c.state = childResting
		return order{}
	}
	if c.outdated || c.interrupted {
		return c.begin(now)
	}
	c.state, c.until = childPausing, now+c.streak.NextDelay(now-c.began)
	return order{}
}
