package kafkagroup

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// With --kafka, another application may use a group's name in Kafka, and no backup has its offsets.
// So Muster's commands delete there only what is known to be Muster's.

// A Deleter removes offsets and groups at the coordinators; *groupapi.Client is one.
type Deleter interface {
	DeleteOffsets(ctx context.Context, group string, list []registry.TopicPartition) error
	DeleteGroup(ctx context.Context, group string) error
}

// A Deletion sorts the offsets that a group has in Kafka.
type Deletion struct {
	Own  map[registry.TopicPartition]int64 // the offsets of the topics that the group has used at Muster
	Left []string                          // the other topics with offsets, sorted

	copies []registry.TopicPartition
	whole  bool // the group in Kafka is known to have nothing else
}

// PlanDeletion reads what Muster knows of a group, and sorts the group's offsets in Kafka.
func PlanDeletion(ctx context.Context, st registry.Store, root registry.Root, name string, g *keys.Group, in groupapi.KafkaOffsets) (Deletion, error) {
	estate, err := cutover.ReadDetails(ctx, st, root, name)
	if err != nil {
		return Deletion{}, err
	}
	phase, copier := g.Migration.Valid(), estate.Copies[name]
	migrated := phase != nil && phase.Phase != registry.StorageRegistry
	movedToKafka := copier.AtKafka && !copier.Namesake
	used, hadKafkaClients := topicsUsed(g, migrated || movedToKafka || !estate.BeganAtMuster(name))
	for p, o := range in.Offsets {
		// A daemon knows the time only of the commits that it has relayed, and only while it holds the group.
		used[p.Topic] = used[p.Topic] || o.At != nil
	}
	d := Deletion{Own: map[registry.TopicPartition]int64{}, Left: slices.Clone(in.Unserved), copies: in.Copies}
	for p, o := range in.Offsets {
		if used[p.Topic] || slices.Contains(in.Marked, p.Topic) {
			d.Own[p] = o.Offset
		} else {
			d.Left = append(d.Left, p.Topic)
		}
	}
	slices.Sort(d.Left)
	d.Left = slices.Compact(d.Left)
	// Kafka hides the offsets of topics that the daemons may not describe, so a group without visible offsets may be another's.
	isMusters := hadKafkaClients || len(d.Own)+len(d.copies) > 0
	d.whole = in.Complete && isMusters && len(d.Left) == 0
	return d, nil
}

// topicsUsed returns the topics whose offsets in Kafka the group's members at Muster have used. Those of
// the registry's members count only with sharesOffsets, because such members otherwise never look at Kafka.
func topicsUsed(g *keys.Group, sharesOffsets bool) (topics map[string]bool, hadKafkaClients bool) {
	topics = map[string]bool{}
	for _, k := range g.Offsets {
		topics[k.Partition.Topic] = sharesOffsets
	}
	for _, kv := range g.History {
		rec, _ := registry.ParseHistory(kv) // an unreadable entry only leaves more offsets in Kafka
		hadKafkaClients = hadKafkaClients || rec.Generation > 0
		for topic := range rec.Partitions {
			topics[topic] = topics[topic] || sharesOffsets
		}
		for _, move := range rec.Moves {
			topics[move.Topic] = true
		}
		for _, transfer := range rec.Transfers {
			topics[transfer.Topic] = true
		}
	}
	return topics, hadKafkaClients
}

// ChangesKafka reports whether Execute deletes anything.
func (d Deletion) ChangesKafka() bool { return d.whole || len(d.Own)+len(d.copies) > 0 }

// Execute deletes the group's own offsets and Muster's copies. If that leaves nothing, the group goes too.
func (d Deletion) Execute(ctx context.Context, coordinators Deleter, group string) error {
	if d.whole {
		return coordinators.DeleteGroup(ctx, group)
	}
	return coordinators.DeleteOffsets(ctx, group, slices.AppendSeq(slices.Clone(d.copies), maps.Keys(d.Own)))
}

// LeftText says why a deletion has left a group's offsets of these topics, and how to delete them.
func LeftText(group string, topics []string) string {
	return fmt.Sprintf("the offsets of group %s for %s stay in Kafka, because they may be those of an application that does not use Muster; "+
		"if they are not, run kafka-consumer-groups.sh --bootstrap-server KAFKA --delete-offsets --group %s --topic %s",
		safetext.Name(group), safetext.List(topics, 5), safetext.ShellWord(group), safetext.ShellWord(topics[0]))
}
