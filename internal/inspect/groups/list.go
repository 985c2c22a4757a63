package groups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/offload"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Summary is one group in a list.
type Summary struct {
	Group   string `json:"group"`
	Members int    `json:"members"`
	Owned   int    `json:"owned"`   // partitions with an owner
	Offsets int    `json:"offsets"` // partitions with an offset in the registry
	// TopicOffsets is how many partitions have one in the topic; nil if nobody was asked,
	// or if its coordinator did not answer.
	TopicOffsets *int `json:"topic_offsets"`
}

// Overview is a Summary with more fields, which are not set for a registry group. If Classic,
// Consumer or Share has an Error, Members and Owned are unknown.
type Overview struct {
	Summary
	Kind     string    `json:"kind,omitempty"`
	Classic  *Classic  `json:"classic,omitempty"`
	Consumer *Consumer `json:"consumer,omitempty"`
	Share    *Share    `json:"share,omitempty"`
}

// listed is a group while Survey gathers it.
type listed struct {
	Overview
	traces  kafkagroup.Traces
	joined  bool  // its coordinator lists it with a protocol type
	unknown error // why its coordinator did not answer

	keys   []registry.KV
	at     positions
	answer groupapi.Classic
}

type listing map[string]*listed

func (l listing) group(name string) *listed {
	if l[name] == nil {
		l[name] = &listed{}
		l[name].Group = name
	}
	return l[name]
}

// Surveyed is a group in a Survey.
type Surveyed struct {
	Overview Overview
	Facts    *Facts
}

// Survey returns all groups that have any key or are in the topic, by name, with the facts that one look
// can tell. It also returns what could not be read.
func Survey(ctx context.Context, st registry.Store, root registry.Root, logs Logs, topic Topic) ([]Surveyed, []error, error) {
	found, revision, bad, err := gather(ctx, st, root, topic)
	if err != nil {
		return nil, nil, err
	}
	topics, _, err := registry.List(ctx, st, root.Topics(), revision)
	if err != nil {
		return nil, nil, fmt.Errorf("list topics: %w", err)
	}
	kvs, _, err := registry.List(ctx, st, keys.ZooKeeperSessionPrefix(root), revision)
	if err != nil && !errors.Is(err, registry.ErrPermission) {
		return nil, nil, fmt.Errorf("list ZooKeeper sessions: %w", err)
	}
	estate, err := cutover.ReadVisible(ctx, st, root)
	if err != nil {
		return nil, nil, err
	}
	for name := range estate.Reports { // its Kafka clients may wait, and have left no key
		found.group(name)
	}
	shares := map[string]*positions{}
	for name, s := range found {
		if s.answer.Share {
			shares[name] = &s.at
		}
	}
	askShares(ctx, topic, 0, shares)
	index, sessions := keys.IndexTopics(root, topics, nil), keys.FindZooKeeperSessions(root, kvs)
	names, described := slices.Sorted(maps.Keys(found)), make([]*Description, len(found))
	offload.Each(len(names), func(i int) { described[i] = found[names[i]].describe(root, revision, index, sessions) })
	asked := map[registry.Partition]bool{}
	readers := make([]*positions, len(names))
	for i, d := range described {
		readers[i] = &found[names[i]].at
		for _, p := range d.withLogs(index) {
			asked[p] = true
		}
	}
	logEnds := endsOf(ctx, logs, slices.Collect(maps.Keys(asked)), readers...)
	list := make([]Surveyed, len(described))
	for i, d := range described {
		d.setCutover(estate.Group(d.Group))
		d.setEnds(index, logEnds, readers[i].pending)
		f := d.Facts()
		if what, why := findTooCostly(f); what != "" { // it qualifies the state, so it cannot wait for an Observer
			f.Troubles = append(f.Troubles, Trouble{Kind: TroubleTooCostly, What: what, Why: why, Since: time.Now()})
		}
		list[i] = Surveyed{found[d.Group].Overview, f}
	}
	return list, bad, nil
}

