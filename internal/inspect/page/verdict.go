package page

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/status"
)

const (
	// doctorInterval is long because the doctor reads the whole registry.
	doctorInterval = 30 * time.Second
	// doctorLimit leaves room for the doctor's longest wait, which is 65 s.
	doctorLimit = 2 * time.Minute
	// maxFindings is how many findings the view lists, and how many problems.
	maxFindings = 200
)

// examination is the result of one run of the doctor.
type examination struct {
	at      time.Time
	report  *doctor.Report // nil if err is set
	err     error
	outages string // those that the daemon knew when it began
}

// The values of verdict.State.
const (
	verdictHealthy   = "healthy"
	verdictUnhealthy = "unhealthy"
	verdictOpen      = "open" // nothing is known to be wrong, but something is not known to be right
)

// verdict is the result of muster status.
type verdict struct {
	State     string `json:"state"`
	Doubt     text   `json:"doubt"`   // why State is verdictOpen, or why the doctor has no result
	Summary   text   `json:"summary"` // empty without the doctor's result
	At        int64  `json:"at"`
	Busy      bool   `json:"busy"`
	Problems  int    `json:"problems"` // with the findings that are no notices
	Omitted   int    `json:"omitted"`
	Unsettled int    `json:"unsettled"`
	Notes     []text `json:"notes"`
	Command   string `json:"command"`
}

// problemRow is a trouble of the cluster or of a group.
type problemRow struct {
	causeRow
	GroupID string `json:"groupId,omitempty"`
}

// findingRow leaves out the finding's repair on purpose.
type findingRow struct {
	Severity doctor.Severity `json:"severity"`
	Name     string          `json:"name"`
	Path     name            `json:"path"`
	Group    name            `json:"group"`
	GroupID  string          `json:"groupId"`
	What     text            `json:"what"`
	Means    text            `json:"means"`
	Do       text            `json:"do"`
	Command  string          `json:"command"`
}

// outagesOf returns a text that changes when a daemon or the cluster gets or loses a problem.
func outagesOf(o *groups.Observation) (text string) {
	for _, c := range o.Checkups() {
		if c.State != groups.DaemonUp && c.State != groups.DaemonUnasked {
			text += fmt.Sprintln(c.Broker, c.State)
		}
	}
	for _, t := range o.ClusterTroubles() {
		text += fmt.Sprintln(t.Subject, t.Kind)
	}
	return text
}

func (s *site) examine(ctx context.Context) *examination {
	ctx, cancel := context.WithTimeout(ctx, doctorLimit)
	defer cancel()
	defer s.suspicions.Store(0)
	o := s.Observer.Latest()
	e, known := &examination{outages: outagesOf(o)}, o.Status().Troubles
	d := doctor.Doctor{Store: s.Store, Root: s.Root, Ask: doctor.Network(s.Dialer), Etcd: s.Etcd,
		Known:   func(f doctor.Finding) bool { return slices.ContainsFunc(known, f.IsToldBy) },
		Waiting: func(n int, _ time.Duration) { s.suspicions.Store(int64(n)) }}
	if e.report, e.err = d.Examine(ctx); e.err == nil {
		e.report.DropRepeats()
	}
	e.at = time.Now()
	return e
}

