package cutover

import (
	"context"
	"encoding/json"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// This file has the old clients: those that have sent a daemon a request which Kafka 4 would refuse.

const (
	// OldClientFinding is the name under which an operator accepts that an old client no longer needs Muster.
	OldClientFinding = "old-client"
	// MaxOldClients is the number of old clients from which on the registry keeps no further names.
	MaxOldClients = 1000
	// FurtherClients is the name that stands for all old clients beyond MaxOldClients.
	FurtherClients = "others"

	// oldClientLasts is how long an old client counts after its last request. A weekly job stays within it.
	oldClientLasts = 8 * 24 * time.Hour
	// seenPrecision is how much later than its LastSeen a client may have sent a request. It keeps the writes rare.
	seenPrecision = time.Hour
	maxClientID   = 255
)

// An OldClient is the registry's record of one client id on one host.
type OldClient struct {
	Version  int32     `json:"version"`
	LastSeen time.Time `json:"last_seen"`
	// Accepted is set from an operator's "muster cutover accept" until the client's next request.
	Accepted *Acceptance `json:"accepted,omitempty"`

	Name     string `json:"-"` // see ClientName
	revision int64
}

// ClientName returns the name of an old client, as ID@HOST. The id is escaped, so that any id can be printed and typed.
func ClientName(id, host string) string {
	return url.PathEscape(safetext.Clip(id, maxClientID)) + "@" + host
}

// Counts reports whether the client may have sent a request within the last eight days.
func (c OldClient) Counts(now time.Time) bool {
	return now.Sub(c.LastSeen) < oldClientLasts+seenPrecision
}

// parseOldClient takes an unreadable record for that of a client which has just been seen, so that an operator must decide about it.
func parseOldClient(name string, kv registry.KV) (c OldClient) {
	if json.Unmarshal(kv.Value, &c) != nil {
		c = OldClient{Version: 1, LastSeen: time.Now().UTC().Truncate(time.Second)}
	}
	c.Name, c.revision = name, kv.ModRevision
	return c
}

// ReadOldClients returns the stored old clients, also those that no longer count.
func ReadOldClients(ctx context.Context, st registry.Store, root registry.Root) ([]OldClient, error) {
	kvs, _, err := registry.List(ctx, st, In(root).Dir(DirClients), 0)
	if err != nil {
		return nil, fmt.Errorf("read the old clients: %w", err)
	}
	return In(root).Parse(kvs).OldClients, nil
}

// StoreOldClients records that clients have sent requests, which ends their acceptances. seen has the time of each name's last request.
func StoreOldClients(ctx context.Context, st registry.Store, root registry.Root, seen map[string]time.Time) error {
	stored, err := ReadOldClients(ctx, st, root)
	if err != nil {
		return err
	}
	return WriteAll(ctx, st, In(root).oldClientWrites(stored, seen, time.Now()))
}

// oldClientWrites also deletes the clients that no longer count.
func (p Paths) oldClientWrites(stored []OldClient, seen map[string]time.Time, now time.Time) (ops []registry.Op) {
	known := map[string]OldClient{}
	for _, c := range stored {
		if c.Counts(now) {
			known[c.Name] = c
		} else {
			ops = append(ops, IfUnchanged(registry.Delete(p.ofGroup(DirClients, c.Name)), c.revision))
		}
	}
	for name, at := range seen {
		if _, exists := known[name]; !exists && len(known) >= MaxOldClients {
			name = FurtherClients
		}
		if c, exists := known[name]; exists && c.Accepted == nil && at.Sub(c.LastSeen) < seenPrecision {
			continue
		}
		known[name] = OldClient{Version: 1, LastSeen: at.UTC().Truncate(time.Second)}
		key := p.ofGroup(DirClients, name)
		// etcd refuses a transaction that changes a key twice.
		ops = slices.DeleteFunc(ops, func(op registry.Op) bool {
			deletesIt := op.Txn != nil && op.Txn.Then[0].Key == key
			return op.Key == key || deletesIt
		})
		ops = append(ops, Put(key, known[name], 0))
	}
	return ops
}

// SetAccepted stores the field Accepted of clients that ReadOldClients has returned. It leaves out a client that has sent a request since.
func SetAccepted(ctx context.Context, st registry.Store, root registry.Root, clients []OldClient) error {
	ops := make([]registry.Op, len(clients))
	for i, c := range clients {
		ops[i] = IfUnchanged(Put(In(root).ofGroup(DirClients, c.Name), c, 0), c.revision)
	}
	return WriteAll(ctx, st, ops)
}
