package membership_test

import (
	"context"
	"fmt"
	"testing"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// A test of a worker's function needs neither etcd nor a session.
func ExampleNewOwnership() {
	work := func(ctx context.Context, o *membership.Ownership) error {
		fmt.Println("shard", o.Partition.Number, "with token", o.Token, "is owned:", o.Alive())
		return o.SetCheckpoint(100)
	}

	o, _, end := membership.NewOwnership(nil, rebalance.Want{Partition: registry.Partition{Topic: "shards", Number: 3}}, 7, nil)
	fmt.Println(work(o.Context(), o))
	end()
	fmt.Println(work(o.Context(), o))
	// Output:
	// shard 3 with token 7 is owned: true
	// <nil>
	// shard 3 with token 7 is owned: false
	// checkpoint 100: the partition is no longer owned
}

func TestOwnershipsWithoutASession(t *testing.T) {
	literal := &membership.Ownership{Token: 1}
	literal.Fenced()
	if !literal.Alive() || literal.Left() <= 0 || literal.Context().Err() != nil {
		t.Error("a literal is not owned")
	}
	o, _, _ := membership.NewOwnership(nil, rebalance.Want{}, 1, nil)
	if o.Left() <= 0 {
		t.Error("a new ownership has no time left")
	}
	o.Fenced()
	if o.Alive() || o.Left() != 0 || o.Context().Err() == nil {
		t.Error("a fenced ownership lasts")
	}
}
