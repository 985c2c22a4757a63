package doctor_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestCostlyGroupIsShownWithTheReason(t *testing.T) {
	topic := func(i int) string { return fmt.Sprint("orders.", strings.Repeat("a", 30), i) }
	for why, c := range map[string]struct {
		members, topics int
		record          string // with the member's number
	}{
		"take longer":       {5, 10, `{"(?=o)(.*)*(.*)*x%d":1},"pattern":"white_list"`},
		"repetitions":       {1, 10, `{"((a?){30000}){30000}%d":1},"pattern":"white_list"`},
		"times 1000 topics": {1001, 1000, `{".*":%d},"pattern":"white_list"`},
		"no current target": {20, 10, `{".*":10000},"pattern":"white_list","strategy":["sticky"],"timestamp":"%d"`},
	} {
		t.Run(why, func(t *testing.T) {
			ctx, st, g, p := t.Context(), memory.New(), root.Group("g"), registry.Partition{Topic: topic(0), Home: 1}
			w := &world{t: t, st: st}
			for i := range c.topics {
				w.put("/brokers/topics/"+topic(i), `{"version":1,"partitions":{"0":[1]}}`, 0)
			}
			for i := range c.members {
				w.put(fmt.Sprint("/consumers/g/ids/m", i), `{"version":1,"subscription":`+fmt.Sprintf(c.record, i+1)+`}`, w.grant())
			}
			member, _, _ := registry.GetKey(ctx, st, g.ID("m0"))
			if _, err := st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put(g.Owner(p), []byte("m0-0"), member.Lease), registry.Put(g.Offset(p), []byte("7"), 0)}}); err != nil {
				t.Fatal(err)
			}
			surveyed, _, err := groups.Survey(ctx, st, root, nil, nil)
			if err != nil {
				t.Fatal(err)
			}
			f := surveyed[0].Facts
			f.Adopt(&groups.Facts{})
			if len(f.Troubles) != 1 || f.Troubles[0].Kind != groups.TroubleTooCostly || !strings.Contains(f.Troubles[0].Why, why) {
				t.Fatalf("troubles %+v", f.Troubles)
			}
			d := f.Description
			if r := d.Partitions[0]; len(d.Members) != c.members || d.Members[0].Filter == nil || len(d.Waiting) > 0 || !strings.Contains(d.Warnings[0], why) ||
				r.Member == nil || *r.Member != "m0" || r.Offset == nil || *r.Offset != 7 || r.Standing != groups.StandingRight || r.Due != nil {
				t.Errorf("%d members, waiting %q, warnings %q, first row %+v", len(d.Members), d.Waiting, d.Warnings, r)
			}
			keys, _, _ := registry.List(ctx, st, "/", 0)
			topics, _, _ := registry.List(ctx, st, root.Topics(), 0)
			painter := groups.NewPainter(root, "g")
			picture, _ := painter.Paint(0, keys, topics)
			if _, err := picture.Plan(groups.Change{}); !errors.Is(err, rebalance.ErrTooCostly) || !strings.Contains(picture.Unfit()[0], why) {
				t.Errorf("plan: %v; unfit: %q", err, picture.Unfit())
			}
			if found := fmt.Sprint(doctor.Check(doctor.Tree{Root: root, Keys: keys}, doctor.Probes{})); !strings.Contains(found, string(doctor.CodeGroupTooCostly)) {
				t.Errorf("the doctor finds %.500s", found)
			}
			if _, err := st.Txn(ctx, registry.Txn{Then: []registry.Op{{Kind: registry.OpDelete, Key: g.IDs(), Prefix: true}}}); err != nil {
				t.Fatal(err)
			}
			w.put("/consumers/g/ids/m0", `{"version":1,"subscription":{"(?=o).*a0":1},"pattern":"white_list"}`, w.grant())
			keys, _, _ = registry.List(ctx, st, g.Prefix(), 0)
			if picture, _ = painter.Paint(0, keys, topics[:1]); picture.TooCostly != nil || len(picture.Due.Of("m0")) != 1 {
				t.Errorf("with a cheap filter: %v", picture.TooCostly)
			}
		})
	}
}