func (s *listed) describe(root registry.Root, revision int64, topics *keys.Topics, sessions map[registry.LeaseID]registry.KV) *Description {
	kvs := s.keys
	for _, kv := range s.keys {
		if session, ok := sessions[kv.Lease]; ok {
			kvs = append(kvs, session)
		}
	}
	l, _ := Read(root, s.Group, revision, kvs, TopicIndex{topics}, s.answer) // describe and the doctor report unreadable records
	s.at.inRegistry, s.at.topicErr = l.keys.Offsets, cmp.Or(s.unknown, s.at.topicErr)
	return l.describe(topics, s.at)
}

// gather reads the keys of all groups at one revision, and asks the coordinators.
func gather(ctx context.Context, st registry.Store, root registry.Root, topic Topic) (found listing, revision int64, bad []error, err error) {
	if err := root.Check(ctx, st, nil); err != nil {
		return nil, 0, nil, err
	}
	kvs, revision, err := registry.List(ctx, st, root.Groups(), 0)
	if err != nil {
		return nil, 0, nil, fmt.Errorf("list groups: %w", err)
	}
	found = listing{}
	if err := found.addDirectories(ctx, st, root, revision); err != nil {
		return nil, 0, nil, fmt.Errorf("list groups: %w", err)
	}
	for i, kv := range kvs {
		at := root.Locate(kv.Key)
		if at.Problem != nil {
			bad = append(bad, at.Problem)
		}
		if at.Group == "" {
			continue
		}
		s := found.group(at.Group)
		s.keys = append(s.keys, kv)
		s.traces.Add(at.Kind, &kvs[i])
		switch at.Kind {
		case registry.KindMember:
			s.Members++
		case registry.KindOwner:
			s.Owned++
		case registry.KindOffset:
			if !registry.IsEmptyOffset(kv) {
				s.Offsets++
			}
		}
	}
	if topic != nil {
		if err := found.addTopic(ctx, topic); err != nil {
			bad = append(bad, fmt.Errorf("groups may be missing, and %w: %w", ErrUnknownOffsets, err))
		}
	}
	if err := found.addKafkaMembers(ctx, topic); err != nil {
		bad = append(bad, fmt.Errorf("some %w: %w", ErrUnknownMembers, err))
	}
	return found, revision, bad, nil
}

// addTopic adds the groups of the topic to those found in the registry.
func (l listing) addTopic(ctx context.Context, topic Topic) error {
	groups, listErr := topic.Groups(ctx)
	asked := map[string]bool{}
	for name, s := range l {
		if s.Members == 0 { // its clients may read at Kafka, and the daemons do not list such groups
			asked[name] = true
		}
	}
	for _, g := range groups {
		asked[g.Name] = true
		l.group(g.Name).joined = g.ProtocolType != ""
	}
	names := slices.Collect(maps.Keys(asked))
	hidesGroups := topic.HidesGroups()
	if listErr != nil || hidesGroups { // an unlisted group may have offsets too
		names = slices.Collect(maps.Keys(l))
	}
	committed, pending, err := fetchPending(ctx, topic, names...)
	partial, isPartial := errors.AsType[*groupapi.PartialError](err)
	for name, s := range l {
		if !isPartial {
			s.unknown = err
		} else if _, failed := slices.BinarySearch(partial.Groups, name); failed {
			s.unknown = partial.Err
		}
		if s.unknown == nil {
			s.at.inTopic, s.at.pending, s.TopicOffsets = committed[name], pending[name], new(len(committed[name]))
		}
	}
	return cmp.Or(listErr, err)
}

// addKafkaMembers adds the members of Kafka groups, and returns one reason why
// some are unknown. It does not wait again for a coordinator that has failed.
func (l listing) addKafkaMembers(ctx context.Context, topic Topic) (err error) {
	var names []string
	for name, s := range l {
		if s.unknown == nil && (s.joined || s.traces.Claimed) {
			names = append(names, name)
		}
	}
	described := askCoordinators(ctx, topic, names...)
	for name, s := range l {
		c := described[name]
		c.Err = cmp.Or(c.Err, s.unknown)
		s.answer = c
		if kind := s.traces.Kind(c); kind.IsKafka() {
			s.Kind = kind.String()
			s.Classic, s.Consumer, s.Share = kafkaViews(kind, c)
			s.Members, s.Owned = len(c.Members), len(kafkagroup.Assigned(c, nil).Owners)
			err = cmp.Or(err, c.Err)
		} else if s.traces.Mixed {
			s.Kind = KindMixed
		}
	}
	return err
}
