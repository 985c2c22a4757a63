package membership

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"

	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// An Owner is the member that has a partition.
type Owner struct {
	Member string
	// Address is the member's [Config.Address], with the partition's number in place of
	// {partition}. It is empty if the member has none.
	Address string
	// Token is the fencing token of the ownership.
	Token int64
}

// Owners follows who owns the partitions of one topic in a group, for programs that pass a call on
// to the owner. It is safe for concurrent use.
//
// Each answer may be outdated, for as long as etcd cannot be reached. The receiver of a call must
// therefore check [Ownership.Alive], refuse the call if it does not own the partition, and fence
// its writes with [Ownership.Token]. A refused caller should try the same owner again after a short
// wait for a later one: a member has the owner key before its work begins, and keeps its token
// through a retry.
//
// An Owners receives every claim of its topic, so a process should open only one for a topic.
type Owners struct {
	root  registry.Root
	group registry.GroupPaths
	topic string
	close func()

	mu         sync.RWMutex
	partitions map[int32]registry.Partition
	owners     map[int32]Owner
	changed    chan struct{} // closed and replaced at each change; nil after Close
	failure    error         // why the owners are followed no more; nil unless the store is closed
}

// The prefixes of the view of an Owners, in order.
const (
	ownersIDs = iota
	ownersTopic
	ownersKeys
)

// OpenOwners reads the owners of the topic's partitions, and follows them until the caller calls
// [Owners.Close]. ctx bounds only the first read. Neither the group nor the topic need exist yet.
func OpenOwners(ctx context.Context, st registry.Store, root registry.Root, group, topic string) (*Owners, error) {
	if err := errors.Join(registry.ValidateGroupName(group), registry.ValidateTopicName(topic)); err != nil {
		return nil, fmt.Errorf("open owners: %w", err)
	}
	log, flushLog := logqueue.OrDefault(nil)
	if err := root.Check(ctx, st, log); err != nil {
		return nil, err
	}
	o := &Owners{root: root, group: root.Group(group), topic: topic, owners: map[int32]Owner{}, changed: make(chan struct{})}
	prefixes := []string{ownersIDs: o.group.IDs(), ownersTopic: root.Topic(topic), ownersKeys: o.group.TopicOwners(topic)}
	view, err := registry.OpenView(ctx, st, prefixes, registry.ViewOptions{Listener: o.noteEvent, Logger: log}, o.update)
	if err != nil {
		return nil, fmt.Errorf("open the owners of topic %s in group %s: %w", topic, group, err)
	}
	o.close = sync.OnceFunc(func() {
		defer flushLog()
		view.Close()
		o.mu.Lock()
		defer o.mu.Unlock()
		close(o.changed)
		o.changed, o.owners = nil, nil
	})
	return o, nil
}

// Close stops following the owners. No partition has an owner afterwards.
func (o *Owners) Close() { o.close() }

// Partitions returns the number of the topic's partitions, or 0 if the topic does not exist.
func (o *Owners) Partitions() int {
	o.mu.RLock()
	defer o.mu.RUnlock()
	return len(o.partitions)
}

// Lookup returns the owner of a partition. It makes no request and allocates nothing. A partition
// that is moving, paused or reserved for a restarting member has no owner.
func (o *Owners) Lookup(partition int32) (Owner, bool) {
	o.mu.RLock()
	defer o.mu.RUnlock()
	owner, ok := o.owners[partition]
	return owner, ok
}

// Await waits until the partition has an owner whose token is above token, and returns that owner.
// With a token of 0 any owner will do. Await fails if ctx ends, or if o or its store is closed.
func (o *Owners) Await(ctx context.Context, partition int32, token int64) (Owner, error) {
	for {
		o.mu.RLock()
		owner, owned := o.owners[partition]
		changed, failure := o.changed, o.failure
		o.mu.RUnlock()
		if owned && owner.Token > token {
			return owner, nil
		}
		if changed == nil {
			return Owner{}, fmt.Errorf("await the owner of %s: the Owners is closed", safetext.Partition(o.topic, partition))
		}
		if failure != nil {
			return Owner{}, fmt.Errorf("await the owner of %s: %w", safetext.Partition(o.topic, partition), failure)
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return Owner{}, fmt.Errorf("await the owner of %s: %w", safetext.Partition(o.topic, partition), context.Cause(ctx))
		}
	}
}

