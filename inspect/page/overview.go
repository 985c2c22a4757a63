package page

import (
	"net/url"
	"slices"
	"time"

	"github.com/muster-io/muster/rebalance/groups"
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
}

// groupRow is a group in the overview, and the head of its own view.
type groupRow struct {
	ID         string       `json:"id"` // the name as it stands in a URL, which keeps invalid UTF-8
	Name       name         `json:"name"`
	Kind       string       `json:"kind"`
	State      string       `json:"state"`
	Members    int          `json:"members"`
	Partitions int          `json:"partitions"`
	Owned      int          `json:"owned"`
	Lag        *int64       `json:"lag"`
	LagPartial bool         `json:"lagPartial,omitempty"`
	Trend      string       `json:"trend"`
	Topics     []name       `json:"topics"`
	LastCommit int64        `json:"lastCommit"`
	Observed   int64        `json:"observed"`
	LastMove   int64        `json:"lastMove"`
	LastCause  text         `json:"lastCause"`
	Migration  text         `json:"migration,omitempty"`
	Troubles   []troubleRow `json:"troubles"`
	Command    string       `json:"command"`
}

type troubleRow struct {
	What    text   `json:"what"`
	Why     text   `json:"why"`
	Since   int64  `json:"since"`
	Command string `json:"command"`
}

func (v *overview) render(o *groups.Observation, f *frame) {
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
			rows[i].value = v.groupRow(g)
		}
	}
	v.rendered = byName
	f.list("groups", rows)
}

// isNews reports whether more has changed than lag and commits. old may be nil.
func isNews(old, g *groups.Facts) bool {
	if old == nil || old == g {
		return old == nil
	}
	return old.State != g.State || old.Members != g.Members || old.Owned != g.Owned || (old.Lag == nil) != (g.Lag == nil) ||
		orZero(old.LastMove).Revision != orZero(g.LastMove).Revision ||
		!slices.EqualFunc(old.Troubles, g.Troubles, func(a, b groups.Trouble) bool { return a.Kind == b.Kind })
}

func (s *site) groupRow(g *groups.Facts) groupRow {
	r := groupRow{ID: url.QueryEscape(g.Group), Name: name(g.Group), Kind: g.Kind, State: string(g.State),
		Members: g.Members, Partitions: g.Partitions, Owned: g.Owned, Lag: g.Lag, LagPartial: g.LagPartial, Trend: string(g.Trend),
		Topics: []name{}, LastCommit: millis(g.LastCommit), Observed: millis(g.Observed), Migration: text(g.Migration),
		Troubles: []troubleRow{}, Command: s.commands.on("groups describe", g.Group)}
	for _, t := range g.Topics {
		r.Topics = append(r.Topics, name(t.Topic))
	}
	if m := g.LastMove; m != nil {
		r.LastMove, r.LastCause = millis(&m.Time), brief(m.Cause)
	}
	for _, t := range g.Troubles {
		r.Troubles = append(r.Troubles, troubleRow{text(t.What), text(t.Why), millis(&t.Since), s.nextCommand(g.Group, t.Kind)})
	}
	return r
}

// nextCommand returns the command that tells most about a kind of trouble.
func (s *site) nextCommand(group string, kind groups.TroubleKind) string {
	switch kind {
	case groups.TroubleMissingTopic:
		return s.commands.plain("topics list")
	case groups.TroubleUnknown:
		return s.commands.plain("brokers list")
	case groups.TroubleKafka:
		return s.commands.plain("registry doctor")
	case groups.TroublePastEnd:
		return s.commands.on("offsets show", group)
	case groups.TroubleNoMembers:
		return s.commands.on("groups history", group)
	case groups.TroubleShared, groups.TroubleRefused, groups.TroubleOwnerless, groups.TroubleMoving:
		return s.commands.on("groups verify", group)
	}
	return s.commands.on("groups describe", group)
}
