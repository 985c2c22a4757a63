package groups

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// pollLimit bounds each step of a poll. A client waits half of it for a silent broker.
const pollLimit = 10 * time.Second

// poll is one round of questions about some groups, and its answers.
type poll struct {
	began   time.Time
	all     bool // it also lists the groups of the coordinators
	stalled bool // it includes all groups that have stalled
	crowded bool // some groups are not followed
	groups  []polled
	brokers map[int32]registry.BrokerRecord
	topics  *keys.Topics
	unmoved map[registry.Partition]bool // whose starts it reads
	lagging map[registry.Partition]bool // likewise
	doubted []string                    // topics about whose rights it asks; nil if that is not due

	names   map[string]bool // of the registry if crowded, as from listNames
	listed  []groupapi.Group
	listErr error
	ends    groupapi.Ends
	endsErr error
	starts  map[registry.Partition]int64
	denials map[string]string // by topic
	// kafkaTrouble says why no daemon reaches Kafka, if some ends are unknown for that reason.
	kafkaTrouble string
}

// polled is one group in a poll.
type polled struct {
	name        string
	layout      *Layout
	coordinated bool        // ask for its members
	rests       bool        // it has the coordinator's last answers already
	askHold     bool        // ask who has the group in Kafka
	unrecorded  *unrecorded // to record; may be nil

	positions
	starts map[registry.Partition]int64 // of the whole poll
	answer groupapi.Classic
	hold   *groupapi.Hold // nil if it is unknown
	err    error          // why inRegistry is unknown
}

// brokerClient is what a poller needs of a groupapi.Client.
type brokerClient interface {
	Topic
	offsetLister
	Logs
	Close()
}

// connector returns a client of the brokers.
type connector func(brokers map[int32]registry.BrokerRecord, dialer client.Dialer) (brokerClient, error)

func connectBrokers(brokers map[int32]registry.BrokerRecord, dialer client.Dialer) (brokerClient, error) {
	client, err := kafkagroup.Connect(dialer, brokers)
	if err != nil {
		return nil, err
	}
	return client, nil
}

// poller answers polls, one at a time.
type poller struct {
	store   registry.Store
	root    registry.Root
	connect connector
	dialer  client.Dialer

	brokers map[int32]registry.BrokerRecord // that client was opened with
	client  brokerClient
	err     error // why client is nil
	probes  groupapi.Probes
	silent  map[registry.TopicPartition]bool // the logs whose ends it has last asked for in vain
}

func (r *poller) close() {
	if r.client != nil {
		r.client.Close()
	}
}

// run reads the offsets before the ends of the logs, so that no offset is past its end. It reads them
// after the starts, so that a deletion up to the committed offset does not seem to have passed it.
func (r *poller) run(ctx context.Context, p *poll) {
	if r.client == nil || !reflect.DeepEqual(r.brokers, p.brokers) { // a record points to its listeners
		r.close()
		r.client, r.err = r.connect(p.brokers, r.dialer)
		r.brokers = p.brokers
	}
	for _, step := range []func(context.Context, *poll){r.readStarts, r.readRegistry, r.listGroups, r.readTopic, r.readMembers, r.readShares, r.readHolds, r.readEnds, r.readKafkaTrouble, r.readDenials} {
		ctx, cancel := context.WithTimeout(ctx, pollLimit)
		step(ctx, p)
		cancel()
	}
}

func (r *poller) readRegistry(ctx context.Context, p *poll) {
	var asked []*polled
	for i := range p.groups {
		if g := &p.groups[i]; !g.layout.kind.IsKafka() || g.layout.Migration == registry.StorageDual {
			asked = append(asked, g)
		} else {
			g.inRegistry = g.layout.keys.Offsets
		}
	}
	for part := range slices.Chunk(asked, registry.MaxTxnOps) {
		var t registry.Txn
		for _, g := range part {
			t.Then = append(t.Then, registry.Op{Kind: registry.OpGet, Key: g.layout.keys.Paths.Offsets(), Prefix: true})
		}
		res, err := r.store.Txn(ctx, t)
		for i, g := range part {
			g.err = err
			if err == nil {
				g.inRegistry = keys.Parse(r.root, g.name, res.Items[i].KVs).Offsets
			}
		}
	}
}

// hasCoordinators reports whether they may be asked. A question would create their topic.
func (p *poll) hasCoordinators() bool { return p.topics.Exists[client.OffsetsTopic] }

func (r *poller) listGroups(ctx context.Context, p *poll) {
	if !p.all || !p.hasCoordinators() {
		return
	}
	p.listErr = r.err
	if r.err == nil {
		p.listed, p.listErr = r.client.Groups(ctx)
	}
}

