package etcdclient

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/muster-io/muster/internal/base/libtext"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// streamHeader is the gRPC header with the name of a watch stream.
const streamHeader = "muster-stream"

// watchContext is the same for Watch and RequestProgress of a view, since the
// client shares a stream among those whose metadata are equal. A watch on a
// member that lost its leader ends, in place of hanging in the past.
func watchContext(ctx context.Context, stream registry.WatchStream) context.Context {
	return metadata.AppendToOutgoingContext(clientv3.WithRequireLeader(ctx), streamHeader, string(stream))
}

// Watch implements registry.Store.
func (s *Store) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	h := registry.JoinWatchHints(hints)
	switch {
	case h.Exact:
		return s.watchRange(ctx, prefix, "", from, h)
	case h.First != "" && h.End != "":
		return s.watchRange(ctx, max(prefix, h.First), min(registry.PrefixEnd(prefix), h.End), from, h)
	case len(h.Omit) > len(prefix) && strings.HasPrefix(h.Omit, prefix):
		return s.watchAround(ctx, prefix, from, h)
	}
	return s.watchRange(ctx, prefix, registry.PrefixEnd(prefix), from, h)
}

// watchOptions adds previous values, unless the watch has declined them.
func watchOptions(h registry.WatchHints, options ...clientv3.OpOption) []clientv3.OpOption {
	if !h.NoPrevious && h.Stream == "" {
		return append(options, clientv3.WithPrevKV())
	}
	return options
}

// watchRange watches the keys from first up to, but not including, end. An empty end means
// only the first.
//
// It begins one revision early and leaves that out: etcd answers no progress
// request of a stream as long as one of its watches begins in the future, and
// "after what I have read" is the future until somebody writes.
func (s *Store) watchRange(ctx context.Context, first, end string, from int64, h registry.WatchHints) <-chan registry.WatchResponse {
	w := &watch{s: s, out: make(chan registry.WatchResponse), from: from, quiet: h.Quiet}
	w.open = func(ctx context.Context, c *conn) clientv3.WatchChan {
		// Without a connection this blocks until there is one.
		return c.client.Watch(watchContext(ctx, h.Stream), cmp.Or(first, "\x00"), // the client's word for the first key
			watchOptions(h, clientv3.WithRange(end), clientv3.WithRev(max(w.from-1, 1)), clientv3.WithProgressNotify())...)
	}
	s.streams.Store(w, h.Stream)
	go func() {
		defer s.streams.Delete(w)
		if !w.quiet {
			defer s.conns.keepAsking()()
		}
		w.run(ctx)
	}()
	return w.out
}

// WatchKey implements registry.Store. Other metadata mean another stream: see
// Watch. It begins with the present and asks for the past: etcd brings a watch that
// begins in the past up to date only every 100 ms, and the holder of a partition
// that is waited for gives it up sooner than that.
func (s *Store) WatchKey(ctx context.Context, key string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	h := registry.JoinWatchHints(hints)
	w := &watch{s: s, out: make(chan registry.WatchResponse), from: from, quiet: h.Quiet}
	streams := min(1+s.keyWatches.Add(1)/keysPerStream, maxKeyStreams)
	name := "keys" + strconv.FormatInt(rand.N(streams), 10)
	w.open = func(ctx context.Context, c *conn) clientv3.WatchChan {
		stream := metadata.AppendToOutgoingContext(watchContext(ctx, ""), "muster-watch", name)
		return c.client.Watch(stream, key, watchOptions(h, clientv3.WithCreatedNotify())...)
	}
	w.created = func(ctx context.Context) registry.WatchResponse { return s.present(ctx, key, w.from) }
	go func() {
		defer s.keyWatches.Add(-1)
		w.run(ctx)
	}()
	return w.out
}

// etcd's client creates the watches of a stream one after the other, each with a round trip. A rebalance
// waits for them, so a Store with many watches of keys uses several streams.
const keysPerStream, maxKeyStreams = 32, 8

// maxRenewals tokens in a row may be refused to a watch, each after a longer pause,
// until its reader is told.
const (
	maxRenewals  = 5
	renewalPause = 100 * time.Millisecond
)

// maxQuietCatchUp is how old the position of a quiet watch may be if it is to go on at another member.
// To catch up, etcd reads all writes since, and a whole fleet would ask for that just when a member is lost.
const maxQuietCatchUp = 30 * time.Second

var errFarBehind = errors.New("the watch is too far behind to go on at another etcd member")

// watch is one watch, carried on where it was when the Store turns to another member.
type watch struct {
	s     *Store
	out   chan registry.WatchResponse
	from  int64     // the first revision that has not been passed on
	quiet bool      // see registry.WatchHints
	heard time.Time // when from was last raised
	open  func(ctx context.Context, c *conn) clientv3.WatchChan
	// created reads what is there, once a watch that begins with the present stands.
	created func(ctx context.Context) registry.WatchResponse
}

