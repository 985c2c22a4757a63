package groups

import (
	"cmp"
	"fmt"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
)

// A Line is a row of the history, as the command line and the page print it.
type Line struct{ Member, Action, Partitions, Reason string }

// Lines returns one line, and for a new target of a consumer group one more for each of its moves.
func (e Entry) Lines() []Line {
	first := Line{e.Member, e.Action, PartitionsText(e.Partitions), *cmp.Or(e.Reason, new("-"))}
	if e.Action != ActionRebalanced {
		return []Line{first}
	}
	facts := fmt.Sprintf("%d, %s", *e.Generation, safetext.Count(int(*e.Members), "member"))
	switch {
	case e.Moved != nil:
		facts = "epoch " + facts
		if *e.Members > 0 {
			facts += ", " + safetext.Count(*e.Moved, "partition") + " moved"
		}
		if e.Omitted > 0 {
			facts += fmt.Sprintf(", %d of them not recorded", e.Omitted)
		}
	case e.Share:
		facts = "share group, epoch " + facts
	default:
		facts = "generation " + facts
	}
	first.Reason += " (" + facts + ")"
	lines := []Line{first}
	for _, h := range e.Moves {
		line := Line{h.To, "assigned", h.Topic + ":" + safetext.Ranges(h.Partitions), "from " + cmp.Or(h.From, "nobody")}
		if h.To == "" {
			line.Member, line.Action, line.Reason = h.From, "unassigned", "to nobody"
		}
		lines = append(lines, line)
	}
	return lines
}

// PartitionsText abbreviates sorted partitions as the commands take them: orders:0-3,7 audit:0.
func PartitionsText(list []PartitionName) string {
	var parts []string
	for run := range safetext.Runs(list, func(a, b PartitionName) bool { return a.Topic == b.Topic }) {
		numbers := make([]int32, len(run))
		for i, p := range run {
			numbers[i] = p.Partition
		}
		parts = append(parts, run[0].Topic+":"+safetext.Ranges(numbers))
	}
	return strings.Join(parts, " ")
}
