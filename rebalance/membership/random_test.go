package membership_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// Members come and go. With faults, some lose their leases or their keys. With placement, they have
// restart windows and waiting successors, and an operator drains and pauses. No partition is lost
// without a fault. After quiet each partition is owned as the strategy says, and in the end nothing is left.
func TestMembersComeAndGo(t *testing.T) {
	for name, kind := range map[string]comings{
		"faults":    {faults: true},
		"placement": {placement: true},
		"both":      {faults: true, placement: true},
	} {
		t.Run(name, func(t *testing.T) {
			for _, seed := range soak.Seeds(t, soak.Choose(10, 20)) {
				bubble.Test(t, func(t *testing.T) {
					c := kind
					c.arena, c.r = newArena(t), rand.New(rand.NewPCG(seed, 1))
					c.run()
				})
				if t.Failed() {
					t.Fatalf("seed %d", seed)
				}
			}
		})
	}
}

// comings is one run of TestMembersComeAndGo.
type comings struct {
	*arena
	r                 *rand.Rand
	faults, placement bool
	processes         [5][]*member // by the number of their id
	orders            placement.Record
}

const comingPartitions = 7

func idOf(n int) string { return fmt.Sprint("c", n) }

func (c *comings) run() {
	c.damaged = c.faults
	c.topic("t", comingPartitions)
	for range 60 {
		switch n := c.r.IntN(len(c.processes)); {
		case len(c.processes[n]) == 0:
			c.start(n)
		case c.r.IntN(3) == 0:
			c.stop(n)
		case c.faults && (!c.placement || c.r.IntN(2) == 0):
			c.damage(n)
		default:
			c.place(n)
		}
		if !c.placement || c.r.IntN(4) > 0 {
			time.Sleep(time.Duration(c.r.IntN(500)) * time.Millisecond)
		}
	}
	c.ownedAs(30*time.Second, c.dueOwners())
	time.Sleep(window + time.Second)
	for n := range c.processes {
		for len(c.processes[n]) > 0 {
			c.stop(n)
		}
	}
	if c.placement {
		time.Sleep(window + time.Second)
	}
	c.nothingLeft()
}

func (c *comings) hasWindow(n int) bool { return c.placement && n > 0 }

func (c *comings) start(n int) {
	cfg := membership.Config{ID: idOf(n)}
	if c.hasWindow(n) {
		cfg.RestartWindow = window
	}
	c.processes[n] = append(c.processes[n], c.join(cfg, drainFor(time.Duration(c.r.IntN(300))*time.Millisecond)))
}

// drainFor returns a Drain that takes so long.
func drainFor(d time.Duration) func(*membership.Ownership) bool {
	return func(o *membership.Ownership) bool {
		select {
		case <-time.After(d):
			return true
		case <-o.Context().Done():
			return false
		}
	}
}

func (c *comings) stop(n int) {
	i := c.r.IntN(len(c.processes[n]))
	m := c.processes[n][i]
	c.processes[n] = slices.Delete(c.processes[n], i, i+1)
	m.cancel()
	<-m.done
	// After a fault, a waiting successor may have taken the id.
	_, displaced := errors.AsType[*registry.HeldError](m.err)
	if excused := displaced && c.faults && c.placement; m.err != nil && !excused {
		c.t.Errorf("%s ends with %v", m.ID(), m.err)
	}
	if story := m.story(); !c.faults && strings.Contains(story, "lost") {
		c.t.Errorf("%s has lost a partition without a fault: %s", m.ID(), story)
	}
}

func (c *comings) damage(n int) {
	switch owners := c.list(c.group.Owners()); {
	case c.r.IntN(3) == 0:
		c.write(registry.Delete(c.group.ID(idOf(n))))
	case len(owners) == 0:
	case c.r.IntN(2) == 0:
		c.write(registry.Delete(owners[c.r.IntN(len(owners))].Key))
	default:
		c.st.Expire(owners[c.r.IntN(len(owners))].Lease)
	}
}

// place starts a successor, or begins or ends a pause or a drain.
func (c *comings) place(n int) {
	if c.hasWindow(n) && len(c.processes[n]) == 1 && c.r.IntN(3) > 0 {
		c.start(n)
		return
	}
	scope := placement.Scope{Topic: "t", Partitions: []int32{int32(n)}}
	switch pauses := c.r.IntN(4) == 0; {
	case pauses && c.isPaused(n):
		c.orders = c.orders.WithoutPause(scope, comingPartitions)
	case pauses:
		c.orders = c.orders.WithPause(scope, placement.Order{})
	case c.isDrained(n):
		c.orders = c.orders.WithoutDrain(placement.Drain{Member: idOf(n)})
	default:
		c.orders = c.orders.WithDrain(placement.Drain{Member: idOf(n)})
	}
	c.order(c.orders)
}

func (c *comings) isDrained(n int) bool { return c.orders.DrainOf(idOf(n), "") != nil }

func (c *comings) isPaused(n int) bool {
	return c.orders.PauseOf(registry.Partition{Topic: "t", Home: 1, Number: int32(n)}, "") != nil
}

// dueOwners spells the owners by the strategy range.
func (c *comings) dueOwners() string {
	var ids, owners []string
	for n, list := range c.processes {
		if len(list) > 0 && !c.isDrained(n) {
			ids = append(ids, idOf(n))
		}
	}
	next := 0
	for i, id := range ids {
		// What is left, divided among those that are left, rounded up: the first take one more.
		left := len(ids) - i
		for range (comingPartitions - next + left - 1) / left {
			if !c.isPaused(next) {
				owners = append(owners, fmt.Sprintf("t/%d:%s-0", next, id))
			}
			next++
		}
	}
	return strings.Join(owners, " ")
}
