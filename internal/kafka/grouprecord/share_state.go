package grouprecord

import (
	"fmt"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kbin"

	"github.com/muster-io/muster/internal/kafka/private"
)

// StateKey is the key of a record in __share_group_state.
type StateKey struct {
	Update    bool // the record is Kafka's ShareUpdate, and otherwise its ShareSnapshot
	Group     string
	Topic     uuid.UUID
	Partition int32
}

// Encode returns the key's bytes. The group's name must not exceed 32,767 bytes.
func (k StateKey) Encode() []byte {
	b := kbin.AppendBool(make([]byte, 1, 24+len(k.Group)), k.Update) // the type has two bytes
	return kbin.AppendInt32(kbin.AppendUuid(kbin.AppendString(b, k.Group), k.Topic), k.Partition)
}

// DecodeStateKey is the inverse of StateKey.Encode.
func DecodeStateKey(key []byte) (StateKey, error) {
	r := kbin.Reader{Src: key}
	kind := uint16(r.Int16())
	k := StateKey{kind == 1, r.String(), r.Uuid(), r.Int32()}
	if kind > 1 || !r.Ok() || len(r.Src) > 0 {
		return StateKey{}, fmt.Errorf("key of a share-partition: %w", errMalformed)
	}
	return k, nil
}

// ShareState is the value of a record in __share_group_state. An update has no state epoch and no times.
type ShareState struct {
	Update                                 bool
	SnapshotEpoch, StateEpoch, LeaderEpoch int32
	Start                                  int64
	CreatedMs, WrittenMs                   int64
	Batches                                []StateBatch
	Finished                               int32 // Kafka's DeliveryCompleteCount
	History                                StateHistory
}

// A StateBatch gives the offsets from First to Last a state.
type StateBatch struct {
	First, Last int64
	State       int8
	Deliveries  int16
}

// StateHistory is Muster's addition to a ShareState. private.SharePartition describes its fields.
type StateHistory struct {
	FinishedMs, Redelivered, GivenUp int64
	DeadLetters                      []private.DeadLetter
}

func (v *ShareState) code(c *codec) {
	c.int32(&v.SnapshotEpoch)
	if !v.Update {
		c.int32(&v.StateEpoch)
	}
	c.int32(&v.LeaderEpoch)
	c.int64(&v.Start)
	if !v.Update {
		c.int64(&v.CreatedMs)
		c.int64(&v.WrittenMs)
	}
	array(c, &v.Batches, func(c *codec, b *StateBatch) {
		c.int64(&b.First)
		c.int64(&b.Last)
		c.int8(&b.State)
		field(c, &b.Deliveries, (*kbin.Reader).Int16, kbin.AppendInt16)
		c.tags()
	})
	c.tags(tag{0, true, func(c *codec) { c.int32(&v.Finished) }}, tag{private.TagShareHistory, true, v.History.code})
}

func (h *StateHistory) code(c *codec) {
	c.int64(&h.FinishedMs)
	c.int64(&h.Redelivered)
	c.int64(&h.GivenUp)
	array(c, &h.DeadLetters, func(c *codec, d *private.DeadLetter) {
		c.int64(&d.Offset)
		c.int64(&d.AtMs)
		field(c, &d.Deliveries, (*kbin.Reader).Int16, kbin.AppendInt16)
		field(c, &d.Rejected, (*kbin.Reader).Bool, kbin.AppendBool)
		c.string(&d.Member)
	})
}

// DecodeState decodes a value that is no tombstone. The result does not share its memory.
func DecodeState(k StateKey, value []byte) (*ShareState, error) {
	v := &ShareState{Update: k.Update}
	return v, decodeInto(v, value)
}
