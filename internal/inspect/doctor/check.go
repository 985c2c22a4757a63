package doctor

import (
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/kafka/checkup"
	"github.com/muster-io/muster/internal/zkport"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Probes is what the brokers said when they were asked, after the tree was read.
type Probes struct {
	// Answers tells for each broker that was asked why it did not answer; "" if it did.
	Answers map[int32]string
	// Starts and Ends of logs; those that are not known are missing.
	Starts, Ends map[registry.Partition]int64
	// Committed is what groups have in the topic, by group; those that could not be
	// asked are missing.
	Committed map[string]map[registry.TopicPartition]int64
	// Classic describes the groups with the protocol key, and others with members of
	// Kafka's group protocol.
	Classic map[string]groupapi.Classic

	protocols    map[string]string        // the protocol type of each group that a coordinator lists
	foreign      map[int32]bool           // by broker: another cluster answers at its address
	advertised   map[int32]error          // why a broker that answers does not at its advertised address
	disks        map[int32]diskState      // by broker
	observed     map[string]*groups.Facts // by group; nil if no daemon tells
	troubles     []groups.Report          // of the status that a daemon tells
	links        map[int32]*KafkaLink     // by broker
	certificates map[int32]checkup.Report // by broker
	kafka        kafkaProbes
	transactions transactionProbes
	timedOut     []string // the subjects of the questions that were not answered in time
	ports        []zkport.Report
	etcdMembers  int // 0 if unknown
}

// Questions is what a tree gives reason to ask the brokers.
type Questions struct {
	Brokers    map[int32]registry.BrokerRecord
	Partitions []registry.Partition // with an offset, of topics that exist
	Groups     []string             // that commit to both stores, or may
	Claimed    []string             // groups with the protocol key or stand-ins

	led         map[int32][]registry.TopicPartition // the logs on each broker's disk
	withHome    func(registry.TopicPartition) (registry.Partition, bool)
	dialer      groupapi.Dialer
	store       registry.Store // nil unless a Doctor asks
	root        registry.Root
	brokerKeys  map[int32]registry.KV
	coordinated bool            // the offsets topic exists
	kafka       *kafkaQuestions // nil without --kafka
	timeouts    *timeouts       // set by Network
}

// questions returns what check would like to know.
func (m *model) questions() Questions {
	q := Questions{Brokers: map[int32]registry.BrokerRecord{}, led: map[int32][]registry.TopicPartition{},
		root: m.root, withHome: m.withHome, brokerKeys: map[int32]registry.KV{}}
	for name, t := range m.topics {
		m.eachPartition(name, func(number, leader int32, _ []int32) {
			if !t.inEtcd(number) {
				q.led[leader] = append(q.led[leader], registry.TopicPartition{Topic: name, Number: number})
			}
		})
	}
	for id, b := range m.brokers {
		if b.rec.Host != "" {
			q.Brokers[id], q.brokerKeys[id] = b.rec, b.kv
		}
	}
	q.coordinated = m.topics[offsetsTopic] != nil && m.topics[offsetsTopic].record != nil
	q.kafka = m.kafkaQuestions(q.coordinated)
	asked := map[registry.Partition]bool{}
	for name, g := range m.groups {
		if g.Protocol.Key != "" || g.Mixed.Key != "" {
			q.Claimed = append(q.Claimed, name)
		}
		mayBeOvertaken := q.coordinated && m.unknownToKafka(g)
		if _, store := soleStore(g); g.InBothStores() || store != "" || mayBeOvertaken {
			q.Groups = append(q.Groups, name)
		}
		for _, o := range g.Offsets {
			if m.knows(o.Partition) && m.topics[o.Partition.Topic].rec.Gone == "" && !asked[o.Partition] {
				asked[o.Partition] = true
				q.Partitions = append(q.Partitions, o.Partition)
			}
		}
	}
	return q
}

// knows tells whether the topic record has the partition.
func (m *model) knows(p registry.Partition) bool {
	t := m.topics[p.Topic]
	if t == nil || t.rec == nil {
		return false
	}
	home, ok := t.homes[p.Number]
	return ok && home == p.Home
}

// check returns all that looks wrong. Some of it is only suspicion, since a
// registry that changes looks so for a moment: see Confirm.
func (m *model) check(p Probes) []Finding {
	c := checker{model: m, probes: p}
	c.brokersAnswer()
	c.compareDaemons()
	c.checkCertificates()
	c.checkTimeouts()
	var records []registry.KV
	for name, topic := range m.topics {
		c.checkTopic(name, topic)
		if topic.record != nil {
			records = append(records, *topic.record)
		}
	}
	slices.SortFunc(records, func(a, b registry.KV) int { return strings.Compare(a.Key, b.Key) })
	c.topicIndex = groups.IndexTopics(m.root, records)
	c.leadersAlive()
	c.checkCoordinators()
	for topic, kv := range m.deletions {
		c.deletion(topic, kv)
	}
	c.checkGroups()
	c.checkEffectiveOffsets()
	c.checkLostLogs(keys.IndexTopics(m.root, records, nil))
	c.checkKafkaGroups()
	c.checkStalls()
	c.checkShareGroups()
	c.checkTransactions()
	c.checkBehind()
	c.checkCutover()
	c.checkPorts()
	c.spareStandIns()
	list := append(m.found, c.found...)
	inOrder(list)
	return list
}

type checker struct {
	*model
	probes     Probes
	topicIndex groups.TopicIndex
	found      []Finding
}

// find notes a finding about a key. It returns a pointer that is good until the next one.
func (c *checker) find(code Code, kv registry.KV, what string) *Finding {
	f := newFinding(code, c.root.Locate(kv.Key), what)
	f.quiet = []span{{kv.Key, false}}
	f.lease = kv.Lease
	c.found = append(c.found, f)
	return &c.found[len(c.found)-1]
}

// suspect is find for what a change under way could look like: it counts only if
// neither the key nor any of the others changes until a second look.
func (c *checker) suspect(code Code, kv registry.KV, what string, others ...span) *Finding {
	f := c.find(code, kv, what)
	f.suspicion = true
	f.quiet = append(f.quiet, others...)
	return f
}
