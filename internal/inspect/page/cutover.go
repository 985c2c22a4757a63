package page

import (
	"cmp"
	"context"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/inspect/survey"
)

const (
	// A survey reads all groups of the old ZooKeeper, which has the brokers to serve too.
	surveyInterval = 15 * time.Second
	surveyLimit    = 2 * time.Minute
	maxSurveyRows  = 5000
)

// cutoverView shows what "muster cutover status" shows.
type cutoverView struct {
	*site
	rendered *estate
}

func newCutoverView(s *site, w *watcher) *cutoverView {
	s.estate.watch(w)
	return &cutoverView{site: s}
}

// estate is the result of a survey.
type estate struct {
	At       int64         `json:"at"`
	Problem  text          `json:"problem"`
	Verdict  text          `json:"verdict"`
	Released bool          `json:"released"`
	Remarks  []remarkRow   `json:"remarks"`
	Totals   survey.Totals `json:"totals"`
	Omitted  int           `json:"omitted"`
	Command  string        `json:"command"`
	// TakeIdle is the command that moves the idle groups, if that is a next step.
	TakeIdle string `json:"takeIdle"`

	rows, spouts []row
}

type remarkRow struct {
	Text  text `json:"text"`
	Grave bool `json:"grave"`
}

type spoutRow struct {
	Path       name         `json:"path"`
	At         survey.Place `json:"at"`
	Topology   name         `json:"topology"`
	Topics     text         `json:"topics"`
	Partitions int          `json:"partitions"`
	LastCommit int64        `json:"lastCommit"`
	Next       text         `json:"next"`
}

type placeRow struct {
	ID         string          `json:"id"`
	Name       name            `json:"name"`
	At         survey.Place    `json:"at"`
	Idle       bool            `json:"idle"`
	Sides      [3]sideRow      `json:"sides"` // ZooKeeper, Muster, Kafka
	Clients    []string        `json:"clients"`
	Phase      text            `json:"phase"`
	LastCommit int64           `json:"lastCommit"`
	Lag        *int64          `json:"lag"`
	BlockedBy  []obstacleRow   `json:"blockedBy"`
	Moves      []sideChangeRow `json:"moves"`
	Next       text            `json:"next"`
	Command    string          `json:"command"`
}

type sideRow struct {
	Members      *int   `json:"members"`
	Hosts        []name `json:"hosts"`
	Unregistered bool   `json:"unregistered"`
}

type sideChangeRow struct {
	At      int64          `json:"at"` // 0 if it is unknown
	Result  cutover.Result `json:"result"`
	Summary text           `json:"summary"`
}

type obstacleRow struct {
	Kind string `json:"kind"`
	What text   `json:"what"`
	Do   text   `json:"do"`
}

func (v *cutoverView) render(_ *groups.Observation, f *frame) {
	e := v.estate.latest.Load()
	// What an earlier viewer has left behind must not pass for the present.
	if e == nil || e == v.rendered || f.Now-e.At > 2*surveyInterval.Milliseconds() {
		return
	}
	v.rendered = e
	single(f, "estate", e)
	f.list("places", e.rows)
	f.list("spouts", e.spouts)
}

func (s *site) surveyEstate(ctx context.Context) *estate {
	ctx, cancel := context.WithTimeout(ctx, surveyLimit)
	defer cancel()
	r, err := survey.Run(ctx, survey.Options{Store: s.Store, Root: s.Root, Dialer: s.Dialer, ZooKeeperLogin: s.ZooKeeperLogin, IdleAfter: survey.DefaultIdleAfter, Commands: s.commands})
	e := &estate{At: time.Now().UnixMilli(), Problem: errorText(err), Remarks: []remarkRow{}, Command: s.commands.Plain("cutover status")}
	if err != nil {
		return e
	}
	e.Verdict, e.Released, e.Totals = text(r.Verdict), r.Released(), r.Totals
	for _, remark := range slices.Concat(r.Reminders(), r.Notes()) {
		e.Remarks = append(e.Remarks, remarkRow{text(s.commands.WithFlagsNote(remark.Text)), remark.Grave})
	}
	for _, sp := range r.Spouts[:min(len(r.Spouts), maxSurveyRows)] {
		e.spouts = append(e.spouts, row{url.QueryEscape(sp.Path), spoutRow{name(sp.Path), sp.At, name(sp.Topology), text(strings.Join(sp.Topics, ", ")),
			sp.Partitions, millis(&sp.LastCommit), text(orZero(sp.Next))}})
	}
	if r.MayTakeIdle() {
		e.TakeIdle = s.commands.Plain("cutover take --all-idle")
	}
	slices.SortStableFunc(r.Groups, func(a, b survey.Group) int { return cmp.Compare(urgency(&a), urgency(&b)) })
	e.Omitted = max(len(r.Groups)-maxSurveyRows, 0)
	for _, g := range r.Groups[:len(r.Groups)-e.Omitted] {
		e.rows = append(e.rows, row{url.QueryEscape(g.Name), s.placeRow(g)})
	}
	return e
}

// urgency is lowest for the groups that come first.
func urgency(g *survey.Group) int {
	order := []survey.Place{survey.Split, survey.AtZooKeeper, survey.AtMuster, survey.AtKafka}
	switch place := slices.Index(order, g.At); {
	case g.Idle:
		return len(order) + place
	case len(g.BlockedBy) > 0:
		return -1
	default:
		return place
	}
}

func (s *site) placeRow(g survey.Group) placeRow {
	r := placeRow{
		ID:         url.QueryEscape(g.Name),
		Name:       name(g.Name),
		At:         g.At,
		Idle:       g.Idle,
		Clients:    g.Clients,
		Phase:      text(orZero(g.Phase)),
		LastCommit: millis(g.LastCommit),
		Lag:        g.Lag,
		BlockedBy:  []obstacleRow{},
		Moves:      []sideChangeRow{},
		Next:       text(s.commands.WithFlagsNote(orZero(g.Next))),
		Command:    s.commands.On("cutover status", g.Name),
	}
	for i, side := range []survey.Side{g.ZooKeeper, g.Muster, g.Kafka} {
		r.Sides[i] = sideRow{Members: side.Members, Hosts: []name{}, Unregistered: side.Unregistered}
		for _, host := range side.Hosts {
			r.Sides[i].Hosts = append(r.Sides[i].Hosts, name(host))
		}
	}
	for _, m := range g.Moves {
		r.Moves = append(r.Moves, sideChangeRow{max(m.Time.UnixMilli(), 0), m.Result, text(m.Summary())})
	}
	for _, o := range g.BlockedBy {
		r.BlockedBy = append(r.BlockedBy, obstacleRow{o.Kind, text(s.commands.WithFlagsNote(o.What)), text(s.commands.WithFlagsNote(o.Do))})
	}
	return r
}
