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
)

const protocolKey, protocolValue = "/consumers/web/protocol", `{"version":1,"type":"classic"}`

// examineClassic gives the doctor one description of the group web at each look.
func (w *world) examineClassic(looks ...groupapi.Classic) *doctor.Report {
	w.put(protocolKey, protocolValue, 0)
	return w.examine(&doctor.Doctor{Store: w.st, Root: root, Ask: func(context.Context, doctor.Questions) doctor.Probes {
		c := looks[0]
		looks = looks[1:]
		return doctor.Probes{Answers: w.answers, Classic: map[string]groupapi.Classic{"web": c}}
	}})
}

func TestOnlyLastingStatesOfClassicGroupsAreFindings(t *testing.T) {
	group := func(state string, since int64, topic string, awaited ...string) groupapi.Classic {
		return groupapi.Classic{State: state, Since: time.Unix(since, 0), Awaited: awaited, Members: []groupapi.ClassicMember{{ID: "a", Topics: []string{topic}}}}
	}
	waiting, firstWait := group(groupapi.StatePreparing, 1, "orders", "a"), group(groupapi.StatePreparing, 1, "orders")
	syncing := group(groupapi.StateCompleting, 1, "orders", "a")
	unassigned, typo := group(groupapi.StateStable, 1, "orders"), group(groupapi.StateStable, 1, "odrers")
	dead, joining := groupapi.Classic{State: groupapi.StateDead}, groupapi.Classic{State: groupapi.StateDead, Joining: 1}
	for name, c := range map[string]struct {
		first, second groupapi.Classic
		want          string
	}{
		"first wait":         {firstWait, firstWait, ""},
		"two rebalances":     {waiting, group(groupapi.StatePreparing, 2, "orders", "a"), ""},
		"cooperative rounds": {unassigned, group(groupapi.StateStable, 2, "orders"), ""},
		"join under way":     {dead, joining, ""},
		"restart":            {groupapi.Classic{Err: errors.New("loading")}, dead, ""},
		"member hangs":       {waiting, waiting, "rebalance-stuck"},
		"leader hangs":       {syncing, syncing, "rebalance-stuck"},
		"no owner":           {unassigned, unassigned, "assignment-faulty"},
		"no topic":           {typo, typo, "member-without-topic"},
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				got := strings.Join(found(newWorld(t).examineClassic(c.first, c.second)), ",")
				if strings.TrimSuffix(got, " "+protocolKey) != c.want {
					t.Errorf("got %q, want %q", got, c.want)
				}
			})
		})
	}
}

func TestRepairOfAStaleProtocolKey(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w, empty := newWorld(t), groupapi.Classic{State: groupapi.StateEmpty}
		w.put("/consumers/web/offsets/orders/1-0", "1", 0)
		r := w.examineClassic(empty, empty)
		if len(r.Findings) != 1 || len(doctor.Repairable(r.Findings, nil)) != 0 {
			t.Fatalf("want one finding whose repair needs its code, because it leaves old offsets: %+v", r.Findings)
		}
		w.put(protocolKey, protocolValue, 0)
		if err := doctor.Apply(t.Context(), w.st, r.Findings[0]); !errors.Is(err, doctor.ErrChanged) {
			t.Errorf("after a join: %v", err)
		}
	})
}

func TestRegistryConsumersMayFollowAClassicGroup(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		w := newWorld(t)
		w.put("/consumers/shop/migration", `{"version":1,"phase":"topic","automatic":true}`, 0)
		w.stores(memberID, "registry")
		if got := found(w.examine(w.doctor())); len(got) > 0 {
			t.Error(got)
		}
	})
}
