package page

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
)

func TestGroupViewShowsPlacementsAsNoProblem(t *testing.T) {
	d := &groups.Description{Group: "g", State: groups.StateStable,
		Placements: []groups.Placement{{Kind: "paused", Topic: "t", By: "ops", Reason: "bad record"}, {Kind: "drained", Member: "a", By: "ops"}},
		Members:    []groups.Member{{ID: "a", Address: "node-a:80", Drained: true}},
		Partitions: []groups.Row{{Topic: "t", Standing: groups.StandingPaused, Why: new("paused by an operator")}}}
	frame := follow(t, newSite(Sources{Observer: observe(d.Facts())}), "group=g")()
	wantIn(t, frame, `"placed":"paused, drained"`, `"what":"t, by ops: bad record"`, `"address":"node-a:80"`, `"drained":true`,
		`"since":0,"setAside":"paused by an operator"`)
}

func TestPlotBeginsWithTheFirstKnownLag(t *testing.T) {
	at := time.UnixMilli
	if p := drawPlot([]groups.LagPoint{{Time: at(1)}}); p != nil {
		t.Errorf("an unknown lag is drawn: %+v", p)
	}
	got, _ := json.Marshal(drawPlot([]groups.LagPoint{{Time: at(1)}, {Time: at(2), Lag: new(int64(0))}, {Time: at(3)}}))
	if want := `{"points":[{"time":2,"lag":0},{"time":3,"lag":null}]}`; string(got) != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func TestRowsTellFailingWorkAndLagInTime(t *testing.T) {
	d := &groups.Description{Partitions: []groups.Row{{Topic: "t"}, {Topic: "t", Partition: 1, Failing: true, Failure: "exit status 1"}}}
	f := d.Facts()
	f.Unread = []groups.Unread{{Topic: "t", Since: time.UnixMilli(7), AtLeast: true}}
	rows := (&groupView{site: &site{}}).partitions(f, d, nil)
	waiting, failing := rows[0].value.(partitionRow), rows[1].value.(partitionRow)
	if orZero(waiting.Unread) != (unread{7, true}) || waiting.Failing {
		t.Errorf("%+v", waiting)
	}
	if !failing.Failing || failing.Failure != "exit status 1" || failing.Unread != nil {
		t.Errorf("%+v", failing)
	}
}

func TestViewsTellOfLossesAndPlacements(t *testing.T) {
	d := &groups.Description{Group: "g", Partitions: []groups.Row{{Topic: "t"}}, Placements: []groups.Placement{{Kind: "paused", Topic: "t", By: "ops"}}}
	g := d.Facts()
	g.Overtaken = map[string][]int32{"t": {0}}
	g.Loss = &groups.Loss{Group: "g", Ranges: []groups.LostRange{{Topic: "t", From: 10, To: 200}}}
	o := &groups.Observation{At: time.Now(), Groups: []*groups.Facts{g}}
	for view, want := range map[interface {
		render(*groups.Observation, *frame)
	}]string{
		&overview{site: newSite(Sources{})}:   `"what":"t, by ops"`,
		&groupView{site: &site{}, group: "g"}: `"overtaken":true`,
	} {
		f := newFrame(o, 1, map[string]*sentList{})
		f.status = o.Status()
		view.render(o, f)
		sent, _ := json.Marshal(f)
		for _, part := range []string{want, "from 10 to 200 in t:0", "--topic t:0 --to-earliest"} {
			if !strings.Contains(string(sent), part) {
				t.Errorf("%s is not in %s", part, sent)
			}
		}
	}
}

func TestRowsOfferTheWholeBatch(t *testing.T) {
	d := &groups.Description{Partitions: []groups.Row{{Topic: "t", Failing: true}, {Topic: "t", Partition: 1}}}
	f := d.Facts()
	f.Troubles = []groups.Trouble{{Record: &groups.RecordName{Topic: "t", Offset: 3, Batch: &groups.Batch{Records: 7}}}}
	f.Stalls = []groups.Stall{{Topic: "t", Partition: 1, Offset: 5, Batch: &groups.Batch{Records: 9}}}
	rows := (&groupView{site: &site{}}).partitions(f, d, nil)
	wantIn(t, rows[0].value.(partitionRow).Command, "--offset 3 -c 7 ")
	wantIn(t, rows[1].value.(partitionRow).Command, "--offset 5 -c 9 ")
}
