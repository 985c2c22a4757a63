package doctor

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/registry"
)

// Follower tells what changes in a registry, from now on.
type Follower struct {
	Store registry.Store
	Root  registry.Root
	// Path limits it to the keys at and below that path, counted from the root; "" is all
	// but the records of coordinators, below /coordination/.
	Path string
	// Started, if not nil, is called with the revision after which all is told.
	Started func(revision int64)
}

// maxQueued bounds the changes that wait for a slow reader.
const maxQueued = 200_000

// ErrSlowReader ends a Follower whose lines are not taken as fast as things change.
var ErrSlowReader = errors.New("the reader is too slow for the changes")

// Follow gives each line to emit, with the time at which it was learned, until ctx
// ends, which is no error, or emit returns false. History that is lost to a
// compaction is told by a line, after the difference that it made. The loss of the
// right to watch is an error, and so is a store that is closed.
func (f *Follower) Follow(ctx context.Context, emit func(at time.Time, l Line) bool) error {
	q := &queue{root: f.Root, path: strings.TrimSuffix(f.Path, "/"), kick: make(chan struct{}, 1)}
	prefix := f.Root.Key(q.path)
	_, now, err := registry.GetKey(ctx, f.Store, f.Root.ClusterID()) // for the revision
	if err != nil {
		return fmt.Errorf("read the registry: %w", err)
	}
	q.begin = now
	st, o := q.reportDenials(f.Store), registry.ViewOptions{Stall: silenceLimit, Listener: q.viewEvent}
	if coordination := f.Root.Coordination(); q.path == "" {
		prefix, st = f.Root.Prefix(), coordkeys.Skip(st, f.Root)
		o.Keep = func(key string) bool { return !strings.HasPrefix(key, coordination) }
	}
	var view *registry.View
	if strings.HasPrefix(prefix+"/", f.Root.Groups()) {
		view, err = keys.OpenViewWithSessions(ctx, st, f.Root, []string{prefix}, o, q.change)
	} else {
		view, err = registry.OpenView(ctx, st, []string{prefix}, o, q.change)
	}
	if err != nil {
		return fmt.Errorf("read the registry: %w", err)
	}
	defer view.Close()
	if f.Started != nil {
		f.Started(now)
	}
	return q.deliver(ctx, emit)
}

// deliver passes the queued lines to emit until ctx ends or emit returns false.
func (q *queue) deliver(ctx context.Context, emit func(at time.Time, l Line) bool) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-q.kick:
		}
		denial := q.denial.Load() // first, so that the lines from before it are all taken
		items, full := q.take()
		for _, it := range items {
			if !emit(it.at, q.fates.complete(ctx, it)) {
				return nil
			}
		}
		if full {
			return ErrSlowReader
		}
		if denial != nil {
			return fmt.Errorf("watch the registry: %w", *denial)
		}
	}
}

type queued struct {
	at   time.Time
	line Line
}

// queue is between the View, which must not wait, and the reader.
type queue struct {
	root  registry.Root
	path  string
	begin int64 // changes up to this revision are not told
	kick  chan struct{}
	fates fates

	denial atomic.Pointer[error] // why the store no longer lets the View read

	mu    sync.Mutex
	items []queued
	last  int64 // revision of the newest change
	full  bool
}

func (q *queue) change(s registry.Snapshot, events []registry.Event) {
	var news []registry.Event
	if s.Restores > 0 {
		q.begin = 0 // it is a revision from before the restore
	}
	for _, e := range events {
		if e.ModRevision > q.begin && (q.within(e.Key) || strings.HasPrefix(e.Key, keys.ZooKeeperSessionPrefix(q.root))) {
			news = append(news, e)
		}
	}
	q.fates.learn(q.root, news)
	lines := q.fates.narrate(q.root, news, func(key string) bool {
		_, inPath := s.Get(0, key)
		_, isSession := s.Get(1, key)
		return inPath || isSession
	})
	q.add(s.Revision, slices.DeleteFunc(lines, func(l Line) bool { return !q.within(q.root.Key(l.Path)) })...)
}

// within leaves out keys that only begin like the path.
func (q *queue) within(key string) bool {
	rest, ok := strings.CutPrefix(key, q.root.Key(q.path))
	return ok && (rest == "" || rest[0] == '/')
}

// viewEvent queues a line when the View falls silent, recovers or has missed changes.
func (q *queue) viewEvent(e registry.ViewEvent) {
	switch {
	case e.Kind == registry.ViewTrouble && errors.Is(e.Err, registry.ErrPermission), errors.Is(e.Err, registry.ErrStoreClosed):
		q.deny(e.Err)
	case e.Kind == registry.ViewTrouble:
		q.add(0, Line{Revision: e.Revision, Kind: KindSilent,
			Text: fmt.Sprintf("the registry has been silent for %.0f s; changes may appear late", e.Silent.Seconds())})
	case e.Kind == registry.ViewRecovered:
		q.add(0, Line{Revision: e.Revision, Kind: KindRecovered, Text: "the registry answers again"})
	case errors.Is(e.Err, registry.ErrCompacted):
		q.add(0, Line{Revision: e.Revision, Kind: KindMissed,
			Text: fmt.Sprintf("history was compacted before it was read: up to revision %d only the net changes were reported", e.Revision)})
	case e.Revision == q.newest():
		q.add(0, Line{Revision: e.Revision, Kind: KindMissed,
			Text: fmt.Sprintf("the keys were listed again: up to revision %d only the net changes were reported", e.Revision)})
	}
}

func (q *queue) deny(err error) {
	q.denial.Store(&err)
	pause.Signal(q.kick)
}

// reportDenials returns st with watches that tell q of a denial. A View would only try again, and
// report it much later.
func (q *queue) reportDenials(st registry.Store) registry.Store { return deniable{st, q} }

type deniable struct {
	registry.Store
	queue *queue
}

func (d deniable) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	in, out := d.Store.Watch(ctx, prefix, from, hints...), make(chan registry.WatchResponse)
	go func() {
		defer close(out)
		for r := range in {
			if errors.Is(r.Err, registry.ErrPermission) {
				d.queue.deny(r.Err)
			}
			select {
			case out <- r:
			case <-ctx.Done():
			}
		}
	}()
	return out
}

func (q *queue) newest() int64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.last
}

func (q *queue) add(revision int64, lines ...Line) {
	now := time.Now()
	q.mu.Lock()
	defer q.mu.Unlock()
	if revision != 0 {
		q.last = revision
	}
	for _, l := range lines {
		if len(q.items) == maxQueued {
			q.full = true
			break
		}
		q.items = append(q.items, queued{now, l})
	}
	pause.Signal(q.kick)
}

func (q *queue) take() (items []queued, full bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	items, q.items = q.items, nil
	return items, q.full
}
