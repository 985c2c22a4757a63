package page

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

// handOver moves the partitions from first to last of topic t. A negative pause is unknown.
func handOver(first, last int32, from, to string, pauseMillis int64) groups.Handover {
	h := groups.Handover{Topic: "t", From: from, To: to}
	for n := first; n <= last; n++ {
		h.Partitions = append(h.Partitions, n)
	}
	if pauseMillis >= 0 {
		h.Stopped, h.Resumed = new(time.UnixMilli(0)), new(time.UnixMilli(pauseMillis))
	}
	return h
}

func moveOf(handovers ...groups.Handover) groups.GroupMove {
	return groups.GroupMove{Handovers: handovers}
}

// draw draws the picture of partitions with those owners, by number.
func draw(owners []string, moves ...groups.GroupMove) *picture {
	d := &groups.Description{}
	for n, id := range owners {
		d.Partitions = append(d.Partitions, groups.Row{Topic: "t", Partition: int32(n)})
		if id != "" {
			d.Partitions[n].Owner, d.Partitions[n].Member = &id, &id
			d.Members = append(d.Members, groups.Member{ID: id})
		}
	}
	return drawPicture(d.Partitions, moves, labelMembers(d, moves))
}

// String writes each bar as its pause, owner and width.
func (p *picture) String() string {
	var tracks []string
	for _, l := range p.Tracks {
		line := fmt.Sprintf("%s %s:", l.Topic, l.Numbers)
		for _, b := range l.Bars {
			if b.Pause != nil {
				line += fmt.Sprintf(" %dms", *b.Pause)
			}
			if b.Untimed {
				line += " ?"
			}
			line += fmt.Sprintf(" %s×%d", b.Owner, b.Columns)
		}
		tracks = append(tracks, line)
	}
	return strings.Join(tracks, "\n")
}

func TestPicture(t *testing.T) {
	partial := groups.GroupMove{Partial: true}
	for _, c := range []struct {
		name   string
		owners string
		moves  []groups.GroupMove
		want   string
	}{
		{"a new group has no column before its first move", "a,a,b,b",
			[]groups.GroupMove{moveOf(handOver(0, 3, "", "a", -1)), moveOf(), moveOf(handOver(2, 3, "a", "b", 12))},
			"t 0-1: a×2\nt 2-3: a×1 12ms b×1"},
		{"a pause without a new owner", "a,b",
			[]groups.GroupMove{moveOf(handOver(0, 0, "a", "a", 3000))},
			"t 0: a×1 3000ms a×1\nt 1: b×2"},
		{"a pause of unknown length is a pause", "b,a",
			[]groups.GroupMove{moveOf(handOver(0, 0, "a", "b", -1), handOver(1, 1, "a", "a", -1))},
			"t 0: a×1 ? b×1\nt 1: a×1 ? a×1"},
		{"a time without an owner", "b,",
			[]groups.GroupMove{moveOf(handOver(0, 1, "a", "", -1)), moveOf(handOver(0, 0, "", "b", -1))},
			"t 0: a×1 ×1 b×1\nt 1: a×1 ×2"},
		{"two handovers in one move", "c",
			[]groups.GroupMove{moveOf(handOver(0, 0, "a", "b", 5), handOver(0, 0, "b", "c", 7))},
			"t 0: a×1 12ms c×1"},
		{"an incomplete move hides the owners before it, unless a handover tells them", "c,c",
			[]groups.GroupMove{moveOf(handOver(0, 0, "a", "b", 5)), partial},
			"t 0: a×1 5ms b×1 c×1\nt 1: (unknown)×2 c×1"},
	} {
		if got := draw(strings.Split(c.owners, ","), c.moves...).String(); got != c.want {
			t.Errorf("%s:\n%s\nwant\n%s", c.name, got, c.want)
		}
	}
}

func TestPictureOfLargeGroup(t *testing.T) {
	owners := make([]string, 1000)
	for n := range owners {
		owners[n] = fmt.Sprintf("%08x-1111-2222-3333-444444444444", n%500)
	}
	var moves []groups.GroupMove
	for n := range int32(50) {
		moves = append(moves, moveOf(handOver(950+n, 950+n, "old", owners[950+n], 9)))
	}
	p := draw(owners, moves...)
	shown := 0
	for _, l := range p.Tracks {
		shown += len(l.list)
	}
	first, _, _ := strings.Cut(p.String(), "\n")
	if len(p.Columns) != maxColumns+1 || len(p.Tracks) != maxTracks || shown+p.Omitted != 1000 || first != "t 999: old×20 9ms 000001f3×1" {
		t.Errorf("%d columns, %d tracks with %d partitions, %d omitted; first %s", len(p.Columns), len(p.Tracks), shown, p.Omitted, first)
	}
}

func TestPictureGivesUpMovesBeforePartitions(t *testing.T) {
	owners := slices.Repeat([]string{"a"}, 100)
	var moves []groups.GroupMove
	for n := range int32(4) { // each pauses 25 partitions, all for different times
		var m groups.GroupMove
		for p := 25 * n; p < 25*(n+1); p++ {
			m.Handovers = append(m.Handovers, handOver(p, p, "a", "a", int64(p)))
		}
		moves = append(moves, m)
	}
	if p := draw(owners, moves...); len(p.Columns) != 3 || len(p.Tracks) != 51 || p.Omitted != 0 {
		t.Errorf("%d columns, %d tracks, %d omitted", len(p.Columns), len(p.Tracks), p.Omitted)
	}
}

func TestLabelsAreShortAndDistinct(t *testing.T) {
	want := labels{
		"node-1": "node-1",
		"web-1:0f8fad5b-d9cb-469f-a165-70867728950e":                 "web-1:0f8fad5b",
		"consumer-billing-eu-1-7c9e6679-7425-40de-944b-e07fc1f90ae7": "consumer-…1-7c9e6679",
		"a-long-name-1-of-a-member":                                  "a-long-name-1-of-a-member",
		"a-long-name-2-of-a-member":                                  "a-long-name-2-of-a-member",
		"a\nb":                                                       `"a\nb"`,
	}
	d := &groups.Description{}
	for id := range want {
		d.Members = append(d.Members, groups.Member{ID: id})
	}
	for id, got := range labelMembers(d, nil) {
		if got != want[id] {
			t.Errorf("%q is %q, want %q", id, got, want[id])
		}
	}
}

func TestListPartitions(t *testing.T) {
	list := []registry.TopicPartition{{Topic: "a", Number: 0}, {Topic: "a", Number: 1}, {Topic: "a", Number: 2}, {Topic: "a", Number: 7}, {Topic: "b", Number: 8}}
	if got := listPartitions(list); got != "a:0-2,7 b:8" {
		t.Error(got)
	}
	for n := range int32(10) {
		list = append(list, registry.TopicPartition{Topic: "c", Number: 2 * n})
	}
	if got := listPartitions(list); got != "a:0-2,7 b:8 c:0 and 9 more" {
		t.Error(got)
	}
}
