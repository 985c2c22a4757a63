package cutovercoord

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/oldzk/spout"
	"github.com/muster-io/muster/registry"
)

const (
	// censusEvery is how often the old ZooKeeper is asked for the names of its groups. After a change it
	// is asked sooner, but the census rests for censusCost for each group.
	censusEvery, censusCost = 15 * time.Second, time.Millisecond
	// idleLasts is how long the census believes that an ignored group has no consumers.
	idleLasts = 10 * time.Minute
	// maxPending bounds the groups that get a key. Beyond it, the source of overflowID makes all groups wait.
	maxPending, overflowID = 50_000, -1
)

// A census keeps a key for each group that the old ZooKeeper has, so that the group waits even when
// --zookeeper-from is gone. An outage changes no key.
type census struct {
	*Coordinator
	old     ZooKeeper
	idle    map[string]time.Time // when each ignored group was last seen without consumers
	hasData map[string]time.Time // since when each group has not been bare
	looked  time.Time            // for such groups
	spouts  map[string]bool      // the names that seem to be spouts of Storm with the zkRoot /consumers
}

// firstCensus precedes a daemon's first start with an address.
func (c *Coordinator) firstCensus(ctx context.Context, session ZooKeeper) error {
	kvs, _, err := registry.List(ctx, c.opts.Store, c.paths.Prefix(), 0)
	if err == nil {
		_, err = (&census{Coordinator: c, old: session}).update(ctx, kvs)
	}
	if errors.Is(err, zk.ErrNoAuth) { // the survey names that
		return nil
	}
	return err
}

// keepCensus also exports how many groups each side has, until ctx ends. Unknown counts have no series.
func (t *term) keepCensus(ctx context.Context, session ZooKeeper) {
	defer t.census.Reset()
	c, changed, watching := &census{Coordinator: t.Coordinator, old: session}, make(chan struct{}, 1), false
	for ctx.Err() == nil {
		if !watching {
			_, err := session.Watch("/consumers", func() { pause.Signal(changed) })
			watching = err == nil
		}
		counts, err := c.update(ctx, t.view.Snapshot().Under(viewCutover))
		t.noteAttempt(ctx, counting, err)
		for _, state := range []cutover.State{cutover.There, cutover.Taking, cutover.Here, cutover.Returning} {
			if err != nil {
				t.census.DeleteLabelValues(string(state))
			} else {
				t.census.WithLabelValues(string(state)).Set(float64(counts[state]))
			}
		}
		rest := min(minRetry+time.Duration(counts[cutover.There]+counts[cutover.Here])*censusCost, censusEvery)
		pause.Sleep(ctx, rest)
		select {
		case <-changed:
			watching = false
		case <-time.After(censusEvery - rest):
		case <-ctx.Done():
		}
	}
}

// update makes the keys agree with the old ZooKeeper, and counts the groups. kvs are the keys of the cut-over.
func (c *census) update(ctx context.Context, kvs []registry.KV) (map[cutover.State]int, error) {
	names, err := oldzk.List(c.old, "/consumers")
	if err != nil {
		return nil, fmt.Errorf("list the groups in ZooKeeper: %w", err)
	}
	e := c.paths.Parse(slices.DeleteFunc(slices.Clone(kvs), func(kv registry.KV) bool { return c.paths.IsDetail(kv.Key) }))
	e.Sources[c.opts.BrokerID] = c.opts.Address
	names = slices.DeleteFunc(names, func(name string) bool { return e.Records[name].State == cutover.Here })
	c.findIdle(names, e)
	c.findData(names)
	names = slices.DeleteFunc(names, func(name string) bool { return c.spouts[name] && c.hasSpout(ctx, name) })
	counts, wanted := map[cutover.State]int{}, make(map[string]string, len(names))
	for _, r := range e.Records {
		counts[r.State]++
	}
	for _, name := range names {
		wanted[name] = cutover.WaivedAsBare
		if !c.hasData[name].IsZero() {
			wanted[name] = cutover.DirPending
		}
		if _, ignored := c.idle[name]; ignored {
			wanted[name] = cutover.WaivedByPattern
		} else if _, recorded := e.Records[name]; !recorded {
			counts[cutover.There]++
		}
	}
	overflows := len(names)-len(c.idle) > maxPending
	maps.DeleteFunc(wanted, func(_, how string) bool {
		return len(names) > maxPending && (overflows || how == cutover.WaivedByPattern)
	})

	var ops []registry.Op
	_, overflowed := e.Sources[overflowID]
	if overflows && !overflowed {
		ops = append(ops, registry.Put(c.paths.Source(overflowID), []byte("{}"), 0))
	}
	ops = append(ops, c.planKeys(e, kvs, wanted)...)
	if overflowed && !overflows {
		ops = append(ops, c.paths.DeleteSource(overflowID))
	}
	if !e.Counted {
		ops = append(ops, registry.Put(c.paths.Census(), nil, 0))
	}
	return counts, cutover.WriteAll(ctx, c.opts.Store, ops)
}

