package migrate

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Coordinator is a Topic that asks the daemons.
type Coordinator struct {
	cluster *client.Cluster
	groups  *groupapi.Client
}

var _ Describer = (*Coordinator)(nil)

// NewCoordinator returns a Coordinator for the cluster with the given host:port addresses. It
// connects on first use.
func NewCoordinator(seeds ...string) (*Coordinator, error) {
	return NewCoordinatorWith(groupapi.Dialer{}, seeds...)
}

// NewCoordinatorWith is like NewCoordinator, but connects through d.
func NewCoordinatorWith(d groupapi.Dialer, seeds ...string) (*Coordinator, error) {
	cluster, err := d.NewCluster(seeds, private.ClientMigrate, false)
	if err != nil {
		return nil, err
	}
	groups, err := groupapi.Open(d, seeds...)
	if err != nil {
		cluster.Close()
		return nil, err
	}
	return &Coordinator{cluster, groups}, nil
}

// Close ends the connections.
func (c *Coordinator) Close() {
	c.cluster.Close()
	c.groups.Close()
}

// DescribeClassic implements Describer.
func (c *Coordinator) DescribeClassic(ctx context.Context, groups ...string) map[string]groupapi.Classic {
	return c.groups.DescribeClassic(ctx, groups...)
}

// Fetch implements Topic. It waits for pending offsets, as [groupapi.Client.FetchStable] does.
func (c *Coordinator) Fetch(ctx context.Context, group string) (map[registry.TopicPartition]Value, error) {
	found, pending, err := c.fetch(ctx, group, client.Transient, true)
	if !pending {
		return found, err
	}
	stable, err := c.groups.FetchStable(ctx, group)
	if err != nil {
		return nil, err
	}
	clear(found)
	for p, o := range stable[group] {
		found[p] = Value{Offset: o.Offset, Epoch: o.Epoch}
	}
	return found, nil
}

// impatient is a Coordinator whose Fetch waits neither for a broker to return nor for a transaction.
type impatient struct{ *Coordinator }

func (c impatient) Fetch(ctx context.Context, group string) (map[registry.TopicPartition]Value, error) {
	found, _, err := c.fetch(ctx, group, client.Moving, false)
	return found, err
}

func (c *Coordinator) fetch(ctx context.Context, group string, retry func(error) bool, stable bool) (_ map[registry.TopicPartition]Value, pending bool, err error) {
	var res map[string]client.FetchedGroup
	err = c.cluster.WithCoordinator(ctx, group, retry, func(b *client.Broker) (err error) {
		res, err = client.FetchAll(ctx, b, []string{group}, kmsg.Tags{}, stable)
		return err
	})
	if err != nil {
		return nil, false, fmt.Errorf("fetch the offsets of group %s: %w", group, err)
	}
	found := map[registry.TopicPartition]Value{}
	for _, t := range res[group].Topics {
		for _, p := range t.Partitions {
			if p.Offset >= 0 {
				found[registry.TopicPartition{Topic: p.Topic, Number: p.Number}] = Value{Offset: p.Offset, Epoch: offsets.EpochOf(p.Epoch)}
			}
		}
	}
	return found, len(res[group].Unstable) > 0, nil
}

// Commit implements Topic.
func (c *Coordinator) Commit(ctx context.Context, group string, writes []Write) ([]error, error) {
	var all []error
	for part := range slices.Chunk(writes, client.CommitBatch) {
		var errs []error
		err := c.cluster.WithCoordinator(ctx, group, client.Transient, func(b *client.Broker) (err error) {
			errs, err = commitOnce(ctx, b, group, part)
			return err
		})
		if err != nil {
			return nil, fmt.Errorf("commit %s of group %s: %w", safetext.Count(len(part), "offset"), group, err)
		}
		all = append(all, errs...)
	}
	return all, nil
}

// commitOnce fails as a whole if an error concerns the coordinator rather than a partition.
// Repeating it is safe, because each write is a compare-and-swap.
func commitOnce(ctx context.Context, b *client.Broker, group string, writes []Write) ([]error, error) {
	req := client.CommitRequest{Group: group}
	req.Tags.Set(offsets.TagEcho, nil) // the registry already has these offsets
	for _, w := range writes {
		o := client.NewOffset(w.Topic, w.Number, w.Offset)
		o.Epoch = w.Epoch.Number()
		offsets.SetExpected(&o.Tags, w.Previous.Offset)
		req.Offsets = append(req.Offsets, o)
	}
	errs, err := client.Commit(ctx, b, req)
	for i, err := range errs {
		if errors.Is(err, kerr.IllegalGeneration) {
			errs[i] = ErrChanged
		} else if kerr.IsRetriable(err) && !errors.Is(err, kerr.UnknownTopicOrPartition) {
			return nil, err
		}
	}
	return errs, err
}
