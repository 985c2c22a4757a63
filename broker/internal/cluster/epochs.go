package cluster

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/registry"
)

// publishEpochs writes the leader epochs that logs have begun to the registry, where the
// other daemons read them, until ctx ends.
func (r *Reconciler) publishEpochs(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-r.logs.NewEpoch():
		}
		for ahead := r.logs.Ahead(); len(ahead) > 0; ahead = r.logs.Ahead() {
			err := r.raiseEpochs(ctx, ahead)
			r.opts.Failures.Note(retrylog.Work("writing new leader epochs to the registry"), err, time.Now())
			if !pause.Sleep(ctx, epochRetry) {
				return
			}
		}
	}
}

// epochRetry is the time for written epochs to come back as events, before another attempt.
const epochRetry = 500 * time.Millisecond

func (r *Reconciler) raiseEpochs(ctx context.Context, ahead []*logs.Entry) error {
	if err := r.opts.Registration.CheckSession(); err != nil {
		return err
	}
	byTopic := map[string][]*logs.Entry{}
	for _, e := range ahead {
		byTopic[e.Topic] = append(byTopic[e.Topic], e)
	}
	for topic, all := range byTopic {
		for list := range slices.Chunk(all, registry.MaxNested) {
			if err := r.raiseEpochsOf(ctx, topic, list); err != nil {
				return fmt.Errorf("topic %s: %w", topic, err)
			}
		}
	}
	return nil
}

// raiseEpochsOf updates the states of some partitions in one transaction. It leaves alone
// what has been deleted, replaced, moved or made unreadable.
func (r *Reconciler) raiseEpochsOf(ctx context.Context, topic string, list []*logs.Entry) error {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	root := r.opts.Root
	reads := []registry.Op{registry.Get(root.Topic(topic))}
	for _, e := range list {
		reads = append(reads, registry.Get(root.PartitionState(topic, e.Number)))
	}
	res, err := r.opts.Store.Txn(ctx, registry.Txn{Then: reads})
	if err != nil || len(res.Items[0].KVs) == 0 {
		return err
	}
	kv := res.Items[0].KVs[0]
	_, record, readable, _ := root.ParseTopic(kv)
	write := registry.Txn{If: []registry.Cond{registry.ModifiedAt(kv.Key, kv.ModRevision)}}
	for i, e := range list {
		replicas := record.Partitions[e.Number]
		if !readable || record.ID() != e.TopicID || len(replicas) == 0 {
			continue
		}
		state, before, ok := registry.InitialState(replicas), registry.KV{}, true
		if kvs := res.Items[i+1].KVs; len(kvs) > 0 {
			_, _, state, ok, _ = root.ParsePartitionState(kvs[0])
			before = kvs[0]
		}
		if !ok || state.InEtcd() || state.Leader != r.state.brokerID || state.LeaderEpoch >= e.Log.LeaderEpoch() {
			continue
		}
		state.LeaderEpoch = e.Log.LeaderEpoch()
		value, err := state.EncodeOver(before.Value)
		if err != nil {
			return err
		}
		write.If = append(write.If, registry.ModifiedAt(reads[i+1].Key, before.ModRevision))
		write.Then = append(write.Then, registry.Put(reads[i+1].Key, value, 0))
	}
	_, err = r.opts.Store.Txn(ctx, write)
	return err
}
