package groups

import (
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
)

// A group rebalances all the time if the same members cause its moves again and again. The
// number of moves alone would also accuse the rolling restart of a large group.
const (
	// restlessRounds is how many members must come and go one after another. A member that keeps
	// its id makes a round with two moves.
	restlessRounds = 5
	restlessWindow = 2 * time.Minute
	// disturbedWindow applies if another member has stayed throughout. It spans members that are
	// removed after a session timeout. Alone, such a pace is that of a periodic job.
	disturbedWindow = 10 * time.Minute
	// The condition ends when no move has come for calmFactor usual gaps, or for leastCalm.
	calmFactor = 3
	leastCalm  = 15 * time.Second
)

// restlessness says how often a group rebalances and who causes it, or returns "" if it is calm.
func restlessness(now time.Time, moves []GroupMove, members []Member) string {
	if isPlanned := func(m GroupMove) bool { return m.planned }; slices.ContainsFunc(moves, isPlanned) {
		moves = slices.DeleteFunc(slices.Clone(moves), isPlanned)
	}
	if len(moves) < restlessRounds || now.Sub(moves[len(moves)-restlessRounds].Time) > disturbedWindow {
		return ""
	}
	present, windows := map[string]bool{}, []time.Duration{restlessWindow}
	for _, m := range members {
		present[m.ID] = true
	}
	first := slices.IndexFunc(moves, func(m GroupMove) bool { return now.Sub(m.Time) <= disturbedWindow })
	if slices.ContainsFunc(members, func(m Member) bool { return m.Since != nil && hasOutlasted(*m.Since, moves[first:]) }) {
		windows = append(windows, disturbedWindow)
	}
	for _, window := range windows {
		first := slices.IndexFunc(moves, func(m GroupMove) bool { return now.Sub(m.Time) <= window })
		if first < 0 {
			continue
		}
		recent := moves[first:]
		rounds, last := countRounds(recent, present)
		if n, latest := countTurnovers(recent, members, present); n >= restlessRounds && (rounds < restlessRounds || latest.Time.After(last.Time)) {
			rounds, last = max(rounds, n), latest
		}
		span := recent[len(recent)-1].Time.Sub(recent[0].Time)
		if rounds >= restlessRounds && now.Sub(last.Time) <= max(leastCalm, calmFactor*span/time.Duration(2*rounds)) {
			return fmt.Sprintf("%s in %s, by members that come and go; the latest: %s",
				safetext.Count(len(recent), "rebalance"), span.Round(time.Second), last.Cause)
		}
	}
	return ""
}

// hasOutlasted reports whether a member that joined at a time has seen enough of the moves.
func hasOutlasted(joined time.Time, moves []GroupMove) bool {
	return len(moves) >= restlessRounds && joined.Before(moves[len(moves)-restlessRounds].Time)
}

// countTurnovers returns how often the places beside the steady members have been vacated on
// average, and the last of those moves. A coordinator's entry names only the member of its first
// event, so countRounds misses one that joins in another's rebalance and gets no partition.
func countTurnovers(moves []GroupMove, members []Member, present map[string]bool) (turnovers int, last GroupMove) {
	gone, places := map[string]bool{}, 0
	for _, m := range moves {
		places = max(places, m.size)
		if m.size > 0 && m.member != "" && !present[m.member] {
			gone[m.member], last = true, m
		}
	}
	for _, m := range members {
		if m.Since != nil && m.Since.Before(moves[0].Time) && m.InstanceID == nil { // a static member changes its id
			places--
		}
	}
	if places <= 0 {
		return 0, last
	}
	return len(gone) / places, last
}

// countRounds returns the number of short memberships that follow each other, or half of the
// moves by one member if that is more, and the last of those moves.
func countRounds(moves []GroupMove, present map[string]bool) (rounds int, last GroupMove) {
	appeared := map[string]int{} // the index of the move that brought a member, or -1 if it is older
	note := func(id string, at int) {
		if _, known := appeared[id]; !known && id != "" {
			appeared[id] = at
		}
	}
	caused, ended, lives := map[string]int{}, 0, 0
	for i, m := range moves {
		if at, known := appeared[m.member]; known && at >= ended && !present[m.member] {
			lives, ended, appeared[m.member] = lives+1, i, -1
			rounds, last = max(rounds, lives), m
		}
		for _, h := range m.Handovers {
			note(h.From, -1)
		}
		for _, h := range m.Handovers {
			note(h.To, i)
		}
		note(m.member, i)
		caused[m.member]++
		if n := caused[m.member] / 2; m.member != "" && n >= restlessRounds {
			rounds, last = max(rounds, n), m
		}
	}
	return rounds, last
}
