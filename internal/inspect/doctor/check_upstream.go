package doctor

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// KafkaLink is a daemon's connection to the Kafka behind it.
type KafkaLink struct {
	ClusterID string   `json:"cluster_id"`
	Seeds     []string `json:"seeds"`   // the daemon's --kafka
	Brokers   int      `json:"brokers"` // how many Kafka had at its last answer
	Trouble   *string  `json:"trouble"` // why the daemon does not reach Kafka; nil if it does
}

// askLink fails for a daemon that runs without --kafka or does not answer.
func askLink(ctx context.Context, d groupapi.Dialer, rec registry.BrokerRecord) (*KafkaLink, error) {
	ctx, cancel := context.WithTimeout(ctx, upstreaminfo.AnswerLimit)
	defer cancel()
	report, err := upstreaminfo.Ask(ctx, d, rec.Address())
	if err != nil {
		return nil, err
	}
	link := &KafkaLink{ClusterID: report.ClusterID, Seeds: report.Seeds, Brokers: len(report.Brokers)}
	if report.Trouble != "" {
		link.Trouble = &report.Trouble
	}
	return link, nil
}

// kafkaQuestions are the questions about the Kafka behind the daemons.
type kafkaQuestions struct {
	topics      []string        // that are in Kafka and not gone, or that groups miss
	coordinated bool            // the offsets topic exists
	known       map[string]bool // the topics with a record
	groups      []string
}

// kafkaProbes are the answers. What is unknown is missing.
type kafkaProbes struct {
	topics map[string]upstreaminfo.Topic
	holds  map[string]groupapi.Hold
}

// kafkaQuestions returns nil for a cluster without --kafka.
func (m *model) kafkaQuestions(coordinated bool) *kafkaQuestions {
	if !m.inKafka {
		return nil
	}
	q := &kafkaQuestions{coordinated: coordinated, known: map[string]bool{}}
	for name, t := range m.topics {
		q.known[name] = t.record != nil
		if t.rec != nil && t.rec.Kafka && t.rec.Gone == "" {
			q.topics = append(q.topics, name)
		}
	}
	for name, g := range m.groups {
		for _, o := range g.Offsets {
			q.addMissing(o.Partition.Topic)
		}
		for _, member := range g.Members {
			if rec := placement.Undrained(member.Record); rec.Pattern == registry.PatternStatic {
				q.addMissing(slices.Collect(maps.Keys(rec.Subscription))...)
			}
		}
		// A question creates the offsets topic. Only running consumers are worth that.
		r := kafkagroup.ReadersOf(g, groupapi.Classic{})
		if len(r.FromKafka)+len(r.FromRegistry) > 0 || coordinated && (g.Protocol.Key != "" || m.unknownToKafka(g)) {
			q.groups = append(q.groups, name)
		}
	}
	return q
}

// addMissing asks about those topics that have no record, because Kafka may be hiding them.
func (q *kafkaQuestions) addMissing(topics ...string) {
	for _, name := range topics {
		if !q.known[name] && registry.ValidateTopicName(name) == nil {
			q.topics = append(q.topics, name)
		}
	}
}

// unknownToKafka reports whether the group keeps offsets of topics in Kafka only in the registry.
func (m *model) unknownToKafka(g *keys.Group) bool {
	return kafkagroup.InRegistryOnly(g) && slices.ContainsFunc(g.Offsets, func(o keys.Key[int64]) bool {
		return m.knows(o.Partition) && m.topics[o.Partition.Topic].rec.Kafka
	})
}

// askKafka asks the daemons that reach Kafka about its topics and groups.
func askKafka(ctx context.Context, d groupapi.Dialer, reaching map[int32]registry.BrokerRecord, asked *kafkaQuestions, described map[string]groupapi.Classic, late *timeouts) (p kafkaProbes) {
	if asked == nil || len(reaching) == 0 {
		return p
	}
	ctx, cancel := context.WithTimeout(ctx, describeLimit)
	defer cancel()
	q := *asked
	q.topics, q.groups = slices.Clone(q.topics), slices.Clone(q.groups)
	for name, g := range described {
		if q.coordinated {
			q.groups = append(q.groups, name)
		}
		for _, m := range g.Members {
			q.addMissing(m.Topics...)
		}
	}
	slices.Sort(q.topics)
	slices.Sort(q.groups)
	p.topics = upstreaminfo.AskTopics(ctx, d, client.SeedsOf(reaching), slices.Compact(q.topics))
	if daemons, err := kafkagroup.Connect(d, reaching); err == nil {
		defer daemons.Close()
		p.holds, err = daemons.Holds(ctx, slices.Compact(q.groups)...)
		late.note("holds", err) // other failures have their own findings
	}
	return p
}

// checkBehind checks the Kafka behind the daemons, if there is one.
func (c *checker) checkBehind() {
	if !c.inKafka {
		return
	}
	for id, link := range c.probes.links {
		if link != nil && link.Trouble != nil {
			c.suspect(CodeKafkaUnreachable, c.brokers[id].kv, fmt.Sprintf("daemon %d cannot reach Kafka: %s", id, *link.Trouble)).lease = 0
		}
	}
	read := c.topicsBeingRead()
	for name, t := range c.topics {
		if t.rec != nil {
			c.checkKafkaTopic(name, t, read[name])
		}
	}
	for name, g := range c.groups {
		c.checkKafkaHold(name, g)
	}
	for name := range c.probes.kafka.holds {
		if c.groups[name] == nil { // its first clients may be waiting
			c.checkKafkaHold(name, &keys.Group{})
		}
	}
	for name, t := range c.probes.kafka.topics {
		if t.Hidden() && c.deleted(name) {
			c.find(CodeKafkaRefuses, registry.KV{Key: c.root.Topic(name)}, t.Denial(name)+", to which a group subscribes or of which it has offsets")
		}
	}
}

