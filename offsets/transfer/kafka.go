package transfer

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// FromKafka reads the offsets of groups, or if none are named of all, from a Kafka's
// topic of offsets. partitions is how many its topics have. Use groupapi.OpenKafka for a
// Kafka before 0.10, and name the groups of one before 0.10.1.
func FromKafka(ctx context.Context, kafka *groupapi.Client, groups ...string) (lines []Line, partitions map[string]int32, err error) {
	all := len(groups) == 0
	if all {
		list, err := kafka.Groups(ctx)
		if err != nil {
			return nil, nil, fmt.Errorf("%w; name the groups with --group", err)
		}
		for _, g := range list {
			groups = append(groups, g.Name)
		}
	}
	found, err := kafka.FetchStable(ctx, groups...)
	if err != nil {
		return nil, nil, err
	}
	ids, err := kafka.TopicIDs(ctx)
	if err != nil {
		return nil, nil, err
	}
	for _, group := range groups {
		if len(found[group]) == 0 && !all {
			return nil, nil, fmt.Errorf("group %s in Kafka: %w", group, ErrNotFound)
		}
		for p, o := range found[group] {
			l := Line{Group: group, Topic: p.Topic, Partition: p.Number, Store: registry.StorageTopic, Offset: o.Offset,
				Metadata: o.Metadata, Source: "kafka"}.WithEpoch(o.Epoch.Number(), ids[p.Topic])
			if marked, ok := private.ParseEpochMark(o.Metadata, o.Offset); ok && l.Epoch == nil {
				l = l.WithEpoch(marked.Epoch, marked.TopicID)
			}
			lines = append(lines, l)
		}
	}
	sortLines(lines)
	partitions, err = kafka.Topics(ctx)
	return lines, partitions, err
}

// storeKafka is what Imported.Into says of a Kafka.
const storeKafka = "kafka"

// ToKafka commits lines to a Kafka, for groups that have no members there. The check
// before the first is written is that of Import.
func ToKafka(ctx context.Context, kafka Topic, in Import) ([]Imported, error) {
	topics, err := kafka.Topics(ctx)
	if err != nil {
		return nil, err
	}
	// A list of all topics omits those for which a right is missing. Asked by name, Kafka says so.
	unlisted := map[string]bool{}
	for _, l := range in.Lines {
		if _, ok := topics[l.Topic]; !ok {
			unlisted[l.Topic] = true
		}
	}
	if len(unlisted) > 0 {
		named, err := kafka.Topics(ctx, slices.Collect(maps.Keys(unlisted))...)
		if err != nil {
			return nil, err
		}
		maps.Copy(topics, named)
	}
	exists := func(l Line) (registry.Partition, string) {
		p := registry.Partition{Topic: l.Topic, Home: noHome, Number: l.Partition}
		switch n, ok := topics[l.Topic]; {
		case !ok:
			return p, fmt.Sprintf("topic %s does not exist in Kafka", l.Topic)
		case l.Partition >= n:
			return p, fmt.Sprintf("topic %s has %s in Kafka", l.Topic, safetext.Count(n, "partition"))
		}
		return p, ""
	}
	ids, err := kafka.TopicIDs(ctx)
	if err != nil {
		return nil, err
	}
	if in.Logs == nil {
		in.Logs = kafka
	}
	jobs := []*job{{Import: in, target: topicTarget{kafka, storeKafka}, lines: in.Lines, exists: exists, ids: ids}}
	if err := planJobs(ctx, jobs); err != nil {
		return nil, err
	}
	return runJobs(ctx, in, jobs)
}
