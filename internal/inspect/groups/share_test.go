package groups

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// queue is a share group whose two members have one partition, in an observer that polls each second.
type queue struct {
	groupapi.SharePartition
	state *observerState
	group *observed
}

func newQueue() *queue {
	q := &queue{state: newObserverState(func(string, bool) {}), group: &observed{name: "g"}}
	q.SharePartition = groupapi.SharePartition{Now: time.Unix(1e9, 0), Start: new(int64(7)), End: 5000, LockDuration: 40 * time.Second,
		DeliveryLimit: 5, MaxLocks: 2000, Oldest: &groupapi.ShareRecord{Offset: 7, Deliveries: 1, Member: "b"}}
	answer := groupapi.Classic{Share: true, State: groupapi.StateStable}
	for _, id := range []string{"a", "b"} {
		answer.Members = append(answer.Members, groupapi.ClassicMember{ID: id, Topics: []string{"t"}, Assigned: []registry.TopicPartition{{Topic: "t"}}})
	}
	topics := IndexTopics("", []registry.KV{{Key: registry.Root("").Topic("t"), Value: []byte(`{"version":1,"partitions":{"0":[1]}}`)}})
	q.state.topics = topics.topics
	q.group.layout, _ = Read("", "g", 1, nil, topics, answer)
	return q
}

// expect lets the members finish so many records in each second, and checks the trend and the troubles.
func (q *queue) expect(t *testing.T, seconds int, finish int64, want string) *Facts {
	t.Helper()
	p := registry.TopicPartition{Topic: "t"}
	for range seconds {
		q.Now, q.Finished = q.Now.Add(time.Second), q.Finished+finish
		if finish > 0 {
			q.FinishedAt = q.Now
		}
		if q.Start != nil {
			q.Lag = q.End - *q.Start - q.Finished
		}
		q.group.last = &polled{positions: positions{shares: map[registry.TopicPartition]groupapi.SharePartition{p: q.SharePartition}}}
		q.group.ends = groupapi.Ends{Offsets: map[registry.TopicPartition]int64{p: q.End}}
		q.state.judge(q.Now, q.group, true)
	}
	f := q.group.facts
	got := string(f.Trend)
	for _, trouble := range f.Troubles {
		got += " " + string(trouble.Kind)
		if trouble.Record != nil {
			got += fmt.Sprint("@", trouble.Record.Offset)
		}
	}
	if got != want {
		t.Fatalf("%q, want %q", got, want)
	}
	return f
}

func TestShareGroupStallsAfterTwoLocks(t *testing.T) {
	q := newQueue()
	if f := q.expect(t, 100, 10, "catching up"); *f.Lag != 3993 || f.State != StateStable { // although the start offset stands still
		t.Errorf("lag %d, state %s", *f.Lag, f.State)
	}
	if f := q.expect(t, 79, 0, "catching up"); !f.LastCommit.Equal(q.FinishedAt) {
		t.Errorf("last commit at %v", f.LastCommit)
	}
	f := q.expect(t, 1, 0, "standing still stalled@7")
	if f.Stalls[0].Member != "b" {
		t.Errorf("the stall does not name the holder: %+v", f.Stalls)
	}
	if q.expect(t, 1, 0, "standing still stalled@7") != f {
		t.Error("the facts of an idle group have changed")
	}
	q.expect(t, 1, 1, "catching up")
}

func TestShareGroupWithAFullWindow(t *testing.T) {
	q := newQueue()
	q.FullSince = q.Now
	q.expect(t, 39, 0, "")
	if got := q.expect(t, 1, 0, " window_full@7").Troubles[0]; !got.Since.Equal(q.FullSince) || !strings.Contains(got.Why, "held by b") {
		t.Errorf("%+v", got)
	}
	q.expect(t, 100, 0, "standing still window_full@7")
	q.Problem = "no such topic"
	q.expect(t, 11, 0, "standing still dead_letters_stuck@7")
}

func TestShareGroupGivesUpARecord(t *testing.T) {
	q := newQueue()
	q.Failing = &groupapi.ShareRecord{Offset: 9, Deliveries: 2}
	q.expect(t, 5, 1, "catching up")
	q.Failing = &groupapi.ShareRecord{Offset: 9, Deliveries: 3}
	q.expect(t, 1, 1, "catching up record_failing@9")
	q.Failing, q.DeadLetters = nil, []groupapi.DeadLetter{{ShareRecord: *q.Failing, At: q.Now}}
	q.expect(t, 299, 1, "catching up dead_letters@9")
	q.expect(t, 1, 1, "catching up")
}

func TestShareGroupWithoutItsLeader(t *testing.T) {
	q := newQueue()
	q.expect(t, 5, 1, "catching up")
	q.SharePartition = groupapi.SharePartition{Now: q.Now, Error: "away"}
	if f := q.expect(t, 200, 0, " unknown"); !f.LagPartial || f.Records != nil || f.NeverCommitted > 0 {
		t.Errorf("%+v", f)
	}
}
