// Package groups looks at consumer groups from outside: who is in them, who owns
// what, how far they are; and deletes those that nobody is in.
package groups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Summary is one group in a list.
type Summary struct {
	Group   string `json:"group"`
	Members int    `json:"members"`
	Owned   int    `json:"owned"`   // partitions with an owner key
	Offsets int    `json:"offsets"` // partitions with an offset in the registry
	// TopicOffsets is how many partitions have one in the topic; nil if nobody was asked,
	// or if its coordinator did not answer.
	TopicOffsets *int `json:"topic_offsets"`
}

// Topic is what groups have in the topic __consumer_offsets; *groupapi.Client is one.
// Where a function takes one, nil is that nobody is asked.
type Topic interface {
	// Groups lists them.
	Groups(ctx context.Context) ([]groupapi.Group, error)
	// Fetch reads what they have committed.
	Fetch(ctx context.Context, groups ...string) (map[string]map[groupapi.Partition]groupapi.Offset, error)
	// DeleteGroup removes one: groupapi.ErrNotFound, groupapi.ErrInUse.
	DeleteGroup(ctx context.Context, group string) error
}

// List returns all groups that have any key or are in the topic, by name, and what could
// not be read.
func List(ctx context.Context, st registry.Store, root registry.Root, topic Topic) ([]Summary, []error, error) {
	kvs, _, err := registry.List(ctx, st, root.Groups(), 0)
	if err != nil {
		return nil, nil, fmt.Errorf("list groups: %w", err)
	}
	found := map[string]*Summary{}
	var bad []error
	for _, kv := range kvs {
		at := root.Locate(kv.Key)
		if at.Problem != nil {
			bad = append(bad, at.Problem)
		}
		if at.Group == "" {
			continue
		}
		s := found[at.Group]
		if s == nil {
			s = &Summary{Group: at.Group}
			found[at.Group] = s
		}
		switch at.Kind {
		case registry.KindMember:
			s.Members++
		case registry.KindOwner:
			s.Owned++
		case registry.KindOffset:
			s.Offsets++
		}
	}
	if topic != nil {
		if err := listTopic(ctx, topic, found); err != nil {
			bad = append(bad, fmt.Errorf("groups may be missing, and %w: %w", ErrUnknownOffsets, err))
		}
	}
	list := make([]Summary, 0, len(found))
	for _, name := range slices.Sorted(maps.Keys(found)) {
		list = append(list, *found[name])
	}
	return list, bad, nil
}

// listTopic adds the groups of the topic to those found in the registry.
func listTopic(ctx context.Context, topic Topic, found map[string]*Summary) error {
	groups, listErr := topic.Groups(ctx)
	var names []string
	for _, g := range groups {
		names = append(names, g.Name)
		if found[g.Name] == nil {
			found[g.Name] = &Summary{Group: g.Name}
		}
	}
	if listErr != nil { // an unlisted group may have offsets too
		names = slices.Collect(maps.Keys(found))
	}
	committed, err := topic.Fetch(ctx, names...)
	partial, isPartial := errors.AsType[*groupapi.PartialError](err)
	for name, s := range found {
		unknown := err != nil
		if isPartial {
			_, unknown = slices.BinarySearch(partial.Groups, name)
		}
		if !unknown {
			s.TopicOffsets = new(len(committed[name]))
		}
	}
	return cmp.Or(listErr, err)
}

// ErrUnknownOffsets is wrapped by the errors with which List and Describe report a
// coordinator that did not answer.
var ErrUnknownOffsets = errors.New("offsets in the topic are unknown")

// ErrNotFound says that nothing of the group exists.
var ErrNotFound = errors.New("group not found")
