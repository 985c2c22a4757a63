package page

import (
	"net/url"

	"github.com/muster-io/muster/rebalance/groups"
)

// overview lists all groups.
type overview struct {
	*site
	rendered map[string]*groups.Facts // by group
}

// groupRow is a group in the overview, and the head of its own view.
type groupRow struct {
	ID         string       `json:"id"` // the name as it stands in a URL, which keeps invalid UTF-8
	Name       name         `json:"name"`
	Kind       string       `json:"kind"`
	State      groups.State `json:"state"`
	Members    int          `json:"members"`
	Partitions int          `json:"partitions"`
	Owned      int          `json:"owned"`
	Lag        *int64       `json:"lag"`
	LagPartial bool         `json:"lagPartial,omitempty"`
	Trend      groups.Trend `json:"trend"`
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
	rows, rendered := make([]row, len(o.Groups)), make(map[string]*groups.Facts, len(o.Groups))
	for i, g := range o.Groups {
		rows[i].key, rendered[g.Group] = url.QueryEscape(g.Group), g
		if v.rendered[g.Group] != g {
			rows[i].value = v.groupRow(g)
		}
	}
	v.rendered = rendered
	f.list("groups", rows)
}

func (s *site) groupRow(g *groups.Facts) groupRow {
	r := groupRow{ID: url.QueryEscape(g.Group), Name: name(g.Group), Kind: g.Kind, State: g.State,
		Members: g.Members, Partitions: g.Partitions, Owned: g.Owned, Lag: g.Lag, LagPartial: g.LagPartial, Trend: g.Trend,
		Topics: []name{}, LastCommit: millis(g.LastCommit), Observed: millis(g.Observed), Migration: text(g.Migration),
		Troubles: []troubleRow{}, Command: s.commands.on("groups describe", g.Group)}
	for _, t := range g.Topics {
		r.Topics = append(r.Topics, name(t.Topic))
	}
	if m := g.LastMove; m != nil {
		r.LastMove, r.LastCause = millis(&m.Time), text(m.Cause)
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
	case groups.TroublePastEnd:
		return s.commands.on("offsets show", group)
	case groups.TroubleNoMembers:
		return s.commands.on("groups history", group)
	case groups.TroubleShared, groups.TroubleRefused, groups.TroubleOwnerless, groups.TroubleMoving:
		return s.commands.on("groups verify", group)
	}
	return s.commands.on("groups describe", group)
}
