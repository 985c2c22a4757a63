package groups

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/history"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// The keys of entries begin with their time, so the reader of a period can skip the old ones. But reasons follow from
// earlier entries, and so does a death that nobody has recorded yet. The reader therefore begins some time before the
// period, and goes further back in each group until the entries explain the period.

const (
	// lookBack is how long before a period its reader begins. It is also how far the clocks of members may differ.
	lookBack = time.Hour
	// It then goes back by minMoreEntries, and fetches 1/firstShare of the history's time for that. Both grow by lookBackGrowth.
	minMoreEntries, firstShare, lookBackGrowth = 2, 12, 4

	// A page of keys is small after a skip, because it ends in the oldest entries of the next group.
	minKeyPage, maxKeyPage = 64, 4096

	timeDigits = 13
)

// An entryKey is the beginning of an entry's key.
type entryKey struct {
	run string // all before the time; the coordinator's entries have a mark there, and follow those of members
	ms  int64
}

// parseEntryKey gives an entry with an unexpected name a time that lies in each period.
func parseEntryKey(paths registry.GroupPaths, key string) entryKey {
	name := strings.TrimLeft(key[len(paths.History()):], "abcdefghijklmnopqrstuvwxyz")
	digits, _, _ := strings.Cut(name, "-")
	ms, err := strconv.ParseInt(digits, 10, 64)
	if err != nil || len(digits) != timeDigits {
		return entryKey{ms: math.MaxInt64}
	}
	return entryKey{key[:len(key)-len(name)], ms}
}

// firstKey returns a key just before those of a run's entries from that time on.
func firstKey(run string, ms int64) string { return fmt.Sprintf("%s%0*d", run, timeDigits, max(ms, 0)) }

// listedGroup has the keys of a group.
type listedGroup struct {
	kvs     []registry.KV
	skipped bool // it lacks some entries before the time of the list, but never the first of a run
}

// listGroupsFrom lists the keys of all groups, and skips most entries before from, in milliseconds since 1970.
func listGroupsFrom(ctx context.Context, st registry.Store, root registry.Root, from int64) (map[string]*listedGroup, int64, error) {
	found := map[string]*listedGroup{}
	// etcd counts all keys up to the end of a range, whatever the limit. So each request has the prefix that
	// the last two skips share, or one as long as the last that was used up. Shorter ones wait on a stack.
	prefixes, lastSkip, usedUp := []string{root.Groups()}, "", 0
	req := registry.RangeRequest{Prefix: true, Limit: minKeyPage}
	for len(prefixes) > 0 {
		req.Key = prefixes[len(prefixes)-1]
		res, err := st.Range(ctx, req)
		if err != nil {
			return nil, 0, fmt.Errorf("list groups: %w", err)
		}
		if req.Revision == 0 {
			req.Revision = res.Revision
		}
		var name string
		for _, kv := range res.KVs {
			req.After, name = kv.Key, root.Locate(kv.Key).Group
			if found[name] == nil {
				found[name] = &listedGroup{}
			}
			found[name].kvs = append(found[name].kvs, kv)
		}
		if !res.More {
			prefixes, usedUp = prefixes[:len(prefixes)-1], len(req.Key)
			continue
		}
		req.Limit = min(2*req.Limit, maxKeyPage)
		paths := root.Group(name)
		if name == "" || !strings.HasPrefix(req.After, paths.History()) {
			continue
		}
		// A short history costs less than a request.
		if at := parseEntryKey(paths, req.After); at.ms < from && len(found[name].kvs) >= minKeyPage/4 {
			found[name].skipped = true
			req.After = max(req.After, firstKey(at.run, from)) // a time with more digits may sort before it
			req.Limit = minKeyPage
			if n := max(commonPrefix(lastSkip, paths.Prefix()), usedUp); n > len(req.Key) && n < len(paths.Prefix()) {
				prefixes = append(prefixes, paths.Prefix()[:n])
			}
			lastSkip, usedUp = paths.Prefix(), 0
		}
	}
	delete(found, "")
	return found, req.Revision, nil
}

// commonPrefix returns the length of the longest prefix of both.
func commonPrefix(a, b string) int {
	n := 0
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return n
}

// A periodReader reads the groups of one list.
type periodReader struct {
	store    registry.Store
	root     registry.Root
	revision int64
	filter   HistoryFilter
	from     int64 // as for listGroupsFrom
}

// read returns the events of a group in the period, and the entries that could not be read.
func (r periodReader) read(ctx context.Context, name string, listed *listedGroup, moves []cutover.Handover) ([]Event, []error, error) {
	g := keys.Parse(r.root, name, listed.kvs)
	old := oldEntries{periodReader: r, paths: g.Paths, oldest: oldestEntries(g), inHand: g.History}
	if listed.skipped {
		old.complete = r.from
	}
	for from, more := r.from, minMoreEntries; ; more *= lookBackGrowth {
		g.History = slices.DeleteFunc(slices.Clone(old.inHand), func(kv registry.KV) bool { return parseEntryKey(g.Paths, kv.Key).ms < from })
		past, bad := readPast(g)
		entries := past.dated(g, r.revision, moves)
		if cut := old.oldest.before(from); !cut.any() || r.filter.isExplained(g, past, entries, cut) {
			return r.filter.eventsOf(g, name, entries), bad, nil
		}
		var err error
		if from, err = old.goBack(ctx, from, more); err != nil {
			return nil, nil, fmt.Errorf("history of group %s: %w", name, err)
		}
	}
}

