package grouprecord

import (
	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/kafka/private"
)

// tagEmptySince is a private tagged field, which Kafka ignores.
const tagEmptySince = private.TagEmptySince

// Group is the value of TypeGroup.
type Group struct {
	Epoch        int32
	MetadataHash int64 // of the subscribed topics
	EmptySince   int64 // when the last member left, in Unix ms; 0 if unknown
	Mixed        bool  // its members have stand-ins in the registry
}

func (v *Group) code(c *codec) {
	c.int32(&v.Epoch)
	c.tags(int64Tag(0, &v.MetadataHash), int64Tag(tagEmptySince, &v.EmptySince), flagTag(private.TagMixed, &v.Mixed))
}

// Member is the value of TypeMember.
type Member struct {
	Instance, Rack     *string
	ClientID, Host     string
	Topics             []string
	Regex              *string // nil for none; never empty after Decode
	RebalanceTimeoutMs int32
	Assignor           *string
	Classic            *Classic // nil unless the member uses the classic protocol
}

// Classic is what a member has stated in JoinGroup.
type Classic struct {
	SessionTimeoutMs int32
	Protocols        []Protocol
}

// Protocol is an assignor that a classic member offers.
type Protocol struct {
	Name     string
	Metadata []byte
}

func (v *Member) code(c *codec) {
	c.nullable(&v.Instance)
	c.nullable(&v.Rack)
	c.string(&v.ClientID)
	c.string(&v.Host)
	array(c, &v.Topics, (*codec).string)
	c.optional(&v.Regex)
	c.int32(&v.RebalanceTimeoutMs)
	c.nullable(&v.Assignor)
	// The tag is always written: without it, Kafka takes the member for a classic one.
	c.tags(tag{0, true, func(c *codec) {
		present := int8(0)
		if v.Classic != nil {
			present = 1
		}
		c.int8(&present)
		if present <= 0 {
			return
		}
		if v.Classic == nil {
			v.Classic = &Classic{}
		}
		c.int32(&v.Classic.SessionTimeoutMs)
		array(c, &v.Classic.Protocols, func(c *codec, p *Protocol) {
			c.string(&p.Name)
			c.bytes(&p.Metadata)
			c.tags()
		})
		c.tags()
	}})
}

// Target is the value of TypeTarget.
type Target struct {
	Epoch int32
	Time  int64 // when it was computed, in Unix ms; 0 if unknown
}

func (v *Target) code(c *codec) {
	c.int32(&v.Epoch)
	c.tags(int64Tag(0, &v.Time))
}

// Topic is some partitions of a topic.
type Topic struct {
	ID         uuid.UUID
	Partitions []int32
	Epochs     []int32 // at which each was assigned; only in Current; nil, or one for each partition
}

func codeTopic(c *codec, t *Topic) {
	c.uuid(&t.ID)
	array(c, &t.Partitions, (*codec).int32)
	c.tags(tag{0, t.Epochs != nil, func(c *codec) { array(c, &t.Epochs, (*codec).int32) }})
	if c.in != nil && len(t.Epochs) != len(t.Partitions) {
		t.Epochs = nil
	}
}

// MemberTarget is the value of TypeMemberTarget.
type MemberTarget struct{ Topics []Topic }

func (v *MemberTarget) code(c *codec) {
	array(c, &v.Topics, codeTopic)
	c.tags()
}

// State is how far a member has come towards its target.
type State int8

// The states of a member.
const (
	Stable     State = iota // it has its target
	Unrevoked               // it has to give partitions back
	Unreleased              // it waits for partitions that others hold
)

// Current is the value of TypeCurrent.
type Current struct {
	Epoch, PreviousEpoch int32
	State                State
	Assigned, Revoking   []Topic
}

func (v *Current) code(c *codec) {
	c.int32(&v.Epoch)
	c.int32(&v.PreviousEpoch)
	c.int8((*int8)(&v.State))
	array(c, &v.Assigned, codeTopic)
	array(c, &v.Revoking, codeTopic)
	c.tags()
}

// Regex is the value of TypeRegex.
type Regex struct {
	Topics  []string // that match
	Version int64    // of the list of topics that was searched
	Time    int64    // in Unix ms
}

func (v *Regex) code(c *codec) {
	array(c, &v.Topics, (*codec).string)
	c.int64(&v.Version)
	c.int64(&v.Time)
	c.tags()
}
