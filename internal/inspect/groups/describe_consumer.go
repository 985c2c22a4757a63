package groups

import (
	"time"

	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// PatternRegex is the Pattern of a consumer-protocol group's member that has a regular expression. Its
// Subscription also has the topics that it names.
const PatternRegex = "regex"

// Consumer is what the coordinator says of a consumer-protocol group (KIP-848). Nil stands for none or unknown.
type Consumer struct {
	State           *string    `json:"state"` // Kafka's, such as Reconciling
	Since           *time.Time `json:"since"` // when the group last began or ceased to move
	Assignor        *string    `json:"assignor"`
	GroupEpoch      *int32     `json:"group_epoch"`
	AssignmentEpoch *int32     `json:"assignment_epoch"` // the group epoch that the target is for
	Reason          *string    `json:"reason"`           // for the current or the next target
	// Rebalance says why the group is moving and whom it waits for.
	Rebalance *string `json:"rebalance"`
	// Problem says why the next target cannot be stored.
	Problem *string `json:"problem"`
	// Error says why the coordinator did not describe the group.
	Error *string `json:"error"`
}

// ConsumerMember is a member's state in a consumer-protocol group. Partitions are listed by topic.
type ConsumerMember struct {
	Protocol string             `json:"protocol"` // KindConsumer or KindClassic
	Epoch    int32              `json:"epoch"`    // groupapi.EpochAway for a static member that has left
	Rack     *string            `json:"rack"`
	Current  map[string][]int32 `json:"current"` // includes Revoking
	Target   map[string][]int32 `json:"target"`
	Revoking map[string][]int32 `json:"revoking"` // it has been told to give these back
	// Asked is when it was told to give partitions back or to join again. It is removed at
	// Deadline unless it obeys.
	Asked    *time.Time `json:"asked"`
	Deadline *time.Time `json:"deadline"`
}

func newConsumer(c groupapi.Classic) *Consumer {
	if c.Err != nil {
		return &Consumer{Error: new(c.Err.Error())}
	}
	out := &Consumer{State: &c.State, Since: unlessZero(c.Since), Assignor: unlessZero(c.Assignor), GroupEpoch: c.Generation,
		AssignmentEpoch: &c.AssignmentEpoch, Reason: unlessZero(c.Reason), Problem: unlessZero(c.Problem)}
	if kafkagroup.Rebalancing(c) {
		out.Rebalance = new(kafkagroup.Progress(c))
	}
	return out
}

func (m *Member) addConsumerState(c groupapi.ClassicMember) {
	m.Consumer = newConsumerMember(c)
	if c.Regex != "" {
		m.Pattern, m.Filter = PatternRegex, &c.Regex
	}
}

func newConsumerMember(m groupapi.ClassicMember) *ConsumerMember {
	out := &ConsumerMember{Protocol: KindConsumer, Epoch: m.Epoch, Rack: unlessZero(m.Rack), Asked: unlessZero(m.Since), Deadline: unlessZero(m.Deadline),
		Current: numbersByTopic(m.Assigned), Target: numbersByTopic(m.Target), Revoking: numbersByTopic(m.Revoking)}
	if m.UsesClassic {
		out.Protocol = KindClassic
	}
	return out
}

func numbersByTopic(list []registry.TopicPartition) map[string][]int32 {
	topics := map[string][]int32{}
	for _, p := range list {
		topics[p.Topic] = append(topics[p.Topic], p.Number)
	}
	return topics
}
