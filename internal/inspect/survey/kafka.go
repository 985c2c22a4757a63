package survey

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

const (
	// batch is the largest number of groups or topics that the survey names in one request.
	batch = 500

	withoutKafka = "lag, the consumers at Kafka and its blockers are unknown"
	// maxCause is the maximum length of an error text in a survey's result. Such a text could otherwise
	// have a part for each group or partition.
	maxCause = 500
)

// A kafkaAsker gets facts about Kafka, either from Kafka's brokers or through the daemons. When one of
// its methods returns an error, it also returns the partial results that it has.
type kafkaAsker interface {
	listGroups(ctx context.Context) ([]string, error)
	describeGroups(ctx context.Context, names []string) (map[string]*kafkaGroup, error)
	// fetchOffsets returns the offsets of groups in Kafka. topics has the topics of each group, because an
	// old Kafka returns offsets only for partitions that the request names.
	fetchOffsets(ctx context.Context, topics map[string][]string) (map[string]map[registry.TopicPartition]groupapi.Offset, error)
	describeTopics(ctx context.Context, names []string) (map[string]kafkaTopic, error)
	readRetention(ctx context.Context) upstreaminfo.Retention
	ListOffsets(ctx context.Context, partitions []registry.TopicPartition, timestamp int64) (map[registry.TopicPartition]int64, error)
	Close()
}

type partitionOffsets = map[registry.TopicPartition]int64

// kafkaFacts holds what the survey has learned from Kafka. What the survey could not find out is missing from the maps.
type kafkaFacts struct {
	asked     bool
	absent    bool // the cluster has no Kafka, because the daemons store the records themselves
	clusterID string
	tooOld    string
	retention upstreaminfo.Retention

	groups       map[string]*kafkaGroup
	offsets      map[string]map[registry.TopicPartition]int64 // the offsets that Kafka has for each group, by group name
	topics       map[string]kafkaTopic
	starts, ends map[registry.TopicPartition]int64
}

type kafkaGroup struct {
	described bool
	exists    bool     // the group exists in Kafka, or may exist; if false, its offsets need not be fetched
	held      bool     // a daemon has a hold on the group; that daemon is not listed in hosts
	hosts     []string // the host of each member, so a host may occur several times
	visited   bool     // Kafka's own clients have been members, and the group has no lasting offset from Muster
	denial    string
	hold      *groupapi.Hold // a daemon's description of the group in Kafka; nil if the survey asked Kafka directly
}

func (g *kafkaGroup) addMember(host string) {
	if bare, _, err := net.SplitHostPort(host); err == nil {
		host = bare
	}
	g.hosts = append(g.hosts, strings.TrimPrefix(host, "/"))
}

type kafkaTopic struct {
	partitions int32  // the number of partitions; 0 if the topic does not exist or this user may not see it
	denial     string // why the topic may not be read; empty if it may
	excluded   bool   // by the daemons' --kafka-topics, so no right would help
}

// openKafka connects to Kafka, through the daemons if o has a Store and directly otherwise. It returns nil if there is no Kafka to ask.
func openKafka(ctx context.Context, o Options, f *facts) (kafkaAsker, error) {
	o.Progress.begin("connecting to Kafka", 0)
	switch {
	case o.Store != nil:
		return openDaemons(ctx, o, f)
	case len(o.Kafka) > 0:
		return openDirect(ctx, o, &f.kafka)
	}
	f.unknown = append(f.unknown, "without --kafka, "+withoutKafka)
	return nil, nil
}

func (f *facts) noteGap(what string, err error) {
	if err != nil {
		f.unknown = append(f.unknown, what+": "+safetext.Abridge(err.Error(), maxCause))
	}
}

func (f *facts) readKafkaGroups(ctx context.Context, o Options, upstream kafkaAsker) {
	k := &f.kafka
	k.asked = true
	k.retention = upstream.readRetention(ctx)
	k.groups = map[string]*kafkaGroup{}
	k.offsets = map[string]map[registry.TopicPartition]int64{}
	names := f.names(o)
	if len(o.Groups) == 0 {
		listed, err := upstream.listGroups(ctx)
		f.noteGap("groups of Kafka may be missing", err)
		names = slices.Compact(slices.Sorted(slices.Values(append(names, listed...))))
	}
	o.Progress.begin("asking Kafka about groups", len(names))
	var describeErr, fetchErr error
	for part := range slices.Chunk(names, batch) {
		described, err := upstream.describeGroups(ctx, part)
		maps.Copy(k.groups, described)
		if err != nil {
			describeErr = err
		}
		if err := f.readKafkaOffsets(ctx, upstream, described); err != nil {
			fetchErr = err
		}
		o.Progress.done.Add(int64(len(part)))
	}
	f.noteGap("the consumers of some groups at Kafka are unknown", describeErr)
	f.noteGap("the offsets of some groups in Kafka are unknown", fetchErr)
}

// readKafkaOffsets fetches the offsets in Kafka of the described groups. It skips the groups to which
// Kafka denies access, because one such group would fail the whole request.
func (f *facts) readKafkaOffsets(ctx context.Context, upstream kafkaAsker, described map[string]*kafkaGroup) error {
	topics := map[string][]string{}
	for name, g := range described {
		switch {
		case !g.described:
		case !g.exists:
			f.kafka.offsets[name] = nil
		default:
			topics[name] = f.standingOf(name).old.topics()
		}
	}
	if len(topics) == 0 {
		return nil
	}
	found, err := upstream.fetchOffsets(ctx, topics)
	if partial, ok := errors.AsType[*groupapi.PartialError](err); ok {
		for _, name := range partial.Groups {
			delete(topics, name)
		}
	} else if err != nil {
		return err
	}
	for name := range topics {
		f.kafka.offsets[name] = make(map[registry.TopicPartition]int64, len(found[name]))
		for p, o := range found[name] {
			if !private.IsCopy(o.Metadata, o.Offset) || f.muster != nil { // skip Muster's copies, unless the daemons have already left the copies out
				f.kafka.offsets[name][p] = o.Offset
			}
		}
	}
	return err
}

// readLogs asks Kafka for the groups' topics, and for the start and end offsets of their partitions.
// It asks about each only once, however many groups read it.
func (f *facts) readLogs(ctx context.Context, upstream kafkaAsker) {
	k := &f.kafka
	topics, partitions := map[string]bool{}, map[registry.TopicPartition]bool{}
	for name := range k.groups {
		s := f.standingOf(name)
		for _, topic := range s.topics() {
			topics[topic] = true
		}
		for _, offsets := range []map[registry.TopicPartition]int64{s.old.offsets, s.atKafka()} {
			for p := range offsets {
				partitions[p] = true
			}
		}
	}
	var err error
	k.topics, err = upstream.describeTopics(ctx, slices.Sorted(maps.Keys(topics)))
	f.noteGap("the rights on some topics are unknown", err)
	for name := range k.groups {
		if s := f.standingOf(name); s.untaken() {
			for _, p := range s.partitionsLackingOldOffset() {
				partitions[p] = true
			}
		}
	}
	maps.DeleteFunc(partitions, func(p registry.TopicPartition, _ bool) bool { return p.Number >= k.topics[p.Topic].partitions })
	list := slices.Collect(maps.Keys(partitions))
	k.starts, err = upstream.ListOffsets(ctx, list, groupapi.Earliest)
	f.noteGap("the starts of some logs are unknown", err)
	k.ends, err = upstream.ListOffsets(ctx, list, groupapi.Latest)
	f.noteGap("the ends of some logs are unknown", err)
}
