package page

import (
	"fmt"
	"net/url"
	"slices"

	"github.com/muster-io/muster/internal/inspect/groups"
)

const (
	// maxRows bounds the memory of all streams. Each has a copy of its rows, and a frame with
	// them while its browser reads: about a kilobyte a row.
	maxRows = 100_000
	// freeRows is the size up to which a view does not count, so that large ones keep no small one out.
	freeRows = 1000
)

var errNoRoom = fmt.Errorf("the pages that are open on this daemon show %d rows, which is the limit; close some", maxRows)

// reserve changes the rows that a stream holds to those that its view has now. A view that is
// alone may have any size.
func (s *site) reserve(held *int64, query url.Values) error {
	rows := int64(s.rowsOf(query))
	if rows <= freeRows {
		rows = 0
	}
	grown := rows - *held
	*held = rows
	if all := s.rows.Add(grown); grown > 0 && all > max(maxRows, rows) {
		return errNoRoom
	}
	return nil
}

func (s *site) rowsOf(query url.Values) int {
	if query.Get("view") == "cluster" {
		return len(orZero(s.inventory.latest.Load()).topics)
	}
	if query.Get("view") == "cutover" {
		return len(orZero(s.estate.latest.Load()).rows)
	}
	list, group := s.Observer.Latest().Groups, query.Get("group")
	if group == "" {
		return len(list)
	}
	i := slices.IndexFunc(list, func(g *groups.Facts) bool { return g.Group == group })
	if i < 0 {
		return 0
	}
	d := orZero(list[i].Description)
	return len(d.Partitions) + len(d.Members)
}
