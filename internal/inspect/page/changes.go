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

	latest groups.LatestEvents
	at     time.Time
	rows   []row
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

func (s *site) readChanges(ctx context.Context) *changes {
	var before groups.LatestEvents
	if last := s.changes.latest.Load(); last != nil {
		before = last.latest
	}
	ctx, cancel := context.WithTimeout(ctx, readLimit)
	defer cancel()
	latest, err := before.Update(ctx, s.Store, s.Root, s.Observer.Latest(), shownChanges)
	c := &changes{Problem: errorText(err), Command: s.commands.Plain("groups history --since 1h"), latest: latest, at: time.Now()}
	seen := map[int64]int{} // one revision may have several entries
	for _, e := range latest.Events {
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
