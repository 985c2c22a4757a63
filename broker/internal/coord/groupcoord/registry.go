package groupcoord

import (
	"context"
	"fmt"
	"slices"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// registryReader reads the owners, members and topics that decide which offsets the topic
// accepts and keeps.
type registryReader struct{ opts *Options }

// ownership describes an owner key. token is its create revision, or 0 if it does not
// exist. consumer is set if the key names the consumer asked about.
type ownership struct {
	token    int64
	consumer string
	standIn  bool
}

// readOwners reads the owner keys of partitions, and whether a consumer is registered.
func (r registryReader) readOwners(ctx context.Context, group, consumer string, list []registry.Partition) (registered bool, owners []ownership, err error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	paths := r.opts.Root.Group(group)
	isConsumer := func(id string) bool { return id == consumer }
	owners = make([]ownership, 0, len(list))
	for first := true; first || len(list) > 0; first = false {
		part := list[:min(len(list), registry.MaxNested)]
		list = list[len(part):]
		t := registry.Txn{Then: []registry.Op{registry.Get(paths.ID(consumer)), registry.Get(paths.Mixed())}}
		for _, p := range part {
			t.Then = append(t.Then, registry.Get(paths.Owner(p)))
		}
		res, err := r.opts.Store.Txn(ctx, t)
		if err != nil {
			return false, nil, fmt.Errorf("read %d owners: %w", len(part), err)
		}
		registered = len(res.Items[0].KVs) > 0
		mixed := res.Items[1].KVs
		for _, item := range res.Items[2:] {
			var o ownership
			if len(item.KVs) > 0 {
				o.token, o.standIn = item.KVs[0].CreateRevision, len(mixed) > 0 && mixed[0].Lease == item.KVs[0].Lease
				if _, _, named := rebalance.ParseThread(string(item.KVs[0].Value), isConsumer); named {
					o.consumer = consumer
				}
			}
			owners = append(owners, o)
		}
	}
	return registered, owners, nil
}

// ownedTopics reports for each topic in list whether the group owns a partition of it, or
// may only be kept from that by a pause, a drain or a restart.
func (r registryReader) ownedTopics(ctx context.Context, group string, list []api.OffsetFetch) (map[string]bool, error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	owned := map[string]bool{}
	paths := r.opts.Root.Group(group)
	ids, _, err := registry.List(ctx, r.opts.Store, paths.IDs(), 0)
	if err != nil {
		return nil, fmt.Errorf("%w: look for consumers: %w", kerr.CoordinatorNotAvailable, err)
	}
	obeying, _ := keys.SubscriptionOf(slices.DeleteFunc(ids, func(kv registry.KV) bool {
		rec, err := registry.ParseConsumer(kv)
		return err != nil || !rec.Obeys
	}))
	subscribes := obeying.Matcher()
	for _, f := range list {
		if _, seen := owned[f.Topic]; seen {
			continue
		}
		res, err := r.opts.Store.Range(ctx, registry.RangeRequest{Key: paths.TopicOwners(f.Topic), Prefix: true, Limit: 1, KeysOnly: true})
		if err != nil {
			return nil, fmt.Errorf("%w: look for owners: %w", kerr.CoordinatorNotAvailable, err)
		}
		owned[f.Topic] = len(res.KVs) > 0 || subscribes(f.Topic)
	}
	return owned, nil
}

// hasMembers reports whether any consumer is registered in a group.
func (r registryReader) hasMembers(ctx context.Context, group string) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	res, err := r.opts.Store.Range(ctx, registry.RangeRequest{Key: r.opts.Root.Group(group).IDs(), Prefix: true, Limit: 1, KeysOnly: true})
	if err != nil {
		return false, fmt.Errorf("%w: look for consumers: %w", kerr.CoordinatorNotAvailable, err)
	}
	return len(res.KVs) > 0, nil
}

// readMembers reads a group's registrations. A pause counts as a member, so that the retention begins
// only when the pause ends.
func (r registryReader) readMembers(ctx context.Context, group string) (offsets.Members, error) {
	ctx, cancel := context.WithTimeout(ctx, sweepCallTimeout)
	defer cancel()
	kvs, _, err := registry.List(ctx, r.opts.Store, r.opts.Root.Group(group).IDs(), 0)
	if err != nil {
		return offsets.Members{}, err
	}
	paused, _, err := registry.GetKey(ctx, r.opts.Store, r.opts.Root.Group(group).Paused())
	if err != nil {
		return offsets.Members{}, err
	}
	orders, err := placement.Parse(paused)
	if err != nil {
		return offsets.Members{Known: true, Some: true}, nil // it may pause any topic
	}
	members := offsets.Members{Known: true, Some: len(kvs)+len(orders.Pauses) > 0}
	subscribed := map[string]bool{}
	for _, p := range orders.Pauses {
		// A stopped group keeps its other topics too. They would otherwise age from their last
		// commits, and so expire sooner than without the pause.
		if p.Topic == "" || len(kvs) == 0 {
			return members, nil
		}
		subscribed[p.Topic] = true
	}
	for _, kv := range kvs {
		rec, err := registry.ParseConsumer(kv)
		rec = placement.Undrained(rec)
		if err != nil || rec.Pattern != registry.PatternStatic {
			return members, nil // it may subscribe to any topic
		}
		for topic := range rec.Subscription {
			subscribed[topic] = true
		}
	}
	members.Subscribed = func(topic string) bool { return subscribed[topic] }
	return members, nil
}

// topicIDs returns the current ids of topics, uuid.Nil for deleted ones. It omits topics
// whose id is unknown.
func (r registryReader) topicIDs(ctx context.Context, topics map[offsets.TopicID]bool) (map[string]uuid.UUID, error) {
	ids := map[string]uuid.UUID{}
	snap := r.opts.Cluster.Snapshot()
	var absent []string
	for of := range topics {
		switch topic, exists := snap.Topics.Get(of.Topic); {
		case !exists:
			absent = append(absent, of.Topic)
		case topic.ID != uuid.Nil: // else it is about to get its id back
			ids[of.Topic] = topic.ID
		}
	}
	exists, err := offsetstore.ReadPartitions(ctx, r.opts.Store, r.opts.Root, absent)
	if err != nil {
		return nil, err
	}
	for _, name := range absent {
		if _, is := exists[name]; !is {
			ids[name] = uuid.Nil
		}
	}
	return ids, nil
}
