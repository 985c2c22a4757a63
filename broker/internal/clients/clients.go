// Package clients collects what the clients of one daemon do, and keeps their records in the registry up
// to date. Package cutover has the records, and says what they are for.
package clients

import (
	"context"
	"strings"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/kafka/usage"
	"github.com/muster-io/muster/registry"
)

const (
	// savePause is the least time between two comparisons with the registry. Few of them lead to a write.
	// A new drop ends that pause after dropPause, because the status knows of the drop only from the registry.
	savePause, dropPause = 10 * time.Second, time.Second
	// saveLimit bounds one comparison. It is short, because a daemon that stops waits for the last one.
	saveLimit = 3 * time.Second
	// maxClients is larger than the registry's limit, so that the Keeper can count the clients that get no record.
	maxClients = 2 * cutover.MaxClients
)

// Options configure a Keeper. All fields are required.
type Options struct {
	BrokerID int32
	Store    registry.Store
	Root     registry.Root
	Failures *retrylog.Tracker
	// VerifyCluster precedes each comparison, because a key in a registry that has lost its keys would block the restore.
	VerifyCluster func(context.Context) error
}

// A Sender is a client id on a host.
type Sender struct{ ID, Host string }

// A Use is what one request shows of its client; see cutover.Client.
type Use struct {
	Wrote, Read, Old bool
	Group            string // empty unless the request is that of a member or a committer
}

// A Keeper remembers the clients of one daemon for eight days, and stores them. It is safe for concurrent use.
type Keeper struct {
	opts           Options
	noted, dropped chan struct{}
	saving         chan struct{} // has a token while save runs

	mu   sync.Mutex
	seen map[Sender]*cutover.Client // the zero Sender has the clients that do not fit
}

// New returns a Keeper. The caller must Run it.
func New(o Options) *Keeper {
	return &Keeper{opts: o, noted: make(chan struct{}, 1), dropped: make(chan struct{}, 1), saving: make(chan struct{}, 1), seen: map[Sender]*cutover.Client{}}
}

// Note takes a request. Each Produce and each Fetch comes here, so Note allocates nothing for a known client.
func (k *Keeper) Note(from Sender, u Use, at time.Time) {
	seen := cutover.Client{LastSeen: at.UTC(), Wrote: u.Wrote, Read: u.Read, Old: u.Old}
	k.mu.Lock()
	defer k.mu.Unlock()
	c := k.entry(from, &seen)
	if u.Group != "" {
		seen.LastInGroup = seen.LastSeen
		c.AddGroup(u.Group)
	}
	c.Add(&seen)
	pause.Signal(k.noted)
}

// NoteDrop takes a refusal of an admitted client's Produce request. It sets the drop's times and daemon.
func (k *Keeper) NoteDrop(from Sender, d cutover.Drop, at time.Time) {
	d.First, d.Last, d.Broker = at.UTC(), at.UTC(), k.opts.BrokerID
	seen := cutover.Client{LastSeen: d.Last, Wrote: true, Drops: []cutover.Drop{d}}
	k.mu.Lock()
	defer k.mu.Unlock()
	c := k.entry(from, &seen)
	if len(c.Drops) == 0 || d.Last.Sub(c.Drops[0].Last) >= savePause {
		pause.Signal(k.dropped)
	}
	c.Add(&seen)
	pause.Signal(k.noted)
}

// entry returns the entry that takes what has been seen of a client. The caller holds k.mu.
func (k *Keeper) entry(from Sender, seen *cutover.Client) *cutover.Client {
	// The consumer of Kafka 0.8.1 adds the name of its thread to its id, and that name is new after each start.
	from.ID, _, _ = strings.Cut(from.ID[:min(len(from.ID), 2*cutover.MaxClientID)], "-ConsumerFetcherThread-")
	if c := k.seen[from]; c != nil {
		return c
	}
	if seen.Fits(maxClients, len(k.seen)) {
		c := &cutover.Client{Name: cutover.ClientName(from.ID, from.Host)}
		k.seen[Sender{strings.Clone(from.ID), strings.Clone(from.Host)}] = c
		return c
	}
	if k.seen[Sender{}] == nil {
		k.seen[Sender{}] = &cutover.Client{Name: cutover.FurtherClients}
	}
	return k.seen[Sender{}]
}

// Run stores the clients until ctx ends. It then stores the exact times too, because no daemon can tell them afterwards.
func (k *Keeper) Run(ctx context.Context) {
	for ctx.Err() == nil {
		await(ctx, k.noted, cutover.RewriteAfter) // the last request of a client that has fallen silent is due by then
		if ctx.Err() == nil {
			_, _ = k.save(ctx, cutover.RewriteAfter) // save reports its failure, and asks for another attempt
		}
		pause.Sleep(ctx, dropPause)
		await(ctx, k.dropped, savePause-dropPause)
	}
	_, _ = k.save(context.WithoutCancel(ctx), 0) // likewise
}

func await(ctx context.Context, signal <-chan struct{}, limit time.Duration) {
	select {
	case <-signal:
	case <-time.After(limit):
	case <-ctx.Done():
	}
}

// Save returns nil when the registry has the role of each client that was noted before the call. It
// also returns the times of the clients' last requests, which the registry may lack, by the clients' names.
func (k *Keeper) Save(ctx context.Context) (map[string]usage.Latest, error) {
	seen, err := k.save(ctx, cutover.RewriteAfter)
	latest := make(map[string]usage.Latest, len(seen))
	for _, c := range seen {
		if c.LastSeen.After(latest[c.Name].Request) { // long ids may have the same name
			latest[c.Name] = usage.Latest{Request: c.LastSeen, InGroup: c.LastInGroup}
		}
	}
	return latest, err
}

func (k *Keeper) save(ctx context.Context, rewriteAfter time.Duration) ([]cutover.Client, error) {
	ctx, cancel := context.WithTimeout(ctx, saveLimit)
	defer cancel()
	select {
	case k.saving <- struct{}{}:
		defer func() { <-k.saving }()
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	}
	seen := k.remembered(time.Now())
	if len(seen) == 0 {
		return nil, nil
	}
	err := k.opts.VerifyCluster(ctx)
	if err == nil {
		err = cutover.StoreClients(ctx, k.opts.Store, k.opts.Root, seen, rewriteAfter)
	}
	k.opts.Failures.Note(retrylog.Work("storing the records of the clients"), err, time.Now())
	if err != nil {
		pause.Signal(k.noted)
	}
	return seen, err
}

// remembered returns the clients that still count, and forgets the others.
func (k *Keeper) remembered(now time.Time) []cutover.Client {
	k.mu.Lock()
	defer k.mu.Unlock()
	list := make([]cutover.Client, 0, len(k.seen))
	for from, c := range k.seen {
		if c.Counts(now) {
			list = append(list, *c)
		} else {
			delete(k.seen, from)
		}
	}
	return list
}
