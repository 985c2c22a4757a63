package lag

import (
	"testing"
	"time"
)

func TestTheAgeOfARecordIsACloseLowerBound(t *testing.T) {
	var a arrivals
	age := func(now, end, lag int64) (seconds int64, atLeast bool) {
		a.step(time.Unix(now, 0), end-lag, end)
		since, atLeast := a.oldest()
		if since.IsZero() {
			return 0, atLeast
		}
		return now - since.Unix(), atLeast
	}
	// A record arrives each second, so the lag is the true age. The group reads half, and then catches up.
	for now := int64(0); now <= 9000; now += 15 {
		lag := min(now/2, 9000-now)
		if got, atLeast := age(now, now, lag); got > lag || got < lag*8/10-15 || atLeast {
			t.Fatalf("at %d s the age is %d s (at least: %t), want nearly %d", now, got, atLeast, lag)
		}
		if n := cap(a.sightings); n > maxSightings || lag == 0 && n > 0 {
			t.Fatalf("room for %d sightings at a lag of %d", n, lag)
		}
	}
	age(10_000, 9001, 1)
	a.lose()
	if got, atLeast := age(10_200, 9001, 1); got != 200 || atLeast {
		t.Errorf("%d s (at least: %t) after a time in which the lag was unknown, want 200", got, atLeast)
	}
	a.lose()
	if got, atLeast := age(10_300, 9100, 50); got != 0 || !atLeast {
		t.Errorf("%d s (at least: %t) for a record that arrived unseen", got, atLeast)
	}
	if _, atLeast := age(10_303, 9200, 100); atLeast {
		t.Error("a record that was seen to arrive has waited only at least so long")
	}
	if _, atLeast := age(10_306, 9200, 101); !atLeast {
		t.Error("the age of a record is exact after a reset to it")
	}
	if got, atLeast := age(10_400, 5, 5); got != 0 || !atLeast {
		t.Errorf("%d s (at least: %t) in a topic that was created again", got, atLeast)
	}
}
