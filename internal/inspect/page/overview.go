package page

import (
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/problem"
	"github.com/muster-io/muster/internal/inspect/status"
)

// Changes of state, trouble, members or owners reach the overview at once. These intervals
// apply while only lags and commits change.
const (
	// orderInterval is how long groups keep their places. Rows that swap every second could
	// be neither read nor clicked.
	orderInterval = 10 * time.Second
	// The rows are sent every costPerGroup times their number, or every maxRowInterval. That
	// keeps the browser's share of a core the same for any number of busy groups.
	costPerGroup   = 8 * time.Millisecond
	maxRowInterval = 5 * time.Second
)

// overview lists all groups.
type overview struct {
	*site
	rendered        map[string]*groups.Facts // by group
	order           []*groups.Facts
	rowsAt, orderAt time.Time
	blind           bool // the rows say that etcd has no quorum
}

func newOverview(s *site, w *watcher) *overview {
	if s.Store != nil {
		s.changes.watch(w)
	}
	return &overview{site: s}
}

// groupRow is a group in the overview, and the head of its own view.
type groupRow struct {
	ID             string       `json:"id"` // the name as it stands in a URL, which keeps invalid UTF-8
	Name           name         `json:"name"`
	Kind           string       `json:"kind"`
	State          string       `json:"state"`
	Members        *int         `json:"members"`
	Partitions     int          `json:"partitions"`
	Owned          int          `json:"owned"`
	Lag            *int64       `json:"lag"`
	LagPartial     bool         `json:"lagPartial,omitempty"`
	Trend          string       `json:"trend"`
	Topics         []name       `json:"topics"`
	LastCommit     int64        `json:"lastCommit"`
	Observed       int64        `json:"observed"`
	LastMove       int64        `json:"lastMove"`
	LastCause      text         `json:"lastCause"`
	Migration      text         `json:"migration,omitempty"`
	Placed         string       `json:"placed,omitempty"` // the kinds of its placements, such as "paused, drained"
	Troubles       []troubleRow `json:"troubles"`
	WaitsFor       text         `json:"waitsFor,omitempty"` // the subjects of the cluster's troubles that hold it up
	NeverCommitted bool         `json:"neverCommitted,omitempty"`
	At             string       `json:"at,omitempty"` // the other address at which it runs
	Unread         *unread      `json:"unread,omitempty"`
	CaughtUpAt     int64        `json:"caughtUpAt,omitempty"`
	Command        string       `json:"command"`
}

// unread tells since when the oldest unread record has waited.
type unread struct {
	Since   int64 `json:"since"`
	AtLeast bool  `json:"atLeast,omitempty"`
}

// newUnread returns nil for nil.
func newUnread(u *groups.Unread) *unread {
	if u == nil {
		return nil
	}
	return &unread{millis(&u.Since), u.AtLeast}
}

// maxRemarks is how many placements the overview lists, and how many losses.
const maxRemarks = 200

// lossRow is the notice that a group may have lost records.
type lossRow struct {
	ID      string `json:"id"`
	Name    name   `json:"name"`
	Time    int64  `json:"time"`
	What    text   `json:"what"`
	Command string `json:"command"`
}

func (s *site) lossRow(l groups.Loss) lossRow {
	return lossRow{url.QueryEscape(l.Group), name(l.Group), millis(&l.Time), text(l.Text()), s.commands.ResetToEarliest(l.Group, l.Partitions())}
}

// groupPlacementRow is a placementRow in the overview.
type groupPlacementRow struct {
	ID   string `json:"id"`
	Name name   `json:"name"`
	placementRow
}

type troubleRow struct {
	Kind    groups.TroubleKind `json:"kind"`
	Name    string             `json:"name"` // in the manual
	What    text               `json:"what"`
	Why     text               `json:"why"`
	Since   int64              `json:"since"`
	Command string             `json:"command"`
}

func (v *overview) render(o *groups.Observation, f *frame) {
	v.renderChanges(f)
	if v.blind != f.noQuorum {
		v.blind, v.rendered = f.noQuorum, nil
	}
	urgent := v.rendered == nil || len(o.Groups) != len(v.order) ||
		slices.ContainsFunc(o.Groups, func(g *groups.Facts) bool { return isNews(v.rendered[g.Group], g) })
	if !urgent && time.Since(v.rowsAt) < min(time.Duration(len(o.Groups))*costPerGroup, maxRowInterval) {
		return
	}
	v.rowsAt = time.Now()
	if urgent || time.Since(v.orderAt) >= orderInterval {
		v.order, v.orderAt = o.Groups, v.rowsAt
	}
	byName := make(map[string]*groups.Facts, len(o.Groups))
	for _, g := range o.Groups {
		byName[g.Group] = g
	}
	rows := make([]row, len(v.order))
	for i, placed := range v.order {
		rows[i].key = url.QueryEscape(placed.Group)
		if g := byName[placed.Group]; g != v.rendered[g.Group] {
			rows[i].value = v.groupRow(g, v.blind)
		}
	}
	v.rendered = byName
	f.list("groups", rows)
	f.list("placements", listPlacements(o.Groups))
	f.list("losses", v.listLosses(f.status.Losses))
}

func (s *site) listLosses(losses []groups.Loss) (rows []row) {
	for _, l := range losses[:min(len(losses), maxRemarks)] {
		r := s.lossRow(l)
		rows = append(rows, row{r.ID, r})
	}
	return rows
}

