package placement

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

// After any series of pauses and resumes, a partition is paused if the last order that names it was a pause.
func TestLastOrderDecides(t *testing.T) {
	const partitions = 3
	topics := []string{"a", "b"}
	random := rand.New(rand.NewPCG(soak.Seed(t), 1))
	for range 500 {
		var r Record
		var story []string
		want := map[registry.Partition]bool{}
		for range 12 {
			s := Scope{Topic: topics[random.IntN(2)]}
			for n := range int32(partitions) {
				if random.IntN(3) == 0 {
					s.Partitions = append(s.Partitions, n)
				}
			}
			if random.IntN(5) == 0 {
				s = Scope{}
			}
			pause := random.IntN(2) == 0
			story = append(story, fmt.Sprint(pause, " ", s))
			before, text := r, fmt.Sprintf("%#v", r)
			if pause {
				r = r.WithPause(s, Order{By: "me"})
			} else {
				r = r.WithoutPause(s, partitions)
			}
			if fmt.Sprintf("%#v", before) != text {
				t.Fatalf("%v: the edit has changed its receiver", story)
			}
			r = throughKey(t, r)
			for _, topic := range topics {
				for n := range int32(partitions) {
					p := registry.Partition{Topic: topic, Number: n}
					if s.Has(p, "") {
						want[p] = pause
					}
					if got := r.PauseOf(p, "") != nil; got != want[p] {
						t.Fatalf("%v: %s is paused: %v", story, p, got)
					}
				}
			}
		}
	}
}

func throughKey(t *testing.T, r Record) Record {
	t.Helper()
	op, err := r.Write("key")
	if err != nil {
		t.Fatal(err)
	}
	if op.Kind == registry.OpDelete {
		return Record{}
	}
	if r, err = Parse(&registry.KV{Value: op.Value}); err != nil {
		t.Fatal(err)
	}
	return r
}

func TestPauseOfATopic(t *testing.T) {
	r := Record{}.WithPause(Scope{Topic: "t", TopicID: "first"}, Order{Time: 1})
	added := registry.Partition{Topic: "t", Number: 99}
	if r.PauseOf(added, "first") == nil || r.PauseOf(added, "second") != nil {
		t.Error("want a new partition paused, but not a new topic of the same name")
	}
	if again := r.WithPause(Scope{Topic: "t", TopicID: "first"}, Order{Time: 2}); len(again.Pauses) != 1 || again.Pauses[0].Time != 1 {
		t.Errorf("a repeated pause has lost its age: %+v", again)
	}
	r = r.WithoutPause(Scope{Topic: "t", Partitions: []int32{1}}, 2)
	if got := r.Pauses[0].Subject(); got != "t except t:1" {
		t.Error(got)
	}
	if r = r.WithoutPause(Scope{Topic: "t", Partitions: []int32{0}}, 2); !r.IsEmpty() {
		t.Errorf("a pause that stops nothing is left: %+v", r)
	}
}

func TestDrainOfAHost(t *testing.T) {
	r := Record{}.WithDrain(Drain{Host: "Node-B"})
	for id, rec := range map[string]registry.ConsumerRecord{"node-b:5c97": {}, "web-1": {Host: "node-b"}} {
		if r.DrainOf(id, HostOf(id, rec)) == nil {
			t.Errorf("%s is not drained", id)
		}
	}
	for id, rec := range map[string]registry.ConsumerRecord{"node-b": {}, "node-b:1": {Host: "node-c"}, "node-b2:5c97": {}} {
		if r.DrainOf(id, HostOf(id, rec)) != nil {
			t.Errorf("%s is drained", id)
		}
	}
	if r = r.WithoutDrain(Drain{Host: "node-b"}); !r.IsEmpty() {
		t.Errorf("%+v is left", r)
	}
}

func TestRecordIsBounded(t *testing.T) {
	for _, r := range []Record{{Drains: make([]Drain, MaxOrders+1)}, {Drains: []Drain{{Member: strings.Repeat("x", MaxRecordBytes)}}}} {
		if _, err := r.Write("key"); err == nil {
			t.Errorf("a record of %d drains is accepted", len(r.Drains))
		}
	}
	if r, err := Parse(&registry.KV{Key: "key", Value: []byte(`{"pauses":[{}],"drains":1}`)}); !errors.Is(err, registry.ErrRecord) || !r.IsEmpty() {
		t.Errorf("a bad record gives %+v, %v", r, err)
	}
}
