package coordclient

import (
	"encoding/json"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// TagDetails is a private tagged field, which Kafka ignores. At the top of a ListGroups or
// DescribeGroups request it is empty, and asks for the coordinator's own view, without the
// members in the registry. In a group of the DescribeGroups response it holds Details as JSON.
const TagDetails = 10021

// Details is what a daemon knows of a classic group beyond Kafka's DescribeGroups.
type Details struct {
	Generation int32     `json:"generation"`
	Leader     string    `json:"leader,omitempty"`
	Since      time.Time `json:"since,omitzero"` // when the group entered its state
	// Joining counts the clients that hold the group's name but are not members yet.
	Joining int `json:"joining,omitempty"`

	// These describe a running rebalance.
	Reason   string    `json:"reason,omitempty"`
	Awaited  []string  `json:"awaited,omitempty"` // members that have yet to join or sync
	Deadline time.Time `json:"deadline,omitzero"` // when the coordinator stops waiting for them
}

// AskDetails adds the question to the tags of a request.
func AskDetails(tags *kmsg.Tags) { tags.Set(TagDetails, []byte{}) }

// AskedDetails reports whether the tags of a request have the question.
func AskedDetails(tags *kmsg.Tags) (asked bool) {
	tags.Each(func(key uint32, _ []byte) { asked = asked || key == TagDetails })
	return asked
}

// SetDetails adds d to the tags of a described group, unless a time is out of JSON's range.
func SetDetails(tags *kmsg.Tags, d Details) {
	if b, err := json.Marshal(d); err == nil {
		tags.Set(TagDetails, b)
	}
}

// ReadDetails returns the details in the tags of a described group, if it has valid ones.
func ReadDetails(tags *kmsg.Tags) (d Details, ok bool) {
	tags.Each(func(key uint32, b []byte) {
		if key == TagDetails {
			ok = json.Unmarshal(b, &d) == nil
		}
	})
	return d, ok
}
