// Package txnrecord encodes the records that transactions keep in __consumer_offsets: one for each
// transactional id, and one for each offset that an open transaction has committed. Their key types
// are Muster's own, and Kafka's readers of that topic skip them.
package txnrecord

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kbin"

	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// The types of keys.
const (
	KeyTransaction = 200
	KeyPending     = 201
)

const valueVersion = 0

// KeyType returns the number with which a key begins, or -1.
func KeyType(key []byte) int {
	if len(key) < 2 {
		return -1
	}
	return int(binary.BigEndian.Uint16(key))
}

// State is the state of a transactional id. The numbers and names are Kafka's.
type State int8

// The states. In PrepareCommit and PrepareAbort the outcome is decided, and markers are on their way.
const (
	Empty State = iota
	Ongoing
	PrepareCommit
	PrepareAbort
	CompleteCommit
	CompleteAbort
)

func (s State) String() string {
	return [...]string{"Empty", "Ongoing", "PrepareCommit", "PrepareAbort", "CompleteCommit", "CompleteAbort"}[s]
}

// Preparing reports whether s is PrepareCommit or PrepareAbort.
func (s State) Preparing() bool { return s == PrepareCommit || s == PrepareAbort }

// Commits reports whether s is PrepareCommit or CompleteCommit.
func (s State) Commits() bool { return s == PrepareCommit || s == CompleteCommit }

// Cause says what has ended a transaction.
type Cause int8

// The causes.
const (
	ByEndTxn Cause = iota
	ByTimeout
	ByInit // InitProducerId
)

// Producer is a producer id at one epoch.
type Producer struct {
	ID    int64
	Epoch int16
}

// NoProducer returns the value that names no producer.
func NoProducer() Producer { return Producer{-1, -1} }

// ByTopic returns the result of topic for each run of partitions of one topic.
func ByTopic[T any](list []registry.TopicPartition, topic func(name string, numbers []int32) T) (topics []T) {
	var numbers []int32
	for i, p := range list {
		numbers = append(numbers, p.Number)
		if i+1 == len(list) || list[i+1].Topic != p.Topic {
			topics, numbers = append(topics, topic(p.Topic, numbers)), nil
		}
	}
	return topics
}

// Transaction is the record of a transactional id.
type Transaction struct {
	ID       string
	Producer Producer
	// Previous is what the same client was before Producer. It identifies a repeated request.
	Previous Producer
	State    State
	Cause    Cause
	// Number rises with each transaction, modulo 2^31.
	Number    int32
	TimeoutMs int32
	// StartedMs and UpdatedMs count from 1970. StartedMs is -1 in the state Empty.
	StartedMs, UpdatedMs int64
	// Partitions are those that need a marker, sorted.
	Partitions []registry.TopicPartition
}

// Key returns the key of the record.
func (t *Transaction) Key() []byte {
	return kbin.AppendString(kbin.AppendInt16(make([]byte, 0, 4+len(t.ID)), KeyTransaction), t.ID)
}

// Value returns the value of the record.
func (t *Transaction) Value() []byte {
	b := kbin.AppendInt16(make([]byte, 0, 128), valueVersion)
	for _, p := range []Producer{t.Producer, t.Previous} {
		b = kbin.AppendInt16(kbin.AppendInt64(b, p.ID), p.Epoch)
	}
	b = append(b, byte(t.State), byte(t.Cause))
	b = kbin.AppendInt32(kbin.AppendInt32(b, t.Number), t.TimeoutMs)
	b = kbin.AppendInt64(kbin.AppendInt64(b, t.StartedMs), t.UpdatedMs)
	b = kbin.AppendArrayLen(b, len(t.Partitions))
	for i, p := range t.Partitions {
		if i > 0 && p.Topic == t.Partitions[i-1].Topic {
			p.Topic = ""
		}
		b = kbin.AppendInt32(kbin.AppendString(b, p.Topic), p.Number)
	}
	return b
}

// ReadTransaction parses a record of type KeyTransaction. A tombstone yields only the ID.
func ReadTransaction(key, value []byte) (t Transaction, err error) {
	r := kbin.Reader{Src: key}
	kind := r.Int16()
	t.ID = r.String()
	if err := beginValue(&r, kind == KeyTransaction, value); err != nil || value == nil {
		return t, err
	}
	t.Producer, t.Previous = Producer{r.Int64(), r.Int16()}, Producer{r.Int64(), r.Int16()}
	t.State, t.Cause = State(r.Int8()), Cause(r.Int8())
	t.Number, t.TimeoutMs, t.StartedMs, t.UpdatedMs = r.Int32(), r.Int32(), r.Int64(), r.Int64()
	topic := ""
	for n := r.ArrayLen(); n > 0 && r.Ok(); n-- {
		topic = cmp.Or(r.String(), topic)
		t.Partitions = append(t.Partitions, registry.TopicPartition{Topic: topic, Number: r.Int32()})
	}
	if !r.Ok() || t.State < Empty || t.State > CompleteAbort || t.Producer.ID < 0 || t.Producer.Epoch < 0 || t.Number < 0 ||
		!slices.IsSortedFunc(t.Partitions, registry.TopicPartition.Compare) {
		return Transaction{}, fmt.Errorf("value of transactional id %.256q: %w", t.ID, offsets.ErrMalformed)
	}
	return t, nil
}

// beginValue checks that r has read a whole key, and moves it past the version of the value.
func beginValue(r *kbin.Reader, rightType bool, value []byte) error {
	if !rightType || !r.Ok() || len(r.Src) > 0 {
		return fmt.Errorf("key: %w", offsets.ErrMalformed)
	}
	r.Src = value
	if version := r.Int16(); version != valueVersion {
		return offsets.VersionError{What: "value", Version: version}
	}
	return nil
}

// Pending is the record of an offset that counts only if its transaction commits.
type Pending struct {
	Of         offsets.Key
	ProducerID int64
	Number     int32 // of the transaction
	Overtaken  bool  // a later offset has been committed, so this one never counts
	Commit     offsets.Value
}

// Key returns the key of the record.
func (p *Pending) Key() []byte {
	b := kbin.AppendInt16(make([]byte, 0, 18+len(p.Of.Group)+len(p.Of.Topic)), KeyPending)
	b = kbin.AppendString(kbin.AppendString(b, p.Of.Group), p.Of.Topic)
	return kbin.AppendInt64(kbin.AppendInt32(b, p.Of.Partition), p.ProducerID)
}

// Value returns the value of the record.
func (p *Pending) Value() []byte {
	b := kbin.AppendInt32(kbin.AppendInt16(make([]byte, 0, 64), valueVersion), p.Number)
	return offsets.AppendValue(kbin.AppendBool(b, p.Overtaken), p.Commit)
}

// ReadPending parses a record of type KeyPending. A tombstone yields only the fields of the key.
func ReadPending(key, value []byte) (p Pending, err error) {
	r := kbin.Reader{Src: key}
	kind := r.Int16()
	p.Of, p.ProducerID = offsets.Key{Group: r.String(), Topic: r.String(), Partition: r.Int32()}, r.Int64()
	if err := beginValue(&r, kind == KeyPending, value); err != nil || value == nil {
		return p, err
	}
	p.Number, p.Overtaken = r.Int32(), r.Bool()
	if p.Commit, err = offsets.ReadValue(r.Src); err != nil {
		return p, fmt.Errorf("pending offset of group %.256q: %w", p.Of.Group, err)
	}
	return p, nil
}
