package offsetsource

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

func partitionOf(l transfer.Line) registry.TopicPartition {
	return registry.TopicPartition{Topic: l.Topic, Number: l.Partition}
}

// ReadTimes asks the source for the time of each line's offset. A partition that the source no
// longer has gets the time 0.
func (s *Source) ReadTimes(ctx context.Context, kafka *groupapi.Client) (err error) {
	offsets := map[registry.TopicPartition][]int64{}
	for _, l := range s.Lines {
		if l.Partition < s.Partitions[l.Topic] {
			offsets[partitionOf(l)] = append(offsets[partitionOf(l)], l.Offset)
		}
	}
	if len(offsets) == 0 {
		return nil
	}
	if s.times, err = kafka.Times(ctx, offsets); err != nil {
		return fmt.Errorf("--by-time: %w", err)
	}
	return nil
}

// PlaceByTime returns the lines with the offsets that their times have in the logs of the daemons.
// A mirror keeps the order and the timestamps of a partition's records, so a
// group may then read some again, but skips none.
func (s *Source) PlaceByTime(ctx context.Context, stores connect.Stores) ([]transfer.Line, error) {
	brokers := stores.Brokers
	if brokers == nil {
		return nil, fmt.Errorf("--by-time: %w", registry.ErrNoBroker)
	}
	sizes, err := brokers.Topics(ctx)
	if err != nil {
		return nil, fmt.Errorf("--by-time: %w", err)
	}
	kvs, _, err := registry.List(ctx, stores.Registry, stores.Root.Topics(), 0)
	if err != nil {
		return nil, fmt.Errorf("--by-time: read topics: %w", err)
	}
	topics := parseBackup(stores.Root, kvs, nil).topics
	lines := slices.Clone(s.Lines)
	var partitions []registry.TopicPartition
	byTime := map[int64][]*transfer.Line{}
	for i, l := range lines {
		if topics[l.Topic].NoLog {
			return nil, fmt.Errorf("--by-time: topic %s has no log here, so it has no times", l.Topic)
		}
		lines[i] = l.WithEpoch(-1, l.TopicID) // it is that of another offset
		lines[i].Offset = 0                   // for a topic that the import creates; it refuses or skips other missing ones
		if l.Partition < sizes[l.Topic] {
			at := s.times[partitionOf(l)][l.Offset]
			byTime[at] = append(byTime[at], &lines[i])
			partitions = append(partitions, partitionOf(l))
		}
	}
	// The ends come first, so that no record lies before them that the search has not seen.
	ends, err := brokers.ListOffsets(ctx, partitions, groupapi.Latest)
	if err != nil {
		return nil, fmt.Errorf("--by-time: ask where the logs end: %w", err)
	}
	for at, list := range byTime {
		partitions = partitions[:0]
		for _, l := range list {
			partitions = append(partitions, partitionOf(*l))
		}
		found, err := brokers.TimedStarts(ctx, partitions, time.UnixMilli(at))
		if err != nil {
			return nil, fmt.Errorf("--by-time: search the logs: %w", err)
		}
		for _, l := range list {
			l.Offset = found[partitionOf(*l)].Offset
			if l.Offset < 0 {
				l.Offset = ends[partitionOf(*l)]
			}
		}
	}
	return lines, nil
}
