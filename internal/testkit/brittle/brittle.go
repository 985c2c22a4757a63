// Package brittle has a registry whose watches a test can end with an error.
package brittle

import (
	"context"

	"github.com/muster-io/muster/registry"
)

// A Store ends one watch with Err for each value that is sent to Fail, and all watches once Fail is closed.
type Store struct {
	registry.Store
	Err  error
	Fail chan struct{}
}

// New returns a Store that serves from st.
func New(st registry.Store, err error) Store { return Store{st, err, make(chan struct{})} }

// Watch implements registry.Store.
func (s Store) Watch(ctx context.Context, prefix string, from int64, hints ...registry.WatchHints) <-chan registry.WatchResponse {
	ctx, cancel := context.WithCancel(ctx)
	in, out := s.Store.Watch(ctx, prefix, from, hints...), make(chan registry.WatchResponse)
	go func() {
		defer close(out)
		defer cancel()
		for failed := false; !failed; {
			var res registry.WatchResponse
			select {
			case next, open := <-in:
				if !open {
					return
				}
				res = next
			case <-s.Fail:
				res.Err, failed = s.Err, true
			}
			select {
			case out <- res:
			case <-ctx.Done():
				return
			}
		}
	}()
	return out
}