// renderVerdict gives the all-clear only for a fresh examination beside a fresh observation.
func (v *clusterView) renderVerdict(o *groups.Observation, inv inventory, f *frame) {
	e := v.doctor.latest.Load()
	if e != nil && e.outages != outagesOf(o) { // its findings are about another state of the cluster
		e = nil
		v.doctor.hurry()
	}
	if e != nil && v.opened.Sub(e.at) > doctorInterval { // an earlier viewer has left it behind
		e = nil
	}
	out := verdict{State: verdictOpen, Busy: v.doctor.busy.Load(), Problems: len(f.status.Troubles), Notes: texts(inv.notes), Command: v.commands.Plain("status")}
	var findings []doctor.Finding
	if e != nil && e.err == nil {
		r := status.New(*e.report, f.status, unlessEmpty(v.ClusterName), inv.agents)
		rest := r.Rest()
		findings = rest.Findings
		out.Summary, out.At, out.Unsettled = text(r.Summary(rest)), millis(&e.at), rest.Unsettled
		out.Notes = append(texts(rest.Settings()), out.Notes...)
	}
	for _, finding := range findings {
		if finding.Severity != doctor.Notice {
			out.Problems++
		}
	}
	switch out.Doubt = v.doubt(o, e); {
	case out.Problems > 0:
		out.State = verdictUnhealthy
	case out.Doubt == "":
		out.State = verdictHealthy
	}
	out.Omitted = max(len(findings)-maxFindings, 0) + max(len(f.status.Troubles)-maxFindings, 0)
	single(f, "verdict", &out)
	f.list("problems", v.problemRows(f.status.Troubles[:min(len(f.status.Troubles), maxFindings)]))
	f.list("findings", v.findingRows(findings[:min(len(findings), maxFindings)]))
}

// doubt says why there can be no all-clear yet. e may be nil.
func (v *clusterView) doubt(o *groups.Observation, e *examination) text {
	away := slices.IndexFunc(o.Checkups(), func(c groups.Checkup) bool { return c.State != groups.DaemonUp || c.NoKafka != "" })
	switch suspicions := v.suspicions.Load(); {
	case o.Err != nil:
		return "the daemon cannot read the registry"
	case e != nil && e.err != nil:
		return text("the examination has failed: " + e.err.Error())
	case suspicions > 0:
		return text(safetext.Count(int(suspicions), "possible problem") + "; the doctor looks again, which takes up to a minute")
	case e == nil || time.Since(e.at) > doctorInterval+readLimit:
		return "the doctor is examining the registry"
	case away >= 0:
		return text(fmt.Sprintf("daemon %d is not known to work", o.Checkups()[away].Broker))
	}
	return ""
}

func unlessEmpty(s string) *string {
	if s == "" {
		return nil
	}
	return &s
}

func (s *site) problemRows(troubles []groups.Report) (rows []row) {
	for _, t := range troubles {
		r := problemRow{causeRow{text(t.Subject), s.troubleRow(t)}, url.QueryEscape(orZero(t.Group))}
		rows = append(rows, row{url.QueryEscape(t.Subject) + "/" + string(t.Kind), r})
	}
	return rows
}

func (s *site) findingRows(findings []doctor.Finding) (rows []row) {
	seen := map[string]int{}
	for _, f := range findings {
		if f.Code == doctor.CodeUnreadableAccess { // the page names no user or ACL, even in the key of a row
			f.Key, f.What = access.Prefix(""), ""
		}
		key := string(f.Code) + url.QueryEscape(f.Key)
		seen[key]++
		rows = append(rows, row{fmt.Sprint(key, "/", seen[key]), s.findingRow(f)})
	}
	return rows
}

func (s *site) findingRow(f doctor.Finding) findingRow {
	r := findingRow{Severity: f.Severity, Name: f.Name(), Path: name(f.Key), Group: name(orZero(f.Group)), GroupID: url.QueryEscape(orZero(f.Group)),
		What: text(s.commands.WithFlagsNote(f.What)), Means: text(f.Means), Do: text(s.commands.WithFlagsNote(f.Do)), Command: s.commands.Plain("registry doctor")}
	switch f.Code {
	case doctor.CodeUnreadableRecord, doctor.CodeCountMismatch, doctor.CodeOwnerWithoutMember, doctor.CodeOwnerWithoutLease,
		doctor.CodeOwnerOfDeletedTopic:
		// These quote a value that nothing has checked.
		r.What, r.Command = "", s.commands.On("registry get", f.Key)
	default:
		if f.Record != nil {
			r.Command = s.commands.ShareRecord(*f.Record)
		} else if f.Group != nil {
			r.Command = s.commands.On("groups describe", *f.Group)
		}
	}
	return r
}
