package migrate

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/coordclient"
	"github.com/muster-io/muster/offsets"
)

// Coordinator is a Topic that asks the daemons.
type Coordinator struct{ client *kgo.Client }

// requestLimit bounds one request with its lookups and retries.
const requestLimit = 10 * time.Second

// NewCoordinator returns a Topic of the brokers that seeds, host:port each, lead to. It
// connects when it is first asked.
func NewCoordinator(seeds ...string) (*Coordinator, error) {
	client, err := coordclient.Open(seeds, kgo.ClientID("muster-migrate"))
	if err != nil {
		return nil, err
	}
	return &Coordinator{client}, nil
}

// Close ends the connections.
func (c *Coordinator) Close() { c.client.Close() }

// Fetch implements Topic.
func (c *Coordinator) Fetch(ctx context.Context, group string) (map[TopicPartition]int64, error) {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	res, err := coordclient.Retry(ctx, func() (map[string][]coordclient.FetchedTopic, error) {
		return coordclient.FetchAll(ctx, c.client, []string{group}, kmsg.Tags{})
	})
	if err != nil {
		return nil, fmt.Errorf("fetch the offsets of group %s: %w", group, err)
	}
	found := map[TopicPartition]int64{}
	for _, t := range res[group] {
		for _, p := range t.Partitions {
			if p.Offset >= 0 {
				found[TopicPartition{p.Topic, p.Number}] = p.Offset
			}
		}
	}
	return found, nil
}

// Commit implements Topic.
func (c *Coordinator) Commit(ctx context.Context, group string, writes []Write) ([]error, error) {
	var all []error
	for part := range slices.Chunk(writes, coordclient.CommitBatch) {
		ctx, cancel := context.WithTimeout(ctx, requestLimit)
		errs, err := coordclient.Retry(ctx, func() ([]error, error) { return c.commitOnce(ctx, group, part) })
		cancel()
		if err != nil {
			return nil, fmt.Errorf("commit %d offsets of group %s: %w", len(part), group, err)
		}
		all = append(all, errs...)
	}
	return all, nil
}

// commitOnce fails as a whole if an error concerns the coordinator rather than a partition.
// Repeating it is safe, because each write is a compare-and-swap.
func (c *Coordinator) commitOnce(ctx context.Context, group string, writes []Write) ([]error, error) {
	req := coordclient.CommitRequest{Group: group}
	req.Tags.Set(offsets.TagEcho, nil) // the registry already has these offsets
	for _, w := range writes {
		o := coordclient.NewOffset(w.Topic, w.Number, w.Offset)
		offsets.SetExpected(&o.Tags, w.Previous.Offset)
		req.Offsets = append(req.Offsets, o)
	}
	errs, err := coordclient.Commit(ctx, c.client, req)
	for i, err := range errs {
		if errors.Is(err, kerr.IllegalGeneration) {
			errs[i] = ErrChanged
		} else if kerr.IsRetriable(err) && !errors.Is(err, kerr.UnknownTopicOrPartition) {
			return nil, err
		}
	}
	return errs, err
}
