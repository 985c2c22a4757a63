// Package status words the answer to "is all well?". muster status and the web page both print its Report, so
// that neither can say less than the other. It does no I/O.
package status

import (
	"fmt"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/advice"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/problem"
)

// Report is the doctor's report with what a daemon has observed. Healthy covers both.
type Report struct {
	*doctor.Report
	groups.Status
	Cluster *string `json:"cluster"` // its name; null without a profile
	Agents  *int    `json:"agents"`  // that have a key; null if unknown
}

// New leaves the doctor's report as it is.
func New(examined doctor.Report, observed groups.Status, cluster *string, agents *int) Report {
	examined.Healthy = examined.Healthy && len(observed.Troubles) == 0
	return Report{&examined, observed, cluster, agents}
}

// Rest returns the doctor's report without the findings that need no reader: those that a problem or a
// placement already tells, and those that ask for nothing.
func (r Report) Rest() *doctor.Report {
	ofGroup, placed := map[string][]groups.Report{}, map[string]bool{}
	var ofCluster []groups.Report
	for _, t := range r.Troubles {
		if t.Group != nil {
			ofGroup[*t.Group] = append(ofGroup[*t.Group], t)
		} else {
			ofCluster = append(ofCluster, t)
		}
	}
	for _, p := range r.Placements {
		placed[p.Group] = true
	}
	rest := *r.Report
	rest.Findings = slices.DeleteFunc(slices.Clone(r.Findings), func(f doctor.Finding) bool {
		row, _ := problem.OfCode(f.Code)
		listed := f.Code == doctor.CodePlacementInForce && placed[*f.Group]
		repairable := f.Repair != nil && f.Repair.Loses == "" // a problem does not offer the repair
		told := slices.ContainsFunc(ofCluster, f.IsToldBy) || f.Group != nil && slices.ContainsFunc(ofGroup[*f.Group], f.IsToldBy)
		return row.Routine || listed || told && !f.Repaired && !repairable
	})
	return &rest
}

// Summary returns the verdict with the numbers behind it. rest is the result of Rest.
func (r Report) Summary(rest *doctor.Report) string {
	daemons := daemonsText(r.Daemons) + agentsText(r.Agents)
	if r.Cluster != nil {
		daemons = "cluster " + *r.Cluster + "; " + daemons
	}
	return fmt.Sprintf("%s: %s; %s; %s", rest.Verdict(), daemons, groupsText(r.Status), rest.Examined())
}

// A Remark tells of a risk that is no problem yet.
type Remark struct{ What, Do, Command string }

// QuorumAtRisk returns nil unless members of etcd are down, and it can lose no further one.
func QuorumAtRisk(q *groups.Quorum, commands advice.Commands) *Remark {
	if q == nil || q.Reserve > 0 || len(q.Silent) == 0 {
		return nil
	}
	verb := "are"
	if len(q.Silent) == 1 {
		verb = "is"
	}
	return &Remark{
		What:    fmt.Sprintf("one more failure would cost etcd its quorum: %d of its %d voters %s down (%s)", len(q.Silent), q.Voters, verb, safetext.List(q.Silent, 5)),
		Do:      "start what is down; if a node is retired for good, run",
		Command: commands.On("cluster remove", q.Silent[0]),
	}
}

func daemonsText(list []groups.Daemon) string {
	up := 0
	for _, d := range list {
		if d.State == groups.DaemonUp {
			up++
		}
	}
	if up == len(list) {
		return safetext.Count(up, "daemon") + " up"
	}
	return fmt.Sprintf("%d of %s up", up, safetext.Count(len(list), "daemon"))
}

func agentsText(n *int) string {
	switch {
	case n == nil:
		return ", agents unknown"
	case *n == 0:
		return ""
	}
	return ", " + safetext.Count(*n, "agent")
}

func groupsText(s groups.Status) string {
	if s.Groups == nil {
		return "groups unknown"
	}
	text := safetext.Count(*s.Groups, "group")
	needy, waiting := s.Counts()
	if waiting > 0 {
		text += fmt.Sprintf(", %d blocked", waiting)
	}
	switch {
	case needy > 0:
		text += fmt.Sprintf(", %d unhealthy", needy)
	case waiting == 0 && *s.Groups > 0:
		text += ", none unhealthy"
	}
	return text
}
