package membership_test

import (
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

func TestMemberWaitsWhileZooKeeperHasItsGroup(t *testing.T) {
	paths := cutover.In("")
	for name, end := range map[string]registry.Op{
		"take":    registry.Put(paths.Record("g"), []byte(`{"version":1,"state":"here"}`), 0),
		"no flag": paths.DeleteSource(1),
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				a := newArena(t)
				a.topic("t", 1)
				a.write(registry.Put(paths.Source(1), []byte("{}"), 0))
				impatient, patient := a.join(membership.Config{ID: "c1"}, nil), a.join(membership.Config{ID: "c2"}, nil)
				time.Sleep(time.Minute)
				if members, owners := len(a.list(a.group.IDs())), a.owners(); members != 2 || owners != "" {
					t.Fatalf("%d members are registered, and own %q; want two that wait", members, owners)
				}
				impatient.leave()
				a.write(end)
				a.ownedAs(time.Second, "t/0:c2-0")
				patient.leave()
				a.nothingLeft()
			})
		})
	}
}
