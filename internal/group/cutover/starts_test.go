package cutover

import (
	"testing"
	"time"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestStartAtTheLogsStartIsIntact(t *testing.T) {
	now := time.UnixMilli(1_800_000_000_000)
	findings := func(r Range, partitions int32) (f Findings) {
		for r.Partition = 0; r.Partition < partitions; r.Partition++ {
			f.Add(r)
		}
		return f
	}
	lacking, warned := Range{Topic: "t", Cause: NoOffset}, Range{Topic: "t", Cause: NoOffset, Warning: 10}
	take := Handover{Time: now, Revision: 10, From: ZooKeeper, To: Muster, Started: true, Findings: findings(lacking, 1)}
	rest := Handover{Time: now, Revision: 30, From: Muster, To: Muster, Findings: findings(warned, 1)}
	with := func(h Handover, change func(*Handover)) Handover {
		change(&h)
		return h
	}
	starts := func(partitions int32, revision int64, after time.Duration) (list []Start) {
		for p := range partitions {
			list = append(list, Start{Topic: "t", Partition: p, Time: now.Add(after), Revision: revision})
		}
		return list
	}
	for name, c := range map[string]struct {
		move   Handover
		starts []Start
		want   Result
	}{
		"no consumer has told":            {take, nil, Unknown},
		"after a take":                    {take, starts(1, 20, time.Second), Intact},
		"before a take":                   {take, starts(1, 5, -time.Second), Unknown},
		"long after a take":               {take, starts(1, 20, time.Hour), Unknown},
		"long after an idle take":         {with(take, func(h *Handover) { h.Idle = true }), starts(1, 20, time.Hour), Intact},
		"after a rest":                    {rest, starts(1, 40, time.Second), Intact},
		"while no daemon compared":        {rest, starts(1, 20, -time.Hour), Intact},
		"before the offset was lost":      {rest, starts(1, 5, -time.Second), Unknown},
		"long before an unwarned start":   {with(rest, func(h *Handover) { h.Findings = findings(lacking, 1) }), starts(1, 20, -time.Hour), Unknown},
		"in another topic":                {rest, []Start{{Topic: "other", Time: now, Revision: 20}}, Unknown},
		"in one of two partitions":        {with(rest, func(h *Handover) { h.Findings = findings(warned, 2) }), starts(1, 20, 0), Unknown},
		"in more than a move lists":       {with(rest, func(h *Handover) { h.Findings = findings(warned, 50) }), starts(50, 20, 0), Intact},
		"in all but an unlisted one":      {with(rest, func(h *Handover) { h.Findings = findings(warned, 50) }), starts(49, 20, 0), Unknown},
		"beside a move to Kafka":          {with(rest, func(h *Handover) { h.To = Kafka }), starts(1, 20, 0), Unknown},
		"after retention dropped records": {with(rest, func(h *Handover) { h.Findings = findings(Range{Topic: "t", Cause: OutsideLog}, 1) }), starts(1, 20, 0), Gap},
	} {
		if got := c.move.withoutStarts(c.starts).Result(); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestStartsAreNotedOnlyInACutover(t *testing.T) {
	st, paths, now := memory.New(), In(""), time.UnixMilli(1000)
	if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(paths.Record("a/b"), []byte("{}"), 0)}}); err != nil {
		t.Fatal(err)
	}
	for _, group := range []string{"a/b", "other"} {
		if err := NoteStarts(t.Context(), st, "", group, []registry.Partition{{Topic: "t", Home: 1, Number: 7}}, now); err != nil {
			t.Fatal(err)
		}
	}
	e, err := Read(t.Context(), st, "")
	want := Start{Topic: "t", Partition: 7, Time: now, Revision: st.Revision()}
	if got := e.Starts["a/b"]; err != nil || len(e.Starts) != 1 || len(got) != 1 || got[0] != want {
		t.Errorf("got %v and %v, want %v", e.Starts, err, want)
	}
}
