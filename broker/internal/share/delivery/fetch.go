package delivery

import (
	"container/list"
	"context"
	"slices"
	"time"

	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// A source is a partition at which a fetch waits.
type source struct {
	*sessionPartition
	window *window
	place  *list.Element // in the window's queue, while err is nil
	err    error
}

// fetch acquires records from the session's partitions, and waits if there are none. disk bounds
// the wait for windows that are loading.
func (x *exchange) fetch(ctx, disk context.Context) {
	sources := x.openSources(disk)
	wake := make(chan struct{}, 1)
	for i := range sources {
		if src := &sources[i]; src.err == nil {
			src.place = src.window.queue.enter(wake)
			x.Fetch.MaxWait = src.window.patience(x.session.holder, x.Fetch.MaxWait, &x.settings)
		}
	}
	x.await(ctx, sources, wake)
	for _, src := range sources {
		if src.err == nil {
			src.window.queue.leave(src.place)
		}
		listed, failed := src.listed.Swap(true), src.failed.Swap(src.err != nil)
		if !listed || failed || src.err != nil {
			x.list(src.Partition).FetchErr = src.err
		}
	}
}

func (x *exchange) openSources(ctx context.Context) []source {
	sources := mapped(x.service.sessions.nextFetch(x.session), func(p *sessionPartition) source {
		return source{sessionPartition: p, err: x.MayRead(p.Topic)}
	})
	for some := range slices.Chunk(sources, maxAtOnce) {
		for i := range some {
			if src := &some[i]; src.err == nil {
				src.window, src.err = x.service.openWindow(share.Key{Group: x.Group, Partition: src.Partition})
			}
		}
		for i := range some {
			if src := &some[i]; src.err == nil {
				src.err = src.window.awaitLoad(ctx)
			}
		}
	}
	return sources
}

// await returns when the response has records or a new error, or must leave. An error that the client
// already knows does not end the wait, because clients ask again at once.
func (x *exchange) await(ctx context.Context, sources []source, wake <-chan struct{}) {
	timer := time.NewTimer(x.Fetch.MaxWait)
	defer timer.Stop()
	for last := x.Fetch.MaxWait <= 0 || x.Fetch.MinBytes <= 0; ctx.Err() == nil && !x.opening.isOver(); {
		if (last || x.hasMinBytes(sources)) && x.acquire(sources, last) {
			return
		}
		if last || slices.ContainsFunc(sources, func(src source) bool { return src.err != nil && !src.failed.Load() }) {
			return
		}
		select {
		case <-wake:
		case <-x.opening:
		case <-timer.C:
			last = true
		case <-x.Fetch.Followed:
			last = true
		case <-x.Fetch.Draining:
			return
		case <-ctx.Done():
		}
	}
}

// hasMinBytes reports whether the logs may have enough for the fetch.
func (x *exchange) hasMinBytes(sources []source) bool {
	missing := min(x.Fetch.MinBytes, x.Fetch.MaxBytes)
	if missing <= recordbatch.HeaderSize {
		return true
	}
	for _, src := range sources {
		if src.err == nil && missing > 0 {
			missing -= src.window.availableBytes(missing, &x.settings)
		}
	}
	return missing <= 0
}

// acquire takes records where it is the fetch's turn, or everywhere at its last attempt. It reports
// whether it has found any.
func (x *exchange) acquire(sources []source, last bool) bool {
	b := budget{Want: x.Fetch.Want, bytes: x.Fetch.MaxBytes}
	for i := 0; i < len(sources) && b.Records > 0 && b.bytes > 0; i++ {
		if src := &sources[i]; src.err == nil && (last || src.window.queue.isFirst(src.place)) {
			var got share.ResponsePartition
			got, src.err = src.window.acquire(x.session, &b, &x.settings)
			if src.err != nil { // the fetch may wait on, but will not come back to this window
				src.window.queue.leave(src.place)
			}
			if len(got.Acquired) > 0 {
				out := x.list(src.Partition)
				out.Records, out.Acquired = got.Records, got.Acquired
			}
		}
	}
	return b.used
}
