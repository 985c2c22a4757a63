package cluster

import (
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/registry"
)

// A record without an id is that of the topic that was there only if it was written
// over that one; after a gap in the watch another may stand there.
func TestIDOfARecordWithoutOne(t *testing.T) {
	named, unnamed := `{"version":1,"partitions":{"0":[9]},"topic_id":"`+someID+`"}`, `{"version":1,"partitions":{"0":[9]}}`
	for _, c := range []struct {
		created int64
		want    string
	}{{2, someID}, {7, ""}} {
		nd := newNode(t)
		nd.apply(t.Context(), []registry.Event{record(2, 2, named)})
		nd.apply(t.Context(), []registry.Event{record(8, c.created, unnamed)})
		due, _, _ := nd.janitor.due(time.Now())
		a, adopt := due["t"]
		if a.id != c.want || !adopt {
			t.Errorf("created at %d: id %q, %v", c.created, a.id, adopt)
		}
		nd.apply(t.Context(), []registry.Event{record(9, c.created, "{")})
		if _, adopt := nd.janitor.adoptions["t"]; adopt {
			t.Error("what cannot be read is to be adopted")
		}
	}
}

// At a start only those logs go aside that are known to be of no topic.
func TestWhatIsPutAsideAtAStart(t *testing.T) {
	nd := newNode(t)
	nd.planner.catalog.Apply([]registry.Event{record(2, 2, `{"version":1,"partitions":{"0":[9],"1":[9],"2":[9],"4":[9]},"topic_id":"`+someID+`"}`),
		{KV: registry.KV{Key: "/brokers/topics/bad", Value: []byte("{"), CreateRevision: 2, ModRevision: 2}},
		{KV: registry.KV{Key: "/brokers/topics/unnamed", Value: []byte(`{"version":1,"partitions":{"0":[9]}}`), CreateRevision: 2, ModRevision: 2}}})
	own, other := uuid.MustParse(someID), storage.TopicID{1}
	stays := map[string]bool{}
	log := func(topic string, number int32, id storage.TopicID, stay bool) {
		t.Helper()
		dir := nd.logDir(topic, number)
		stays[filepath.Base(dir)] = stay
		err := os.MkdirAll(dir, 0o750)
		if err == nil && id != (storage.TopicID{}) {
			err = storage.EnsureIdentity(storage.OS{}, dir, id)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	log("t", 0, storage.TopicID(own), true)
	log("t", 1, other, false)
	log("t", 2, storage.TopicID{}, true) // a crash came before its name
	log("t", 3, storage.TopicID(own), false)
	log("t", 4, other, true)
	log("bad", 0, other, true)
	log("unnamed", 0, other, true)
	log("gone", 0, other, false)
	log("gone", 1, storage.TopicID{}, false)
	log("gone", 2, other, true)
	for _, name := range []string{"t-4", "gone-2"} { // cannot be told whose they are
		if err := os.WriteFile(filepath.Join(nd.dir, "logs", name, "partition.metadata"), []byte("?"), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if err := nd.logs.SetAsideStrays(nd.planner.catalog.Stray, logs.Known{}); err != nil {
		t.Fatal(err)
	}
	for name, stay := range stays {
		if _, err := os.Stat(filepath.Join(nd.dir, "logs", name)); (err == nil) != stay {
			t.Errorf("%s: %v, is to stay: %v", name, err, stay)
		}
	}
	strays, err := nd.list("stray")
	if err != nil || len(strays) != 4 {
		t.Errorf("put aside: %v, %v", strays, err)
	}
}

// A topic that is another one within one step of the daemon begins with a new log; the
// old one is removed if it was to be deleted, and else kept. So it is where only the
// log tells that it is of another topic.
func TestAnotherTopicInOneStep(t *testing.T) {
	const other = "5f8a21f0-0000-4000-8000-000000000002"
	value := func(id string) string { return `{"version":1,"partitions":{"0":[9]},"topic_id":"` + id + `"}` }
	marker := registry.Event{KV: registry.KV{Key: "/admin/delete_topics/t", Value: []byte(`{"version":1,"topic_id":"` + someID + `"}`), CreateRevision: 3, ModRevision: 3}}
	deleted := func(e registry.Event, rev int64) registry.Event {
		return registry.Event{KV: registry.KV{Key: e.Key, ModRevision: rev}, Deleted: true}
	}
	first, second := record(2, 2, value(someID)), record(5, 5, value(other))
	for name, c := range map[string]struct {
		seen  bool // the first topic, by this very run
		step  []registry.Event
		stray int
	}{
		"deleted":         {true, []registry.Event{deleted(first, 3), marker, deleted(marker, 4), second}, 0},
		"record replaced": {true, []registry.Event{second}, 1},
		"while down":      {false, []registry.Event{second}, 1},
	} {
		nd := newNode(t)
		if c.seen {
			nd.apply(t.Context(), []registry.Event{first})
		} else if err := storage.EnsureIdentity(storage.OS{}, nd.logDir("t", 0), storage.TopicID(uuid.MustParse(someID))); err != nil {
			t.Fatal(err)
		}
		nd.apply(t.Context(), c.step)
		if id := nd.logs.StoredTopicID(registry.TopicPartition{Topic: "t"}); id != other {
			t.Errorf("%s: the log is that of %q", name, id)
		}
		if _, err := nd.state.Partition("t", 0); err != nil {
			t.Errorf("%s: %v", name, err)
		}
		strays, err := nd.list("stray")
		condemned, errDeleting := nd.list("deleting")
		if err != nil || errDeleting != nil || len(strays) != c.stray || len(condemned) != 1-c.stray {
			t.Errorf("%s: kept %v, to be removed %v, %v, %v", name, strays, condemned, err, errDeleting)
		}
		if err := nd.logs.Close(); err != nil {
			t.Error(err)
		}
	}
}
