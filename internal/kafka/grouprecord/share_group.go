package grouprecord

import (
	"github.com/google/uuid"

	"github.com/muster-io/muster/internal/kafka/private"
)

// The types of a share group's records.
const (
	TypeShareMember       Type = 10
	TypeShareGroup        Type = 11
	TypeShareTarget       Type = 12 // its value is a Target
	TypeShareMemberTarget Type = 13 // its value is a MemberTarget
	TypeShareCurrent      Type = 14
	TypeShareTopics       Type = 15
)

// IsShare reports whether records of that type belong to a share group.
func (t Type) IsShare() bool { return t >= TypeShareMember && t <= TypeShareTopics }

// ShareMember is the value of TypeShareMember.
type ShareMember struct {
	Rack           *string
	ClientID, Host string
	Topics         []string
}

func (v *ShareMember) code(c *codec) {
	c.nullable(&v.Rack)
	c.string(&v.ClientID)
	c.string(&v.Host)
	array(c, &v.Topics, (*codec).string)
	c.tags()
}

// ShareGroup is the value of TypeShareGroup.
type ShareGroup struct {
	Epoch        int32
	MetadataHash int64 // of the subscribed topics
}

func (v *ShareGroup) code(c *codec) {
	c.int32(&v.Epoch)
	c.int64(&v.MetadataHash)
	c.tags()
}

// ShareCurrent is the value of TypeShareCurrent.
type ShareCurrent struct {
	Epoch, PreviousEpoch int32
	State                State
	Assigned             []Topic
}

func (v *ShareCurrent) code(c *codec) {
	c.int32(&v.Epoch)
	c.int32(&v.PreviousEpoch)
	c.int8((*int8)(&v.State))
	array(c, &v.Assigned, codeTopic)
	c.tags()
}

// ShareTopics is the value of TypeShareTopics. It lists the partitions whose leaders may have state
// of the group.
type ShareTopics struct {
	Initializing, Initialized []ShareTopic
	Deleting                  []ShareTopic // without Partitions; it means all that the other lists lack
	StateEpoch                int64        // the highest that was sent to a leader; 0 if unknown
}

// ShareTopic is some partitions of a topic.
type ShareTopic struct {
	ID         uuid.UUID
	Name       string
	Partitions []int32
	FirstSize  int64 // the topic's partitions when the group began to read it; 0 if unknown
}

func (v *ShareTopics) code(c *codec) {
	for _, list := range []*[]ShareTopic{&v.Initializing, &v.Initialized, &v.Deleting} {
		array(c, list, func(c *codec, t *ShareTopic) {
			c.uuid(&t.ID)
			c.string(&t.Name)
			if list != &v.Deleting {
				array(c, &t.Partitions, (*codec).int32)
			}
			c.tags(int64Tag(private.TagFirstSize, &t.FirstSize))
		})
	}
	c.tags(int64Tag(private.TagStateEpoch, &v.StateEpoch))
}
