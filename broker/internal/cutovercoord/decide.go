package cutovercoord

import (
	"time"

	"github.com/muster-io/muster/internal/cutover"
)

const (
	// moveLimit is how long a move may keep both sides idle while it waits for an owner. The group
	// then stays where it was.
	moveLimit = time.Minute
	// unusedLimit is how long the blocker of a group without any keys or offsets is kept.
	unusedLimit = time.Hour
)

// facts are all that decides a group's next step.
type facts struct {
	record  cutover.Record
	inState time.Duration // for how long this coordinator has seen the record
	request string        // the action of an operator's request, or ""

	// At Muster:
	members      int
	allJVM       bool // all members are JVM consumers, which give up their partitions on request
	owners       bool
	latecomers   bool // all members have registered since the cut-over began
	kafkaClients bool
	wanted       bool // a client that does not register waits
	migrating    bool // its migration to the topic has begun
	idle         time.Duration

	// In the old ZooKeeper:
	impossible bool // it cannot have a group of this name
	known      bool // the next two have been read
	consumers  int
	blocker    bool
}

func (f facts) runsHere() bool { return f.members > 0 || f.owners || f.kafkaClients }

// relevant reports whether the coordinator has to follow the group.
func (f facts) relevant() bool {
	return f.record.State != cutover.There || f.runsHere() || f.wanted || f.request != "" || f.blocker
}

type step int

const (
	stepNone         step = iota
	stepAdopt             // record that a group is here, without a take
	stepBeginTake         // begin a take
	stepOvertake          // begin a take for members that have not waited
	stepFinishTake        // create the blocker, copy the offsets, and finish the take
	stepUndo              // begin a return without offsets
	stepForgetGroup       // stepUndo for a group of which nothing is left
	stepRenewBlocker      // bring the blocker up to date
	stepRefresh           // copy the offsets that an unregistered reader has committed since the take
	stepBeginReturn       // begin a return
	stepFinishReturn      // copy the offsets back, delete the blocker, and finish the return
	stepCancelReturn      // give up a return that has changed nothing yet
	stepAnswer            // end the operator's request
)

// decide returns the next step. A refusal is for the operator's request, if there is one.
func decide(f facts) (next step, refusal string) {
	switch state := f.record.State; {
	case state == cutover.There && f.owners && f.latecomers && !f.kafkaClients && !f.impossible:
		return stepOvertake, ""
	case state == cutover.There && (f.owners || f.kafkaClients || f.impossible):
		return stepAdopt, ""
	case f.impossible && f.request == cutover.ActionReturn:
		return stepAnswer, "ZooKeeper cannot have a group of this name"
	case f.impossible && (f.request != "" || f.wanted):
		return stepAnswer, ""
	case f.impossible && f.idle >= unusedLimit:
		return stepForgetGroup, ""
	case !f.known:
		return stepNone, ""
	case state == cutover.There:
		return decideThere(f)
	case state == cutover.Taking:
		return decideTaking(f)
	case state == cutover.Here:
		return decideHere(f)
	case state == cutover.Returning:
		return decideReturning(f)
	}
	return stepNone, ""
}

func decideThere(f facts) (step, string) {
	waiting := f.members > 0 || f.wanted
	switch {
	case f.blocker: // the registry has lost the record
		return stepBeginTake, ""
	case f.request == cutover.ActionReturn:
		return stepAnswer, ""
	case f.request == cutover.ActionTake && f.consumers > 0 && !waiting:
		return stepAnswer, "it runs in ZooKeeper and has no member at Muster, so nothing would read; start one first"
	case f.request == cutover.ActionTake, waiting && f.consumers == 0:
		return stepBeginTake, ""
	}
	return stepNone, ""
}

func decideTaking(f facts) (step, string) {
	switch {
	case f.consumers == 0:
	case f.members == 0 && !f.wanted, !f.blocker && !f.record.Forced:
		return stepUndo, "" // a request is decided anew afterwards
	case f.inState >= moveLimit:
		return stepUndo, "its consumers in ZooKeeper have not released their partitions within a minute; stop them"
	}
	return stepFinishTake, ""
}

func decideHere(f facts) (step, string) {
	mayLeave := !f.runsHere() && !f.migrating
	switch {
	// Somebody has deleted the blocker, so the old ZooKeeper's offsets may be the newer ones.
	case !f.blocker && mayLeave:
		return stepUndo, ""
	case !f.blocker || f.record.Adopted:
		return stepRenewBlocker, ""
	case f.request == cutover.ActionReturn:
		if refusal := refuseReturn(f); refusal != "" {
			return stepAnswer, refusal
		}
		return stepBeginReturn, ""
	case (f.request != "" || f.wanted) && mayLeave:
		return stepRefresh, ""
	case f.request != "" || f.wanted:
		return stepAnswer, ""
	case f.consumers > 0 && mayLeave:
		return stepBeginReturn, ""
	case f.record.New && mayLeave && f.idle >= unusedLimit:
		return stepForgetGroup, ""
	}
	return stepRenewBlocker, ""
}

func refuseReturn(f facts) string {
	switch {
	case f.migrating:
		return "its offsets are moving to the topic, or have moved; run muster offsets migrate rollback until the phase is registry"
	case f.kafkaClients || !f.allJVM:
		return "only JVM consumers of the ZooKeeper port can be made to wait; stop the other members at Muster"
	case f.members > 0 && f.consumers == 0:
		return "it runs at Muster and has no consumer in ZooKeeper, so nothing would read; start one first"
	}
	return ""
}

func decideReturning(f facts) (step, string) {
	switch {
	case f.record.Undo || !f.owners:
		return stepFinishReturn, ""
	case f.inState >= moveLimit:
		return stepCancelReturn, "its members at Muster have not released their partitions within a minute; stop them"
	}
	return stepNone, ""
}
