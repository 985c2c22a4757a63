package daemons

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net"
	"os"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

func confirmationsPrefix(root registry.Root) string { return access.ProgressPrefix(root) + "daemons/" }

// ConfirmationKey returns where a daemon keeps its Confirmation.
func ConfirmationKey(root registry.Root, id int32) string {
	return confirmationsPrefix(root) + strconv.Itoa(int(id))
}

// A Confirmation says which users and ACLs a daemon has applied. The daemon writes it before it serves a client,
// and deletes it when it has stopped serving. It has no lease, because a daemon that is cut off from etcd serves on.
type Confirmation struct {
	Version int32 `json:"version"`
	// Revision is that of the daemon's view of access.Prefix, and Records the number of keys in the view.
	Revision int64  `json:"revision"`
	Records  int    `json:"records"`
	Hostname string `json:"hostname"` // of the daemon's machine
	Run      string `json:"run"`      // tells the starts of one id apart
}

// An accessState identifies the keys below access.Prefix as they were read at a revision.
type accessState struct {
	revision, lastPut int64
	records           int
}

// covers reports whether the daemon has applied all changes up to s. A deletion leaves no revision behind. But
// a view that has the last put can lack only deletions, and then it has more keys than s.
func (c Confirmation) covers(s accessState) bool {
	hasSameKeys := c.Revision >= s.lastPut && c.Records == s.records
	return c.Revision >= s.revision || hasSameKeys
}

// Laggards has the sorted ids of the daemons that have not confirmed the users and ACLs.
type Laggards struct {
	Registered []int32 // have a session with etcd
	Away       []int32 // have none, but are not known to have stopped
}

// An AccessWait waits until the daemons have applied the users and ACLs. It needs only etcd.
type AccessWait struct {
	Store registry.Store
	Root  registry.Root
	// ForAway also waits for the daemons that have no session.
	ForAway bool
	// Dial, if set, connects to the address of such a daemon. A refusal shows that the daemon does not run.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

const (
	firstLook, slowestLook = 2 * time.Millisecond, 200 * time.Millisecond
	// probeLimit bounds an attempt to connect to a daemon, and is the pause before the next.
	probeLimit = time.Second
)

// Await waits for all changes so far, until the deadline. It returns the daemons that lag at its last look, which
// it takes even if the deadline has passed.
func (w AccessWait) Await(ctx context.Context, deadline time.Time) (Laggards, error) {
	kvs, revision, err := registry.List(ctx, w.Store, access.Prefix(w.Root), 0)
	if err != nil {
		return Laggards{}, fmt.Errorf("read users and ACLs: %w", err)
	}
	wanted := accessState{revision: revision, records: len(kvs)}
	for _, kv := range kvs {
		wanted.lastPut = max(wanted.lastPut, kv.ModRevision)
	}
	// A daemon that starts after it was seen to have stopped loads the changes before it serves.
	stopped := map[int32]bool{}
	var nextProbe time.Time
	for backoff := (pause.Backoff{Min: firstLook, Max: slowestLook}); ; {
		isLast := !time.Now().Before(deadline)
		lag, away, err := w.look(ctx, wanted)
		if err != nil {
			return Laggards{}, err
		}
		if w.ForAway && w.Dial != nil && len(away) > 0 && (isLast || time.Now().After(nextProbe)) {
			for id, d := range away {
				stopped[id] = stopped[id] || w.refuses(ctx, d)
			}
			nextProbe = time.Now().Add(probeLimit)
		}
		lag.Away = slices.DeleteFunc(slices.Sorted(maps.Keys(away)), func(id int32) bool { return stopped[id] })
		awaitsAway := w.ForAway && len(lag.Away) > 0
		if isLast || len(lag.Registered) == 0 && !awaitsAway {
			return lag, nil
		}
		if !backoff.Wait(ctx) {
			return lag, context.Cause(ctx)
		}
	}
}

// An absentee is a daemon without a session.
type absentee struct{ address, hostname string }

// look returns the Laggards that are registered, and the absentees that have not confirmed.
func (w AccessWait) look(ctx context.Context, wanted accessState) (lag Laggards, away map[int32]absentee, _ error) {
	var reads []registry.Op
	for _, prefix := range []string{w.Root.Brokers(), Prefix(w.Root), confirmationsPrefix(w.Root)} {
		reads = append(reads, registry.Op{Kind: registry.OpGet, Key: prefix, Prefix: true})
	}
	res, err := w.Store.Txn(ctx, registry.Txn{Then: reads})
	if err != nil {
		return lag, nil, fmt.Errorf("read the daemons' confirmations: %w", err)
	}
	stored := map[string]registry.KV{}
	for _, kv := range res.Items[2].KVs {
		stored[kv.Key] = kv
	}
	away = map[int32]absentee{}
	expected := Parse(w.Root, slices.Concat(res.Items[0].KVs, res.Items[1].KVs), nil).Expected
	for _, id := range slices.Sorted(maps.Keys(expected)) {
		d := expected[id]
		kv, serves := stored[ConfirmationKey(w.Root, id)]
		var c Confirmation
		// A restore into an etcd with lower revisions brings back confirmations that seem to be ahead of everything.
		valid := json.Unmarshal(kv.Value, &c) == nil && c.Version == 1 && c.Revision < kv.ModRevision
		switch {
		case !serves, valid && c.covers(wanted):
		case d.Down:
			away[id] = absentee{net.JoinHostPort(d.Host, strconv.Itoa(int(d.Port))), c.Hostname}
		default:
			lag.Registered = append(lag.Registered, id)
		}
	}
	return lag, away, nil
}

// refuses reports whether the daemon's machine says that nothing listens at its address. Silence proves nothing,
// and nor does a name that only the cluster's network knows, or the loopback address of another machine.
func (w AccessWait) refuses(ctx context.Context, d absentee) bool {
	ctx, cancel := context.WithTimeout(ctx, probeLimit)
	defer cancel()
	conn, err := w.Dial(ctx, "tcp", d.address)
	if err == nil {
		_ = conn.Close() // nothing was sent
		return false
	}
	failed, ok := errors.AsType[*net.OpError](err)
	if !ok || !errors.Is(err, syscall.ECONNREFUSED) {
		return false
	}
	if at, ok := failed.Addr.(*net.TCPAddr); ok && !at.IP.IsLoopback() {
		return true
	}
	hostname, err := os.Hostname()
	return err == nil && hostname == d.hostname
}
