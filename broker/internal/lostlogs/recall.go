package lostlogs

import (
	"context"
	"errors"
	"io/fs"
	"time"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// A backup from before a loss has the old offsets, and neither the marks nor the loss. The log may have grown
// past those offsets when the backup is restored, and it has no new epoch if it came from a copy. So each log
// keeps a copy of its keys.Losses. A registry that lacks a loss is older than it, and so are all of its offsets.

// recall returns a check for each start whose losses the registry has forgotten. It also renews the copies
// that lack a loss.
func (c *check) recall(ctx context.Context) ([]*check, error) {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	known, err := keys.ReadLosses(ctx, c.Store, c.Root)
	if err != nil {
		return nil, err
	}
	var checks []*check
	byTime := map[int64]*check{}
	for p, log := range c.logs {
		copied := c.loadLosses(p, log.id)
		if known[log.id].Latest() > copied.Latest() {
			c.saveLosses(p, log.id, known[log.id])
		}
		for _, loss := range copied.Losses {
			if loss.Gap || loss.Time <= known[log.id].Latest() {
				continue
			}
			if byTime[loss.Time] == nil {
				then := *c.Marker
				then.Start.Time = time.UnixMilli(loss.Time)
				byTime[loss.Time] = then.emptyCheck()
				checks = append(checks, byTime[loss.Time])
			}
			byTime[loss.Time].logs[p] = foundLog{id: log.id, end: loss.End, had: loss.Offsets}
			// The registry must get the loss even without a group to mark, or the next start would mark newer offsets.
			byTime[loss.Time].beyond[p] = nil
		}
	}
	return checks, nil
}

// loadLosses returns a log's copy of its losses. Most logs have none.
func (m *Marker) loadLosses(p registry.TopicPartition, log keys.LogID) keys.Losses {
	data, err := m.Logs.LoadLosses(p, log.Topic)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		m.Logger.Warn("the earlier losses of a log are unknown; after a restore of the registry, its groups may skip records",
			"topic", p.Topic, "partition", p.Number, "error", err)
	}
	return keys.ParseLosses(registry.KV{Value: data})
}

// saveLosses only warns of a failure, because the groups are marked, and the next start tries again.
func (m *Marker) saveLosses(p registry.TopicPartition, log keys.LogID, losses keys.Losses) {
	data, err := registry.Encode(losses)
	if err == nil {
		err = m.Logs.SaveLosses(p, log.Topic, data)
	}
	if err != nil {
		m.Logger.Warn("the loss of a log is noted only in the registry; after a restore of an older backup, its groups may skip records",
			"topic", p.Topic, "partition", p.Number, "error", err)
	}
}
