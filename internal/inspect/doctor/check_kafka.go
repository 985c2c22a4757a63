package doctor

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// describeLimit bounds the description of all Kafka groups, of which there may be 100,000.
const describeLimit = 30 * time.Second

// askKafkaGroups describes the groups that have the protocol key, and all others with members.
// It also returns the protocol type of every group, with or without members.
func askKafkaGroups(ctx context.Context, alive map[int32]registry.BrokerRecord, q Questions) (map[string]groupapi.Classic, map[string]string) {
	if len(alive) == 0 && len(q.Claimed) > 0 {
		alive = q.Brokers // so that the error names them
	}
	answer := groupapi.Classic{State: groupapi.StateDead}
	if q.coordinated { // else asking would create the offsets topic
		client, err := kafkagroup.Connect(q.dialer, alive)
		if err == nil {
			defer client.Close()
			return describeActive(ctx, client, q)
		}
		answer = groupapi.Classic{Err: err}
	}
	found := map[string]groupapi.Classic{}
	for _, name := range q.Claimed {
		found[name] = answer
	}
	return found, nil
}

func describeActive(ctx context.Context, client *groupapi.Client, q Questions) (map[string]groupapi.Classic, map[string]string) {
	ctx, cancel := context.WithTimeout(ctx, describeLimit)
	defer cancel()
	listing, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	listed, err := client.Groups(listing)
	q.timeouts.note("Kafka groups", err) // other failures have their own findings
	names := slices.Clone(q.Claimed)
	protocols := make(map[string]string, len(listed))
	for _, g := range listed {
		protocols[g.Name] = g.ProtocolType
		if g.State != groupapi.StateEmpty { // it has members, or clients that wait for a hold
			names = append(names, g.Name)
		}
	}
	return client.DescribeClassic(ctx, names...), protocols
}

// checkKafkaGroups compares what the coordinators said with the keys. They answered
// later than the keys were read, so every difference is only a suspicion.
func (c *checker) checkKafkaGroups() {
	for name, d := range c.probes.Classic {
		g := cmp.Or(c.groups[name], &keys.Group{})
		if g.Mixed.Key != "" {
			c.checkStandIns(g, d)
			continue
		}
		kv, claimed := g.Protocol.KV, g.Protocol.Key != ""
		kv.Key = c.root.Group(name).Protocol()
		switch {
		case claimed && d.Err != nil:
			c.coordinatorUnknown(name, kv, d.Err)
		case claimed && len(d.Members) == 0 && d.Joining == 0:
			f := c.suspect(CodeProtocolKeyStale, kv, "the coordinator has no members of group "+name)
			f.Repair = deleteKey(kv) // fails after a later join, which writes the key again
			if len(g.Offsets) > 0 {
				f.Repair.Loses = "the coordinator's update of the group's offsets in the registry"
			}
		case !claimed && len(d.Members) > 0:
			mixing := span{c.root.Group(name).Mixed(), false}
			c.suspect(CodeProtocolKeyMissing, kv, fmt.Sprintf("the coordinator has %s of group %s", safetext.Count(len(d.Members), "member"), name), mixing)
			for id, m := range g.Members {
				c.suspect(CodeMemberInClassicGroup, m.KV, keys.IntruderText(id, m.Record), mixing).lease = 0
			}
		}
		// The keys are older than the answer, so the assignment is judged without them.
		l, _ := groups.Read(c.root, name, 0, nil, c.topicIndex, d)
		switch {
		case d.Mixed: // the answer has only a part of the assignment
		case kafkagroup.KindOf(d) == groupkind.Consumer:
			c.checkAssignment(kv, d, l)
			c.checkProgress(kv, d)
		case kafkagroup.Rebalancing(d):
			c.checkRebalance(kv, d)
		default:
			c.checkAssignment(kv, d, l)
		}
	}
}

// coordinatorUnknown offers a repair only while the group's coordinator is not registered,
// and no other daemon can take its place.
func (c *checker) coordinatorUnknown(group string, kv registry.KV, err error) {
	f := c.suspect(CodeMembersUnknown, kv, fmt.Sprintf("the members of group %s are unknown: %v", group, err))
	t := c.topics[offsetsTopic]
	if t == nil || t.rec == nil || t.rec.GroupPartitions() == 0 {
		return
	}
	partition := offsets.PartitionOf(group, t.rec.GroupPartitions())
	if t.inEtcd(partition) {
		return
	}
	var gone []registry.Cond
	for _, id := range t.rec.Partitions[partition] {
		if _, alive := c.brokers[id]; alive {
			return
		}
		gone = append(gone, registry.Absent(c.root.Broker(id)))
	}
	f.Repair = deleteKey(kv, gone...)
	f.Repair.Loses = "the group's progress in the topic, and the guard against members of both kinds"
}

// checkRebalance suspects a rebalance that waits for a client, as the first wait does not.
func (c *checker) checkRebalance(kv registry.KV, d groupapi.Classic) {
	if d.State == groupapi.StatePreparing && len(d.Awaited) == 0 && d.Joining == 0 {
		return
	}
	what := d.State + " since " + d.Since.UTC().Format(time.RFC3339) + ": " + kafkagroup.Progress(d)
	if !d.Deadline.IsZero() {
		what += ", until " + d.Deadline.UTC().Format(time.RFC3339) + " at most"
	}
	f := c.suspect(CodeRebalanceStuck, kv, what)
	f.episode = d.Since.UnixNano()
	if len(d.Awaited) > 0 {
		f.Member = &d.Awaited[0]
	}
}

// checkAssignment reports each kind of fault once per group. A cooperative rebalance leaves
// partitions without an owner for one generation. A share group assigns none whose leader is away.
func (c *checker) checkAssignment(kv registry.KV, d groupapi.Classic, l *groups.Layout) {
	if faults := l.Faults(); len(faults) > 0 && !d.Share {
		r := faults[0]
		what := fmt.Sprintf("%s is assigned to %s", partitionOf(r), cmp.Or(kafkagroup.Names(l.Owners(r)), "nobody"))
		if len(faults) > 1 {
			what += ", and the assignment has " + safetext.Count(len(faults)-1, "more fault")
		}
		f := c.suspect(CodeAssignmentFaulty, kv, what, span{c.root.Topic(r.Topic), false})
		f.Topic, f.Partition, f.episode = &r.Topic, &r.Partition, d.Since.UnixNano()
	}
	if len(l.Missing) > 0 {
		idle := slices.IndexFunc(l.Missing, func(m keys.Missing) bool { return m.Idle })
		c.missingTopic(kv, l.Missing[max(idle, 0)])
	}
}

func partitionOf(r groups.Row) registry.TopicPartition {
	return registry.TopicPartition{Topic: r.Topic, Number: r.Partition}
}
