// Package consumerproto reads and writes the subscriptions and assignments that classic
// consumers exchange through JoinGroup and SyncGroup.
//
// Every version of a subscription begins with the version, the topics and user data. From
// version 1 on, the partitions that the member owns follow. Every version of an assignment
// begins with the version and the partitions by topic.
//
// [ParseSubscription] and [ParseAssignment] require all fields of the stated version. Use them
// to convert or print a whole value. The other readers stop after the field that they return,
// because some clients state a version whose later fields they omit. All readers accept
// future versions, and take memory only for bytes that are there.
package consumerproto

import (
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

type (
	// A Subscription is what a member sends with its join.
	Subscription = kmsg.ConsumerMemberMetadata
	// An Assignment is what a member gets with its sync.
	Assignment = kmsg.ConsumerMemberAssignment
	// AssignedTopic is one topic of an Assignment.
	AssignedTopic = kmsg.ConsumerMemberAssignmentTopic
)

// ParseSubscription reads a whole subscription, or a short one, which owns nothing.
func ParseSubscription(b []byte) (s Subscription, err error) {
	if !IsShort(b) {
		err = s.ReadFrom(b)
		return s, err
	}
	err = s.ReadFrom(append([]byte{0, 0}, b[2:]...))
	return s, err
}

// IsShort reports whether a subscription states a later version than 0, and has only the fields of
// that. Kafka cannot read it.
func IsShort(subscription []byte) bool {
	r := open(subscription)
	for range r.names {
	}
	r.NullableBytes()
	return r.version > 0 && r.Ok() && len(r.Src) == 0
}

// ParseAssignment reads a whole assignment.
func ParseAssignment(b []byte) (a Assignment, err error) {
	err = a.ReadFrom(b)
	return a, err
}

// EncodeSubscription returns a subscription of version 0.
func EncodeSubscription(topics []string) []byte {
	return (&Subscription{Topics: topics}).AppendTo(nil)
}

// EncodeAssignment returns an assignment without user data.
func EncodeAssignment(version int16, topics []AssignedTopic) []byte {
	return (&Assignment{Version: version, Topics: topics}).AppendTo(nil)
}

// newestVersion is the newest version of an assignment.
const newestVersion = 3

// AssignmentVersion returns the newest version of an assignment that the member with this
// subscription can read.
func AssignmentVersion(subscription []byte) int16 {
	r := kbin.Reader{Src: subscription}
	return min(max(r.Int16(), 0), newestVersion)
}
