package membership

import (
	"context"
	"time"

	"github.com/muster-io/muster/registry"
)

// reportPause is the least time between two writes of the member's registry.FailingRecord.
const reportPause = time.Second

// reportFailing keeps the member's registry.FailingRecord current until the session ends. The
// record goes with the session's lease. It starts only once the member is registered, because the
// key is named by an id that another process may have until then.
func (m *Membership) reportFailing(s *registry.Session) {
	ctx, cancel := s.Context(m.ctx)
	defer cancel()
	written, known := "", true
	for {
		var turn <-chan time.Time
		changed := m.failing.Changed()
		if wanted := m.failing.Record(); !known || wanted != written {
			written, known = wanted, m.writeFailing(ctx, s, wanted)
			turn, changed = time.After(reportPause), nil
		}
		select {
		case <-changed:
		case <-turn:
		case <-ctx.Done():
			return
		}
	}
}

// writeFailing writes the record, or deletes it if value is empty. It reports whether that succeeded.
func (m *Membership) writeFailing(ctx context.Context, s *registry.Session, value string) bool {
	ctx, cancel := context.WithTimeout(ctx, m.patience())
	defer cancel()
	key := m.group.Failing(m.cfg.ID)
	t := registry.Txn{Then: []registry.Op{registry.Put(key, []byte(value), s.Lease())}}
	if value == "" {
		// A late deletion must not remove the record of a successor.
		t = registry.Txn{If: []registry.Cond{registry.HeldBy(key, s.Lease())}, Then: []registry.Op{registry.Delete(key)}}
	}
	_, err := m.store.Txn(ctx, t)
	if err != nil {
		m.log.Debug("cannot report the failing partitions, trying again", "error", err)
	}
	return err == nil
}
