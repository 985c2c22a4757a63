package keys

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// A reader that commits through Kafka's protocol or straight to etcd leaves no mark on its offsets.
// So its daemon, or the reader itself, keeps an ephemeral key below Committers while it is at work.
//
// Such a reader is at work from its third commit over one connection, if the commits are at least 2 s
// apart. An owner that commits with its fencing token is at work from its first commit. Both are at work
// until they close the connection, or have been silent for twice their last pause and for at least 30 s.
// [FindUnregistered] has the rule for a reader at the ZooKeeper port.

const (
	// A reader differs from a tool by steadyCommits commits, each at least commitSpacing after the last.
	steadyCommits   = 3
	commitSpacing   = 2 * time.Second
	minCommitterTTL = 30 * time.Second
	// committerLimit bounds the delay of a commit, which must not depend on the key.
	committerLimit = time.Second
)

// Committers returns what the keys of a group's Committers begin with.
func Committers(root registry.Root, group string) string {
	return root.Key("/cluster/committers/") + strings.TrimPrefix(root.Group(group).Prefix(), root.Groups())
}

type committerRecord struct {
	Version int32  `json:"version"`
	Client  string `json:"client"`
	Owner   bool   `json:"owner,omitempty"` // it commits with fencing tokens
}

// A Committer keeps the key of one reader in one group. It is safe for concurrent use.
type Committer struct {
	store          registry.Store
	prefix, client string

	mu      sync.Mutex
	commits int
	last    time.Time // of the last commit that has counted
	expires time.Time
	lease   registry.LeaseID
	closed  bool
}

// NewCommitter returns a Committer for the client of that name. The caller must close it.
func NewCommitter(st registry.Store, root registry.Root, group, client string) *Committer {
	return &Committer{store: st, prefix: Committers(root, group), client: safetext.Abridge(client, 300)}
}

// Committed notes a commit, and writes the key when that is due. An owner is a reader from its first commit on.
func (c *Committer) Committed(ctx context.Context, owner bool) {
	ttl := c.count(time.Now(), owner)
	if ttl == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, committerLimit)
	defer cancel()
	lease, err := c.store.Grant(ctx, ttl)
	if err != nil {
		return
	}
	value, _ := registry.Encode(committerRecord{Version: 1, Client: c.client, Owner: owner}) // it holds only text and numbers
	// A role that is limited to the group's keys stays unseen.
	_, _ = c.store.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put(c.prefix+registry.LeaseText(lease.ID), value, lease.ID)}})
	c.replace(ctx, lease.ID)
}

// Due reports whether a commit would count now. Most do not, and their callers can spare other checks.
func (c *Committer) Due() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return time.Since(c.last) >= commitSpacing
}

// count returns the time for which a new key is to last, or 0 if none is due.
func (c *Committer) count(now time.Time, owner bool) time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	gap := now.Sub(c.last)
	if gap < commitSpacing {
		return 0
	}
	if gap > LongestCommitGap {
		c.commits, gap = 0, 0
	}
	c.commits++
	c.last = now
	ttl := max(2*gap, minCommitterTTL)
	if reads := owner || c.commits >= steadyCommits; !reads || c.expires.Sub(now) > ttl*2/3 {
		return 0
	}
	c.expires = now.Add(ttl)
	return ttl
}

// replace revokes the former lease. The lease 0 closes c.
func (c *Committer) replace(ctx context.Context, lease registry.LeaseID) {
	c.mu.Lock()
	if !c.closed {
		c.closed = lease == 0
		c.lease, lease = lease, c.lease
	}
	c.mu.Unlock()
	if lease != 0 {
		_ = c.store.Revoke(ctx, lease) // otherwise it expires
	}
}

// Close deletes the key.
func (c *Committer) Close() {
	ctx, cancel := context.WithTimeout(context.Background(), 5*committerLimit)
	defer cancel()
	c.replace(ctx, 0)
}

// ReadReaders is like ReadUnregistered, but also finds the Committers.
func ReadReaders(ctx context.Context, st registry.Store, root registry.Root, group string, now time.Time) (Unregistered, error) {
	u, err := ReadUnregistered(ctx, st, root, group, now)
	if err != nil {
		return u, err
	}
	u.committers, _, err = registry.List(ctx, st, Committers(root, group), 0)
	if err != nil && !errors.Is(err, registry.ErrPermission) {
		return u, fmt.Errorf("look for the committers of group %s: %w", group, err)
	}
	return u, nil
}

// committersText describes the Committers of a group, or returns "". One with tokens has stopped when
// nothing is owned. One without them may be a member, since those of Kafka 0.8 do not name themselves.
func (g *Group) committersText(kvs []registry.KV) string {
	var clients []string
	for _, kv := range kvs {
		var rec committerRecord
		_ = json.Unmarshal(kv.Value, &rec) // its existence is what counts
		atWork := len(g.IDs) == 0
		if rec.Owner {
			atWork = len(g.Owners) > 0
		}
		if atWork {
			clients = append(clients, safetext.Escape(rec.Client))
		}
	}
	if len(clients) == 0 {
		return ""
	}
	slices.Sort(clients)
	return "a reader keeps its own position, and commits it to the group: " + safetext.List(slices.Compact(clients), 5)
}
