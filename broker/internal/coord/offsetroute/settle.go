package offsetroute

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// Settle makes both stores agree when a Kafka group gains its first member or
// loses its last. The caller holds the protocol key.
func (r *Router) Settle(ctx context.Context, group string, releasing bool) error {
	defer r.settles.Add(1)
	if !releasing && r.opts.Gate.MayHaveCopies(group) { // or a larger key would undo a rewind at Kafka
		if _, err := r.opts.Rescue(ctx, group, registry.Partition{}, offsets.None); err != nil {
			return err
		}
	}
	log := r.opts.Logger.With("group", group)
	migrator := migrate.Migrator{Store: r.opts.Store, Root: r.opts.Root, Topic: &localTopic{r: r}, Logger: log,
		Progress: func(string) { log.Info("offsets copied from the registry to the topic for Kafka clients") }}
	err := migrator.Settle(ctx, group)
	if releasing && (errors.Is(err, migrate.ErrUnusable) || errors.Is(err, migrate.ErrRefused)) {
		return nil // the protocol key would block the repair
	}
	if errors.Is(err, migrate.ErrUnusable) {
		return fmt.Errorf("%w; run muster offsets reset or muster offsets delete", err)
	}
	if err == nil {
		_, err = r.modes.read(ctx, group)
	}
	return err
}

// localTopic is a migrate.TimedTopic for one group that this daemon coordinates.
type localTopic struct {
	r     *Router
	times map[registry.TopicPartition]int64
}

var _ migrate.TimedTopic = (*localTopic)(nil)

// CommittedAt returns -1 if the time is unknown.
func (t *localTopic) CommittedAt(p registry.TopicPartition) int64 { return t.times[p] }

func (t *localTopic) Fetch(ctx context.Context, group string) (map[registry.TopicPartition]migrate.Value, error) {
	req := &api.OffsetFetchRequest{Group: group, All: true, Peek: true}
	if err := t.r.opts.Topic.Fetch(req)(ctx); err != nil {
		return nil, err
	}
	found := make(map[registry.TopicPartition]migrate.Value, len(req.List))
	t.times = make(map[registry.TopicPartition]int64, len(req.List))
	for _, f := range req.List {
		// Negative offsets stay in, because a write must name what it replaces.
		p := registry.TopicPartition{Topic: f.Topic, Number: f.Partition}
		found[p], t.times[p] = migrate.Value{Offset: f.Offset, Epoch: offsets.EpochOf(f.Epoch)}, f.Time
	}
	return found, nil
}

// refusedByMembers tells the group's members here from clients of Kafka, which cause the same error.
func (t *localTopic) refusedByMembers(ctx context.Context, group string) bool {
	if !t.r.opts.InKafka {
		return true
	}
	members, _ := t.r.opts.Topic.Members(ctx, group)
	return members.Active
}

func (t *localTopic) Commit(ctx context.Context, group string, writes []migrate.Write) (errs []error, err error) {
	topics := t.r.opts.Cluster.Snapshot().Topics
	for part := range slices.Chunk(writes, client.CommitBatch) {
		commits := make([]api.OffsetCommit, len(part))
		for i, w := range part {
			topic, _ := topics.Get(w.Topic)
			commits[i] = api.OffsetCommit{Topic: w.Topic, TopicID: topic.ID, Partition: w.Number, Home: w.Home, Offset: w.Offset,
				Epoch: w.Epoch.Number(), Timestamp: -1, Expects: true, Expected: w.Previous.Offset}
		}
		req := localEcho(group, commits)
		req.Caller = api.CallerMigration
		switch err := t.r.commitToTopic(req)(ctx); {
		case errors.Is(err, kerr.UnknownMemberID) && t.refusedByMembers(ctx, group):
			// The key was lost and claimed again under live members, whose offsets count.
			return make([]error, len(writes)), nil
		case err != nil:
			return nil, err
		}
		for _, c := range commits {
			if errors.Is(c.Err, kerr.IllegalGeneration) {
				c.Err = migrate.ErrChanged
			}
			errs = append(errs, c.Err)
		}
	}
	return errs, nil
}
