package groupsettings

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/registry"
)

// Table is a daemon's copy of the settings of groups. Give Apply to a registry.View that
// includes Root.GroupConfigs. It is safe for concurrent use.
type Table struct {
	limits   Limits
	defaults *inEffect
	root     registry.Root
	log      *slog.Logger

	mu       sync.RWMutex
	groups   map[string]*inEffect // of those that set something
	revision int64
	changed  chan struct{} // closed and replaced when revision rises
}

// NewTable returns a table in which no group sets anything.
func NewTable(l Limits, root registry.Root, log *slog.Logger) *Table {
	return &Table{limits: l, defaults: l.settings(nil), root: root, log: log, groups: map[string]*inEffect{}, changed: make(chan struct{})}
}

// Limits returns those of the daemon.
func (t *Table) Limits() Limits { return t.limits }

// Settings returns the settings in effect for a consumer group. It never waits for I/O.
func (t *Table) Settings(name string) group.Settings { return t.lookUp(name).consumer }

// ShareMembers is like Settings, for the members of a share group.
func (t *Table) ShareMembers(name string) group.Settings { return t.lookUp(name).share }

// Delivery is like Settings, for the records of a share group.
func (t *Table) Delivery(name string) share.Settings { return t.lookUp(name).delivery }

// DisconnectGrace is like Settings, for the disconnect.grace.ms of a group of any kind.
func (t *Table) DisconnectGrace(name string) time.Duration { return t.lookUp(name).disconnectGrace }

func (t *Table) lookUp(name string) *inEffect {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if s, ok := t.groups[name]; ok {
		return s
	}
	return t.defaults
}

// Groups returns the sorted names of the groups that set something.
func (t *Table) Groups() []string {
	t.mu.RLock()
	names := slices.Collect(maps.Keys(t.groups))
	t.mu.RUnlock()
	slices.Sort(names)
	return names
}

// Apply takes in the events of a registry.View, and skips those of other keys.
func (t *Table) Apply(now registry.Snapshot, events []registry.Event) {
	prefix := t.root.GroupConfigs()
	for i := range events {
		if strings.HasPrefix(events[i].Key, prefix) {
			t.applyEvent(&events[i])
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.revision = now.Revision
	close(t.changed)
	t.changed = make(chan struct{})
}

func (t *Table) applyEvent(e *registry.Event) {
	at := t.root.Locate(e.Key)
	if at.Kind != registry.KindGroupConfig || at.Problem != nil {
		return
	}
	var own Own
	if !e.Deleted {
		var err error
		if own, err = t.limits.Read(e.KV); err != nil {
			t.log.Warn("settings of a group are ignored or limited", "group", at.Group, "error", err)
		}
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if len(own) == 0 {
		delete(t.groups, at.Group)
	} else {
		t.groups[at.Group] = t.limits.settings(own)
	}
}

// Await waits until a change of a group's settings at a revision is in effect.
func (t *Table) Await(ctx context.Context, revision int64) error {
	for {
		t.mu.RLock()
		reached, changed := t.revision >= revision, t.changed
		t.mu.RUnlock()
		if reached {
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}