func (r *poller) readTopic(ctx context.Context, p *poll) {
	if !p.hasCoordinators() {
		return
	}
	var names []string
	for i := range p.groups {
		if !p.groups[i].rests {
			names = append(names, p.groups[i].name)
		}
	}
	var found map[string]map[registry.TopicPartition]groupapi.Offset
	var pending map[string]groupapi.Pending
	err := r.err
	if err == nil {
		found, pending, err = fetchPending(ctx, r.client, names...)
	}
	partial, isPartial := errors.AsType[*groupapi.PartialError](err)
	for i := range p.groups {
		g := &p.groups[i]
		if g.rests {
			continue
		}
		if !isPartial {
			g.answer.Err = err
		} else if _, failed := slices.BinarySearch(partial.Groups, g.name); failed {
			g.answer.Err = partial.Err
		}
		g.inTopic, g.pending = found[g.name], pending[g.name]
		if g.answer.Err != nil {
			g.topicErr = fmt.Errorf("%w: %w", ErrUnknownOffsets, g.answer.Err)
		}
	}
}

// readMembers does not wait again for a coordinator that has failed.
func (r *poller) readMembers(ctx context.Context, p *poll) {
	var names []string
	for i := range p.groups {
		if g := &p.groups[i]; g.coordinated && !g.rests && g.answer.Err == nil && p.hasCoordinators() {
			names = append(names, g.name)
		}
	}
	if len(names) == 0 {
		return
	}
	described := r.client.DescribeClassic(ctx, names...)
	for i := range p.groups {
		if c, ok := described[p.groups[i].name]; ok {
			p.groups[i].answer = c
		}
	}
}

func (r *poller) readShares(ctx context.Context, p *poll) {
	shares := map[string]*positions{}
	for i := range p.groups {
		if g := &p.groups[i]; g.answer.Share {
			shares[g.name] = &g.positions
		}
	}
	askShares(ctx, r.client, 1, shares)
}

func (r *poller) readHolds(ctx context.Context, p *poll) {
	var names []string
	for i := range p.groups {
		if p.groups[i].askHold {
			names = append(names, p.groups[i].name)
		}
	}
	if len(names) == 0 || r.err != nil {
		return
	}
	holds, _ := r.client.Holds(ctx, names...) // readTopic has reported a coordinator that fails
	for i := range p.groups {
		if h, ok := holds[p.groups[i].name]; ok {
			p.groups[i].hold = &h
		}
	}
}

func (r *poller) readEnds(ctx context.Context, p *poll) {
	logs, readers := map[registry.TopicPartition]bool{}, make([]*positions, len(p.groups))
	want := func(partition registry.TopicPartition) {
		if _, ok := p.topics.Logs[partition.Topic][partition.Number]; ok {
			logs[partition] = true
		}
	}
	for i := range p.groups {
		g := &p.groups[i]
		readers[i] = &g.positions
		for partition := range g.layout.index {
			want(onBroker(partition))
		}
		for _, k := range g.inRegistry {
			want(onBroker(k.Partition))
		}
		for partition := range g.pending {
			want(partition)
		}
		for partition := range g.shares {
			want(partition)
		}
		for partition := range g.inTopic {
			want(partition)
		}
	}
	if r.err == nil {
		p.ends, p.endsErr = askEnds(ctx, r.client, slices.Collect(maps.Keys(logs)), readers, &r.probes)
	}
	if p.all {
		r.probes.Sweep()
	}
	if p.all || r.silent == nil {
		r.silent = map[registry.TopicPartition]bool{}
	}
	for partition := range logs {
		if _, answered := p.ends.Offsets[partition]; answered {
			delete(r.silent, partition)
		} else {
			r.silent[partition] = true
		}
	}
}

// readStarts does not wait again for a broker that has failed in the previous poll.
func (r *poller) readStarts(ctx context.Context, p *poll) {
	var logs []registry.Partition
	want := func(partition registry.Partition) {
		if _, exists := p.topics.Logs[partition.Topic][partition.Number]; exists && !r.silent[onBroker(partition)] {
			logs = append(logs, partition)
		}
	}
	for partition := range p.lagging {
		want(partition)
	}
	for partition := range p.unmoved {
		if !p.lagging[partition] {
			want(partition)
		}
	}
	if len(logs) == 0 || r.err != nil {
		return
	}
	p.starts, _ = listOffsets(ctx, r.client, logs, groupapi.Earliest) // without a start, a log counts as having records
	for i := range p.groups {
		p.groups[i].starts = p.starts
	}
}

// readKafkaTrouble finds out whether Kafka is the reason for unknown ends.
func (r *poller) readKafkaTrouble(ctx context.Context, p *poll) {
	if p.endsErr != nil && p.topics.AnyInKafka {
		report, _, _ := upstreaminfo.AskAny(ctx, r.dialer, client.SeedsOf(p.brokers))
		p.kafkaTrouble = report.Trouble
	}
}

func (r *poller) readDenials(ctx context.Context, p *poll) {
	if len(p.doubted) == 0 || p.kafkaTrouble != "" {
		return
	}
	if !p.topics.AnyInKafka { // Kafka may be hiding all its topics
		if id, _ := registry.KafkaClusterID(ctx, r.store, r.root); id == "" {
			return
		}
	}
	p.denials = upstreaminfo.AskDenials(ctx, r.dialer, client.SeedsOf(p.brokers), p.doubted)
}
