package transfer

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/placement"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance"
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
	// Unmatched has the topics of Deletion.Only in which nothing was selected.
	Unmatched []string `json:"unmatched,omitempty"`
	InKafka
}

// InKafka is what a deletion has done in the Kafka behind the daemons.
type InKafka struct {
	// Lines has the deleted offsets as the lines of a file that Parse reads, because no backup has them.
	Lines []string `json:"deleted_in_kafka,omitempty"`
	// Left has the topics whose offsets stay, because they may be another application's.
	Left []string `json:"left_in_kafka,omitempty"`
}

// DoneInKafka returns the result of a deletion that has been executed.
func DoneInKafka(group string, d kafkagroup.Deletion) InKafka {
	done := InKafka{Left: d.Left}
	var lines []Line
	for p, offset := range d.Own {
		lines = append(lines, Line{Group: group, Topic: p.Topic, Partition: p.Number, Offset: offset})
	}
	sortLines(lines)
	for _, l := range lines {
		done.Lines = append(done.Lines, FormatLines.line(l))
	}
	return done
}

// whole tells whether nothing is to be left that a migration record would speak of.
func (d Deletion) whole() bool {
	return len(d.Only) == 0 && d.From == Which{Registry: true, Topic: true}
}

// Delete removes offsets of a group that nobody is in, or of topics that its members do not read.
// With all of both stores the record of its migration goes too, so that a group of that name begins
// as a new one does. If there is nothing to remove it is ErrNotFound.
func (s Stores) Delete(ctx context.Context, d Deletion) (*Deleted, error) {
	g, err := s.loadUnused(ctx, d)
	runs := errors.Is(err, ErrLive) || errors.Is(err, registry.ErrGroupProtocol) || errors.Is(err, groupapi.ErrInUse)
	if runs && len(d.Only) > 0 {
		g, err = s.loadRunning(ctx, d, err)
	}
	if errors.Is(err, ErrUnregistered) {
		return nil, fmt.Errorf("%w, or add --force readers", err)
	}
	if err != nil {
		return nil, err
	}
	only := selectorOf(d.Only)
	var inRegistry, inTopic []registry.Partition
	if d.From.Registry {
		inRegistry = slices.Concat(only.chosen(maps.Keys(g.registry)), only.chosen(maps.Keys(g.unreadable)), only.chosen(maps.Keys(g.emptyKeys)))
	}
	var kafka *kafkagroup.Deletion
	if d.From.Topic {
		if kafka, err = s.planInKafka(ctx, g, only); err != nil {
			return nil, err
		}
		inTopic = only.chosen(maps.Keys(g.topic))
	}
	var done InKafka
	if kafka != nil {
		done = DoneInKafka(d.Group, *kafka)
	}
	stays := func(p registry.Partition) bool { return slices.Contains(done.Left, p.Topic) }
	selected := slices.Concat(inRegistry, inTopic)
	inTopic = slices.DeleteFunc(inTopic, stays)
	recorded := d.whole() && g.movedAt != 0
	topicKnown := s.Topic != nil || s.Unborn
	losesOffset := func(p registry.Partition) bool {
		leftInRegistry := !d.From.Registry && g.registry[p].Offset > 0
		leftInTopic := (!d.From.Topic || stays(p)) && g.topic[p].Offset > 0
		return only.selects(p) && topicKnown && !leftInRegistry && !leftInTopic
	}
	marked := slices.ContainsFunc(g.lostLogs, func(k keys.Key[keys.LostLog]) bool { return losesOffset(k.Partition) })
	if len(inRegistry)+len(inTopic) == 0 && !recorded && !marked {
		if len(done.Left) > 0 {
			return nil, fmt.Errorf("nothing is deleted: %s", kafkagroup.LeftText(d.Group, done.Left))
		}
		return nil, fmt.Errorf("delete offsets of group %s from %s: %w", d.Group, d.From, ErrNotFound)
	}
	if runs && d.From.Topic && s.Topic != nil && (len(g.members) == 0 || len(inTopic) > 0) {
		// Only the coordinator knows the topics of Kafka clients, so it must agree before any key goes.
		if err := s.deleteCommits(ctx, d, slices.DeleteFunc(slices.Clone(selected), stays), kafka); err != nil {
			return nil, fmt.Errorf("%w; any other offsets that were selected may be gone from the topic; stop the members that read that topic, and run it again", err)
		}
	}
	out := &Deleted{Group: d.Group, Unmatched: unmatched(d.Only, selected)}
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
	if d.From.Topic && !runs {
		if err := s.deleteCommits(ctx, d, inTopic, kafka); err != nil {
			return out, fmt.Errorf("after %d offsets were deleted from the registry: %w", len(inRegistry), err)
		}
	}
	if d.From.Topic {
		out.InTopic, out.InKafka = new(len(inTopic)), done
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

// planInKafka sorts the selected offsets of a group in Kafka. It returns nil without --kafka.
func (s Stores) planInKafka(ctx context.Context, g *groupOffsets, only selector) (*kafkagroup.Deletion, error) {
	if inKafka, err := s.inKafka(ctx); !inKafka || s.Topic == nil {
		return nil, err
	}
	in, err := s.Topic.FetchFromKafka(ctx, g.group)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(in.Offsets, func(p registry.TopicPartition, _ groupapi.Offset) bool { return !only.selects(g.named(p)) })
	in.Unserved = slices.DeleteFunc(in.Unserved, func(topic string) bool { return !only.selects(registry.Partition{Topic: topic, Number: wholeTopic}) })
	plan, err := kafkagroup.PlanDeletion(ctx, s.Registry, s.Root, g.group, g.keys, in)
	return &plan, err
}

func (d Deletion) ignored() []authority.Cause {
	if d.IgnoreReaders {
		return []authority.Cause{authority.ByReaders}
	}
	return nil
}

// loadUnused reads a group that has no members.
func (s Stores) loadUnused(ctx context.Context, d Deletion) (*groupOffsets, error) {
	if !d.From.Topic {
		return s.load(ctx, d.Group, authority.Discard, d.ignored()...)
	}
	g, err := s.load(ctx, d.Group, authority.Delete, d.ignored()...)
	if err == nil && s.Topic != nil {
		err = s.Topic.CheckUnused(ctx, d.Group)
	}
	return g, err
}

// loadRunning reads a group whose members, as far as they are known, read none of the deletion's topics.
// inUse is why loadUnused has refused the group.
func (s Stores) loadRunning(ctx context.Context, d Deletion, inUse error) (*groupOffsets, error) {
	g, err := s.load(ctx, d.Group, authority.DeleteByRequest, d.ignored()...)
	if err != nil {
		return nil, err
	}
	if g.classic && (!d.From.Topic || s.Topic == nil) { // nobody would ask the coordinator
		return nil, inUse
	}
	clients := s.kafkaMembers(ctx, d.Group)
	for _, sel := range d.Only {
		readers := g.readersOf(sel.Topic)
		for _, m := range clients {
			if slices.Contains(m.Topics, sel.Topic) {
				readers = append(readers, m.ID)
			}
		}
		if len(readers) > 0 {
			return nil, fmt.Errorf("cannot delete the offsets of group %s: %w, who read topic %s: %s; stop them first",
				d.Group, ErrLive, safetext.Name(sel.Topic), safetext.List(readers, 3))
		}
	}
	g.permitted = append(g.permitted, registry.UnmodifiedSince(g.paths.IDs(), g.revision))
	return g, nil
}

// kafkaMembers returns the Kafka clients that the coordinator describes. The coordinator refuses a deletion only for
// their topics, so without this look a refused deletion would remove the other topics' offsets.
func (s Stores) kafkaMembers(ctx context.Context, group string) []groupapi.ClassicMember {
	if s.Topic == nil {
		return nil
	}
	return s.Topic.DescribeClassic(ctx, group)[group].Members
}

// readersOf names the members that may subscribe to a topic, or else the owners of its partitions.
func (g *groupOffsets) readersOf(topic string) (names []string) {
	for _, id := range g.members {
		if maySubscribe(g.keys.Members[id].KV, topic) {
			names = append(names, g.keys.Label(g.group, id))
		}
	}
	if len(names) > 0 {
		return names
	}
	for p, owner := range g.owners {
		if p.Topic == topic {
			names = append(names, owner.Thread)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

// maySubscribe is true if a registration does not tell.
func maySubscribe(registration registry.KV, topic string) bool {
	rec, _ := keys.ParseZooKeeperMember(registration) // it reads Muster's registrations too
	rec = placement.Undrained(rec)
	for text := range rec.Subscription {
		if rec.Pattern != registry.PatternWhiteList && rec.Pattern != registry.PatternBlackList {
			_, named := rec.Subscription[topic]
			return named
		}
		if filter, err := rebalance.ParseFilter(rec.Pattern, text, rec.ExcludesInternal()); err == nil {
			allowed, err := filter.Allows(topic)
			return allowed || err != nil
		}
	}
	return true
}

// A selector is a list of selections, in which a partition can be looked up. An empty one selects all.
type selector map[registry.TopicPartition]bool

// wholeTopic is the number under which a selector has a topic that is selected as a whole.
const wholeTopic = -1

func selectorOf(only []Selection) selector {
	s := selector{}
	for _, sel := range only {
		for _, p := range sel.entries() {
			s[p] = true
		}
	}
	return s
}

// entries returns what a selection adds to a selector.
func (sel Selection) entries() (list []registry.TopicPartition) {
	if len(sel.Numbers) == 0 {
		return []registry.TopicPartition{{Topic: sel.Topic, Number: wholeTopic}}
	}
	for _, n := range sel.Numbers {
		list = append(list, registry.TopicPartition{Topic: sel.Topic, Number: n})
	}
	return list
}

func (s selector) selects(p registry.Partition) bool {
	return len(s) == 0 || s[onTopic(p)] || s[registry.TopicPartition{Topic: p.Topic, Number: wholeTopic}]
}

func (s selector) chosen(all iter.Seq[registry.Partition]) []registry.Partition {
	var list []registry.Partition
	for p := range all {
		if s.selects(p) {
			list = append(list, p)
		}
	}
	slices.SortFunc(list, registry.ComparePartitions)
	return list
}

// unmatched returns the topic of each selection that has none of the partitions.
func unmatched(only []Selection, partitions []registry.Partition) (topics []string) {
	found := map[registry.TopicPartition]bool{}
	for _, p := range partitions {
		found[onTopic(p)] = true
		found[registry.TopicPartition{Topic: p.Topic, Number: wholeTopic}] = true
	}
	for _, sel := range only {
		if !slices.ContainsFunc(sel.entries(), func(p registry.TopicPartition) bool { return found[p] }) {
			topics = append(topics, sel.Topic)
		}
	}
	return topics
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
	if res, err := s.Registry.Txn(ctx, txn); err != nil || res.Succeeded {
		return err
	}
	if len(g.members) > 0 || g.classic {
		return errors.New("the group's members have changed meanwhile; run it again")
	}
	return s.explain(ctx, g.group, authority.Discard, errUsed)
}

// deleteCommits removes what the topic has. With all of its offsets the group goes too.
func (s Stores) deleteCommits(ctx context.Context, d Deletion, list []registry.Partition, kafka *kafkagroup.Deletion) error {
	var err error
	switch {
	case len(list) == 0:
	case len(d.Only) == 0 && kafka != nil:
		err = kafka.Execute(ctx, s.Topic, d.Group)
	case len(d.Only) == 0:
		err = s.Topic.DeleteGroup(ctx, d.Group)
	default:
		var partitions []registry.TopicPartition
		seen := map[registry.TopicPartition]bool{}
		for _, p := range list {
			if !seen[onTopic(p)] {
				partitions, seen[onTopic(p)] = append(partitions, onTopic(p)), true
			}
		}
		err = s.Topic.DeleteOffsets(ctx, d.Group, partitions)
	}
	if errors.Is(err, groupapi.ErrNotFound) {
		return nil // gone meanwhile
	}
	return err
}
