package cutovercoord

import (
	"time"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
)

const (
	// moveLimit is how long a move may keep both sides idle while it waits for an owner. The group
	// then stays where it was.
	moveLimit = time.Minute
	// unusedLimit is how long the blocker of a group without any keys or offsets is kept.
	unusedLimit = time.Hour
	// restartLimit is how long a group that has run at Kafka must rest before a stray gets it. Its consumers at Kafka may only be
	// restarting. Unlike consumers at Muster, they would not wait for a group that has returned, and would find no copies.
	restartLimit = 5 * time.Minute
)

// facts are all that decides a group's next step.
type facts struct {
	record  cutover.Record
	inState time.Duration // for how long this coordinator has seen the record
	request string        // the action of an operator's request, or ""

	authority.Facts
	latecomers bool          // all members have registered since the cut-over began
	idle       time.Duration // at Muster
	mayRestart bool          // it has run at Kafka within restartLimit

	// In the old ZooKeeper:
	impossible bool // it cannot have a group of this name
	known      bool // OldConsumers and blocker have been read
	blocker    bool
	unnamed    bool // it does not name this cluster
	foreign    bool // and is not this cluster's
}

func (f facts) runsHere() bool {
	return len(f.Members) > 0 || f.Owned || f.KafkaGroup || f.Reader != ""
}

// relevant reports whether the coordinator has to follow the group.
func (f facts) relevant() bool {
	ownBlocker := f.blocker && !f.foreign
	return f.record.State != cutover.There || f.runsHere() || f.Wanted || f.request != "" || ownBlocker
}

// leaves reports whether a step presumes that nothing reads the group here.
func (s step) leaves() bool { return s == stepUndo || s == stepRefresh || s == stepBeginReturn }

type step int

const (
	stepNone         step = iota
	stepAdopt             // record that a group is here, without a take
	stepNameBlocker       // make the blocker this cluster's
	stepYield             // leave the group to the cluster of its blocker
	stepCheckTake         // see whether a take could follow, while the old side still reads
	stepBeginTake         // begin a take
	stepOvertake          // begin a take for members that have not waited
	stepFinishTake        // create the blocker, copy the offsets, and finish the take
	stepUndo              // begin a return without offsets
	stepForgetGroup       // stepUndo for a group of which nothing is left
	stepRenewBlocker      // bring the blocker and the offsets in the old ZooKeeper up to date
	stepRefresh           // copy the offsets that an unregistered reader has committed since the take
	stepBeginReturn       // begin a return
	stepFinishReturn      // copy the offsets back, delete the blocker, and finish the return
	stepCancelReturn      // give up a return that has changed nothing yet
	stepInquire           // tell a tool whether the old ZooKeeper knows the group
	stepAnswer            // end the operator's request
)

// decide returns the next step. A refusal is for the operator's request, if there is one.
func decide(f facts) (next step, refusal string) {
	switch state := f.record.State; {
	case f.request == cutover.ActionInquire && (f.known || f.impossible):
		return stepInquire, ""
	case state == cutover.There && f.Owned && f.latecomers && !f.KafkaGroup && !f.impossible:
		return stepOvertake, ""
	case state == cutover.There && (f.Owned || f.KafkaGroup || f.impossible):
		return stepAdopt, ""
	case f.impossible && f.request == cutover.ActionReturn:
		return stepAnswer, "ZooKeeper cannot have a group of this name"
	case f.impossible && (f.request != "" || f.Wanted):
		return stepAnswer, ""
	case f.impossible && f.idle >= unusedLimit:
		return stepForgetGroup, ""
	case !f.known:
		return stepNone, ""
	case f.foreign && f.request != cutover.ActionTake:
		return stepYield, ""
	case f.unnamed:
		return stepNameBlocker, ""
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
	waiting := len(f.Members) > 0 || f.Wanted
	switch {
	case f.blocker: // the registry has lost the record
		return stepBeginTake, ""
	case f.request == cutover.ActionReturn:
		return stepAnswer, ""
	case f.request == cutover.ActionTake && !f.Allows(authority.Take):
		return stepAnswer, f.Objections(authority.Take)[0].Text
	case f.request == cutover.ActionTake, waiting && f.OldConsumers == 0:
		return stepBeginTake, ""
	case len(f.Members) > 0:
		return stepCheckTake, ""
	}
	return stepNone, ""
}

func decideTaking(f facts) (step, string) {
	switch {
	case f.OldConsumers == 0:
	case len(f.Members) == 0 && !f.Wanted, !f.blocker && !f.record.Forced:
		return stepUndo, "" // a request is decided anew afterwards
	case f.inState >= moveLimit:
		return stepUndo, "its consumers in ZooKeeper have not released their partitions within a minute; stop them"
	}
	return stepFinishTake, ""
}

func decideHere(f facts) (step, string) {
	mayLeave := f.Allows(authority.Follow)
	switch {
	// Somebody has deleted the blocker, so the old ZooKeeper's offsets may be the newer ones.
	case !f.blocker && mayLeave:
		return stepUndo, ""
	case !f.blocker || f.record.Adopted:
		return stepRenewBlocker, ""
	case f.request == cutover.ActionReturn:
		if _, objection := f.Decide(authority.Return); objection != nil && objection.Cause == authority.ByReaders {
			return stepAnswer, objection.Text + ", or add --force readers"
		} else if objection != nil {
			return stepAnswer, objection.Text
		}
		return stepBeginReturn, ""
	case (f.request != "" || f.Wanted) && mayLeave:
		return stepRefresh, ""
	case f.request != "" || f.Wanted:
		return stepAnswer, ""
	case f.OldConsumers > 0 && mayLeave && !f.mayRestart:
		return stepBeginReturn, ""
	case f.record.New && mayLeave && f.idle >= unusedLimit:
		return stepForgetGroup, ""
	}
	return stepRenewBlocker, ""
}

func decideReturning(f facts) (step, string) {
	switch {
	case f.record.Undo || !f.Owned:
		return stepFinishReturn, ""
	case f.inState >= moveLimit:
		return stepCancelReturn, "its members at Muster have not released their partitions within a minute; stop them"
	}
	return stepNone, ""
}
