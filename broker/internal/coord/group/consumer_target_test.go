package group_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/coord/group"
)

func TestAssignmentOfAGroupThatHasEmptiedIsDropped(t *testing.T) {
	d := newConsumerDriver(group.Config{}, 100)
	d.regexes = map[string]string{"0": "other"}
	for i := range 50 {
		wantErr(t, d.beat(fmt.Sprint(i)), nil)
	}
	for i := range 50 {
		wantErr(t, d.leave(fmt.Sprint(i)), nil)
	}
	wantErr(t, d.beat("1"), nil)
	if d.assignment == nil {
		t.Fatal("no assignment runs in the background")
	}
	d.assignment.Run()
	d.carryOut(d.Assigned(name, d.assignment, d.now))
	if got, _ := d.Describe(name); got.State != "Stable" {
		t.Errorf("a late result leaves the group %s", got.State)
	}
}

// The wait for librdkafka's report of new partitions ends if these are taken away again.
func TestLibrdkafkaNeedNotReportWhatItHasLostUnseen(t *testing.T) {
	d := newConsumerDriver(group.Config{}, 2)
	d.software, d.second, d.regexes = librdkafka, "u000000", map[string]string{"a": "u.*"}
	wantErr(t, d.beat("a"), nil)
	reported := d.told["a"]
	d.resolve(2)
	wantErr(t, d.beat("a"), nil)
	if len(d.told["a"]) != 4 {
		t.Fatalf("a is told %v", d.told["a"])
	}
	d.told["a"], d.regexes = reported, nil // the response is lost
	wantErr(t, d.beat("a"), nil)

	wantErr(t, d.beat("b"), nil)
	d.silent = true
	if wantErr(t, d.beat("a"), nil); len(d.told["a"]) != 1 {
		t.Errorf("a keeps %v", d.told["a"])
	}
}

// BenchmarkConsumerChange measures all that the coordinator does when one member joins or leaves
// a group of 10,000 with 100,000 partitions: the assignment, its report and its records.
func BenchmarkConsumerChange(b *testing.B) {
	d := newConsumerDriver(group.Config{}, 100_000)
	d.interval = time.Hour
	ids := make([]string, 10_000)
	for i := range ids {
		ids[i] = uuid.NewString()
	}
	for range 4 {
		for _, id := range ids {
			if err := d.beat(id); err != nil {
				b.Fatal(err)
			}
		}
		d.interval = 0
	}
	if s, _ := d.Summary(name); s.State != group.Stable {
		b.Fatalf("%+v", s)
	}
	for i := 0; b.Loop(); i++ {
		d.writes = nil
		var err error
		if i%2 == 0 {
			err = d.beat("newcomer")
		} else {
			err = errors.Join(d.leave("newcomer"), d.beat(ids[0]))
		}
		if err != nil {
			b.Fatal(err)
		}
	}
}