// listPlacements orders them by the names of their groups, so that they keep their places.
func listPlacements(all []*groups.Facts) (rows []row) {
	placed := slices.DeleteFunc(slices.Clone(all), func(g *groups.Facts) bool { return g.Description == nil || len(g.Description.Placements) == 0 })
	slices.SortFunc(placed, func(a, b *groups.Facts) int { return strings.Compare(a.Group, b.Group) })
	for _, g := range placed {
		id := url.QueryEscape(g.Group)
		for i, p := range g.Description.Placements {
			if len(rows) == maxRemarks {
				return rows
			}
			rows = append(rows, row{fmt.Sprint(id, "/", i), groupPlacementRow{id, name(g.Group), newPlacementRow(p)}})
		}
	}
	return rows
}

// isNews reports whether more has changed than lag and commits. old may be nil.
func isNews(old, g *groups.Facts) bool {
	if old == nil || old == g {
		return old == nil
	}
	return old.State != g.State || old.Members != g.Members || old.Owned != g.Owned || (old.Lag == nil) != (g.Lag == nil) ||
		(old.Loss == nil) != (g.Loss == nil) || atKafka(old) != atKafka(g) || placed(old) != placed(g) || !slices.Equal(old.WaitsFor, g.WaitsFor) || orZero(old.LastMove).Revision != orZero(g.LastMove).Revision ||
		!slices.EqualFunc(old.Troubles, g.Troubles, func(a, b groups.Trouble) bool { return a.Kind == b.Kind })
}

// groupRow has only the name while the daemon is blind, because no member outlasts a lost quorum for long.
func (s *site) groupRow(g *groups.Facts, blind bool) groupRow {
	if blind {
		g = &groups.Facts{Group: g.Group, Kind: g.Kind, State: groups.StateUnknown, Topics: g.Topics, Migration: g.Migration}
	}
	r := groupRow{ID: url.QueryEscape(g.Group), Name: name(g.Group), Kind: g.Kind, State: string(g.State),
		Partitions: g.Partitions, Owned: g.Owned, Lag: g.Lag, LagPartial: g.LagPartial, Trend: string(g.Trend),
		Topics: []name{}, LastCommit: millis(g.LastCommit), Observed: millis(g.Observed), Migration: text(g.Migration),
		Troubles: []troubleRow{}, WaitsFor: text(strings.Join(g.WaitsFor, ", ")), NeverCommitted: g.NeverCommitted > 0,
		Command: s.commands.On("groups describe", g.Group)}
	r.Placed = placed(g)
	if d := g.Description; d != nil {
		r.At = map[string]string{groups.StateAtKafka: groups.AtKafka, groups.StateInZooKeeper: groups.AtZooKeeper}[d.StateWord()]
	}
	r.Members = countMembers(g, r.At)
	for _, stall := range g.Stalls {
		if stall.NeverCommitted { // the partition has no offset, but the log has grown by so much under its owner
			r.Lag, r.LagPartial = new(orZero(r.Lag)+stall.Lag), true
		}
	}
	r.Unread, r.CaughtUpAt = newUnread(g.OldestUnread), millis(g.CaughtUpAt)
	for _, t := range g.Topics {
		r.Topics = append(r.Topics, name(t.Topic))
	}
	if m := g.LastMove; m != nil {
		r.LastMove, r.LastCause = millis(&m.Time), brief(m.Cause)
	}
	for _, t := range g.Reports() {
		r.Troubles = append(r.Troubles, s.troubleRow(t))
	}
	return r
}

// countMembers counts those at the address at which the group runs, or returns nil if they are unknown.
func countMembers(g *groups.Facts, at string) *int {
	switch d := g.Description; {
	case g.State == groups.StateUnknown, d != nil && g.Members == 0 && d.OwnersUnknown() != "":
		return nil
	case at == "":
		return &g.Members
	case d.Readers() != nil:
		return new(len(d.Readers().Members))
	case at == groups.AtKafka:
		return new(d.InKafka.Members())
	}
	return nil
}

func atKafka(g *groups.Facts) bool { return g.Description != nil && g.Description.AtKafka() }

// placed names the kinds of a group's placements that its state does not tell.
func placed(g *groups.Facts) string {
	if g.Description == nil {
		return ""
	}
	var kinds []string
	for _, p := range g.Description.Placements {
		if p.Kind != string(g.State) {
			kinds = append(kinds, p.Kind)
		}
	}
	return strings.Join(slices.Compact(kinds), ", ")
}

func (s *site) troubleRow(t groups.Report) troubleRow {
	return troubleRow{t.Kind, problem.NameOf(t.Kind), text(t.What), text(s.commands.WithFlagsNote(t.Why)), millis(&t.Since), s.commands.For(t)}
}

// causeRow is a trouble of the cluster.
type causeRow struct {
	Subject text `json:"subject"`
	troubleRow
}

// renderStatus adds the cluster's troubles, which every view names, and what cannot be observed.
func (s *site) renderStatus(o *groups.Observation, f *frame) {
	f.status = o.Status()
	for _, t := range f.status.Troubles {
		if t.Group == nil {
			f.Causes = append(f.Causes, causeRow{text(t.Subject), s.troubleRow(t)})
		}
	}
	f.noQuorum = len(f.Causes) > 0 && f.Causes[0].Kind == groups.TroubleNoQuorum
	f.Needy, f.Waiting = f.status.Counts()
	f.Unknown = texts(f.status.Unknown)
	if r := status.QuorumAtRisk(f.status.Quorum, s.commands); r != nil {
		f.Risk = &riskRow{text(r.What), text(r.Do), r.Command}
	}
}

// riskRow is a status.Remark.
type riskRow struct {
	What    text   `json:"what"`
	Do      text   `json:"do"`
	Command string `json:"command"`
}
