package memory_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/storetest"
	"github.com/muster-io/muster/registry/memory"
)

func TestContract(t *testing.T) {
	for _, c := range storetest.Cases() {
		t.Run(c.Name, func(t *testing.T) {
			prefix := storetest.Prefix(t)
			bubble.Test(t, func(t *testing.T) { c.Test(t, memory.New(), prefix) })
		})
	}
}

func TestKeepAliveEndsWithItsContext(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := memory.New()
		lease, err := st.Grant(t.Context(), 6*time.Second)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithCancel(t.Context())
		stream, err := st.KeepAlive(ctx, lease.ID)
		if err != nil {
			t.Fatal(err)
		}
		cancel()
		time.Sleep(2 * time.Second)
		if err := stream.Send(); !errors.Is(err, context.Canceled) {
			t.Errorf("Send = %v, want %v", err, context.Canceled)
		}
		if left, err := st.Remaining(t.Context(), lease.ID); err != nil || left != 4*time.Second {
			t.Errorf("Remaining = %v, %v; want 4s", left, err)
		}
	})
}
