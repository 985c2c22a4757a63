package groupcoord

import (
	"context"
	"fmt"

	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/registry"
)

// ownership describes an owner key. token is its create revision, or 0 if it does not
// exist. consumer is set if the key names the consumer asked about.
type ownership struct {
	token    int64
	consumer string
}

// readOwners reads the owner keys of partitions, and whether a consumer is registered.
func (m *Manager) readOwners(ctx context.Context, group, consumer string, list []registry.Partition) (registered bool, owners []ownership, err error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	paths := m.opts.Root.Group(group)
	isConsumer := func(id string) bool { return id == consumer }
	owners = make([]ownership, 0, len(list))
	for first := true; first || len(list) > 0; first = false {
		part := list[:min(len(list), registry.MaxNested)]
		list = list[len(part):]
		t := registry.Txn{Then: []registry.Op{registry.Get(paths.ID(consumer))}}
		for _, p := range part {
			t.Then = append(t.Then, registry.Get(paths.Owner(p)))
		}
		res, err := m.opts.Store.Txn(ctx, t)
		if err != nil {
			return false, nil, fmt.Errorf("read %d owners: %w", len(part), err)
		}
		registered = len(res.Items[0].KVs) > 0
		for _, item := range res.Items[1:] {
			var o ownership
			if len(item.KVs) > 0 {
				o.token = item.KVs[0].CreateRevision
				if _, _, named := rebalance.ParseThread(string(item.KVs[0].Value), isConsumer); named {
					o.consumer = consumer
				}
			}
			owners = append(owners, o)
		}
	}
	return registered, owners, nil
}
