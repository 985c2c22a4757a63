package main

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/offsets"
)

// commits tells what the topic of offsets holds of a group, from its first record on, in
// the order of the log.
func commits(ctx context.Context, o options) error {
	k, err := kgo.NewClient(kgo.SeedBrokers(strings.Split(o.brokers, ",")...), kgo.ConsumeTopics("__consumer_offsets"),
		kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()), kgo.FetchMaxWait(500*time.Millisecond),
		kgo.MetadataMinAge(100*time.Millisecond), kgo.MetadataMaxAge(time.Second))
	if err != nil {
		return err
	}
	defer k.Close()
	for ctx.Err() == nil {
		fetches := k.PollFetches(ctx)
		for _, r := range fetches.Records() {
			key, err := offsets.ReadKey(r.Key)
			var other offsets.VersionError
			if errors.As(err, &other) || err == nil && key.Group != o.group {
				continue
			}
			if err != nil {
				return fmt.Errorf("key of record %d: %w", r.Offset, err)
			}
			if r.Value == nil {
				say("deleted %s %d %d", key.Topic, key.Partition, r.Offset)
				continue
			}
			v, err := offsets.ReadValue(r.Value)
			if err != nil {
				return fmt.Errorf("value of record %d: %w", r.Offset, err)
			}
			say("committed %s %d %d %d", key.Topic, key.Partition, v.Offset, v.Timestamp)
		}
	}
	return nil
}
