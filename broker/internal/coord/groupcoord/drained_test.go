package groupcoord

import (
	"errors"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/offsets"
)

// drainedFrom returns the registration of a drained member with that former subscription.
func drainedFrom(pattern, text string) string {
	return `{"version":1,"subscription":{},"pattern":"static","timestamp":"1","obeys":true,` +
		`"drained":{"version":1,"subscription":{"` + text + `":1},"pattern":"` + pattern + `","timestamp":"1"}}`
}

// withOffset returns a group that has committed offset 10 of topic t, and then has got a member.
func withOffset(t *testing.T, registration string) *raced {
	r := race(t)
	if err := r.commits("", 10, offsets.Fence{}); err != nil {
		t.Fatal(err)
	}
	r.put(r.opts.Root.Group("g").ID("a"), registration)
	return r
}

func TestOffsetsOfADrainedMemberDoNotExpire(t *testing.T) {
	t.Parallel()
	for registration, want := range map[string]int64{
		drainedFrom("static", "t"):       10,
		drainedFrom("white_list", "t.*"): 10,
		drainedFrom("static", "other"):   offsets.None,
	} {
		if got, err := withOffset(t, registration).offsetAfter(t, 2*time.Hour); got != want || err != nil {
			t.Errorf("offset %d, %v; want %d beside %s", got, err, want, registration)
		}
	}
}

// offsetAfter returns the offset after a sweep that much later, with a retention of an hour.
func (r *raced) offsetAfter(t *testing.T, later time.Duration) (int64, error) {
	members, err := r.registry.readMembers(t.Context(), "g")
	if err != nil {
		t.Fatal(err)
	}
	facts := offsets.Facts{Retention: time.Hour, Former: neverFormer, Members: func(string) offsets.Members { return members }}
	err = r.remove(t.Context(), 0, func(s *shard, now time.Time) ([]offsets.Record, bool) { return s.Sweep(now.Add(later), facts) })
	if err != nil {
		t.Fatal(err)
	}
	return r.fetches(offsets.Fence{})
}

func TestRetentionBeginsWhenAPauseEnds(t *testing.T) {
	t.Parallel()
	for _, orders := range []string{`{"version":1,"pauses":[{"timestamp":"1"}]}`, `{"version":1,"pauses":[{"topic":"t","timestamp":"1"}]}`, "unreadable"} {
		r := race(t)
		if err := r.commits("", 10, offsets.Fence{}); err != nil {
			t.Fatal(err)
		}
		for i, want := range []int64{10, 10, offsets.None} {
			r.put(r.opts.Root.Group("g").Paused(), orders)
			if got, err := r.offsetAfter(t, time.Duration(i+1)*2*time.Hour); got != want || err != nil {
				t.Errorf("sweep %d: offset %d, %v; want %d beside %s", i, got, err, want, orders)
			}
			orders = `{"version":1}`
		}
	}
}

func neverFormer(string, uuid.UUID) bool { return false }

func TestOffsetsOfAMemberWithoutPartitionsAreNotDeleted(t *testing.T) {
	t.Parallel()
	const pausedOrReserved = `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1","obeys":true}`
	for registration, want := range map[string]error{
		drainedFrom("static", "t"):       kerr.GroupSubscribedToTopic,
		drainedFrom("white_list", "t.*"): kerr.GroupSubscribedToTopic,
		pausedOrReserved:                 kerr.GroupSubscribedToTopic,
		drainedFrom("static", "other"):   nil,
	} {
		r := withOffset(t, registration)
		list := []api.OffsetFetch{{Topic: "t", Home: 9}}
		if err := r.Delete(t.Context(), "g", list); err != nil || !errors.Is(list[0].Err, want) {
			t.Errorf("%v, %v; want %v beside %s", err, list[0].Err, want, registration)
		}
	}
}
