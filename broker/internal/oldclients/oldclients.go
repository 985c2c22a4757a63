// Package oldclients keeps in the registry which clients send requests that Kafka 4 would refuse, so that
// "muster cutover finish" knows them after a restart of the daemon. Package cutover has the records.
package oldclients

import (
	"context"
	"maps"
	"net"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/registry"
)

const (
	// savePause is the least time between two comparisons with the registry. Few of them lead to a write.
	savePause = 10 * time.Second
	// saveLimit bounds one comparison. It is short, because a daemon that stops waits for the last one.
	saveLimit = 3 * time.Second
)

// Options configure a Keeper. All fields are required.
type Options struct {
	Store registry.Store
	Root  registry.Root
	// NoteAttempt gets the outcome of each attempt to store the clients.
	NoteAttempt func(retrylog.Subject, error)
}

// A Keeper collects the old clients of one daemon, and stores them. It is safe for concurrent use.
type Keeper struct {
	opts   Options
	noted  chan struct{}
	saving chan struct{} // has a token while Save runs

	mu      sync.Mutex
	unsaved map[string]time.Time // the last request of each client, by its name
}

// New returns a Keeper. The caller must Run it.
func New(o Options) *Keeper {
	return &Keeper{opts: o, noted: make(chan struct{}, 1), saving: make(chan struct{}, 1), unsaved: map[string]time.Time{}}
}

// Note takes a request that Kafka 4 would refuse. remote is the client's address, with or without a port. It does not block.
func (k *Keeper) Note(id, remote string) {
	if host, _, err := net.SplitHostPort(remote); err == nil {
		remote = host
	}
	k.add(cutover.ClientName(id, remote), time.Now())
}

func (k *Keeper) add(name string, at time.Time) {
	k.mu.Lock()
	defer k.mu.Unlock()
	if _, known := k.unsaved[name]; !known && len(k.unsaved) >= cutover.MaxOldClients {
		name = cutover.FurtherClients
	}
	if at.After(k.unsaved[name]) {
		k.unsaved[name] = at
	}
	pause.Signal(k.noted)
}

// Run stores the clients until ctx ends, and then once more.
func (k *Keeper) Run(ctx context.Context) {
	for running := true; running; running = pause.Sleep(ctx, savePause) {
		select {
		case <-k.noted:
			_ = k.Save(ctx) // Save reports its failure, and notes the clients again
		case <-ctx.Done():
		}
	}
	_ = k.Save(context.WithoutCancel(ctx)) // likewise
}

// Save returns nil when the registry knows of all requests that were noted before the call.
func (k *Keeper) Save(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, saveLimit)
	defer cancel()
	select {
	case k.saving <- struct{}{}:
		defer func() { <-k.saving }()
	case <-ctx.Done():
		return context.Cause(ctx)
	}
	k.mu.Lock()
	seen := maps.Clone(k.unsaved)
	clear(k.unsaved)
	k.mu.Unlock()
	if len(seen) == 0 {
		return nil
	}
	err := cutover.StoreOldClients(ctx, k.opts.Store, k.opts.Root, seen)
	k.opts.NoteAttempt(retrylog.Work("storing the clients that Kafka 4 would refuse"), err)
	if err != nil {
		for name, at := range seen {
			k.add(name, at)
		}
	}
	return err
}
