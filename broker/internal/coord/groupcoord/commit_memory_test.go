package groupcoord

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
)

func TestOffsetsHaveAMemoryLimit(t *testing.T) {
	t.Parallel()
	const limit = 100_000
	r := race(t)
	r.opts.MaxOffsetMemory = limit
	sender := &api.Sender{Client: "c", Connected: time.Now()}
	commit := func(group string, partition int32, metadata int) error {
		commits := []api.OffsetCommit{{Topic: "t", Partition: partition, Epoch: -1, Timestamp: -1, Metadata: strings.Repeat("m", metadata), Sender: sender}}
		return errors.Join(r.routed.Commit(&api.OffsetCommitRequest{Group: group, Version: 8, Generation: -1, Retention: -1, Echo: true, Commits: commits})(t.Context()), commits[0].Err)
	}
	fill := func(next func(i int32) error, to int64) {
		t.Helper()
		var err error
		for i := int32(0); err == nil && i < 100; i++ {
			err = next(i)
		}
		if used := r.offsetMemory.Load(); !errors.Is(err, kerr.CoordinatorNotAvailable) || used < to-5000 || used > to+1000 {
			t.Fatalf("offsets take %d bytes, want about %d; the last commit gets %v", used, to, err)
		}
	}
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	must(commit("small", 0, 0))
	fill(func(i int32) error { return commit(fmt.Sprint("g", i), 0, 4000) }, limit/2)
	fill(func(i int32) error { return commit("g0", i, 4000) }, limit)

	r.opts.MaxOffsetMemory = 1 // as after a restart with less memory
	must(commit("g0", 0, 4000))
	must(commit("small", 0, 100))
	if err := commit("small", 0, 4000); !errors.Is(err, kerr.CoordinatorNotAvailable) {
		t.Errorf("metadata that grows gets %v", err)
	}

	r.opts.MaxOffsetMemory = limit
	must(r.DeleteGroup(t.Context(), "g0"))
	must(r.DeleteGroup(t.Context(), "g1"))
	must(commit("new", 0, 4000))
	r.host.Lead(nil)
	if r.offsetMemory.Load() != 0 {
		t.Errorf("%d bytes are in use without a partition", r.offsetMemory.Load())
	}
}
