package survey

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

const (
	upgradeFirst = "upgrade the brokers first"
	noTopicIDs   = "the topics have no ids; Muster needs Kafka 2.8 or later, with inter.broker.protocol.version 2.8 or later"
)

// direct asks Kafka's brokers directly, without a daemon in between. It works with any version of Kafka.
type direct struct {
	*groupapi.Client
	cluster *client.Cluster
	brokers []upstreaminfo.Broker
	topics  map[string]kmsg.MetadataResponseTopic // the topics that Kafka lets this user see
	// coordinated means that Kafka's topic __consumer_offsets may exist. If it does not, the survey asks
	// nothing about groups, because such a request would make Kafka create the topic.
	coordinated bool
	fetchesAll  bool // Kafka can return all offsets of a group, so an OffsetFetch request need not name partitions
	manyTypes   bool // Kafka may have groups of newer types, which the DescribeGroups request does not describe
	// listed has all groups that Kafka lists, with the value true if the group's type can have offsets. It
	// is nil until Kafka has returned the complete list.
	listed map[string]bool
}

func openDirect(ctx context.Context, o Options, k *kafkaFacts) (_ kafkaAsker, err error) {
	d, open := &direct{}, groupapi.Open
	if o.Before010 {
		open = groupapi.OpenKafka
	}
	if d.Client, err = open(o.Dialer, o.Kafka...); err != nil {
		return nil, err
	}
	if d.cluster, err = o.Dialer.NewCluster(o.Kafka, private.ClientOffsets, o.Before010); err != nil {
		d.Client.Close()
		return nil, err
	}
	if err := d.readMetadata(ctx, k); err != nil {
		d.Close()
		return nil, fmt.Errorf("connect to Kafka at %s: %w", strings.Join(o.Kafka, ","), o.Dialer.Explain(err))
	}
	return d, nil
}

func (d *direct) Close() {
	d.Client.Close()
	d.cluster.Close()
}

func (d *direct) readMetadata(ctx context.Context, k *kafkaFacts) error {
	m, err := d.cluster.Metadata(ctx, client.OffsetsTopic)
	if err != nil {
		return err
	}
	_, d.coordinated = m.Topics[client.OffsetsTopic]
	for _, node := range m.Nodes {
		d.brokers = append(d.brokers, upstreaminfo.Broker{ID: node.ID, Address: node.Address})
	}
	var errs []error
	for _, node := range m.Nodes {
		b, err := d.cluster.Connect(ctx, node)
		if err == nil {
			err = d.listTopics(ctx, b, k)
		}
		if err == nil {
			return nil
		}
		errs = append(errs, err)
	}
	return cmp.Or(client.JoinErrors(errs...), errors.New("it names no broker"))
}

// listTopics asks a broker for all topics. The request names no topic, because an old Kafka would
// create a named topic that does not exist.
func (d *direct) listTopics(ctx context.Context, b *client.Broker, k *kafkaFacts) error {
	req := kmsg.NewPtrMetadataRequest()
	req.IncludeTopicAuthorizedOperations = true
	res, err := req.RequestWith(ctx, b)
	if err != nil {
		return err
	}
	d.fetchesAll = b.Supports(kmsg.OffsetFetch, 2)
	d.manyTypes = b.HasConsumerProtocol()
	d.topics = make(map[string]kmsg.MetadataResponseTopic, len(res.Topics))
	hasIDs := len(res.Topics) == 0
	for _, t := range res.Topics {
		d.topics[*cmp.Or(t.Topic, new(""))] = t
		hasIDs = hasIDs || t.TopicID != [16]byte{}
	}
	k.clusterID = *cmp.Or(res.ClusterID, new(""))
	switch lack := upstreaminfo.CheckVersions(b.Supports); {
	case !b.Supports(kmsg.Metadata, upstreaminfo.MinMetadata):
		k.tooOld = b.Node.String() + " is older than Kafka 2.8, which Muster needs"
	case lack != nil:
		k.tooOld = b.Node.String() + ": " + lack.Error()
	case !hasIDs:
		k.tooOld = noTopicIDs
	}
	return nil
}

func (d *direct) describeTopics(_ context.Context, names []string) (map[string]kafkaTopic, error) {
	found := make(map[string]kafkaTopic, len(names))
	for _, name := range names {
		t, listed := d.topics[name]
		topic := kafkaTopic{partitions: int32(len(t.Partitions))}
		if !listed {
			topic.denial = "Kafka does not show topic " + name + " to this user"
		} else if client.LacksRead(t.AuthorizedOperations) {
			topic.denial = "this user lacks the right Read on topic " + name
		}
		found[name] = topic
	}
	return found, nil
}

func (d *direct) readRetention(ctx context.Context) upstreaminfo.Retention {
	return upstreaminfo.ReadRetention(ctx, d.brokers, func(ctx context.Context, at upstreaminfo.Broker, req kmsg.Request) (kmsg.Response, error) {
		b, err := d.cluster.Connect(ctx, client.Node{ID: at.ID, Address: at.Address})
		if err != nil {
			return nil, err
		}
		return b.Request(ctx, req)
	})
}

