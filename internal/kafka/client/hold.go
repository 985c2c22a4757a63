package client

import (
	"encoding/json"
	"errors"
	"math"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/private"
)

// Private tagged fields that only daemons with --kafka read.
const (
	// TagHold is empty at the top of a request. In DescribeGroups it asks for the Hold of each
	// group, which the response has as JSON in the same field of that group. With any content, it
	// asks for Hold.Offsets too. In a LeaveGroup
	// without members it asks the daemon to release the group, and the response has a Release.
	// In a response to ListGroups it has an Unlisted.
	TagHold = private.TagHold
	// TagPeek is empty, and stands on the topics of an OffsetFetch. It says that the sender does not
	// keep its offsets in Kafka's group, so that the coordinator need not hold it.
	TagPeek = private.TagPeek
)

// Hold is the state of a group in Kafka; see groupapi.Hold.
type Hold struct {
	Known   bool          `json:"known,omitempty"`
	Held    bool          `json:"held,omitempty"`
	Holder  int32         `json:"holder,omitempty"`
	Others  []KafkaMember `json:"others,omitempty"`
	Problem string        `json:"problem,omitempty"`
	Waiting []string      `json:"waiting,omitempty"`
	Passing bool          `json:"passing,omitempty"`
	Topics  []string      `json:"topics,omitempty"`
	Denied  bool          `json:"denied,omitempty"`
	Fragile bool          `json:"fragile,omitempty"`
	Joined  bool          `json:"joined,omitempty"`
	// Unauthorized says that the Problem is an authorization error of Kafka.
	Unauthorized bool `json:"unauthorized,omitempty"`
	// Assignment is set while Kafka's own clients have the group.
	Assignment *KafkaAssignment `json:"assignment,omitempty"`
	// Offsets is set if it was asked for. A daemon of Muster 0.10 never sets it.
	Offsets *KafkaOffsets `json:"offsets,omitempty"`
}

// KafkaOffsets has what an OffsetFetch at a daemon does not tell about a group's offsets in Kafka; see groupapi.KafkaOffsets.
type KafkaOffsets struct {
	Copies   map[string][]int32 `json:"copies,omitempty"`
	Marked   []string           `json:"marked,omitempty"`
	Unserved []string           `json:"unserved,omitempty"`
}

// KafkaAssignment says which of Kafka's own clients has which partitions.
type KafkaAssignment struct {
	State    string       `json:"state,omitempty"` // as Kafka names it
	Assignor string       `json:"assignor,omitempty"`
	Members  []KafkaOwner `json:"members,omitempty"`
	Unknown  string       `json:"unknown,omitempty"` // why Kafka does not tell; the other fields are then incomplete
}

// KafkaOwner is a member of a group in Kafka, with its topics and partitions.
type KafkaOwner struct {
	KafkaMember
	InstanceID *string            `json:"instance_id,omitempty"`
	Topics     []string           `json:"topics,omitempty"`
	Partitions map[string][]int32 `json:"partitions,omitempty"`
}

// authorizationErrors are those that Kafka can give to a request about a group.
func authorizationErrors() []*kerr.Error {
	return []*kerr.Error{kerr.GroupAuthorizationFailed, kerr.TopicAuthorizationFailed, kerr.ClusterAuthorizationFailed}
}

// SetProblem stores why the group cannot be used.
func (h *Hold) SetProblem(err error) {
	code, _ := errors.AsType[*kerr.Error](err)
	h.Problem = err.Error()
	h.Unauthorized = slices.Contains(authorizationErrors(), code)
}

// KafkaMember is a member of a group in Kafka; see groupapi.KafkaMember.
type KafkaMember struct {
	ID       string `json:"id"`
	ClientID string `json:"client_id,omitempty"`
	Host     string `json:"host,omitempty"`
}

// Release is a daemon's answer to a request to release a group.
type Release struct {
	WasHeld bool `json:"was_held,omitempty"`
	// Members names the first of the members that keep the group held, and More counts the rest.
	Members []string `json:"members,omitempty"`
	More    int      `json:"more,omitempty"`
	Problem string   `json:"problem,omitempty"` // why Kafka has not confirmed the release
}

// Unlisted is why a daemon's list lacks the groups that exist only in Kafka. It is no error code,
// because Muster's tools would repeat the request and could not name the cause.
type Unlisted string

func (u Unlisted) Error() string { return string(u) }

// SetPeek adds TagPeek to the tags of a topic.
func SetPeek(tags *kmsg.Tags) { tags.Set(TagPeek, []byte{}) }

// AskHold adds TagHold to the tags of a request.
func AskHold(tags *kmsg.Tags) { tags.Set(TagHold, []byte{}) }

// AskHoldWithOffsets is like AskHold, but asks for Hold.Offsets too.
func AskHoldWithOffsets(tags *kmsg.Tags) { tags.Set(TagHold, []byte{1}) }

// AskedOffsets reports whether AskHoldWithOffsets has set the tags of a request.
func AskedOffsets(tags *kmsg.Tags) bool {
	content, _ := Field(tags, TagHold)
	return len(content) > 0
}

// AskedHold reports whether the tags of a request have TagHold.
func AskedHold(tags *kmsg.Tags) bool { return HasField(tags, TagHold) }

// SetHold adds an answer to the tags of a response.
func SetHold[T Hold | Release | Unlisted](tags *kmsg.Tags, answer T) {
	b, _ := json.Marshal(answer) // these types cannot fail
	tags.Set(TagHold, b)
}

// ReadHold returns the answer in the tags of a response, if it has a valid one.
func ReadHold[T Hold | Release | Unlisted](tags *kmsg.Tags) (T, bool) {
	return readJSON[T](tags, TagHold)
}

// LacksRead takes the authorized operations of a response, which old versions do not have.
func LacksRead(operations int32) bool {
	return operations != math.MinInt32 && operations != 0 && operations&(1<<kmsg.ACLOperationRead) == 0
}
