package offsetroute

import (
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// This file serves position.Observer. A tool such as MirrorMaker 2 decides by a group's offset whether
// to commit, and its commit replaces both stores. With an outdated offset it would set the group back.

// isObserver reports whether a fetch is for position.Observer. An old consumer names its partitions.
func isObserver(req *api.OffsetFetchRequest) bool {
	return req.Fallback && (req.All || !req.OldConsumer)
}

// An observation is an observer's fetch, with what the Router knew before the fetch read the topic.
type observation struct {
	r   *Router
	req *api.OffsetFetchRequest

	began    time.Time
	settles  uint64 // see Router.settles
	migrated bool   // the cached phase was topic

	epochs epochKeys // set by readKeys
}

// observe must be called before the fetch reads the topic.
func (r *Router) observe(req *api.OffsetFetchRequest) *observation {
	return &observation{r: r, req: req, began: time.Now(), settles: r.settles.Load(), migrated: !r.modes.cached(req.Group).fallsBack()}
}

// correctOffsets replaces the topic's offsets in the answer by those at which the group would resume.
func (o *observation) correctOffsets(ctx context.Context) error {
	r, group := o.r, o.req.Group
	if members, err := r.opts.Topic.Members(ctx, group); err == nil && members.Active {
		if r.settles.Load() == o.settles {
			return nil // the members of a Kafka group must not wait for the registry
		}
		return o.readTopicAgain(ctx)
	}
	if !o.keysMayCount(ctx) {
		return nil
	}
	g, known, err := o.readKeys(ctx)
	if err != nil {
		return err
	}
	// A commit goes to the topic first, and then marks the key as a copy. Beside an earlier read of the
	// topic, that mark would make the offset count that the commit has replaced.
	if err := o.readTopicAgain(ctx); err != nil || !known.fallsBack() {
		return err
	}
	return o.applyKeys(ctx, g)
}

// keysMayCount reports whether the registry must be read. Other groups are served while it is unavailable.
func (o *observation) keysMayCount(ctx context.Context) bool {
	r, group := o.r, o.req.Group
	if r.opts.Gate.Side(group).OffsetsThere() {
		return false // the old ZooKeeper has newer offsets than the keys
	}
	if o.migrated {
		if known, err := r.modes.recent(ctx, group, false); err == nil && !known.fallsBack() {
			return false
		}
	}
	if r.opts.Roster != nil {
		r.opts.Roster.Start() // it calls SawOffsetKey
	}
	return r.modes.mayHaveKeys(ctx, group, o.began)
}

// readTopicAgain discards the answer, and asks the topic for a new one.
func (o *observation) readTopicAgain(ctx context.Context) error {
	if o.req.All {
		o.req.List = nil
	}
	for i := range o.req.List {
		if f := &o.req.List[i]; f.Err == nil {
			setOffset(f, offsets.None)
		}
	}
	return o.r.opts.Topic.Fetch(o.req)(ctx)
}

// setOffset also drops the leader epoch and the metadata, which describe the offset that is replaced.
func setOffset(f *api.OffsetFetch, offset int64) {
	f.Offset = offset
	f.Epoch = -1
	f.Metadata = ""
}

// readKeys reads the group's mode and the keys of the requested partitions, at one revision.
func (o *observation) readKeys(ctx context.Context) (*keys.Group, mode, error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	r, group := o.r, o.req.Group
	paths := r.opts.Root.Group(group)
	t := registry.Txn{Then: r.modes.readOps(group)}
	var prefixes []string
	if o.req.All || len(o.req.List) > registry.MaxNested/keysEach {
		prefixes = []string{paths.Offsets(), paths.Superseded(), paths.Resets(), paths.Epochs()}
	} else {
		for _, f := range o.req.List {
			if p := (registry.Partition{Topic: f.Topic, Home: f.Home, Number: f.Partition}); f.Err == nil {
				t.Then = append(t.Then, registry.Get(paths.Offset(p)), registry.Get(paths.SupersededOf(p)), registry.Get(paths.Reset(p)), registry.Get(paths.Epoch(p)))
			}
		}
	}
	res, err := r.opts.Store.Txn(ctx, t)
	if err != nil {
		return nil, mode{}, err
	}
	var kvs []registry.KV
	for _, item := range res.Items {
		kvs = append(kvs, item.KVs...)
	}
	for _, prefix := range prefixes {
		listed, _, err := registry.List(ctx, r.opts.Store, prefix, res.Revision)
		if err != nil {
			return nil, mode{}, err
		}
		kvs = append(kvs, listed...)
	}
	o.epochs = indexEpochs(kvs)
	return keys.Parse(r.opts.Root, group, kvs), r.modes.update(group, res.Revision, res.Items), nil
}

// applyKeys chooses between the group's keys and the topic's offsets in the answer. It leaves a key
// to fillNamed or fillAll if the topic has no offset.
func (o *observation) applyKeys(ctx context.Context, g *keys.Group) error {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	topics := o.r.opts.Cluster.Snapshot().Topics
	inRegistry, resets, superseded := byPartition(g.Offsets, topics), byPartition(g.Resets, topics), g.SupersededOffsets()
	created := topicRevisions{r: o.r, known: map[string]int64{}}
	for p, reset := range resets {
		topicCreated, err := created.read(ctx, p.Topic)
		if err != nil {
			return err
		}
		if reset.Err != nil || reset.ModRevision < topicCreated {
			delete(resets, p)
		}
	}
	if o.req.All {
		o.addPartitions(resets, topics)
	}
	for i := range o.req.List {
		f := &o.req.List[i]
		p := registry.TopicPartition{Topic: f.Topic, Number: f.Partition}
		key, hasKey := inRegistry[p]
		agrees := key.Err == nil && key.Record == f.Offset
		switch reset, hasReset := resets[p]; {
		case f.Err != nil:
		case hasReset: // it counts before both stores
			setOffset(f, reset.Record.Offset)
		case hasKey && f.Offset != offsets.None && !agrees:
			topicCreated, err := created.read(ctx, f.Topic)
			if err != nil {
				return err
			}
			topic, _ := topics.Get(f.Topic)
			h := position.History{
				Record:       g.Migration.Valid(),
				RecordAt:     g.Migration.ModRevision,
				ClaimedAt:    g.Protocol.CreateRevision,
				TopicCreated: topicCreated,
				KeyWritten:   position.KeyRevision(key.ModRevision, topicCreated, topic.InKafka),
				CommittedAt:  f.Time,
			}
			h.Superseded, h.HasSuperseded = superseded[key.Partition]
			epoch := position.EpochInKey(o.epochs[g.Paths.Epoch(key.Partition)], key.Record, topic.ID)
			if err := applyKey(f, key, epoch, h); err != nil {
				return err
			}
		}
	}
	return nil
}

// applyKey replaces the topic's offset in f if the key counts. It fails if that key is unreadable.
func applyKey(f *api.OffsetFetch, key keys.Key[int64], epoch int32, h position.History) error {
	inRegistry := key.Record
	if key.Err != nil {
		inRegistry = math.MaxInt64 // it is in the way if any offset in its place would count
	}
	offset, store := position.Choose(position.Observer, h.Facts(inRegistry, f.Offset), inRegistry, f.Offset)
	if store == registry.StorageTopic {
		return nil
	}
	if key.Err == nil {
		setOffset(f, offset)
		f.Epoch = epoch
	}
	return key.Err
}

// byPartition indexes the keys of the partitions that exist.
func byPartition[T any](list []keys.Key[T], topics api.TopicSet) map[registry.TopicPartition]keys.Key[T] {
	index := make(map[registry.TopicPartition]keys.Key[T], len(list))
	for _, k := range list {
		topic, _ := topics.Get(k.Partition.Topic)
		if info, exists := topic.Partition(k.Partition.Number); exists && info.Home == k.Partition.Home {
			index[k.Partition.TopicPartition()] = k
		}
	}
	return index
}

// addPartitions adds those partitions with a pending reset that the answer lacks.
func (o *observation) addPartitions(resets map[registry.TopicPartition]keys.Key[registry.ResetRecord], topics api.TopicSet) {
	if len(resets) == 0 {
		return
	}
	listed := make(map[registry.TopicPartition]bool, len(o.req.List))
	for _, f := range o.req.List {
		listed[registry.TopicPartition{Topic: f.Topic, Number: f.Partition}] = true
	}
	for p := range resets {
		if topic, _ := topics.Get(p.Topic); !listed[p] {
			o.req.List = append(o.req.List, api.OffsetFetch{Topic: p.Topic, TopicID: topic.ID, Partition: p.Number, Offset: offsets.None, Epoch: -1})
		}
	}
	slices.SortFunc(o.req.List, compareFetches)
}

// topicRevisions remembers the revisions that created the records of topics, for one fetch.
type topicRevisions struct {
	r     *Router
	known map[string]int64
}

// read returns 0 for a topic without a record.
func (t topicRevisions) read(ctx context.Context, topic string) (int64, error) {
	if revision, ok := t.known[topic]; ok {
		return revision, nil
	}
	kv, _, err := registry.GetKey(ctx, t.r.opts.Store, t.r.opts.Root.Topic(topic))
	if err != nil {
		return 0, fmt.Errorf("read topic %s: %w", topic, err)
	}
	t.known[topic] = 0
	if kv != nil {
		t.known[topic] = kv.CreateRevision
	}
	return t.known[topic], nil
}
