package offsetmgr

import (
	"context"
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry/memory"
)

// Without the registry, committed offsets are served, and missing ones are not "none".
func TestFallbackWithoutRegistry(t *testing.T) {
	t.Parallel()
	r := race(t)
	if err := r.commits("", 10, offsets.Fence{}); err != nil {
		t.Fatal(err)
	}
	r.st.SetHooks(memory.Hooks{Before: func(context.Context, string) error { return errors.New("etcd is down") }})
	defer r.st.SetHooks(memory.Hooks{})
	for number, want := range []error{nil, kerr.CoordinatorLoadInProgress} {
		list := []api.OffsetFetch{{Topic: "t", Partition: int32(number), Home: 9, Offset: offsets.None}}
		if err := r.FetchWithFallback(&api.OffsetFetchRequest{Group: "g", List: list})(t.Context()); !errors.Is(err, want) {
			t.Errorf("partition %d: %v, want %v", number, err, want)
		}
	}
}
