package groupcoord

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/coordinator"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// ListGroups returns the groups that this daemon coordinates, or has just handed over. With
// ownView, it disregards the members in the registry. After an error the list may lack groups.
func (m *Manager) ListGroups(ctx context.Context, ownView bool) ([]kmsg.ListGroupsResponseGroup, error) {
	snap := m.opts.Cluster.Snapshot()
	shards, err := m.listShards(ctx, &snap)
	list := slices.Concat(slices.Collect(maps.Values(shards))...)
	own := func(name string) bool { return m.lists(&snap, shards, name) }
	if err == nil {
		list, err = m.backend.completeList(ctx, list, own, ownView)
		if err != nil && ownView {
			return list, client.Unlisted(err.Error())
		}
	}
	if err == nil && !ownView {
		list, err = m.addRegistered(ctx, list, own)
	}
	if err != nil {
		m.handedOver.prolong()
	}
	return list, err
}

// addRegistered adds the groups with members in the registry that are this daemon's to list.
func (m *Manager) addRegistered(ctx context.Context, list []kmsg.ListGroupsResponseGroup, own func(name string) bool) ([]kmsg.ListGroupsResponseGroup, error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	active, err := m.opts.Roster.Active(ctx)
	if err != nil {
		return list, fmt.Errorf("%w: %w", kerr.CoordinatorLoadInProgress, err)
	}
	for i, g := range list {
		// A consumer-protocol group with registrations is a mixed one.
		if state, ok := active[g.Group]; ok && (g.GroupState == group.Empty.String() || g.GroupType == groupkind.Consumer.String()) {
			list[i] = listed(g.Group, kafkaState(state), group.ConsumerType)
		}
		delete(active, g.Group)
	}
	for name, state := range active {
		if len(name) <= maxString && own(name) {
			list = append(list, listed(name, kafkaState(state), group.ConsumerType))
		}
	}
	return list, nil
}

// lists reports whether a group belongs to one of the listed partitions. Before there are
// coordinators, the live broker with the lowest id lists all groups.
func (m *Manager) lists(snap *api.Snapshot, shards map[int32][]kmsg.ListGroupsResponseGroup, name string) bool {
	if p, exists := m.host.PartitionOf(snap, name); exists {
		_, isListed := shards[p]
		return isListed
	}
	return len(snap.Brokers) > 0 && slices.MinFunc(snap.Brokers, func(a, b api.Broker) int { return cmp.Compare(a.ID, b.ID) }).ID == m.opts.BrokerID
}

var errVacant = fmt.Errorf("%w: a partition of %s waits for a new leader", kerr.CoordinatorLoadInProgress, registry.OffsetsTopic)

// listShards returns the groups by partition. It fails while a partition in etcd is vacant, whoever
// will take it, because no daemon would list its groups.
func (m *Manager) listShards(ctx context.Context, snap *api.Snapshot) (shards map[int32][]kmsg.ListGroupsResponseGroup, err error) {
	topic, _ := snap.Topics.Get(registry.OffsetsTopic)
	calls, found := make([]*coordinator.Call, len(topic.Partitions)), make([][]kmsg.ListGroupsResponseGroup, len(topic.Partitions))
	for i, info := range topic.Partitions {
		if m.host.Vacant(info) {
			err = errVacant
		} else if info.Leader == m.opts.BrokerID {
			calls[i] = m.submitList(info.Number, &found[i])
		}
	}
	shards = m.handedOver.all()
	for i, call := range calls {
		if call == nil {
			continue
		}
		switch failed := call.Wait(ctx); {
		case errors.Is(failed, kerr.RequestTimedOut): // each further call would wait as long
			return shards, failed
		case failed != nil:
			err = failed
		default:
			shards[topic.Partitions[i].Number] = found[i]
		}
	}
	return shards, err
}

func (m *Manager) submitList(p int32, list *[]kmsg.ListGroupsResponseGroup) *coordinator.Call {
	return m.runtime.Submit(p, func(t *shard, _ time.Time) coordinator.Result {
		*list = t.list()
		return coordinator.Result{}
	})
}

func (t *shard) list() (list []kmsg.ListGroupsResponseGroup) {
	for g := range t.groups.All() {
		list = append(list, listed(g.Name, g.State, g.ProtocolType))
		list[len(list)-1].GroupType = g.Kind.String()
	}
	names := slices.AppendSeq(t.Groups(), t.pending.Groups())
	slices.Sort(names)
	for _, name := range slices.Compact(names) {
		if _, known := t.groups.Summary(name); !known {
			list = append(list, listed(name, group.Empty, ""))
		}
	}
	return list
}

func listed(name string, state group.State, protocolType string) kmsg.ListGroupsResponseGroup {
	return kmsg.ListGroupsResponseGroup{Group: name, ProtocolType: protocolType, GroupState: state.String(), GroupType: "classic"}
}

// listAfterHandover is how long a daemon goes on listing the groups of a partition that it has
// given up. A client asks each daemon once, and again only after that daemon's error. The next
// leader may thus have answered before it took the partition. Clients back off for up to 2.5 s.
const listAfterHandover = 5 * time.Second

// handedOver has the groups of the partitions that were given up lately. The zero value is empty.
type handedOver struct {
	mu     sync.Mutex
	shards map[int32]*formerShard
}

type formerShard struct {
	groups []kmsg.ListGroupsResponseGroup
	expiry *time.Timer
}

// keepListing notes the groups of a partition that is about to be resigned.
func (m *Manager) keepListing(p int32) {
	var groups []kmsg.ListGroupsResponseGroup
	<-m.submitList(p, &groups).Done() // without a confirmation: the lead may be lost already
	m.handedOver.add(p, groups)
}

func (h *handedOver) add(p int32, groups []kmsg.ListGroupsResponseGroup) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.shards == nil {
		h.shards = map[int32]*formerShard{}
	}
	s := &formerShard{groups: groups}
	s.expiry = time.AfterFunc(listAfterHandover, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		if h.shards[p] == s {
			delete(h.shards, p)
		}
	})
	h.shards[p] = s
}

// prolong keeps the groups for the retry of a request that has failed.
func (h *handedOver) prolong() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, s := range h.shards {
		s.expiry.Reset(listAfterHandover)
	}
}

func (h *handedOver) all() map[int32][]kmsg.ListGroupsResponseGroup {
	h.mu.Lock()
	defer h.mu.Unlock()
	all := map[int32][]kmsg.ListGroupsResponseGroup{}
	for p, s := range h.shards {
		all[p] = s.groups
	}
	return all
}
