package mirror

import (
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/registry"
)

// keepGone is how long the registry keeps the record and the offsets of a topic that Kafka has lost.
const keepGone = 24 * time.Hour

// record is what the planner needs of a topic's key in the registry.
type record struct {
	revision   int64 // of the last change; 0 if there is no key
	mirrored   bool  // false for a topic of Muster's own, and for an unreadable record
	id         uuid.UUID
	partitions int
	gone       time.Time // zero unless the topic is hidden
	// sizes is what the next write of the key says about the ages of the partitions.
	sizes *[]registry.TopicSize
}

func parseRecord(root registry.Root, kv registry.KV) record {
	_, rec, ok, _ := root.ParseTopic(kv) // the catalog logs the error
	r := record{revision: kv.ModRevision, mirrored: ok && rec.Kafka, id: rec.ID(), partitions: len(rec.Partitions)}
	if r.mirrored {
		r.sizes = new(rec.SizesUpTo(kv))
	}
	if rec.Gone != "" {
		ms, err := strconv.ParseInt(rec.Gone, 10, 64)
		if err != nil {
			ms = 1 << 60 // an unreadable time must not start a deletion
		}
		r.gone = time.UnixMilli(ms)
	}
	return r
}

// encode returns the value of the topic's key.
func (r record) encode() ([]byte, error) {
	rec := registry.TopicRecord{Version: 1, TopicID: r.id.String(), Kafka: true,
		Partitions: make(map[int32][]int32, r.partitions), Home: make(map[int32]int32, r.partitions)}
	for n := range int32(r.partitions) {
		rec.Partitions[n], rec.Home[n] = []int32{}, 0
	}
	if r.sizes != nil {
		rec.Sizes = *r.sizes
	}
	if !r.gone.IsZero() {
		rec.Gone = strconv.FormatInt(r.gone.UnixMilli(), 10)
	}
	return registry.Encode(rec)
}

// facts is what a daemon knows about one name.
type facts struct {
	record    record
	kafka     *upstream.Topic // nil if Kafka has not listed the name
	served    bool            // by this daemon
	agreed    bool            // all live daemons have the same --kafka-topics
	unsettled bool            // Kafka may be starting, and lack topics that exist
	now       time.Time
	// expire is the latest time at which a topic that is to be deleted has become gone. If it is zero,
	// only a successor deletes a topic.
	expire time.Time
}

type action int

const (
	leave  action = iota // the key stays as it is
	write                // the key gets step.next
	remove               // the topic is deleted with its owners and offsets
)

// A proof is what Kafka's brokers must confirm about the topic of a record. The word of one is not
// enough, because a broker that lags or is cut off from its controller still answers.
type proof int

const (
	none    proof = iota
	absent        // most of them say that they do not have it, and none says otherwise
	present       // most of them have it
)

// A step is the next change of one topic's key.
type step struct {
	action action
	next   record
	needs  proof
	// problem says why the topic cannot be mirrored. It wraps the error that clients get.
	problem error
}

var errNameTaken = fmt.Errorf("the registry has a topic of this name that is not Kafka's: delete it with muster topics delete (%w)", kerr.UnknownTopicOrPartition)

// plan returns the next step for a name. A topic that was recreated takes three steps: it is hidden,
// deleted and written again.
func plan(f facts) step {
	r, k := f.record, f.kafka
	listed := f.served && k != nil && k.Err == nil
	switch {
	case r.revision != 0 && !r.mirrored && listed:
		return step{problem: errNameTaken}
	case !r.mirrored && !listed:
		return step{}
	case listed && (r.revision == 0 || r.id == k.ID):
		return planListed(r, k)
	case f.served && k != nil && k.Err != nil && !errors.Is(k.Err, kerr.UnknownTopicOrPartition):
		return step{problem: fmt.Errorf("asked for its metadata, Kafka says: %w", k.Err)}
	case f.unsettled && !listed && (f.served || !r.gone.IsZero()):
		return step{}
	case r.gone.IsZero() && f.served:
		r.gone = f.now
		return step{action: write, next: r, needs: absent}
	case r.gone.IsZero() && f.agreed:
		r.gone = f.now
		return step{action: write, next: r}
	case !r.gone.IsZero() && (listed || !f.expire.IsZero() && !r.gone.After(f.expire)):
		return step{action: remove, needs: absent}
	}
	return step{}
}

// planListed returns the step for a topic that Kafka has, and whose record, if any, is of that topic.
func planListed(r record, k *upstream.Topic) step {
	if err := checkSize(k); err != nil {
		return step{problem: err}
	}
	if len(k.Partitions) == 0 || r.mirrored && r.gone.IsZero() && r.partitions >= len(k.Partitions) {
		return step{}
	}
	// A broker that lags may report fewer partitions than another one has.
	s := step{action: write, next: record{mirrored: true, id: k.ID, partitions: max(r.partitions, len(k.Partitions)), sizes: r.sizes}}
	if !r.gone.IsZero() {
		s.needs = present
	}
	return s
}

// checkSize refuses a topic that no record can describe. Serving a part of it would make producers
// choose other partitions for their keys than Kafka's own clients do.
func checkSize(k *upstream.Topic) error {
	if len(k.Partitions) > registry.MaxPartitions {
		return fmt.Errorf("it has %d partitions, and the limit is %d (%w)", len(k.Partitions), registry.MaxPartitions, kerr.InvalidTopicException)
	}
	return nil
}

// holds reports whether the answers of some of Kafka's brokers prove p for the topic with an id.
// brokers is the number that were asked.
func (p proof) holds(id uuid.UUID, answers []*kmsg.MetadataResponseTopic, brokers int) bool {
	have, lack := 0, 0
	for _, a := range answers {
		switch {
		case a.ErrorCode == 0 && a.TopicID == id:
			have++
		case a.ErrorCode == 0 && a.TopicID != uuid.Nil, a.ErrorCode == kerr.UnknownTopicOrPartition.Code:
			lack++
		}
	}
	return p == none || p == present && have > brokers/2 || p == absent && lack > brokers/2 && lack == len(answers)
}