// oldEntries fetches more of a group's history than its reader parses, because a request costs as much as many entries.
type oldEntries struct {
	periodReader
	paths    registry.GroupPaths
	oldest   beginnings
	inHand   []registry.KV
	complete int64 // the time from which inHand lacks no entry
}

// goBack returns a time that lies at least one entry before from, and at most n.
func (o *oldEntries) goBack(ctx context.Context, from int64, n int) (int64, error) {
	since, first := o.filter.Since.UnixMilli(), min(o.oldest.members, o.oldest.coordinator)
	for {
		var times []int64
		for _, kv := range o.inHand {
			if ms := parseEntryKey(o.paths, kv.Key).ms; o.complete <= ms && ms < from {
				times = append(times, ms)
			}
		}
		if len(times) > 0 {
			slices.Sort(times)
			return newest(times, n)[0], nil
		}
		if o.complete <= first {
			return first, nil
		}
		o.complete = since - max(lookBackGrowth*(since-o.complete), (since-first)/firstShare)
		req := registry.RangeRequest{Key: o.paths.History(), Prefix: true, After: firstKey(o.oldest.firstRun, o.complete), Revision: o.revision}
		res, err := o.store.Range(ctx, req)
		if err != nil {
			return 0, err
		}
		o.inHand = res.KVs
	}
}

// beginnings has the times of a group's oldest entries.
type beginnings struct {
	members, coordinator int64
	firstRun             string
}

func oldestEntries(g *keys.Group) beginnings {
	b := beginnings{members: math.MaxInt64, coordinator: math.MaxInt64}
	for _, kv := range g.History {
		at := parseEntryKey(g.Paths, kv.Key)
		if at.run == g.Paths.History() {
			b.members = min(b.members, at.ms)
		} else {
			b.coordinator = min(b.coordinator, at.ms)
		}
		b.firstRun = cmp.Or(b.firstRun, at.run)
	}
	return b
}

// leftOut says whose old entries have not been read.
type leftOut struct{ members, coordinator bool }

func (b beginnings) before(ms int64) leftOut { return leftOut{b.members < ms, b.coordinator < ms} }

func (l leftOut) any() bool { return l.members || l.coordinator }

// isExplained reports whether the entries that were left out cannot change the period. told is what follows from past.
func (f HistoryFilter) isExplained(g *keys.Group, past past, told []Entry, cut leftOut) bool {
	inPeriod := func(e Entry) bool { return e.Time == nil || !e.Time.Before(f.Since) }
	if slices.ContainsFunc(told, inPeriod) {
		// A restart belongs to the rebalance before it, and a rebalance dates the ends of members.
		hasRebalance := slices.ContainsFunc(past, func(e Entry) bool { return e.Action == ActionRebalanced && !inPeriod(e) })
		lacksRebalance := cut.coordinator && !hasRebalance
		if lacksRebalance || !f.mayConcern(told) {
			return false
		}
	}
	if !cut.members {
		return true
	}
	claimed, joined := map[registry.Partition]bool{}, map[string]bool{}
	for _, e := range past {
		if e.Action != registry.ActionClaimed || e.written == nil {
			continue
		}
		joined[e.Member] = joined[e.Member] || history.Says(e.written.Causes, e.Member, history.Joined)
		for _, name := range e.Partitions {
			claimed[name.partition()] = claimed[name.partition()] || !inPeriod(e)
		}
	}
	// It must be known who had each partition when the period began.
	unknown := len(claimed) == 0 || slices.Contains(slices.Collect(maps.Values(claimed)), false) ||
		slices.ContainsFunc(g.Owners, func(k keys.Key[string]) bool { return !claimed[k.Partition] }) ||
		slices.ContainsFunc(g.Offsets, func(k keys.Key[int64]) bool { return !claimed[k.Partition] })
	if unknown {
		return false
	}
	// Only all entries of a session tell how it has ended, and what it had by then.
	lacksBeginning := func(e Entry) bool {
		ends := e.Action == ActionEnded || e.departure != ""
		isGone := func(c history.Cause) bool { return c.Event == history.Gone && c.Member != "" && !joined[c.Member] }
		endsItself := ends && !joined[e.Member]
		endsAnother := e.written != nil && slices.ContainsFunc(e.written.Causes, isGone)
		hasUnknownEnd := inPeriod(e) && (endsItself || endsAnother)
		return e.Time == nil || hasUnknownEnd
	}
	return !slices.ContainsFunc(told, lacksBeginning) && !slices.ContainsFunc(past, lacksBeginning)
}
