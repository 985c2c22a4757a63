package registry_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestViewCatchesUp(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st := memory.New()
		v, err := registry.OpenView(t.Context(), st, []string{"/a/"}, registry.ViewOptions{Stall: time.Hour}, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer v.Close()
		<-v.Watching()
		catchUp := func(revision int64) error {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			return v.CatchUp(ctx, revision)
		}

		st.HoldWatches(true)
		put(t, st, "/a/1", "x")
		revision := put(t, st, "/elsewhere", "x")
		if err := catchUp(revision); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("CatchUp with a silent watch: %v", err)
		}
		time.AfterFunc(time.Second/2, func() { st.HoldWatches(false) })
		if err := catchUp(revision); err != nil || v.Revision() != revision || v.Snapshot().Len(0) != 1 {
			t.Errorf("CatchUp(%d) = %v at revision %d", revision, err, v.Revision())
		}
	})
}
