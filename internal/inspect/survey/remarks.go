package survey

import (
	"fmt"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/oldzk/spout"
	"github.com/muster-io/muster/internal/zkport"
)

// A Remark is a sentence about a whole survey. The command and the web page both print all of them.
type Remark struct {
	Label string // "note", "warning" or empty
	Text  string
	// Grave means that the operator must act on it before ZooKeeper is switched off.
	Grave bool
}

// Reminders returns what the table of groups does not show about them.
func (r *Result) Reminders() (list []Remark) {
	if r.Ignored > 0 {
		list = append(list, Remark{Text: "not counted: " + safetext.Count(r.Ignored, "ignored group") + "; for the patterns, see: muster cutover ignore"})
	}
	if r.MayTakeIdle() {
		list = append(list, Remark{Text: "an idle group may be a job that runs rarely; move those in ZooKeeper with muster cutover take --all-idle"})
	}
	if n := len(slices.DeleteFunc(slices.Clone(r.Groups), func(g Group) bool { return !g.Unused })); n > 0 {
		list = append(list, Remark{Text: "not run since the take: " + safetext.Count(n, "group") + "; give each its new address before its next run", Grave: true})
	}
	return list
}

// MayTakeIdle reports whether moving the idle groups is a next step.
func (r *Result) MayTakeIdle() bool { return r.Totals.ZooKeeper.Idle > 0 && len(r.First) == 0 }

// Notes returns what is unknown, who else uses ZooKeeper, the warnings and the first steps.
func (r *Result) Notes() (list []Remark) {
	for _, text := range r.Unknown {
		list = append(list, Remark{Label: "note", Text: text})
	}
	if r.MaxSessionMs != nil && *r.MaxSessionMs > zkport.MaxSessionTimeout.Milliseconds() {
		list = append(list, Remark{Label: "note", Text: fmt.Sprintf("ZooKeeper grants session timeouts of up to %d s, and Muster of up to %.0f s; "+
			"a longer zookeeper.session.timeout.ms is cut to that", *r.MaxSessionMs/1000, zkport.MaxSessionTimeout.Seconds())})
	}
	if len(r.Others) > 0 {
		list = append(list, Remark{Label: "note", Text: spout.OthersText(r.Others), Grave: true})
	}
	for _, text := range r.Warnings {
		list = append(list, Remark{Label: "warning", Text: text, Grave: true})
	}
	for _, text := range r.First {
		list = append(list, Remark{Text: text, Grave: true})
	}
	return list
}
