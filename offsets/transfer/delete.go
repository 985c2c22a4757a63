package transfer

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Deletion is what is to be deleted of a group's offsets.
type Deletion struct {
	Group string
	From  Which
	Only  []Selection // none: all. Topics need not exist any more
	// IgnoreReaders deletes them although a reader that never registers is at work.
	IgnoreReaders bool
}

// Deleted is how many offsets were deleted in each store; nil where nothing was to be.
type Deleted struct {
	Group    string `json:"group"`
	Registry *int   `json:"in_registry"`
	InTopic  *int   `json:"in_topic"`
	// Migration tells that the record of the group's migration went with them.
	Migration bool `json:"migration"`
}

// whole tells whether nothing is to be left that a migration record would speak of.
func (d Deletion) whole() bool {
	return len(d.Only) == 0 && d.From == Which{Registry: true, Topic: true}
}

// Delete removes offsets of a group that nobody is in; with all of both stores the record of
// its migration goes too, so that a group of that name begins as a new one does. If there is
// nothing to remove it is ErrNotFound.
func (s Stores) Delete(ctx context.Context, d Deletion) (*Deleted, error) {
	op := authority.Delete
	if !d.From.Topic {
		op = authority.Discard
	}
	var ignored []authority.Cause
	if d.IgnoreReaders {
		ignored = append(ignored, authority.ByReaders)
	}
	g, err := s.load(ctx, d.Group, op, ignored...)
	if errors.Is(err, ErrUnregistered) {
		return nil, fmt.Errorf("%w, or add --force readers", err)
	}
	if err != nil {
		return nil, err
	}
	if d.From.Topic && s.Topic != nil {
		if err := s.Topic.CheckUnused(ctx, d.Group); err != nil {
			return nil, err
		}
	}
	var inRegistry, inTopic []registry.Partition
	if d.From.Registry {
		inRegistry = slices.Concat(d.chosen(maps.Keys(g.registry)), d.chosen(maps.Keys(g.unreadable)), d.chosen(maps.Keys(g.emptyKeys)))
	}
	if d.From.Topic {
		inTopic = d.chosen(maps.Keys(g.topic))
	}
	recorded := d.whole() && g.movedAt != 0
	topicKnown := s.Topic != nil || s.Unborn
	losesOffset := func(p registry.Partition) bool {
		leftInRegistry := !d.From.Registry && g.registry[p].Offset > 0
		leftInTopic := !d.From.Topic && g.topic[p].Offset > 0
		return d.selects(p) && topicKnown && !leftInRegistry && !leftInTopic
	}
	marked := slices.ContainsFunc(g.lostLogs, func(k keys.Key[keys.LostLog]) bool { return losesOffset(k.Partition) })
	if len(inRegistry)+len(inTopic) == 0 && !recorded && !marked {
		return nil, fmt.Errorf("delete offsets of group %s from %s: %w", d.Group, d.From, ErrNotFound)
	}
	out := &Deleted{Group: d.Group}
	if d.From.Registry {
		n := 0
		out.Registry = &n
		for part := range slices.Chunk(inRegistry, deleteBatch) {
			if err := s.deleteKeys(ctx, g, part); err != nil {
				return out, fmt.Errorf("delete offsets of group %s, after %d from the registry: %w", d.Group, n, err)
			}
			n += len(part)
		}
	}
	if d.From.Topic {
		n := len(inTopic)
		out.InTopic = &n
		if err := s.deleteCommits(ctx, d, inTopic); err != nil {
			out.InTopic = nil
			return out, fmt.Errorf("after %d offsets were deleted from the registry: %w", len(inRegistry), err)
		}
	}
	if d.From.Registry { // a reader of the topic's offset writes the record before it has a key
		for part := range slices.Chunk(inTopic, deleteBatch) {
			if err := s.deleteKeys(ctx, g, part); err != nil {
				return out, fmt.Errorf("delete offsets of group %s from the registry: %w", d.Group, err)
			}
		}
	}
	if err := keys.DeleteLostLogs(ctx, s.Registry, g.lostLogs, losesOffset); err != nil {
		return out, fmt.Errorf("delete offsets of group %s: %w", d.Group, err)
	}
	if d.whole() { // last: a run that was cut off is made again
		if err := s.deleteIfUnused(ctx, g, []string{g.paths.Migration(), g.paths.Since()}); err != nil {
			return out, fmt.Errorf("delete the migration record of group %s: %w", d.Group, err)
		}
		out.Migration = recorded
	}
	return out, nil
}

func (d Deletion) selects(p registry.Partition) bool {
	return len(d.Only) == 0 || slices.ContainsFunc(d.Only, func(sel Selection) bool {
		return sel.Topic == p.Topic && (len(sel.Numbers) == 0 || slices.Contains(sel.Numbers, p.Number))
	})
}

func (d Deletion) chosen(all func(yield func(registry.Partition) bool)) []registry.Partition {
	var list []registry.Partition
	for p := range all {
		if d.selects(p) {
			list = append(list, p)
		}
	}
	slices.SortFunc(list, registry.ComparePartitions)
	return list
}

// deleteBatch is how many partitions one transaction is about, with three keys each.
const deleteBatch = registry.MaxNested / 3

func (s Stores) deleteKeys(ctx context.Context, g *groupOffsets, list []registry.Partition) error {
	var keys []string
	for _, p := range list {
		keys = append(keys, g.paths.Offset(p), g.paths.Epoch(p), g.paths.SupersededOf(p))
	}
	return s.deleteIfUnused(ctx, g, keys)
}

func (s Stores) deleteIfUnused(ctx context.Context, g *groupOffsets, list []string) error {
	txn := registry.Txn{If: g.permitted}
	for _, key := range list {
		txn.Then = append(txn.Then, registry.Delete(key))
	}
	if res, err := keys.WriteWithEpochs(ctx, s.Registry, s.Root, txn); err != nil || res.Succeeded {
		return err
	}
	return s.explain(ctx, g.group, authority.Discard, errUsed)
}

// deleteCommits removes what the topic has. With all of its offsets the group goes too.
func (s Stores) deleteCommits(ctx context.Context, d Deletion, list []registry.Partition) error {
	if len(list) == 0 {
		return nil
	}
	var err error
	if len(d.Only) == 0 {
		err = s.Topic.DeleteGroup(ctx, d.Group)
	} else {
		var partitions []groupapi.Partition
		for _, p := range list {
			partitions = append(partitions, onTopic(p))
		}
		err = s.Topic.DeleteOffsets(ctx, d.Group, partitions)
	}
	if errors.Is(err, groupapi.ErrNotFound) {
		return nil // gone meanwhile
	}
	return err
}
