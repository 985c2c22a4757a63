package groups_test

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/inspect/groups"
)

// playHistory runs lines of the form "MS MEMBER WHAT [PARTITION] [REASON]".
func (s *stage) playHistory(script string) {
	for line := range strings.Lines(strings.TrimSpace(script)) {
		f := append(strings.Fields(line), "")
		ms, _ := strconv.ParseInt(f[0], 10, 64)
		number, _ := strconv.Atoi(f[3])
		at, id, reason := time.UnixMilli(ms), f[1], strings.TrimSpace(strings.Join(f[4:], " "))
		if s.leases[id] == 0 && f[2] != "record" {
			s.member(id, byRange, map[string]int32{"t": 1})
		}
		switch f[2] {
		case "claimed", "released":
			s.move(f[2], id, "t", int32(number), at, reason)
		case "goes":
			s.dies(id)
			delete(s.leases, id)
		case "loses":
			s.disown("t", int32(number))
		case "record":
			op := history.Departure(s.paths, id, strings.TrimSpace(strings.Join(f[3:], " ")), at)
			s.put(op.Key, string(op.Value), 0)
		}
	}
}

func TestRegistryMoves(t *testing.T) {
	for name, c := range map[string]struct{ script, want string }{
		"older members": {`
			1 a claimed 0 joined
			2 a claimed 1 joined
			10 a released 1 member b joined
			13 b claimed 1 the owner key of a-0 was deleted
			20 b released 1 leaving
			21 b goes
			25 a claimed 1 member b left
			30 a released 1 member c joined
			31 c claimed 1 owner a-0 released it
			40 c goes
			50 a claimed 1 member c left`, `
			1 a joined: [0 1] >a ?-2
			10 b joined: [1] a>b 10-13
			20 b left: [1] b>a 20-25
			30 c joined: [1] a>c 30-31
			50 c died (its session ended): [1] c>a ?-50`},
		"the record follows the takeover, and clocks disagree": {`
			1 a claimed 0 joined
			2 b claimed 1 joined
			0 b goes
			95 a claimed 1 b is gone
			100 b record died (seen by the daemon on its host)`, `
			1 a joined: [0] >a ?-1
			2 b joined: [1] >b ?-2
			100 b died (seen by the daemon on its host): [1] b>a 100-100`},
		"no survivor, and the same id returns": {`
			1 a claimed 0 joined
			0 a goes
			9 a claimed 0 joined
			0 a goes`, `
			1 a joined: [0] >a ?-1
			9 a died (its session ended): [0] a> ?-?
			9 a joined: [0] >a ?-9
			? a died (its session ended): [0] a> ?-?`},
		"a slow member reacts to the life before": {`
			1 a claimed 0 joined
			2 b claimed 1 joined
			3 b claimed 2 joined
			0 b goes
			4 b record died (seen by the daemon on its host)
			5 b claimed 1 joined
			6 a claimed 2 b is gone`, `
			1 a joined: [0] >a ?-1
			2 b joined: [1 2] >b ?-3
			4 b died (seen by the daemon on its host): [1] b> 4-? [2] b>a 4-6
			5 b joined: [1] >b ?-5`},
		"somebody deletes owner keys": {`
			1 a claimed 0 joined
			2 a claimed 1 joined
			0 a loses 0
			7 a claimed 0 owner key was deleted
			0 a loses 1`, `
			1 a joined: [0 1] >a ?-2
			7 owner key was deleted: [0] a>a ?-7`},
		"the start is pruned": {`
			5 a released 0 b joined
			6 b claimed 0 joined
			7 b claimed 1 c is gone`, `
			5 b joined: [0] a>b 5-6
			7 c is gone: [1] >b ?-7`},
		"members that own nothing": {`
			1 a record left
			2 a record left
			3 a record died (its session expired)`, `
			1 a left:
			2 a left:
			3 a died (its session expired):`},
		"members join together": {`
			1 a released 0 b and c joined
			2 a released 1 b and c joined
			3 c claimed 1 joined
			4 b claimed 0 joined`, `
			1 b and c joined: [0] a>b 1-4 [1] a>c 2-3`},
		"the same words on another day": {`
			1 a released 0 its client chose to
			90000 a claimed 0 its client chose to
			900000 a released 0 its client chose to`, `
			1 its client chose to: [0] a>a 1-90000
			900000 its client chose to: [0] a> 900000-?`},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStage(t)
			s.playHistory(c.script)
			history, bad, err := groups.History(t.Context(), s.st, root, "g", groups.HistoryFilter{})
			if err != nil || len(bad) > 0 {
				t.Fatal(err, bad)
			}
			ms := func(at *time.Time) string {
				if at == nil || at.IsZero() {
					return "?"
				}
				return fmt.Sprint(at.UnixMilli())
			}
			var got string
			for _, m := range groups.MovesOf(history) {
				got += fmt.Sprintf("\n%s %s:", ms(&m.Time), m.Cause)
				for _, h := range m.Handovers {
					got += fmt.Sprintf(" %v %s>%s %s-%s", h.Partitions, h.From, h.To, ms(h.Stopped), ms(h.Resumed))
				}
			}
			if want := strings.ReplaceAll(c.want, "\t", ""); got != want {
				t.Errorf("moves%s\nwant%s", got, want)
			}
		})
	}
}
