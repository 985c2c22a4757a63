package groups

import (
	"io"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/inspect/advice"
	"github.com/muster-io/muster/internal/inspect/groups"
)

func wantPrinted(t *testing.T, table func(io.Writer), patterns ...string) {
	t.Helper()
	var b strings.Builder
	if err := output.PrintTable(&b, table); err != nil {
		t.Fatal(err)
	}
	for _, pattern := range patterns {
		if !regexp.MustCompile("(?m)" + pattern).MatchString(b.String()) {
			t.Errorf("want %s in\n%s", pattern, &b)
		}
	}
}

func TestLagInTime(t *testing.T) {
	now := time.Now()
	d := &groups.Description{Group: "g", Kind: groups.KindRegistry, State: groups.StateEmpty}
	for number, lag := range []int64{7, 5, 1, 0} {
		d.Partitions = append(d.Partitions, groups.Row{Topic: "t", Partition: int32(number), Lag: &lag, Standing: groups.StandingRight})
	}
	f := d.Facts()
	list := func(w io.Writer) {
		printGroupList(w, []listedGroup{{Group: "g", Overview: &groups.Overview{}, facts: f}}, false, true, now)
	}
	describe := func(w io.Writer) { printGroup(w, f, nil, advice.Commands{}, false, now) }
	wantPrinted(t, list, `TREND +LAG-TIME$`, ` 13 +- +unknown$`)
	wantPrinted(t, describe, `^lag 13$`, `^t +0 .* unknown$`)

	// Partition 3 has caught up since the daemon looked.
	f.Unread = []groups.Unread{{Topic: "t", Since: now.Add(-9 * time.Minute), AtLeast: true},
		{Topic: "t", Partition: 1, Since: now.Add(-2 * time.Second)}, {Topic: "t", Partition: 3, Since: now.Add(-time.Second)}}
	f.OldestUnread = &f.Unread[0]
	f.Trend, f.CaughtUpAt = groups.TrendCatchingUp, new(now.Add(230*time.Second))
	wantPrinted(t, list, `LAG-TIME +DONE-IN$`, ` catching-up +>9m00s +4m$`)
	wantPrinted(t, describe, `^lag 13, catching up; the oldest unread record, in t:0, has waited at least 9m00s; done in about 4m$`,
		`DUE +LAG-TIME$`, `^t +0 .* >9m00s$`, `^t +1 .* 2s$`, `^t +2 .* unknown$`, `^t +3 .* -$`)
}

func TestDescribeMarksEachFailingPartition(t *testing.T) {
	d := &groups.Description{Group: "g", Kind: groups.KindRegistry, State: groups.StateStable}
	for number := range int32(12) {
		d.Partitions = append(d.Partitions, groups.Row{Topic: "sh", Partition: number, Standing: groups.StandingRight, Failing: number%2 == 1})
	}
	wantPrinted(t, func(w io.Writer) { printGroup(w, d.Facts(), nil, advice.Commands{}, false, time.Now()) },
		`^failing: sh:1,3,5,7,9,11$`, `DUE +FAILING$`, `^sh +10 .* no$`, `^sh +11 .* yes$`)
}

func TestDescribeTellsOfLostRecords(t *testing.T) {
	d := &groups.Description{Group: "g", Kind: groups.KindRegistry, State: groups.StateEmpty, Partitions: []groups.Row{{Topic: "t"}, {Topic: "t", Partition: 1}}}
	f := d.Facts()
	f.Troubles = []groups.Trouble{{Kind: groups.TroubleRecordsLost, What: "may have lost records", Why: "why"}}
	f.Overtaken = map[string][]int32{"t": {1}}
	f.Loss = &groups.Loss{Group: "g", Ranges: []groups.LostRange{{Topic: "t", From: 10, To: 200}}}
	wantPrinted(t, func(w io.Writer) { printGroup(w, f, nil, advice.Commands{}, false, time.Now()) },
		`^offset before the log's start: t:1$`, `^group g may have lost records, for `,
		`^to read the remaining records: muster offsets reset .*--topic t:1 --to-earliest --execute`,
		`^notice: group g may have lost records, at .* from 10 to 200 in t:0\n.*: muster offsets reset .*--topic t:0 `)
}
