package group_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coord/group"
)

// The documentation states this limit.
func TestLargestAssignmentFitsItsRecord(t *testing.T) {
	d := newConsumerDriver(group.Config{}, 131_000)
	wantRefusal(t, d.beat("a"), kerr.UnknownServerError, "max.message.bytes")
	if d.memory.Load() != 0 || len(d.writes) > 0 {
		t.Fatalf("the refusal leaves %d bytes and %d writes", d.memory.Load(), len(d.writes))
	}
	d.grow(130_000)
	for _, id := range []string{strings.Repeat("a", 2048), "b", strings.Repeat("a", 2048)} {
		wantErr(t, d.beat(id), nil)
	}
	for _, w := range d.writes {
		for _, r := range w.Records {
			if n := len(r.Key) + len(r.Value); n > d.recordBytes-100 {
				t.Errorf("a record has %d bytes", n)
			}
		}
	}
}

func TestGroupThatOutgrowsItsStoreGoesOnReading(t *testing.T) {
	d := newConsumerDriver(group.Config{}, 4)
	wantErr(t, d.beat("a"), nil)
	d.recordBytes = 6000
	d.grow(1600)
	wantErr(t, d.beat("a"), nil)
	if got, _ := d.Describe(name); len(d.told["a"]) != 4 || got.State != "Assigning" || !strings.Contains(got.Problem, "max.message.bytes") {
		t.Fatalf("a has %d partitions, the group is %s: %s", len(d.told["a"]), got.State, got.Problem)
	}

	d.recordBytes, d.now = 20_000, d.now.Add(time.Second)
	wantErr(t, d.beat("a"), nil)
	if got, _ := d.Describe(name); len(d.told["a"]) != 1600 || got.State != "Stable" || got.Problem != "" {
		t.Fatalf("a has %d partitions, the group is %s: %s", len(d.told["a"]), got.State, got.Problem)
	}
}

func TestConsumerGroupStaysWithinItsMemory(t *testing.T) {
	d := newConsumerDriver(group.Config{}, 400_000)
	d.recordBytes = 100 << 20
	wantRefusal(t, d.beat("a"), kerr.GroupMaxSizeReached, "32 MiB")

	d = newConsumerDriver(group.Config{MaxMemory: 1 << 20}, 1)
	d.interval = time.Hour
	var err error
	for i := 0; err == nil; i++ {
		err = d.beat(fmt.Sprint(i))
	}
	wantRefusal(t, err, kerr.CoordinatorNotAvailable, "--group-max-memory-bytes")
	wantErr(t, d.beat("0"), nil)
	if d.Close(); d.memory.Load() != 0 {
		t.Errorf("%d bytes are left", d.memory.Load())
	}
}

func TestHeartbeatReportsAFailedWrite(t *testing.T) {
	d := newConsumerDriver(group.Config{}, 2)
	d.writeErr = fmt.Errorf("the disk is full: %w", kerr.RequestTimedOut)
	wantRefusal(t, d.beat("a"), kerr.CoordinatorNotAvailable, "the disk is full")
	d.writeErr = nil
	d.tick(time.Second)
	if wantErr(t, d.beat("a"), nil); len(d.told["a"]) != 2 {
		t.Errorf("a has %v", d.told["a"])
	}
}
