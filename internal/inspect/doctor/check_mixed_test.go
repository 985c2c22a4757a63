package doctor_test

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// mixedWorld is a world in which a static Kafka client has the second partition.
type mixedWorld struct {
	*world
	standIns registry.LeaseID
	answer   groupapi.Classic
}

func newMixedWorld(t *testing.T) *mixedWorld {
	w := &mixedWorld{world: newWorld(t)}
	w.standIns = w.grant()
	w.dual(5, 5)
	w.put("/consumers/shop/mixed", `{"version":1,"topics":["orders"]}`, w.standIns)
	w.put("/consumers/shop/ids/static:pod", `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1",
		"stand_in":{"protocol":"consumer","member":"k","instance":"pod"}}`, w.standIns)
	w.put("/consumers/shop/owners/orders/1-1", "static:pod-0", w.standIns)
	own := []registry.TopicPartition{{Topic: "orders", Number: 1}}
	w.answer = groupapi.Classic{State: groupapi.StateStable, Consumer: true, Mixed: true,
		Members: []groupapi.ClassicMember{{ID: "k", InstanceID: new("pod"), Topics: []string{"orders"}, Assigned: own, Target: own}}}
	return w
}

func (w *mixedWorld) ask(_ context.Context, q doctor.Questions) doctor.Probes {
	p := doctor.Probes{Answers: w.answers, Committed: w.committed, Classic: map[string]groupapi.Classic{}}
	for _, name := range q.Claimed {
		p.Classic[name] = w.answer
	}
	return p
}

func TestFindingsOfMixedGroups(t *testing.T) {
	for name, c := range map[string]struct {
		plant func(w *mixedWorld)
		want  string
	}{
		"at rest":        {func(*mixedWorld) {}, ""},
		"static restart": {func(w *mixedWorld) { w.answer.Members[0].ID = "k2" }, ""},
		"becoming mixed": {func(w *mixedWorld) {
			w.del("/consumers/shop/ids/" + memberID)
			w.put("/consumers/shop/owners/orders/1-0", "static:pod-0", w.standIns)
			w.put("/consumers/shop/joining/"+memberID, "", w.member)
			w.put("/consumers/shop/protocol", protocolValue, 0)
		}, ""},
		"intruder":       {func(w *mixedWorld) { w.put("/consumers/shop/protocol", protocolValue, 0) }, "member-in-classic-group"},
		"no member":      {func(w *mixedWorld) { w.answer = groupapi.Classic{State: groupapi.StateDead} }, "stand-in-without-member"},
		"no coordinator": {func(w *mixedWorld) { w.answer = groupapi.Classic{Err: errors.New("down")} }, "stand-ins-without-coordinator"},
		"other phase":    {func(w *mixedWorld) { w.migrated("topic") }, "mixed-group-outside-dual"},
		"member hangs": {func(w *mixedWorld) {
			w.answer.State, w.answer.Members[0].Since = groupapi.StateReconciling, time.Now()
		}, "rebalance-stuck"},
		"no registration": {func(w *mixedWorld) { w.del("/consumers/shop/ids/static:pod") }, "owner-without-member"},
		"no topic":        {func(w *mixedWorld) { w.put("/consumers/shop/owners/gone/1-0", "static:pod-0", w.standIns) }, "owner-of-deleted-topic"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w, began := newMixedWorld(t), time.Now()
				c.plant(w)
				var codes []string
				for _, f := range w.examine(&doctor.Doctor{Store: w.st, Root: root, Ask: w.ask}).Findings {
					if f.Code != doctor.CodeGroupInBothStores {
						codes = append(codes, string(f.Code))
					}
					if f.Repair != nil {
						t.Errorf("%s offers to repair %s", f.Code, f.Key)
					}
				}
				if got := strings.Join(codes, ","); got != c.want {
					t.Errorf("got %q, want %q", got, c.want)
				}
				if took := time.Since(began); took > 2*doctor.DefaultSettle {
					t.Errorf("the doctor waited %v for the lease of the stand-ins", took)
				}
			})
		})
	}
}
