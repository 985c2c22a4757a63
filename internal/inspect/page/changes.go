package page

import (
	"context"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/groups"
)

const (
	// shownChanges is how many entries of the cluster's history the overview has.
	shownChanges    = 10
	changesInterval = 2 * time.Second
	// maxChangeText bounds the partitions and the reason of an entry, in bytes.
	maxChangeText = 300
)

// changes has the latest entries of muster groups history.
type changes struct {
	Problem text   `json:"problem"`
	Command string `json:"command"`

	version string // see groups.Observation.LatestChanged
	at      time.Time
	rows    []row
}

type changeRow struct {
	Time       int64  `json:"time"`
	Bound      string `json:"bound,omitempty"` // "before" or "after", if Time is only that
	GroupID    string `json:"groupId"`
	Group      name   `json:"group"`
	Member     text   `json:"member"`
	Action     text   `json:"action"`
	Partitions text   `json:"partitions"`
	Reason     text   `json:"reason"`
}

// readChanges reads only the groups that have changed last, and only if they have changed again.
func (s *site) readChanges(ctx context.Context) *changes {
	o := s.Observer.Latest()
	names, version := o.LatestChanged(shownChanges)
	if last := s.changes.latest.Load(); last != nil && last.version == version && last.Problem == "" {
		same := *last
		same.at = time.Now()
		return &same
	}
	ctx, cancel := context.WithTimeout(ctx, readLimit)
	defer cancel()
	events, err := groups.LatestEvents(ctx, s.Store, s.Root, names, shownChanges)
	c := &changes{Problem: errorText(err), Command: s.commands.Plain("groups history --since 1h"), version: version, at: time.Now()}
	seen := map[int64]int{} // one revision may have several entries
	for _, e := range groups.DateOutages(events, o.ClusterTroubles(), time.Time{}) {
		line := e.Lines()[0]
		r := changeRow{Time: millis(e.Time), GroupID: url.QueryEscape(orZero(e.Group)), Group: name(orZero(e.Group)), Member: brief(line.Member),
			Action: text(line.Action), Partitions: text(safetext.Abridge(line.Partitions, maxChangeText)), Reason: brief(line.Reason)}
		if e.AtLatest {
			r.Bound = "before"
		} else if e.After != nil {
			r.Time, r.Bound = millis(e.After), "after"
		}
		seen[e.Revision]++
		c.rows = append(c.rows, row{fmt.Sprint(e.Revision, ".", seen[e.Revision]), r})
	}
	slices.Reverse(c.rows)
	return c
}

func (v *overview) renderChanges(f *frame) {
	// What an earlier viewer has left behind must not pass for the present.
	if c := v.changes.latest.Load(); c != nil && time.Since(c.at) <= changesInterval+readLimit {
		single(f, "history", c)
		f.list("changes", c.rows)
	}
}
