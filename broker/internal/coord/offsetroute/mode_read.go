package offsetroute

import (
	"context"
	"fmt"
	"time"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/registry"
)

// maxModeReads bounds the concurrent transactions that read modes. Further groups share the
// next one. Thousands of separate calls would delay the renewal of the daemon's session.
const maxModeReads = 4

// modeRead asks to share a transaction.
type modeRead struct {
	group  string
	result chan mode // closed without a value if the transaction fails
}

// read refreshes a group's mode from the registry.
func (g *modeCache) read(ctx context.Context, name string) (_ mode, err error) {
	ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
	defer cancel()
	share := g.waiting
	if len(name) > group.MaxName { // many such names would not fit into a transaction
		share = nil
	}
	for err == nil {
		r := modeRead{name, make(chan mode, 1)}
		select {
		case g.reading <- struct{}{}:
			err = g.readBatch(ctx, r)
			<-g.reading
			if err == nil {
				return <-r.result, nil
			}
		case share <- r:
			select {
			case known, ok := <-r.result:
				if ok {
					return known, nil
				} // the other caller may only have given up
			case <-ctx.Done():
				err = ctx.Err()
			}
		case <-ctx.Done():
			err = ctx.Err()
		}
	}
	return mode{}, fmt.Errorf("read the migration record of group %s: %w", name, err)
}

// readBatch serves first, and as many waiting reads as fit into its transaction.
func (g *modeCache) readBatch(ctx context.Context, first modeRead) error {
	opsOf := func(group string) []registry.Op { return append(g.readOps(group), registry.Nested(g.keyless(group))) }
	batch, ops := []modeRead{first}, opsOf(first.group)
	each := len(ops)
	for more := true; more && len(ops)+each <= registry.MaxNested; {
		select {
		case r := <-g.waiting:
			batch, ops = append(batch, r), append(ops, opsOf(r.group)...)
		default:
			more = false
		}
	}
	sent := time.Now()
	res, err := g.opts.Store.Txn(ctx, registry.Txn{Then: ops})
	for i, r := range batch {
		if err == nil {
			items := res.Items[i*each:][:each]
			known := g.update(r.group, res.Revision, items)
			g.noteKeys(r.group, items[each-1].Txn.Succeeded, sent)
			r.result <- known
		}
		close(r.result)
	}
	return err
}
