package groups

import (
	"context"
	"errors"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Kinds of groups. A group without members has the kind of its last members.
const (
	KindRegistry = "registry" // its members register in the registry
	KindClassic  = "classic"  // a Kafka group whose leader assigns the partitions
	KindConsumer = "consumer" // a Kafka group whose coordinator assigns the partitions (KIP-848)
	KindMixed    = "mixed"    // a registry group in which Kafka clients take part through stand-ins
	KindShare    = "share"    // a Kafka group whose members take records from the same partitions (KIP-932)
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

// kafkaViews returns the one view that fits a Kafka group of that kind.
func kafkaViews(kind groupkind.Kind, c groupapi.Classic) (*Classic, *Consumer, *Share) {
	switch kind {
	case groupkind.Consumer:
		return nil, newConsumer(c), nil
	case groupkind.Share:
		return nil, nil, newShare(c)
	}
	return newClassic(c), nil, nil
}

// rebalance says why a Kafka group is rebalancing. It returns nil for any other group.
func (d *Description) rebalance() *string {
	switch {
	case d.Classic != nil:
		return d.Classic.Rebalance
	case d.Consumer != nil:
		return d.Consumer.Rebalance
	}
	return nil
}

// coordinatorError says why the members of a Kafka group are unknown. It returns nil if they are known.
func (d *Description) coordinatorError() *string {
	switch {
	case d.Classic != nil:
		return d.Classic.Error
	case d.Consumer != nil:
		return d.Consumer.Error
	case d.Share != nil:
		return d.Share.Error
	}
	return nil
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

var errNotAsked = errors.New("there is no coordinator to ask")

// askCoordinators returns an entry for each of the groups. topic may be nil.
func askCoordinators(ctx context.Context, topic Topic, groups ...string) map[string]groupapi.Classic {
	if topic != nil {
		return topic.DescribeClassic(ctx, groups...)
	}
	found := map[string]groupapi.Classic{}
	for _, group := range groups {
		found[group] = groupapi.Classic{Err: errNotAsked}
	}
	return found
}

// readKafka adds the owners of a Kafka group to the rows, and returns the rest of the description.
func (d *describer) readKafka(kind groupkind.Kind, c groupapi.Classic, topics *keys.Topics) *Description {
	out := &Description{Strategy: unlessZero(c.Assignor), Warnings: slices.Concat(intruders(d.picture), unreadable(c))}
	out.Classic, out.Consumer, out.Share = kafkaViews(kind, c)
	if c.Err != nil {
		out.State = StateUnknown
		return out
	}
	j := kafkaJudge{kafkagroup.Assigned(c, topics.Logs), kind, kafkagroup.Rebalancing(c), map[string]*groupapi.ClassicMember{}}
	out.Members = []Member{}
	for i, m := range c.Members {
		j.members[m.ID] = &c.Members[i]
		out.Members = append(out.Members, kafkaMember(kind, c, m))
	}
	seen := map[Standing]bool{}
	for p, owners := range j.Owners {
		partition := registry.Partition{Topic: p.Topic, Home: noHome, Number: p.Number}
		if home, ok := topics.Logs[p.Topic][p.Number]; ok {
			partition.Home = home
		}
		r := d.row(partition)
		if len(owners) > 0 {
			r.Owner, r.Member, r.OwnerRegistered = &owners[0], &owners[0], new(true)
			r.Host = unlessZero(j.members[owners[0]].Host)
			if o, ok := d.picture.Owners[partition]; ok {
				owners = append(owners, o.Value)
			}
		}
		if len(owners) > 1 {
			d.shared[partition] = owners
		}
		standing, why, due := j.judge(p, owners)
		r.Standing, r.Why, r.Due = standing, unlessZero(why), unlessZero(due)
		seen[standing] = true
	}
	out.State, d.missing = j.state(seen), j.Missing
	return out
}

func kafkaMember(kind groupkind.Kind, c groupapi.Classic, m groupapi.ClassicMember) Member {
	out := Member{ID: m.ID, Host: m.Host, Pattern: registry.PatternStatic, Subscription: map[string]int32{}, Strategy: []string{},
		Since: unlessZero(m.Joined), Owns: len(m.Assigned), ClientID: &m.ClientID, InstanceID: m.InstanceID}
	for _, topic := range m.Topics {
		out.Subscription[topic] = 1
	}
	if c.Assignor != "" {
		out.Strategy = []string{c.Assignor}
	}
	if kind == groupkind.Consumer {
		out.Due = new(len(m.Target))
		out.addConsumerState(m)
	} else if kind == groupkind.Share {
		out.Assigned = numbersByTopic(m.Assigned)
	} else if c.State == groupapi.StateStable && c.ProtocolType == groupapi.ConsumerProtocol && !m.BadAssignment {
		out.Due = new(out.Owns)
	}
	return out
}

// intruders returns a sentence for each consumer that has registered in a Kafka group.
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