// noteEvent ends the calls of Await if the view has ended with its store.
func (o *Owners) noteEvent(e registry.ViewEvent) {
	if !errors.Is(e.Err, registry.ErrStoreClosed) {
		return
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.failure = e.Err
	close(o.changed)
	o.changed = make(chan struct{})
}

// update applies the changes of the view. A claim or release costs only its own key.
func (o *Owners) update(keys registry.Snapshot, events []registry.Event) {
	o.mu.Lock()
	defer o.mu.Unlock()
	var changed []registry.Partition
	everything := false
	for _, e := range events {
		switch p, err := o.group.ParsePartition(e.Key); {
		case err == nil:
			changed = append(changed, p)
		case e.Key == o.root.Topic(o.topic):
			o.readTopic(keys)
			everything = true
		case strings.HasPrefix(e.Key, o.group.IDs()):
			everything = true
		}
	}
	members := registrations{keys, o.group, map[string]registry.ConsumerRecord{}}
	for _, p := range changed {
		o.readOwner(members, p.Number)
	}
	if everything {
		for n := range o.owners {
			if _, exists := o.partitions[n]; !exists {
				delete(o.owners, n)
			}
		}
		for n := range o.partitions {
			o.readOwner(members, n)
		}
	}
	close(o.changed)
	o.changed = make(chan struct{})
}

func (o *Owners) readTopic(keys registry.Snapshot) {
	o.partitions = map[int32]registry.Partition{}
	kv, _ := keys.Get(ownersTopic, o.root.Topic(o.topic))
	if _, rec, ok, _ := o.root.ParseTopic(kv); ok && rec.Gone == "" {
		for _, p := range rec.List(o.topic) {
			o.partitions[p.Number] = p
		}
	}
}

func (o *Owners) readOwner(members registrations, n int32) {
	p, exists := o.partitions[n]
	kv, owned := members.keys.Get(ownersKeys, o.group.Owner(p))
	topic, _ := members.keys.Get(ownersTopic, o.root.Topic(o.topic))
	// An owner key that is older than the topic belongs to a deleted topic of the same name.
	if !exists || !owned || kv.CreateRevision < topic.CreateRevision {
		delete(o.owners, n)
		return
	}
	owner, registered := members.ownerOf(kv)
	if known := o.owners[n]; !registered && known.Token == owner.Token {
		return // a member that is being drained has no registration for a moment
	}
	owner.Address = strings.ReplaceAll(owner.Address, "{partition}", strconv.Itoa(int(n)))
	o.owners[n] = owner
}

// registrations parses the registrations of a snapshot, each at most once.
type registrations struct {
	keys   registry.Snapshot
	group  registry.GroupPaths
	parsed map[string]registry.ConsumerRecord
}

// ownerOf returns the owner that an owner key names, and reports whether its registration exists.
// A registration under another lease is that of another process with the same id.
func (r registrations) ownerOf(kv registry.KV) (owner Owner, registered bool) {
	thread := string(kv.Value)
	var registration registry.KV
	id, _, registered := rebalance.ParseThread(thread, func(id string) (found bool) {
		registration, found = r.keys.Get(ownersIDs, r.group.ID(id))
		return found && registration.Lease == kv.Lease
	})
	if !registered {
		if id, _, ok := rebalance.ParseThread(thread, func(id string) bool { return id != thread }); ok {
			thread = id
		}
		return Owner{Member: thread, Token: kv.CreateRevision}, false
	}
	rec, done := r.parsed[id]
	if !done {
		rec, _ = registry.ParseConsumer(registration) // the members report a bad record
		r.parsed[id] = rec
	}
	return Owner{Member: id, Address: rec.Address, Token: kv.CreateRevision}, true
}
