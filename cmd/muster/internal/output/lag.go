package output

import (
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/groups"
)

// LagText shows a group's lag, with "+" if a part of it is unknown.
func LagText(f *groups.Facts) string {
	switch {
	case f.LagPartial && f.Lag == nil:
		return "unknown"
	case f.LagPartial:
		return fmt.Sprintf("%d+", *f.Lag)
	}
	return Or(f.Lag, "-")
}

// LagTimeHeading is that of the column which says how long the oldest unread record has waited.
const LagTimeHeading = "LAG-TIME"

// IsBehind reports whether a lag is known, and above 0.
func IsBehind(lag *int64) bool { return lag != nil && *lag > 0 }

// AnyBehind reports whether a table of these rows needs the column LagTimeHeading.
func AnyBehind(rows []groups.Row) bool {
	return slices.ContainsFunc(rows, func(r groups.Row) bool { return IsBehind(r.Lag) })
}

// LagTime is a cell of that column, with ">" for "at least". u is nil if no daemon has told it.
func LagTime(behind bool, u *groups.Unread, now time.Time) string {
	switch {
	case !behind:
		return "-"
	case u == nil:
		return "unknown"
	case u.AtLeast:
		return ">" + Age(&u.Since, now)
	}
	return Age(&u.Since, now)
}

// UnreadByPartition indexes the Unread of p by the result of safetext.Partition.
func UnreadByPartition(p groups.Progress) map[string]*groups.Unread {
	index := make(map[string]*groups.Unread, len(p.Unread))
	for i, u := range p.Unread {
		index[safetext.Partition(u.Topic, u.Partition)] = &p.Unread[i]
	}
	return index
}

// DoneIn shows how long a group needs to catch up, or "" if that is unknown. It is an estimate,
// so it has one unit.
func DoneIn(p groups.Progress, now time.Time) string {
	if p.CaughtUpAt == nil || p.Trend != groups.TrendCatchingUp {
		return ""
	}
	switch left := max(p.CaughtUpAt.Sub(now), time.Second); {
	case left < 100*time.Second:
		return fmt.Sprintf("%.0fs", left.Seconds())
	case left < 100*time.Minute:
		return fmt.Sprintf("%.0fm", left.Minutes())
	case left < 100*time.Hour:
		return fmt.Sprintf("%.0fh", left.Hours())
	default:
		return fmt.Sprintf("%.0fd", left.Hours()/24)
	}
}

// LagTimeClauses words what is known of a group's lag in time.
func LagTimeClauses(p groups.Progress, now time.Time) (clauses []string) {
	if u := p.OldestUnread; u != nil {
		waited := Age(&u.Since, now)
		if u.AtLeast {
			waited = "at least " + waited
		}
		clauses = append(clauses, fmt.Sprintf("the oldest unread record, in %s, has waited %s", safetext.Partition(u.Topic, u.Partition), waited))
	}
	if left := DoneIn(p, now); left != "" {
		clauses = append(clauses, "done in about "+left)
	}
	return clauses
}
