package page

import (
	"fmt"
	"slices"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

// Limits of the picture, which keep it cheap to draw.
const (
	maxColumns = 20 // moves
	maxTracks  = 64
)

// A picture shows who owned what. It has a column for each move, and one for the time before
// the first. A scale of time would not do: pauses last milliseconds, and moves come in
// bursts that are hours apart.
type picture struct {
	Columns []column `json:"columns"`
	Tracks  []track  `json:"lanes"`
	Omitted int      `json:"omitted"` // partitions beyond maxTracks
}

type column struct {
	Time  int64 `json:"time"` // 0 for the time before the first move
	Cause text  `json:"cause"`

	partial bool // a partition without a handover may have moved too
}

// A track stands for the partitions of one topic that have had the same owners and pauses.
type track struct {
	Topic   name  `json:"topic"`
	Numbers text  `json:"numbers"`
	Bars    []bar `json:"bars"`

	list []registry.TopicPartition
}

// A bar is one ownership without a pause.
type bar struct {
	Owner   text   `json:"owner"` // empty for nobody
	Columns int    `json:"columns"`
	Pause   *int64 `json:"pause"` // before it, in milliseconds
	// Untimed means that the pause has a part of unknown length, as after a death that no daemon saw.
	Untimed bool `json:"untimed,omitempty"`
}

// A step is a handover in a column of the picture.
type step struct {
	column   int
	handover *groups.Handover
}

// unknownOwner stands between moves whose record is incomplete.
const unknownOwner text = "(unknown)"

// drawPicture returns nil if there is nothing to show.
func drawPicture(rows []groups.Row, moves []groups.GroupMove, labels labels) *picture {
	moves = slices.DeleteFunc(slices.Clone(moves), func(m groups.GroupMove) bool { return len(m.Handovers) == 0 && !m.Partial })
	moves = moves[max(len(moves)-maxColumns, 0):]
	if len(moves) == 0 || len(rows) == 0 {
		return nil
	}
	// All partitions over fewer moves tell more than some of them over many.
	p := drawTracks(rows, moves, labels)
	for n := len(moves) / 2; n > 0 && len(p.Tracks) > maxTracks; n /= 2 {
		if shorter := drawTracks(rows, moves[len(moves)-n:], labels); len(shorter.Tracks) <= maxTracks {
			p = shorter
		}
	}
	p.limitTracks()
	p.dropEmptyStart()
	for i, l := range p.Tracks {
		p.Tracks[i].Numbers = listPartitions(l.list)[len(l.Topic)+1:]
	}
	return p
}

func drawTracks(rows []groups.Row, moves []groups.GroupMove, labels labels) *picture {
	p := &picture{Columns: []column{{}}}
	steps := map[registry.TopicPartition][]step{}
	for _, m := range moves {
		for i, h := range m.Handovers {
			for _, n := range h.Partitions {
				steps[registry.TopicPartition{Topic: h.Topic, Number: n}] = append(steps[registry.TopicPartition{Topic: h.Topic, Number: n}], step{len(p.Columns), &m.Handovers[i]})
			}
		}
		p.Columns = append(p.Columns, column{millis(&m.Time), brief(m.Cause), m.Partial})
	}
	tracks := map[string]int{} // indexes, by topic and bars
	for _, r := range rows {
		part := registry.TopicPartition{Topic: r.Topic, Number: r.Partition}
		bars := p.drawBars(steps[part], labels.ofOwner(r), labels)
		key := trackKey(r.Topic, bars)
		i, ok := tracks[key]
		if !ok {
			i, tracks[key] = len(p.Tracks), len(p.Tracks)
			p.Tracks = append(p.Tracks, track{Topic: name(r.Topic), Bars: bars})
		}
		p.Tracks[i].list = append(p.Tracks[i].list, part)
	}
	return p
}

// drawBars fills the columns of one partition, given its steps and its present owner.
func (p *picture) drawBars(steps []step, owner text, labels labels) []bar {
	// Going back from the present, each step tells the owner before it.
	cells := make([]bar, len(p.Columns))
	moved := make([]bool, len(cells))
	for c := len(cells) - 1; c >= 0; c-- {
		cells[c] = bar{Owner: owner, Columns: 1}
		if p.Columns[c].partial {
			owner = unknownOwner
		}
		// If one move hands a partition over twice, the last owner counts, and both pauses.
		for ; len(steps) > 0 && steps[len(steps)-1].column == c; steps = steps[:len(steps)-1] {
			h := steps[len(steps)-1].handover
			if !moved[c] {
				cells[c].Owner = labels[h.To]
			}
			if pause := pauseOf(*h); pause != nil {
				cells[c].Pause = new(orZero(cells[c].Pause) + *pause)
			} else if h.From != "" && h.To != "" {
				cells[c].Untimed = true
			}
			owner, moved[c] = labels[h.From], true
		}
	}
	bars := cells[:1]
	for c := 1; c < len(cells); c++ {
		last := &bars[len(bars)-1]
		if cells[c].Pause == nil && !cells[c].Untimed && (cells[c].Owner == last.Owner || !moved[c] && !p.Columns[c].partial) {
			last.Columns++
		} else {
			bars = append(bars, cells[c])
		}
	}
	return bars
}

func trackKey(topic string, bars []bar) string {
	key := []byte(topic)
	for _, b := range bars {
		key = fmt.Appendf(key, "\x00%s\x00%d %t %d %t", b.Owner, b.Columns, b.Pause != nil, orZero(b.Pause), b.Untimed)
	}
	return string(key)
}

// limitTracks keeps the tracks that moved last.
func (p *picture) limitTracks() {
	if len(p.Tracks) <= maxTracks {
		return
	}
	slices.SortStableFunc(p.Tracks, func(a, b track) int { return a.Bars[len(a.Bars)-1].Columns - b.Bars[len(b.Bars)-1].Columns })
	for _, l := range p.Tracks[maxTracks:] {
		p.Omitted += len(l.list)
	}
	p.Tracks = p.Tracks[:maxTracks]
}

// dropEmptyStart removes the first column if nobody owned anything then, as in a new group.
func (p *picture) dropEmptyStart() {
	if slices.ContainsFunc(p.Tracks, func(l track) bool { return l.Bars[0].Owner != "" }) {
		return
	}
	p.Columns = p.Columns[1:]
	for i, l := range p.Tracks {
		l.Bars[0].Columns--
		if l.Bars[0].Columns == 0 {
			p.Tracks[i].Bars = l.Bars[1:]
		}
	}
}