func (d *direct) listGroups(ctx context.Context) (names []string, err error) {
	if !d.coordinated {
		return nil, nil
	}
	groups, err := d.Groups(ctx)
	listed := make(map[string]bool, len(groups))
	for _, g := range groups {
		names = append(names, g.Name)
		listed[g.Name] = g.ProtocolType != "share"
	}
	if err == nil {
		d.listed = listed
	}
	return names, err
}

func (d *direct) describeGroups(ctx context.Context, names []string) (map[string]*kafkaGroup, error) {
	found := make(map[string]*kafkaGroup, len(names))
	if !d.coordinated {
		for _, name := range names {
			found[name] = &kafkaGroup{described: true}
		}
		return found, nil
	}
	if d.manyTypes && d.listed == nil {
		_, _ = d.listGroups(ctx) // an error is harmless: without the list, the survey fetches the offsets of every group
	}
	err := client.Retry(ctx, client.Moving, func() error {
		names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return found[name] != nil })
		work, failed := d.cluster.Coordinators(ctx, names...)
		for node, names := range work {
			d.describeAt(ctx, node, names, found, failed)
		}
		for name, err := range failed {
			if errors.Is(err, kerr.GroupAuthorizationFailed) {
				found[name] = &kafkaGroup{denial: "this user lacks the right Describe on the group"}
				delete(failed, name)
			}
		}
		return client.JoinErrors(slices.Collect(maps.Values(failed))...)
	})
	return found, err
}

// describeAt asks one broker about the named groups. It adds each group's description to found, or its error to failed.
func (d *direct) describeAt(ctx context.Context, node client.Node, names []string, found map[string]*kafkaGroup, failed map[string]error) {
	var groups []kmsg.DescribeGroupsResponseGroup
	b, err := d.cluster.Connect(ctx, node)
	if err == nil {
		groups, err = client.DescribeGroups(ctx, b, &kmsg.DescribeGroupsRequest{Groups: names, IncludeAuthorizedOperations: true})
	}
	for i, name := range names {
		switch {
		case errors.Is(err, errors.ErrUnsupported): // Kafka 0.8.2 stores offsets for groups, but does not manage their members
			found[name] = &kafkaGroup{described: true, exists: true}
		case err != nil:
			failed[name] = err
		case groups[i].ErrorCode != 0:
			failed[groups[i].Group] = kerr.ErrorForCode(groups[i].ErrorCode)
		default:
			found[groups[i].Group] = d.groupOf(&groups[i])
		}
	}
}

func (d *direct) groupOf(in *kmsg.DescribeGroupsResponseGroup) *kafkaGroup {
	// The state Dead does not always mean that the group has no offsets. Before 0.10.1, Kafka reports it for a group that
	// has only committed offsets. Newer Kafkas report it for a group of a type that DescribeGroups does not support.
	mayHaveOtherType := d.manyTypes && (d.listed == nil || d.listed[in.Group])
	g := &kafkaGroup{described: true, exists: in.State != groupapi.StateDead || !d.fetchesAll || mayHaveOtherType}
	g.visited = in.ProtocolType != ""
	for _, m := range in.Members {
		if m.InstanceID != nil && strings.HasPrefix(*m.InstanceID, private.HolderPrefix) {
			g.held = true
		} else {
			g.addMember(m.ClientHost)
		}
	}
	if client.LacksRead(in.AuthorizedOperations) {
		g.denial = "this user lacks the right Read on the group"
	}
	return g
}

func (d *direct) fetchOffsets(ctx context.Context, topics map[string][]string) (map[string]map[registry.TopicPartition]groupapi.Offset, error) {
	if d.fetchesAll {
		return d.Fetch(ctx, slices.Collect(maps.Keys(topics))...)
	}
	// This Kafka needs the partitions in each request. Name only those of the group's topics, because
	// d.Fetch would name all partitions of the cluster.
	found := map[string]map[registry.TopicPartition]groupapi.Offset{}
	for group, names := range topics {
		err := d.cluster.WithCoordinator(ctx, group, client.Moving, func(b *client.Broker) (err error) {
			found[group], err = d.fetchNamed(ctx, b, group, names)
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("fetch offsets of group %s: %w", group, err)
		}
	}
	return found, nil
}

func (d *direct) fetchNamed(ctx context.Context, b *client.Broker, group string, topics []string) (map[registry.TopicPartition]groupapi.Offset, error) {
	var partitions []registry.TopicPartition
	for _, name := range topics {
		for _, p := range d.topics[name].Partitions {
			partitions = append(partitions, registry.TopicPartition{Topic: name, Number: p.Partition})
		}
	}
	if len(partitions) == 0 {
		return nil, nil
	}
	list, err := client.Fetch(ctx, b, group, partitions, nil)
	found := map[registry.TopicPartition]groupapi.Offset{}
	for _, f := range list {
		if f.Err != client.ErrNoAnswer { // an old Kafka leaves a partition out of its answer if the group has no offset for it
			found[f.TopicPartition] = groupapi.Offset{Offset: f.Offset}
			err = cmp.Or(err, f.Err)
		}
	}
	return found, err
}
