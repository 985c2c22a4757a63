package consumer

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/registry"
)

// tellCutover lets muster cutover verify know that the partitions, which had no offset, are read from the start
// of the log. After a failure that command only keeps its doubt, so there is no second attempt.
func (d *driver) tellCutover(partitions []registry.Partition) {
	if len(partitions) == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(d.sessionContext(), d.storage.limit())
	defer cancel()
	cfg := &d.c.cfg
	err := cutover.NoteStarts(ctx, cfg.Store, cfg.Root, cfg.Group, partitions, time.Now())
	if err == nil || d.sessionContext().Err() != nil {
		return
	}
	level := slog.LevelWarn
	if errors.Is(err, registry.ErrPermission) { // the group may be in no cut-over, and its user then needs no such right
		level = slog.LevelInfo
	}
	d.log.Log(ctx, level, "cannot note a start at the start of the log; in a cut-over, muster cutover verify will doubt it", "error", err)
}
