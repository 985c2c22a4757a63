package groups

import (
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/registry"
)

// chooseOffset sets the offset of a row to the one that counts, and names its store.
func chooseOffset(r *Row, positions *keys.Positions, topicUnknown bool) {
	inRegistry, inTopic := position.Value(r.InRegistry), position.Value(r.InTopic)
	rule := positions.Rule(r.partition(), inTopic)
	if topicUnknown && inTopic == position.None {
		inTopic = 0 // the offset is unknown if any offset in the topic would count
	}
	_, store := rule.Apply(inRegistry, inTopic)
	if r.NoLog { // no migration moves a checkpoint
		store = registry.StorageRegistry
	}
	r.Offset, r.Store = r.InRegistry, &store
	if store == registry.StorageTopic {
		r.Offset, r.OffsetUnknown = r.InTopic, topicUnknown
	}
	if r.Offset == nil {
		r.Store = nil
	}
}

// noteAhead sets r.ahead. A commit whose time is known has come through the holder, and is the group's own.
func (r *Row) noteAhead(rules *keys.Positions, at positions) {
	inRegistry, inTopic := position.Value(r.InRegistry), position.Value(r.InTopic)
	if r.inKafka && inTopic > inRegistry && at.inTopic[onBroker(r.partition())].At == nil {
		r.ahead = rules.Unread(r.partition(), inRegistry, inTopic, true)
	}
}

// discountForeignCommits counts the lag from the registry where Kafka's offset is ahead, and says so.
func (d *Description) discountForeignCommits() {
	var records int64
	for i := range d.Partitions {
		r := &d.Partitions[i]
		records += r.ahead
		if r.ahead == 0 || equal(r.Offset, r.InRegistry) {
			continue
		}
		r.Offset = r.InRegistry
		r.Store = new(registry.StorageRegistry)
		if r.Lag != nil {
			r.Lag = new(*r.Lag + r.ahead)
		}
	}
	if records > 0 {
		d.Warnings = append(slices.Clip(d.Warnings), kafkagroup.AheadText(records)+lagFromRegistry)
	}
}

const lagFromRegistry = "; the lag is computed from the registry"

// countCommitsAtKafka counts the lag from Kafka's offsets, in a group whose only clients read at Kafka. They never see
// the registry, whatever the phase. Where the daemons show no offset in Kafka, the clients have a copy of the registry's.
func (d *Description) countCommitsAtKafka() {
	for i := range d.Partitions {
		if r := &d.Partitions[i]; r.inKafka && r.InTopic != nil && !equal(r.Store, new(AtZooKeeper)) {
			r.Offset = r.InTopic
			r.Store = new(registry.StorageTopic)
			r.Lag = r.TopicLag
		}
	}
	d.Warnings = d.warningsWithoutForeignCommits()
}

func (d *Description) warningsWithoutForeignCommits() []string {
	return slices.DeleteFunc(slices.Clone(d.Warnings), func(text string) bool { return strings.HasSuffix(text, lagFromRegistry) })
}
