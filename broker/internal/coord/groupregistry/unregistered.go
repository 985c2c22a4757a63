package groupregistry

import (
	"context"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// checkReaders refuses the first Kafka client of a group that a reader without a registration is
// using. Both would read all records. The check precedes the protocol key, under which that reader's
// commits would no longer count.
//
// An application may also be a Kafka member that keeps positions in ZooKeeper, or that only sets its
// nodes up before it joins. It is let in.
func (w *Writer) checkReaders(ctx context.Context, group string) error {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	u, err := keys.ReadUnregistered(ctx, w.opts.Store, w.opts.Root, group, time.Now())
	if err != nil || !u.AtWork() || u.HasPositions() {
		return err
	}
	paths := w.opts.Root.Group(group)
	res, err := w.opts.Store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Get(paths.Protocol()), registry.Get(paths.Migration())}})
	if err != nil {
		return fmt.Errorf("read the group's migration record: %w", err)
	}
	hasMembers := len(res.Items[0].KVs) > 0 // a new coordinator claims the group again
	record := keys.Parse(w.opts.Root, group, res.Items[1].KVs).Migration.Valid()
	migrated := record != nil && !record.Automatic
	if hasMembers || !u.Steady && !migrated {
		return nil
	}
	return unregisteredReader(u.Text())
}

// unregisteredReader is a refusal like inTheWay.
type unregisteredReader string

func (r unregisteredReader) Error() string {
	return string(r) + "; Kafka clients cannot share the group with it, so stop it first"
}

func (unregisteredReader) Unwrap() error { return kerr.InconsistentGroupProtocol }
