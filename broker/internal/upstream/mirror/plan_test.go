package mirror

import (
	"errors"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

func topic(id byte, partitions int) *upstream.Topic {
	return &upstream.Topic{ID: uuid.UUID{id}, Partitions: make([]upstream.Route, partitions)}
}

func TestPlan(t *testing.T) {
	now := time.UnixMilli(1796009568591)
	live := record{revision: 5, mirrored: true, id: uuid.UUID{1}, partitions: 2}
	goneAt := func(at time.Time) record { r := live; r.gone = at; return r }
	fresh := func(partitions int) step {
		return step{action: write, next: record{mirrored: true, id: live.id, partitions: partitions}}
	}
	hide, drop := step{action: write, next: goneAt(now), needs: absent}, step{action: remove, needs: absent}
	unknown, denied := &upstream.Topic{Err: kerr.UnknownTopicOrPartition}, &upstream.Topic{Err: kerr.TopicAuthorizationFailed}
	expire := now.Add(-keepGone)
	for name, c := range map[string]struct {
		facts facts
		want  step
	}{
		"new":                      {facts{kafka: topic(1, 2), served: true}, fresh(2)},
		"new, not served":          {facts{kafka: topic(1, 2), agreed: true}, step{}},
		"new, refused":             {facts{kafka: denied, served: true}, step{}},
		"unchanged":                {facts{record: live, kafka: topic(1, 2), served: true}, step{}},
		"grown":                    {facts{record: live, kafka: topic(1, 3), served: true}, fresh(3)},
		"smaller":                  {facts{record: live, kafka: topic(1, 1), served: true}, step{}},
		"too large":                {facts{kafka: topic(1, registry.MaxPartitions+1), served: true}, step{problem: kerr.InvalidTopicException}},
		"name taken":               {facts{record: record{revision: 5}, kafka: topic(1, 2), served: true}, step{problem: errNameTaken}},
		"Muster's own":             {facts{record: record{revision: 5}, served: true, agreed: true}, step{}},
		"not listed":               {facts{record: live, served: true}, hide},
		"unknown":                  {facts{record: live, kafka: unknown, served: true}, hide},
		"refused":                  {facts{record: live, kafka: denied, served: true}, step{problem: kerr.TopicAuthorizationFailed}},
		"recreated":                {facts{record: live, kafka: topic(2, 1), served: true}, hide},
		"recreated and hidden":     {facts{record: goneAt(now), kafka: topic(2, 1), served: true}, drop},
		"back":                     {facts{record: goneAt(expire), kafka: topic(1, 2), served: true, expire: expire}, step{action: write, next: fresh(2).next, needs: present}},
		"gone for less than a day": {facts{record: goneAt(expire.Add(1)), served: true, expire: expire}, step{}},
		"gone for a day":           {facts{record: goneAt(expire), served: true, expire: expire}, drop},
		"gone for a day, refused":  {facts{record: goneAt(expire), kafka: denied, served: true, expire: expire}, step{problem: kerr.TopicAuthorizationFailed}},
		"served by another daemon": {facts{record: live}, step{}},
		"served by none":           {facts{record: live, agreed: true}, step{action: write, next: goneAt(now)}},
		"served by none for a day": {facts{record: goneAt(expire), agreed: true, expire: expire}, drop},
	} {
		c.facts.now = now
		got := plan(c.facts)
		if got.action != c.want.action || got.next != c.want.next || got.needs != c.want.needs || !errors.Is(got.problem, c.want.problem) {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}

func TestRecordsSurviveTheRegistry(t *testing.T) {
	want := record{revision: 3, mirrored: true, id: uuid.UUID{1}, partitions: registry.MaxPartitions, gone: time.UnixMilli(1796009568591)}
	value, err := want.encode()
	if err != nil || len(value) > maxWriteBytes {
		t.Fatalf("%d bytes, %v", len(value), err)
	}
	want.sizes = &[]registry.TopicSize{{Partitions: registry.MaxPartitions, Revision: 3}}
	if got := parseRecord("", registry.KV{Key: registry.Root("").Topic("t"), Value: value, ModRevision: 3}); !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

func TestGrownTopicKeepsTheAgesOfItsPartitions(t *testing.T) {
	kv, next := registry.KV{Key: registry.Root("").Topic("t"), CreateRevision: 10}, record{id: uuid.UUID{1}, partitions: 1}
	for partitions := 2; partitions <= 4; partitions++ {
		kv.Value, _ = next.encode()
		kv.ModRevision += 10
		kafka := &upstream.Topic{ID: next.id}
		kafka.Partitions = slices.Grow(kafka.Partitions, partitions)[:partitions]
		next = planListed(parseRecord("", kv), kafka).next
	}
	_, rec, _, err := registry.Root("").ParseTopic(kv)
	for number, want := range []int64{10, 20, 30} {
		if got := rec.PartitionSince(kv, int32(number)); got != want || err != nil {
			t.Errorf("partition %d is of revision %d (%v), want %d", number, got, err, want)
		}
	}
}

// world has one name in Kafka, one of whose brokers lags, and daemons that stand still between their steps.
type world struct {
	*testing.T
	history []*upstream.Topic // of the name; the last is the truth
	brokers [3]int            // what each knows, as an index of history
	daemons [3]struct {
		phase  int
		seen   *upstream.Topic
		before record
		step   step
	}
	record   record
	revision int64
	now      time.Time
	lossy    bool
}

func (w *world) truth() *upstream.Topic { return w.history[len(w.history)-1] }

// advance lets a daemon refresh, read and plan, poll, or write. Any of the brokers may miss a poll.
func (w *world) advance(i int, rng *rand.Rand) {
	d := &w.daemons[i]
	switch d.phase++; d.phase {
	case 1:
		d.seen = w.history[w.brokers[rng.IntN(3)]]
	case 2:
		d.before = w.record
		d.step = plan(facts{record: d.before, kafka: d.seen, served: true, now: w.now, expire: w.now.Add(-keepGone)})
	case 3:
		var answers []*kmsg.MetadataResponseTopic
		for _, at := range w.brokers {
			if w.lossy && rng.IntN(3) == 0 {
				continue
			}
			a := &kmsg.MetadataResponseTopic{TopicID: w.history[at].ID}
			if err, refused := errors.AsType[*kerr.Error](w.history[at].Err); refused {
				a.ErrorCode, a.TopicID = err.Code, uuid.Nil
			}
			answers = append(answers, a)
		}
		if !d.step.needs.holds(d.before.id, answers, len(w.brokers)) {
			d.step = step{}
		}
	case 4:
		d.phase = 0
		w.apply(d.before, d.step)
	}
}

func (w *world) apply(before record, s step) {
	old := w.record
	switch {
	case s.action == write && old.revision == before.revision:
		w.revision++
		w.record, w.record.revision = s.next, w.revision
	case s.action == remove && old.id == before.id && !old.gone.IsZero():
		w.record = record{}
	}
	if old.mirrored && old.id == w.truth().ID && (w.record.id != old.id || !w.record.gone.IsZero() || w.record.partitions < old.partitions) {
		w.Fatalf("the record of a topic that Kafka has went from %+v to %+v", old, w.record)
	}
}

func TestRandomRunsLoseNoTopicAndSettle(t *testing.T) {
	for _, seed := range soak.Seeds(t, soak.Rounds(200, 5000)) {
		rng := rand.New(rand.NewPCG(seed, 0))
		unknown := &upstream.Topic{Err: kerr.UnknownTopicOrPartition}
		w := &world{T: t, history: []*upstream.Topic{unknown}, now: time.Unix(1e9, 0), lossy: true}
		id := byte(0)
		for range 1000 {
			switch k, n := w.truth(), rng.IntN(100); {
			case n == 0:
				w.history = append(w.history, unknown)
			case n == 1:
				id++
				w.history = append(w.history, topic(id, 1+rng.IntN(3)))
			case n == 2 && k != unknown:
				w.history = append(w.history, topic(id, len(k.Partitions)+1))
			case n == 3 && k != unknown: // the right to see it goes and comes back
				w.history = append(w.history, &upstream.Topic{ID: k.ID, Partitions: k.Partitions, Err: []error{nil, kerr.TopicAuthorizationFailed}[rng.IntN(2)]})
			case n == 4:
				w.now = w.now.Add(keepGone)
			case n < 10:
				w.brokers[2] = min(w.brokers[2]+1, len(w.history)-1)
			default:
				w.advance(rng.IntN(3), rng)
			}
			w.brokers[0], w.brokers[1] = len(w.history)-1, len(w.history)-1
		}
		last := len(w.history) - 1
		w.brokers[2], w.lossy = last, false
		for i := range 100 {
			w.advance(i%3, rng)
		}
		k, r := w.truth(), w.record
		if shown := r.mirrored && r.gone.IsZero(); k == unknown && shown || k.Err == nil && (!shown || r.id != k.ID || r.partitions != len(k.Partitions)) {
			t.Fatalf("seed %d: Kafka has %+v, the registry %+v", seed, k, r)
		}
	}
}