// planKeys returns the writes after which the groups of wanted are pending, or waived for the reason that it has.
func (c *census) planKeys(e cutover.Estate, kvs []registry.KV, wanted map[string]string) (ops []registry.Op) {
	write := func(name string, then []registry.Op) {
		ops = append(ops, registry.Nested(registry.Txn{If: e.Group(name).Unchanged(), Then: then}))
	}
	for _, kv := range kvs {
		switch dir, name, _ := c.paths.Locate(kv.Key); {
		case dir != cutover.DirPending && dir != cutover.DirWaived:
		case wanted[name] == cmp.Or(string(kv.Value), dir):
			delete(wanted, name)
		case wanted[name] == "":
			write(name, c.paths.ClearPending(name))
		}
	}
	for name, how := range wanted {
		if how == cutover.DirPending {
			write(name, c.paths.SetPending(name))
		} else {
			write(name, c.paths.SetWaived(name, how))
		}
	}
	return ops
}

// findIdle leaves those of the names in c.idle that are ignored, and known to have no consumers.
func (c *census) findIdle(names []string, e cutover.Estate) {
	names = slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !e.Ignored.Match(name) || e.Reports[name].Members > 0 })
	seen := make([]time.Time, len(names))
	contain.Each(len(names), oldzk.Readers, func(i int) {
		if at := c.idle[names[i]]; time.Since(at) < idleLasts {
			seen[i] = at
		} else if !oldzk.MayRun(c.old, names[i]) {
			seen[i] = time.Now()
		}
	})
	c.idle = map[string]time.Time{}
	for i, at := range seen {
		if !at.IsZero() {
			c.idle[names[i]] = at
		}
	}
}

// findData renews c.hasData and c.spouts. A group that cannot be read counts as having data.
func (c *census) findData(names []string) {
	// A consumer creates its nodes one by one, so the first look at its group may be too early.
	settled := func(name string) bool {
		return !c.spouts[name] && !c.hasData[name].IsZero() && c.looked.Sub(c.hasData[name]) >= censusEvery
	}
	children, now := make([][]string, len(names)), time.Now()
	contain.Each(len(names), oldzk.Readers, func(i int) {
		if !settled(names[i]) {
			children[i], _ = oldzk.List(c.old, "/consumers/"+names[i])
		}
	})
	since := make(map[string]time.Time, len(names))
	c.spouts = map[string]bool{}
	for i, name := range names {
		if len(children[i]) > 0 && !slices.ContainsFunc(children[i], func(child string) bool { return !spout.IsNodeName(child) }) {
			c.spouts[name] = true
		}
		if !onlyClaims(children[i]) {
			since[name] = cmp.Or(c.hasData[name], now)
		}
	}
	c.hasData, c.looked = since, now
}

// hasSpout reports whether muster cutover copy-spout is known to have copied such a spout.
func (c *census) hasSpout(ctx context.Context, name string) bool {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	_, chroot, _ := oldzk.ParseAddress(c.opts.Address) // the session has used it
	s, err := spout.ReadMuster(ctx, c.opts.Store, c.opts.Root, chroot+"/consumers/"+name)
	return err == nil && len(s.Nodes) > 0
}

// isBare reports whether a group's consumers have claimed partitions, and have stored nothing else.
func isBare(old oldzk.Reader, path string) bool {
	dirs, _ := oldzk.List(old, path)
	return onlyClaims(dirs)
}

func onlyClaims(dirs []string) bool { return slices.Equal(dirs, []string{"ids", "owners"}) }
