package page

import (
	"fmt"
	"slices"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

// maxHandovers is how many handovers of one move the page lists. A move of a large eager
// group has one for each member and topic.
const maxHandovers = 4

type moveRow struct {
	Time      int64         `json:"time"`
	Cause     text          `json:"cause"`
	Handovers []handoverRow `json:"handovers"`
	More      int           `json:"more"`    // handovers that are left out
	Partial   bool          `json:"partial"` // the history lacks some
	Pause     *int64        `json:"pause"`   // the longest of all, in milliseconds
	Command   string        `json:"command"`
}

type handoverRow struct {
	Partitions text   `json:"partitions"`
	From       text   `json:"from"`
	To         text   `json:"to"`
	Pause      *int64 `json:"pause"`
}

// moves lists the moves, newest first.
func (v *groupView) moves(moves []groups.GroupMove, labels labels) []row {
	var rows []row
	seen := map[int64]int{} // one revision may begin several moves
	for _, m := range moves {
		r := moveRow{Time: millis(&m.Time), Cause: text(m.Cause), Handovers: []handoverRow{}, Partial: m.Partial,
			More: max(len(m.Handovers)-maxHandovers, 0), Command: v.commands.On("groups history", v.group)}
		for i, h := range m.Handovers {
			pause := pauseOf(h)
			if pause != nil && *pause >= orZero(r.Pause) {
				r.Pause = pause
			}
			if i < maxHandovers {
				list := make([]registry.TopicPartition, len(h.Partitions))
				for i, n := range h.Partitions {
					list[i] = registry.TopicPartition{Topic: h.Topic, Number: n}
				}
				r.Handovers = append(r.Handovers, handoverRow{listPartitions(list), labels[h.From], labels[h.To], pause})
			}
		}
		seen[m.Revision]++
		rows = append(rows, row{fmt.Sprint(m.Revision, ".", seen[m.Revision]), r})
	}
	slices.Reverse(rows)
	return rows
}

// lastHandovers returns the latest change of owner of each partition, as far as it is known.
func lastHandovers(moves []groups.GroupMove) map[registry.TopicPartition]*groups.Handover {
	last := map[registry.TopicPartition]*groups.Handover{}
	for _, m := range moves {
		if m.Partial {
			clear(last)
		}
		for i, h := range m.Handovers {
			for _, number := range h.Partitions {
				if h.From != h.To {
					last[registry.TopicPartition{Topic: h.Topic, Number: number}] = &m.Handovers[i]
				}
			}
		}
	}
	return last
}

// pauseOf returns the milliseconds for which nobody had the partitions, or nil if unknown.
func pauseOf(h groups.Handover) *int64 {
	if h.Stopped == nil || h.Resumed == nil {
		return nil
	}
	return new(max(h.Resumed.Sub(*h.Stopped).Milliseconds(), 0)) // the two may come from different clocks
}
