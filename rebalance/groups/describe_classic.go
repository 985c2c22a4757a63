package groups

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Kinds of groups. A group without members has the kind of its last members.
const (
	KindRegistry = "registry" // its members register in the registry
	KindClassic  = "classic"  // its members use Kafka's group protocol
	KindConsumer = "consumer" // its coordinator assigns the partitions (KIP-848)
)

// Classic is what the coordinator says of a classic group. Nil stands for none or unknown.
type Classic struct {
	State        *string    `json:"state"` // Kafka's, such as PreparingRebalance
	Since        *time.Time `json:"since"` // when the group entered that state
	ProtocolType *string    `json:"protocol_type"`
	Assignor     *string    `json:"assignor"`
	Generation   *int32     `json:"generation"`
	Leader       *string    `json:"leader"`
	// Rebalance says why the group is rebalancing and whom it waits for.
	Rebalance *string `json:"rebalance"`
	// Error says why the coordinator did not describe the group.
	Error *string `json:"error"`
}

// coordinated returns the kind of a group at a coordinator, and the one view that fits it.
func coordinated(c groupapi.Classic) (string, *Classic, *Consumer) {
	if c.Consumer {
		return KindConsumer, nil, newConsumer(c)
	}
	return KindClassic, newClassic(c), nil
}

func newClassic(c groupapi.Classic) *Classic {
	out := &Classic{State: unlessZero(c.State), Since: unlessZero(c.Since), ProtocolType: unlessZero(c.ProtocolType),
		Assignor: unlessZero(c.Assignor), Generation: c.Generation, Leader: unlessZero(c.Leader)}
	if kafkagroup.Rebalancing(c) {
		out.Rebalance = new(kafkagroup.Progress(c))
	}
	if c.Err != nil {
		out.Error = new(c.Err.Error())
	}
	return out
}

func unlessZero[T comparable](v T) *T {
	var zero T
	if v == zero {
		return nil
	}
	return &v
}

// classicDescriber is the optional method of a Topic.
type classicDescriber interface {
	DescribeClassic(ctx context.Context, groups ...string) map[string]groupapi.Classic
}

var errNotAsked = errors.New("there is no coordinator to ask")

// askCoordinators returns an entry for each of the groups. topic may be nil.
func askCoordinators(ctx context.Context, topic Topic, groups ...string) map[string]groupapi.Classic {
	if d, ok := topic.(classicDescriber); ok {
		return d.DescribeClassic(ctx, groups...)
	}
	found := map[string]groupapi.Classic{}
	for _, group := range groups {
		found[group] = groupapi.Classic{Err: errNotAsked}
	}
	return found
}

// readClassic adds the owners of a classic or consumer group to the rows, and returns the rest of the description.
func (d *describer) readClassic(c groupapi.Classic, topics kafkagroup.Topics) *Description {
	out := &Description{Strategy: unlessZero(c.Assignor), Waiting: []string{}, Warnings: slices.Concat(intruders(d.picture), unreadable(c))}
	out.Kind, out.Classic, out.Consumer = coordinated(c)
	if c.Err != nil {
		out.State = StateUnknown
		return out
	}
	members := map[string]*groupapi.ClassicMember{}
	out.Members = []Member{}
	for i, m := range c.Members {
		members[m.ID] = &c.Members[i]
		out.Members = append(out.Members, classicMember(c, m))
	}
	a := kafkagroup.Assigned(c, topics)
	seen := map[Standing]bool{}
	for p, owners := range a.Owners {
		partition := registry.Partition{Topic: p.Topic, Home: noHome, Number: p.Number}
		if home, ok := topics[p.Topic][p.Number]; ok {
			partition.Home = home
		}
		r := d.row(partition)
		if len(owners) > 0 {
			r.Owner, r.Host, r.OwnerRegistered = &owners[0], unlessZero(members[owners[0]].Host), new(true)
			if o, ok := d.picture.Owners[partition]; ok {
				owners = append(owners, o.Value)
			}
		}
		if c.Consumer {
			judgeConsumer(r, owners, members, a.Targets[p])
		} else {
			judgeClassic(r, c, a, owners)
		}
		seen[r.Standing] = true
	}
	for _, m := range a.Missing {
		out.Waiting = append(out.Waiting, m.Text)
	}
	switch {
	case len(c.Members) == 0:
		out.State = StateEmpty
	case seen[StandingShared]:
		out.State = StateShared
	case kafkagroup.Rebalancing(c):
		out.State = StateMoving
	case seen[StandingOwnerless]:
		out.State = StateOwnerless
	default:
		out.State = StateStable
	}
	return out
}

// judgeClassic sets the standing of a partition with those owners.
func judgeClassic(r *Row, c groupapi.Classic, a kafkagroup.Assignment, owners []string) {
	switch {
	case kafkagroup.Rebalancing(c):
		r.Standing, r.Why = StandingMoving, new("the owners are those of the last assignment")
	case len(owners) > 1:
		r.Standing, r.Why = StandingShared, new("owned by "+kafkagroup.Names(owners))
	case len(owners) == 1:
		r.Due = r.Owner
	case len(a.Unreadable) > 0:
		r.Standing, r.Why = StandingUnknown, new("an assignment cannot be read")
	default:
		r.Standing, r.Why = StandingOwnerless, new("not in the leader's assignment")
	}
}

func classicMember(c groupapi.Classic, m groupapi.ClassicMember) Member {
	out := Member{ID: m.ID, Host: m.Host, Pattern: registry.PatternStatic, Subscription: map[string]int32{}, Strategy: []string{},
		Since: unlessZero(m.Joined), Owns: len(m.Assigned), ClientID: &m.ClientID, InstanceID: m.InstanceID}
	for _, topic := range m.Topics {
		out.Subscription[topic] = 1
	}
	if c.Assignor != "" {
		out.Strategy = []string{c.Assignor}
	}
	if c.Consumer {
		out.Due, out.Consumer = new(len(m.Target)), newConsumerMember(m)
		if m.Regex != "" {
			out.Pattern, out.Filter = PatternRegex, &m.Regex
		}
	} else if c.State == groupapi.StateStable && c.ProtocolType == groupapi.ConsumerProtocol && !m.BadAssignment {
		out.Due = new(out.Owns)
	}
	return out
}

// intruders returns a sentence for each consumer that has registered in a classic group.
func intruders(p *Picture) (list []string) {
	for _, id := range slices.Sorted(maps.Keys(p.Members)) {
		list = append(list, "Consumer "+id+" is in the registry, but the group uses Kafka's group protocol; see: muster registry doctor")
	}
	return list
}

// unreadable returns a sentence for each subscription or assignment that cannot be read.
func unreadable(c groupapi.Classic) (list []string) {
	for _, m := range c.Members {
		if m.BadSubscription {
			list = append(list, "The subscription of "+m.ID+" cannot be read")
		}
		if m.BadAssignment {
			list = append(list, "The assignment of "+m.ID+" cannot be read")
		}
	}
	return list
}
