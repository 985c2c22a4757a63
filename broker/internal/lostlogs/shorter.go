package lostlogs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// Consumers get only records that are on disk. So an offset that was committed before the daemon's start,
// and exceeds the log's end at that start, proves that the log has lost records, as when an older copy was
// put in its place. The logs are served during this check, since their ends are noted and later commits
// do not count.
//
// The registry tells an offset's age by its revision. A coordinator tells it by its clock, so one that is
// behind this daemon's clock can cause a needless mark, if it is asked only after a new commit. A share
// group's start offset has no age, and is not checked.

// A Start is the moment before a daemon has served anything.
type Start struct {
	Revision int64
	Time     time.Time
}

// The pause between attempts doubles within these bounds. Each attempt lists all groups.
const minCheckPause, maxCheckPause = 50 * time.Millisecond, time.Minute

var checking = retrylog.Work("comparing the offsets of groups with the logs")

// CheckEnds marks the groups that have read beyond the end of a log, for each log of the start as
// soon as that is open, and for each that returns from stray/. It returns when ctx ends.
//
// It logs a line when it has compared all logs that it has found. If it finds none, as when all are missing or
// replaced, the line comes when no log is closed any more, so that an operator does not wait for it in vain.
func (m *Marker) CheckEnds(ctx context.Context) {
	checks := []*check{}
	backoff := pause.Backoff{Min: minCheckPause, Max: maxCheckPause}
	for announced := false; ; {
		// This comes first, because a log is found before it counts as open.
		mayFindMore := !announced && m.Logs.HasClosed()
		if added := m.newChecks(); len(added) > 0 {
			checks = append(checks, added...)
			backoff.Reset()
		}
		hasChecks := len(checks) > 0
		var failure error
		checks = slices.DeleteFunc(checks, func(c *check) bool {
			err := c.attempt(ctx)
			failure = cmp.Or(failure, err)
			return err == nil
		})
		if ctx.Err() != nil {
			return
		}
		m.Failures.Note(checking, failure, time.Now())
		hasCompared := hasChecks && failure == nil
		findsNone := !announced && !hasChecks && !mayFindMore
		if hasCompared || findsNone { // an operator who has restored a log starts its consumers after this line
			announced = true
			m.Logger.Info("the offsets of all groups have been compared with the logs")
		}
		var retry <-chan time.Time
		if failure != nil || !announced {
			retry = time.After(backoff.Next())
		}
		select {
		case <-ctx.Done():
			return
		case <-retry:
		case <-m.Logs.NewFound():
		}
	}
}

// A check compares the offsets of all groups with the ends of some logs.
type check struct {
	*Marker
	logs map[registry.TopicPartition]foundLog

	hasRecalled      bool
	forgotten        []*check // see recall
	searchedRegistry bool
	searchedGroups   map[string]bool // at their coordinators
	beyond           map[registry.TopicPartition][]excess
}

type foundLog struct {
	id  keys.LogID
	end int64
	had []int64 // the offsets of a forgotten loss
}

// An excess is an offset from before the start that exceeds the end of its log.
type excess struct {
	group  string
	offset int64
	key    registry.KV // zero for an offset in the topic
	time   time.Time   // of an offset in the topic
}

// precedes reports whether the offset was committed before a loss.
func (e excess) precedes(loss keys.Loss) bool {
	if e.key.Key != "" {
		return e.key.ModRevision <= loss.Revision
	}
	return e.time.UnixMilli() < loss.Time
}

// newChecks returns the checks of the logs that have been opened since the last call. For a log that has
// returned from stray/, the present takes the place of the daemon's start, since it was not served until now.
func (m *Marker) newChecks() []*check {
	found := m.Logs.TakeFound()
	now := *m
	now.Start = m.Now()
	ofStart, late := m.emptyCheck(), now.emptyCheck()
	for _, f := range found {
		c := ofStart
		if f.Late {
			c = late
		}
		c.logs[registry.TopicPartition{Topic: f.Topic, Number: f.Number}] = foundLog{id: keys.LogID{Topic: f.TopicID, Number: f.Number}, end: f.End}
	}
	return slices.DeleteFunc([]*check{ofStart, late}, func(c *check) bool { return len(c.logs) == 0 })
}

func (m *Marker) emptyCheck() *check {
	return &check{Marker: m, logs: map[registry.TopicPartition]foundLog{}, searchedGroups: map[string]bool{}, beyond: map[registry.TopicPartition][]excess{}}
}

// attempt goes on where the last attempt has failed. A coordinator that is down holds up only its own groups.
func (c *check) attempt(ctx context.Context) (err error) {
	if !c.hasRecalled {
		if c.forgotten, err = c.recall(ctx); err != nil {
			return err
		}
		c.hasRecalled = true
	}
	for _, earlier := range c.forgotten {
		err = cmp.Or(err, earlier.search(ctx))
	}
	if err := cmp.Or(err, c.search(ctx)); err != nil {
		return err
	}
	return c.tidy(ctx)
}

// search marks the groups that have read beyond the ends of c.logs.
func (c *check) search(ctx context.Context) error {
	if !c.searchedRegistry {
		if err := c.eachOffsetKey(ctx, c.noteKey); err != nil {
			return fmt.Errorf("read the offsets in the registry: %w", err)
		}
		c.searchedRegistry = true
	}
	if err := c.markAll(ctx); err != nil {
		return err
	}
	searchErr := c.searchTopic(ctx)
	if err := c.markAll(ctx); err != nil {
		return err
	}
	if searchErr != nil {
		return fmt.Errorf("ask the coordinators for offsets: %w", searchErr)
	}
	return nil
}

