package retrylog

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"
)

var (
	start   = time.Unix(1_000_000, 0)
	orders  = Partition("reading", "orders", 0)
	errDisk = errors.New("the disk has failed")
)

func newTracker() (*Tracker, *strings.Builder) {
	log := new(strings.Builder)
	return NewTracker(slog.New(slog.NewTextHandler(log, nil))), log
}

func TestFailureIsLoggedOnceWithItsLastCauseAndAgainAtItsEnd(t *testing.T) {
	tracker, log := newTracker()
	tracker.Fail(orders, ErrEmpty, start)
	tracker.Fail(orders, ErrEmpty, start.Add(Limit-1))
	if got := tracker.Lasting(start.Add(2 * Limit)); len(got) > 0 || log.Len() > 0 {
		t.Fatalf("no attempt has failed after the limit, but the tracker has %v and has logged %q", got, log)
	}
	tracker.Fail(orders, errDisk, start.Add(2*Limit))
	tracker.Fail(orders, errDisk, start.Add(3*Limit))
	if strings.Count(log.String(), "\n") != 1 || !strings.Contains(log.String(), `work=reading topic=orders partition=0 for=1m0s error="the disk has failed"`) {
		t.Errorf("the log is %q", log)
	}
	want := "[reading partition 0 of topic orders keeps failing: the disk has failed]"
	if got := fmt.Sprint(tracker.Lasting(start.Add(3 * Limit))); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	tracker.Succeed(orders)
	tracker.Succeed(orders)
	if got := tracker.Lasting(start.Add(3 * Limit)); len(got) > 0 || strings.Count(log.String(), "succeeds again") != 1 {
		t.Errorf("after a success, the tracker has %v and has logged %q", got, log)
	}
}

func TestFailuresWithSuccessesOrGapsBetweenThemAreNotLogged(t *testing.T) {
	tracker, log := newTracker()
	for i := range time.Duration(10) {
		tracker.Note(orders, errDisk, start.Add(i*Gap))
		tracker.Note(Group("holding", "g"), errDisk, start.Add(i*Gap))
		tracker.Note(Group("holding", "g"), nil, start.Add(i*Gap))
		tracker.Note(Group("holding", "g"), errDisk, start.Add(i*Gap+Limit))
		tracker.Forget(Group("holding", "g"))
	}
	if log.Len() > 0 {
		t.Errorf("the log is %q", log)
	}
}

func TestFailureEndsWhenNobodyTriesAnyMore(t *testing.T) {
	tracker, log := newTracker()
	tracker.Fail(orders, errDisk, start)
	tracker.Fail(orders, errDisk, start.Add(Limit))
	if got := tracker.Lasting(start.Add(Limit + Gap)); len(got) > 0 || !strings.Contains(log.String(), "no longer tried") {
		t.Errorf("the tracker has %v and has logged %q", got, log)
	}
}

func TestPausesGrowUntilASuccess(t *testing.T) {
	tracker, _ := newTracker()
	var got []time.Duration
	for range 7 {
		got = append(got, tracker.Fail(orders, errDisk, start)/time.Millisecond)
	}
	tracker.Succeed(orders)
	got = append(got, tracker.Fail(orders, errDisk, start)/time.Millisecond)
	if want := []time.Duration{50, 100, 200, 400, 800, 1000, 1000, 50}; !slices.Equal(got, want) {
		t.Errorf("got %d ms, want %d", got, want)
	}
}

func TestSubjectsAreBounded(t *testing.T) {
	tracker, _ := newTracker()
	for i := range int32(maxSubjects) {
		tracker.Fail(Partition("reading", "t", i), errDisk, start)
	}
	if pause := tracker.Fail(orders, errDisk, start); pause != MaxPause || len(tracker.rows) != maxSubjects {
		t.Errorf("the pause is %v, and the tracker has %d rows", pause, len(tracker.rows))
	}
}