// unserved reports whether a topic expects logs on daemons that keep none.
func (m *model) unserved(name string, rec *registry.TopicRecord) bool {
	return m.inKafka && !rec.Kafka && !rec.NoLog && !registry.InternalTopic(name)
}

// topicsBeingRead returns the topics whose partitions have owners, in groups of any kind.
func (c *checker) topicsBeingRead() map[string]bool {
	read := map[string]bool{}
	for _, g := range c.groups {
		for _, o := range g.Owners {
			read[o.Partition.Topic] = true
		}
	}
	for _, g := range c.probes.Classic {
		for _, m := range g.Members {
			for _, p := range m.Assigned {
				read[p.Topic] = true
			}
		}
	}
	return read
}

// checkKafkaTopic accepts a missing right that nobody is known to need, because the daemons' user
// should have few.
func (c *checker) checkKafkaTopic(name string, t *topicKeys, beingRead bool) {
	state := c.probes.kafka.topics[name]
	var leaderless []int32
	for number, p := range state.Partitions {
		if p.Leader < 0 {
			leaderless = append(leaderless, int32(number))
		}
	}
	switch {
	case c.unserved(name, t.rec):
		c.find(CodeTopicNotInKafka, *t.record, "topic "+name+" has replicas on daemons")
	case t.rec.Gone != "":
		what := "topic " + name + " is gone from Kafka"
		if at := millis.Parse(t.rec.Gone); at != nil {
			what += " since " + at.UTC().Format(time.RFC3339)
		}
		c.find(CodeKafkaTopicGone, *t.record, what)
	case state.Hidden():
		c.suspect(CodeKafkaRefuses, *t.record, "Kafka does not describe topic "+name+": "+state.Error)
	case state.Error != "":
		c.suspect(CodeKafkaFailing, *t.record, "Kafka does not describe topic "+name+": "+state.Error)
	case beingRead && slices.Contains(state.Lacks, "Read"):
		c.suspect(CodeKafkaRefuses, *t.record, state.Denial(name)+", which has consumers")
	case len(leaderless) > 0:
		c.suspect(CodeKafkaNoLeader, *t.record, "Kafka has no leader for "+partitionList(leaderless)+" of topic "+name)
	}
}

func (c *checker) checkKafkaHold(name string, g *keys.Group) {
	hold := c.probes.kafka.holds[name]
	kv := registry.KV{Key: c.root.Group(name).Prefix()}
	readers := kafkagroup.ReadersOf(g, c.probes.Classic[name])
	conflict, why := readers.Conflict(hold)
	var f *Finding
	switch {
	case conflict == kafkagroup.ReadTwice:
		f = c.suspect(CodeKafkaGroupShared, kv, why)
	case conflict == kafkagroup.Taken:
		f = c.suspect(CodeKafkaGroupTaken, kv, why)
	case conflict == kafkagroup.Kept:
		f = c.suspect(CodeKafkaGroupKept, kv, why)
	case conflict == kafkagroup.Refused && hold.Unauthorized:
		f = c.suspect(CodeKafkaRefuses, kv, "group "+name+": "+why)
	case conflict == kafkagroup.Refused && !c.anyUnreachable():
		f = c.suspect(CodeKafkaFailing, kv, "group "+name+": "+why)
	case !c.unknownToKafka(g) || hold.Taken() || len(readers.FromKafka) > 0:
		return
	case hold.Held && len(g.Clients) > 0: // ZooKeeper members with offsets.storage=kafka
		return
	case c.aheadInKafka(name, g) > 0:
		f = c.suspect(CodeKafkaOffsetsAhead, kv, "group "+name+": "+kafkagroup.AheadText(c.aheadInKafka(name, g)))
	case c.estate.Records[name].State == cutover.Here && c.estate.Copies[name].Version > 0: // see checkCopies
		return
	default:
		f = c.find(CodeKafkaGroupUnknown, kv, "group "+name+" has "+safetext.Count(len(g.Offsets), "offset")+" in the registry, and no migration to Kafka")
	}
	f.Group = &name
}

// waitsForKafka reports whether the members own nothing because Kafka's own clients have the group.
// checkKafkaHold reports that.
func (c *checker) waitsForKafka(name string, g *keys.Group) bool {
	hold := c.probes.kafka.holds[name]
	if !hold.Taken() || len(g.Owners) > 0 {
		return false
	}
	conflict, _ := kafkagroup.ReadersOf(g, c.probes.Classic[name]).Conflict(hold)
	return conflict == kafkagroup.Taken
}

// aheadInKafka returns how many records a group in the registry would skip by taking Kafka's offsets.
func (c *checker) aheadInKafka(name string, g *keys.Group) (records int64) {
	positions := g.Positions(false, c.mirrored)
	for _, o := range g.Offsets {
		inKafka := c.probes.Committed[name][o.Partition.TopicPartition()]
		if o.Err == nil && inKafka > o.Record {
			records += positions.Unread(o.Partition, o.Record, inKafka, true)
		}
	}
	return records
}

// anyUnreachable reports whether a daemon does not reach Kafka, which explains the problems of its holds.
func (c *checker) anyUnreachable() bool {
	return slices.ContainsFunc(slices.Collect(maps.Values(c.probes.links)), func(l *KafkaLink) bool { return l != nil && l.Trouble != nil })
}