func (c *check) note(p registry.TopicPartition, e excess) {
	if log, ok := c.logs[p]; ok && e.offset > log.end && e.precedes(c.loss(log.end)) {
		c.beyond[p] = append(c.beyond[p], e)
	}
}

func (c *check) noteKey(at registry.Location, kv registry.KV) {
	if offset, err := registry.ParseOffset(kv); err == nil {
		c.note(registry.TopicPartition{Topic: at.Topic, Number: at.Partition.Number}, excess{group: at.Group, offset: offset, key: kv})
	}
}

func (c *check) searchTopic(ctx context.Context) error {
	client, err := c.connect(ctx)
	if client == nil {
		return err
	}
	defer client.Close()
	limited, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	groups, failure := client.Groups(limited)
	var names []string
	for _, g := range groups {
		if g.ProtocolType != registry.ProtocolShare && !c.searchedGroups[g.Name] {
			names = append(names, g.Name)
		}
	}
	for part := range slices.Chunk(names, groupsPerCall) {
		failure = cmp.Or(c.searchGroups(ctx, client, part), failure)
	}
	return failure
}

func (c *check) searchGroups(ctx context.Context, client *groupapi.Client, groups []string) error {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	committed, err := client.Fetch(ctx, groups...)
	partial, isPartial := errors.AsType[*groupapi.PartialError](err)
	if err != nil && !isPartial {
		return err
	}
	for _, group := range groups {
		if isPartial && slices.Contains(partial.Groups, group) {
			continue
		}
		c.searchedGroups[group] = true
		for p, o := range committed[group] {
			if o.At != nil {
				c.note(p, excess{group: group, offset: o.Offset, time: *o.At})
			}
		}
	}
	return err
}

func (c *check) markAll(ctx context.Context) error {
	for _, p := range slices.SortedFunc(maps.Keys(c.beyond), groupapi.ComparePartitions) {
		if err := c.markLog(ctx, p); err != nil {
			return fmt.Errorf("mark the groups of %s: %w", safetext.Partition(p.Topic, p.Number), err)
		}
		delete(c.beyond, p)
	}
	return nil
}

// markLog marks the groups of c.beyond[p], unless the topic has been deleted meanwhile.
func (c *check) markLog(ctx context.Context, p registry.TopicPartition) error {
	found := c.logs[p]
	kv, err := c.get(ctx, c.Root.Topic(p.Topic))
	if err != nil || kv == nil {
		return err
	}
	_, rec, _, err := c.Root.ParseTopic(*kv)
	if err != nil || rec.ID() != found.id.Topic {
		return err
	}
	log := newLostLog(*kv, rec, rec.Partition(p.Topic, p.Number))
	log.end, log.all = found.end, slices.Clone(found.had)
	if log.known, err = c.readLosses(ctx, found.id); err != nil {
		return err
	}
	for _, e := range c.beyond[p] {
		explained, err := c.isExplained(ctx, e, log)
		if err != nil {
			return err
		}
		if !explained {
			log.add(e.group, e.offset)
		}
	}
	marked, err := c.writeMarks(ctx, log)
	if marked > 0 {
		c.Logger.Warn("a log is shorter than it was; groups that have read beyond its end may skip new records; see muster status",
			"topic", p.Topic, "partition", p.Number, "end_offset", found.end, "groups", marked)
	}
	return err
}

// isExplained reports whether an excess needs no mark.
func (c *check) isExplained(ctx context.Context, e excess, log *lostLog) (bool, error) {
	// The group was marked for this offset before. If the mark is gone, the offset only lingers in a store that is not used.
	isKnown := func(l keys.Loss) bool {
		return l.Time != c.Start.Time.UnixMilli() && l.End <= log.end && l.Had(e.offset) && e.precedes(l)
	}
	if slices.ContainsFunc(log.known.Losses, isKnown) {
		return true, nil
	}
	if registry.ValidateGroupName(e.group) != nil {
		return false, nil // writeMarks logs it
	}
	kept, err := c.get(ctx, keys.KeptKey(c.Root, e.group, log.id()))
	return kept != nil && string(kept.Value) == string(registry.FormatOffset(e.offset)), err
}

// tidy deletes the keys of former topics, and the notes of kept offsets that their logs have reached.
func (c *check) tidy(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callLimit)
	defer cancel()
	ends := map[keys.LogID]int64{}
	for _, log := range c.logs {
		ends[log.id] = log.end
	}
	var deletions []registry.Op
	for _, prefix := range []string{keys.LossesPrefix(c.Root), keys.KeptPrefix(c.Root)} {
		kvs, _, err := registry.List(ctx, c.Store, prefix, 0)
		if err != nil {
			return fmt.Errorf("list %s: %w", prefix, err)
		}
		for _, kv := range kvs {
			log, ok := keys.ParseLogID(kv.Key)
			if !ok || kv.ModRevision > c.Start.Revision { // the daemon may not know a newer topic yet
				continue
			}
			end, isHere := ends[log]
			kept, notKept := registry.ParseOffset(kv)
			if reached := isHere && notKept == nil && kept <= end; reached || !c.HasTopic(log.Topic) {
				unchanged := []registry.Cond{registry.ModifiedAt(kv.Key, kv.ModRevision)}
				deletions = append(deletions, registry.Nested(registry.Txn{If: unchanged, Then: []registry.Op{registry.Delete(kv.Key)}}))
			}
		}
	}
	for part := range slices.Chunk(deletions, registry.MaxNested/4) { // a group's name may be very long
		if _, err := c.Store.Txn(ctx, registry.Txn{Then: part}); err != nil {
			return fmt.Errorf("delete outdated notes on logs: %w", err)
		}
	}
	return nil
}
