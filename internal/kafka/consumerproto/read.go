package consumerproto

import (
	"encoding/binary"
	"errors"
	"math"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kbin"

	"github.com/muster-io/muster/registry"
)

// Errors of the readers.
var (
	ErrMalformed = errors.New("it is not in the format of the consumer protocol")
	ErrExcessive = errors.New("it has too many partitions, or too long a topic name")
)

// maxTopicName is Kafka's limit. A longer name, repeated for each of its partitions, would
// turn a small assignment into gigabytes of output.
const maxTopicName = 249

// reader reads a subscription or an assignment. A negative count means an empty list.
type reader struct {
	kbin.Reader
	version int16
	topics  int32 // the count of the list at which the reader stands
}

// open returns a reader at the first list of topics.
func open(b []byte) *reader {
	r := &reader{Reader: kbin.Reader{Src: b}}
	r.version, r.topics = r.Int16(), r.Int32()
	return r
}

// names yields the topics of a subscription. They refer to the reader's bytes.
func (r *reader) names(yield func(topic string) bool) {
	for range r.topics {
		if topic := r.UnsafeString(); !r.Ok() || !yield(topic) {
			return
		}
	}
}

// numbers yields topics, each with its partition numbers of four bytes.
func (r *reader) numbers(yield func(topic string, numbers []byte) bool) {
	for topic := range r.names {
		if numbers := r.Span(4 * int(max(r.ArrayLen(), 0))); !r.Ok() || !yield(topic, numbers) {
			return
		}
	}
}

// partitions returns the partitions of numbers, sorted and each once.
func (r *reader) partitions(limit int) (list []registry.TopicPartition, err error) {
	for topic, numbers := range r.numbers {
		if len(numbers) > 0 && len(topic) > maxTopicName || len(numbers)/4 > limit-len(list) {
			return nil, ErrExcessive
		}
		topic = strings.Clone(topic)
		for number := range slices.Chunk(numbers, 4) {
			list = append(list, registry.TopicPartition{Topic: topic, Number: int32(binary.BigEndian.Uint32(number))})
		}
	}
	if !r.Ok() {
		return nil, ErrMalformed
	}
	slices.SortFunc(list, registry.TopicPartition.Compare)
	return slices.Compact(list), nil
}

// Topics returns the topics of a subscription, sorted and each once. It rejects a negative
// version or count, so that a tool can report them.
func Topics(subscription []byte) (topics []string, err error) {
	r := open(subscription)
	for topic := range r.names {
		topics = append(topics, strings.Clone(topic))
	}
	if !r.Ok() || r.version < 0 || r.topics < 0 {
		return nil, ErrMalformed
	}
	slices.Sort(topics)
	return slices.Compact(topics), nil
}

// AddTopics adds the topics of a subscription to set, until that holds limit. It reports whether
// it has added all, and the subscription is whole up to the end of its user data.
func AddTopics(set map[string]bool, subscription []byte, limit int) bool {
	r := open(subscription)
	for topic := range r.names {
		if len(set) >= limit {
			return false
		}
		if !set[topic] {
			set[strings.Clone(topic)] = true
		}
	}
	r.NullableBytes()
	return r.Ok() && r.topics >= 0
}

// Owned returns the partitions that a subscription says its member owns, sorted and each once.
// Version 0 and a short one name none. More than limit are ErrExcessive.
func Owned(subscription []byte, limit int) ([]registry.TopicPartition, error) {
	r := open(subscription)
	if r.version < 1 || IsShort(subscription) {
		return nil, nil
	}
	for range r.names {
	}
	r.NullableBytes()
	r.topics = r.Int32()
	return r.partitions(limit)
}

// Assigned returns the partitions of an assignment, sorted and each once. More than limit are
// ErrExcessive.
func Assigned(assignment []byte, limit int) ([]registry.TopicPartition, error) {
	return open(assignment).partitions(limit)
}

// Partitions is like Assigned without a limit. It also rejects a negative version, and a count of
// topics below -1, which stands for null, so that a tool can report them.
func Partitions(assignment []byte) ([]registry.TopicPartition, error) {
	r := open(assignment)
	if r.version < 0 || r.topics < -1 {
		return nil, ErrMalformed
	}
	return r.partitions(math.MaxInt)
}

// CountAssigned adds to counts how many partitions of each topic an assignment lists. Of a
// damaged one it counts the whole topics. The new keys refer to the assignment's bytes.
func CountAssigned(counts map[string]int, assignment []byte) {
	for topic, numbers := range open(assignment).numbers {
		counts[topic] += len(numbers) / 4
	}
}

// TopicsEnd returns the position after the topics of a subscription, or 0 if they are cut off.
func TopicsEnd(subscription []byte) int {
	r := open(subscription)
	for range r.names {
	}
	return r.position(subscription)
}

// PartitionsEnd returns the position after the partitions of an assignment, or 0 if they are cut off.
func PartitionsEnd(assignment []byte) int {
	r := open(assignment)
	for range r.numbers {
	}
	return r.position(assignment)
}

func (r *reader) position(in []byte) int {
	if !r.Ok() {
		return 0
	}
	return len(in) - len(r.Src)
}
