package cluster

import (
	"fmt"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// What is asked for again while it is being done is not forgotten when that is done.
func TestErrandAskedForMeanwhile(t *testing.T) {
	nd := newNode(t)
	e := nd.janitor
	mark := func(revision int64) {
		nd.apply(t.Context(), []registry.Event{{KV: registry.KV{Key: registry.Root("").DeletedTopic("t"), ModRevision: revision, CreateRevision: revision}}})
	}
	withoutID := []registry.Event{record(6, 6, `{"version":1,"partitions":{"0":[9]}}`)}
	later := time.Now().Add(time.Minute)
	mark(2)
	_, due, _ := e.due(later)
	mark(5) // deleted, made and marked again
	if !e.finishDeletion(t.Context(), "t", due["t"]) {
		t.Fatal("the first was not done")
	}
	if _, due, _ = e.due(later); len(due) != 1 {
		t.Error("the second deletion is forgotten")
	}
	if !e.finishDeletion(t.Context(), "t", due["t"]) {
		t.Fatal("the second was not done")
	}
	if _, due, _ = e.due(later); len(due) != 0 {
		t.Errorf("still to be done: %v", due)
	}

	nd.apply(t.Context(), withoutID)
	adopt, _, _ := e.due(later)
	nd.apply(t.Context(), withoutID) // written without an id again
	if !e.adoptTopic(t.Context(), "t", adopt["t"]) {
		t.Fatal("the first was not done")
	}
	if adopt, _, _ = e.due(later); len(adopt) != 1 {
		t.Error("the second adoption is forgotten")
	}
	if !e.adoptTopic(t.Context(), "t", adopt["t"]) {
		t.Fatal("the second was not done")
	}
	if adopt, _, _ = e.due(later); len(adopt) != 0 {
		t.Errorf("still to be adopted: %v", adopt)
	}
}

// An id is made up at once only by the leader of the first partition: others may have
// logs of the topic that say what it was.
func TestWhoMakesUpAnID(t *testing.T) {
	for _, c := range []struct {
		id    string
		first bool
		now   int
	}{{"", true, 1}, {"", false, 0}, {someID, false, 1}} {
		nd := newNode(t)
		e, partitions := nd.janitor, `{"0":[1],"1":[9]}`
		if c.first {
			partitions = `{"0":[9],"1":[1]}`
		}
		if c.id != "" {
			if err := storage.EnsureIdentity(storage.OS{}, nd.logDir("t", 1), storage.TopicID(uuid.MustParse(c.id))); err != nil {
				t.Fatal(err)
			}
		}
		nd.apply(t.Context(), []registry.Event{record(2, 2, `{"version":1,"partitions":`+partitions+`}`)})
		if adopt, _, _ := e.due(time.Now()); len(adopt) != c.now {
			t.Errorf("%+v: adopts %v", c, adopt)
		}
		if adopt, _, _ := e.due(time.Now().Add(adoptionTurn)); len(adopt) != 1 {
			t.Errorf("%+v: after its turn it adopts %v", c, adopt)
		}
	}
}

// A daemon that may be dead to the registry writes nothing there.
func TestNothingIsWrittenWithoutASession(t *testing.T) {
	st := memory.New()
	nd := newNode(t)
	nd.janitor.opts.Store = st
	if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{
		registry.Put("/admin/delete_topics/t", nil, 0), registry.Put("/brokers/topics/u", []byte(`{"version":1,"partitions":{"0":[9]}}`), 0)}}); err != nil {
		t.Fatal(err)
	}
	before := st.Revision()
	e := nd.janitor
	e.deletions["t"], e.adoptions["u"] = time.Now(), adoption{at: time.Now()}
	if wait := e.doDue(t.Context()); wait != janitorRetry || st.Revision() != before {
		t.Errorf("it waits %s, and the registry went from %d to %d", wait, before, st.Revision())
	}
}

// Each daemon has its turn at a deletion that nobody finishes, in the order of ids; one
// that was only asked for is begun a turn sooner.
func TestTurnsOfDeletions(t *testing.T) {
	broker := func(id int) registry.Event {
		return registry.Event{KV: registry.KV{Key: fmt.Sprint("/brokers/ids/", id), Value: []byte(`{"version":1,"host":"h","port":1}`), CreateRevision: 2, ModRevision: 2}}
	}
	events := []registry.Event{broker(1), broker(5), broker(7), record(2, 2, `{"version":1,"partitions":{"0":[9]}}`),
		{KV: registry.KV{Key: "/admin/delete_topics/t", ModRevision: 3, CreateRevision: 3}},
		{KV: registry.KV{Key: "/admin/delete_topics/u", ModRevision: 3, CreateRevision: 3}}}
	for id, rank := range map[int32]time.Duration{1: 0, 5: 1, 7: 2, 3: 3} {
		nd := newNode(t)
		nd.planner.brokerID = id
		e := nd.janitor
		before := time.Now()
		nd.apply(t.Context(), events)
		after := time.Now()
		for topic, want := range map[string]time.Duration{"t": rank * deletionTurn, "u": (rank + 1) * deletionTurn} {
			if at := e.deletions[topic]; at.Before(before.Add(want)) || at.After(after.Add(want)) {
				t.Errorf("broker %d begins with %s after %s, want %s", id, topic, at.Sub(before), want)
			}
		}
	}
}