func (w *watch) run(ctx context.Context) {
	defer close(w.out)
	w.heard = time.Now()
	for renewals := 0; ; {
		began := time.Now()
		c, _ := w.s.conns.use(ctx)
		over, err := w.follow(ctx, c)
		if over || ctx.Err() != nil {
			return
		}
		if w.s.conns.closed() {
			w.pass(ctx, registry.WatchResponse{Err: registry.ErrStoreClosed})
			return
		}
		// A stream keeps the token that it was opened with, and etcd forgets tokens.
		if errors.Is(err, rpctypes.ErrInvalidAuthToken) || errors.Is(err, rpctypes.ErrAuthOldRevision) {
			if time.Since(began) > renewalPause*maxRenewals {
				renewals = 0
			}
			renewals++
			if renewals <= maxRenewals && pause.Sleep(ctx, time.Duration(renewals-1)*renewalPause) {
				w.s.conns.renew(c)
			}
		}
		if w.s.conns.left(c) {
			if w.quiet && time.Since(w.heard) > maxQuietCatchUp {
				w.pass(ctx, registry.WatchResponse{Err: errFarBehind})
				return
			}
			continue
		}
		if err != nil {
			w.pass(ctx, registry.WatchResponse{Err: w.s.explain(err)})
		}
		return
	}
}

// follow passes on what a watch on one member brings, until that ends. over is true
// once the reader was told of the end; an error has not been passed on.
func (w *watch) follow(ctx context.Context, c *conn) (over bool, err error) {
	bound, release := bind(ctx, c.ctx)
	defer release()
	from := w.open(bound, c)
	for {
		var res clientv3.WatchResponse
		var more bool
		select {
		case res, more = <-from:
		// The client closes the channel then, but one that ended together with its
		// stream only when it has another stream: when the member is back.
		case <-bound.Done():
		}
		if !more {
			return false, nil
		}
		if res.CompactRevision == 0 && res.Err() != nil {
			return false, watchError(res.Err())
		}
		r := watchResponse(res, w.from)
		if w.created != nil && res.Created && r.Err == nil && r.Revision >= w.from {
			r = w.created(ctx)
			w.from = r.Revision + 1 // what the read has seen comes once more
		}
		if !w.pass(ctx, r) {
			return true, nil
		}
	}
}

// watchError reads the error that etcd ends a single watch with: it comes as text.
func watchError(err error) error {
	if deniedProfile(err) { // it has ended the whole stream, and has its code
		return err
	}
	if _, text, ok := strings.Cut(err.Error(), libtext.StatusText); ok {
		return rpctypes.Error(status.Error(codes.Unknown, text))
	}
	return err
}

// pass hands on a response that says anything; false if it was the last.
func (w *watch) pass(ctx context.Context, r registry.WatchResponse) bool {
	if r.Err == nil && !r.Progress && len(r.Events) == 0 {
		return true
	}
	select {
	case w.out <- r:
		w.from = max(w.from, r.Revision+1)
		w.heard = time.Now()
		return r.Err == nil
	case <-ctx.Done():
		return false
	}
}

func watchResponse(res clientv3.WatchResponse, from int64) registry.WatchResponse {
	r := registry.WatchResponse{Revision: res.Header.Revision, Progress: res.IsProgressNotify(), CompactRevision: res.CompactRevision}
	if res.CompactRevision != 0 {
		r.Err = registry.ErrCompacted
	}
	for _, e := range res.Events {
		if e.Kv.ModRevision < from {
			continue
		}
		ev := registry.Event{KV: convertKV(e.Kv), Deleted: e.Type == clientv3.EventTypeDelete}
		if e.PrevKv != nil {
			was := convertKV(e.PrevKv)
			ev.Previous = &was
		}
		r.Events = append(r.Events, ev)
	}
	// A watch that catches up is sent in batches of whole revisions, each under the
	// header of the store's newest one: only what the events say has been reached.
	if n := len(r.Events); n > 0 {
		r.Revision = r.Events[n-1].ModRevision
	}
	return r
}

// RequestProgress implements registry.Store.
func (s *Store) RequestProgress(ctx context.Context, streams ...registry.WatchStream) error {
	if s.conns.closed() {
		return registry.ErrStoreClosed
	}
	c, _ := s.conns.use(ctx)
	ctx, release := bind(ctx, c.ctx)
	defer release()
	if len(streams) == 0 {
		open := map[registry.WatchStream]bool{"": true}
		for _, stream := range s.streams.Range {
			open[stream.(registry.WatchStream)] = true
		}
		streams = slices.Collect(maps.Keys(open))
	}
	for _, stream := range streams {
		if err := c.client.RequestProgress(watchContext(ctx, stream)); err != nil {
			return s.explain(err)
		}
	}
	return nil
}
