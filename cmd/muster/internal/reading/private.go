package reading

import (
	"context"
	"fmt"

	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const (
	// PrivateGroup is the group of consume without --group. Brokers see it as the client id.
	PrivateGroup = "muster-consume"
	// privateHistory is how many revisions the private registry keeps.
	privateHistory = 100
)

// UsePrivateRegistry gives cfg a registry in memory, which follows the brokers and topics
// of the real one until closeCopy. The consumer is then alone in its group, and leaves
// nothing in the cluster even if it is killed. Its offsets begin as starts.
func UsePrivateRegistry(ctx context.Context, cl *connect.Client, cfg *consumer.Config, starts map[registry.Partition]int64) (closeCopy func(), err error) {
	private, root, log := memory.New(), cfg.Root, cfg.Logger
	group := root.Group(cfg.Group)
	write := func(op registry.Op) {
		if _, err := private.Txn(context.WithoutCancel(ctx), registry.Txn{Then: []registry.Op{op}}); err != nil {
			log.Warn("cannot copy a key of the registry", "error", err)
		}
	}
	// This record keeps the consumer from looking for offsets in __consumer_offsets.
	migrated, err := registry.Encode(registry.MigrationRecord{Version: 1, Phase: registry.StorageRegistry})
	if err != nil {
		return nil, err
	}
	write(registry.Put(group.Migration(), migrated, 0))
	for p, offset := range starts {
		write(registry.Put(group.Offset(p), registry.FormatOffset(offset), 0))
	}
	copyChanges := func(_ registry.Snapshot, events []registry.Event) {
		for _, e := range events {
			at := root.Locate(e.Key)
			if at.Kind != registry.KindBroker && at.Kind != registry.KindTopic {
				continue
			}
			if e.Deleted || e.Previous != nil && e.Previous.CreateRevision != e.CreateRevision {
				write(registry.Delete(e.Key))
				if at.Kind == registry.KindTopic {
					// Without the owner keys, no late commit carries an offset to a new topic of this name.
					write(registry.Op{Kind: registry.OpDelete, Prefix: true, Key: group.Owners() + at.Topic + "/"})
					write(registry.Op{Kind: registry.OpDelete, Prefix: true, Key: group.Offsets() + at.Topic + "/"})
				}
			}
			if !e.Deleted {
				write(registry.Put(e.Key, e.Value, 0))
			}
		}
	}
	view, err := registry.OpenView(ctx, cl.Store, []string{root.Brokers(), root.Topics()}, registry.ViewOptions{Logger: log}, copyChanges)
	if err != nil {
		return nil, fmt.Errorf("read brokers and topics: %w", err)
	}
	cfg.Store, cfg.Storage, cfg.ID, cfg.SessionTimeout = private, "", "local", registry.MaxTTL
	cfg.FetchDialer = &cl.Dialer // the copy has neither the cluster's key nor its id
	cfg.Listener.Committed = func(registry.Partition, int64) { private.Compact(max(private.Revision()-privateHistory, 0)) }
	return view.Close, nil
}
