package client

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/group/ride"
	"github.com/muster-io/muster/registry"
)

const (
	// directoryAge is how long dials go by the last read of the registry, unless they doubt it.
	directoryAge = time.Second
	// readLimit bounds a read, which goes on when the dial that began it has stopped waiting.
	readLimit = 10 * time.Second
	// readPatience is how long after its beginning dials wait for a read. They wait longer for the
	// first, and for one about a new address, because they have nothing else to go by.
	readPatience      = 250 * time.Millisecond
	firstReadPatience = 4 * time.Second
)

var errNoKey = errors.New("the registry has no usable cluster key")

// A directory remembers what the registry says about reaching the daemons. Only connections make
// it read, one read at a time, so it costs nothing while they last, and needs no Close.
type directory struct {
	store registry.Store
	root  registry.Root

	mu sync.Mutex
	// A daemon stays when its record is gone, because it may only have lost its session.
	daemons   map[int32]daemon
	clusterID string
	key       *access.Key      // the last that was read
	denied    bool             // the process may not read the key
	unlisted  bool             // the process may not list the daemons
	foreign   map[string]error // by advertised address; see OtherCluster
	asked     map[string]int   // by address that was dialed without a route: the read that tells whose it is

	// Reads are numbered from 1.
	begun, applied int
	wanted         int           // the oldest that nobody doubts
	beganAt        time.Time     // of the last
	failed         bool          // the last one to end
	reading        chan struct{} // closed when the read under way ends; nil if there is none
}

// daemon is the last known registration of a broker id.
type daemon struct {
	address, inner string
	keyed          bool
	revision       int64
	seen           int // the last read that found it
	path           path
}

// A route says how to reach the broker at an address. The zero value stands for one that is no
// daemon of this cluster.
type route struct {
	daemon
	id        int32
	clusterID string
	key       *access.Key
}

// route returns what is known now.
func (d *directory) route(address string) (r route) {
	d.mu.Lock()
	defer d.mu.Unlock()
	for id, b := range d.daemons {
		switch {
		case b.address != address:
		case b.seen > r.seen:
			r = route{b, id, d.clusterID, d.key}
		case b.seen == r.seen: // the address does not say which daemon is meant
			r.inner, r.keyed = "", r.keyed || b.keyed
		}
	}
	if d.clusterID == "" { // nobody could tell who answers
		r.inner = ""
	}
	r.keyed = r.keyed && !d.denied
	return r
}

// ask is doubt for an address without a route. Only its first dial depends on the read, so that a
// broker that is no daemon stays reachable while the registry is not.
func (d *directory) ask(address string) int {
	number := d.doubt()
	d.mu.Lock()
	defer d.mu.Unlock()
	d.asked[address] = cmp.Or(d.asked[address], number)
	return number
}

// awaitAddress reports whether the registry has said if address is a daemon's, or will not say.
func (d *directory) awaitAddress(ctx context.Context, address string) bool {
	if d.route(address) != (route{}) {
		return true
	}
	d.mu.Lock()
	number := d.asked[address]
	d.mu.Unlock()
	has := d.await(ctx, number, firstReadPatience)
	d.mu.Lock()
	defer d.mu.Unlock()
	return has || d.unlisted
}

// setPath notes which address has reached the daemon. A failure counts only for its registration.
// A lost race is not certain, and leaves a greater path in place.
func (d *directory) setPath(r route, p path, certain bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if b := d.daemons[r.id]; b.inner == r.inner && (p == byInner || b.revision == r.revision) {
		if certain || p > b.path {
			b.path = p
		}
		d.daemons[r.id] = b
	}
}

// doubt makes later connections wait for a read that has not begun yet, and returns its number.
func (d *directory) doubt() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.wanted = d.begun + 1
	return d.wanted
}

// refresh begins a read if the last one is old. It returns the number of the read to go by.
func (d *directory) refresh() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.beganAt) >= directoryAge {
		d.beginRead()
	}
	return max(d.wanted, d.begun)
}

// await reports whether the directory has the read with that number, or a later one. It waits
// until that read is as old as patience, and not at all while the registry fails.
func (d *directory) await(ctx context.Context, number int, patience time.Duration) bool {
	for {
		done, until, has := d.pursue(number, patience)
		if done == nil {
			return has
		}
		select {
		case <-done:
		case <-time.After(time.Until(until)):
			return false
		case <-ctx.Done():
			return false
		}
	}
}

// pursue is one round of await. done is nil if there is nothing to wait for.
func (d *directory) pursue(number int, patience time.Duration) (done <-chan struct{}, until time.Time, has bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.applied >= number {
		return nil, until, true
	}
	if !d.failed || time.Since(d.beganAt) >= directoryAge {
		d.beginRead()
	}
	switch {
	case d.failed:
		return nil, until, false
	case d.applied == 0:
		return d.reading, d.beganAt.Add(firstReadPatience), false
	}
	return d.reading, d.beganAt.Add(patience), false
}

// beginRead does nothing while a read is under way. The caller holds d.mu.
func (d *directory) beginRead() {
	if d.reading != nil {
		return
	}
	d.begun, d.beganAt, d.reading = d.begun+1, time.Now(), make(chan struct{})
	go func() {
		found, err := d.readListing()
		d.mu.Lock()
		defer d.mu.Unlock()
		if err == nil {
			d.applyListing(found)
		}
		d.unlisted = errors.Is(err, registry.ErrPermission)
		close(d.reading)
		d.reading, d.failed = nil, err != nil
	}()
}

// A listing is the result of a read. It has the key and the cluster id only if a daemon needs them.
type listing struct {
	daemons   map[int32]daemon
	clusterID string
	key       *access.Key
	denied    bool
}

// listingReads returns the reads of the daemons' records and of the cluster id.
func (d *directory) listingReads() (brokers, id registry.Op) {
	return registry.Op{Kind: registry.OpGet, Key: d.root.Brokers(), Prefix: true}, registry.Get(d.root.ClusterID())
}

func (d *directory) readListing() (listing, error) {
	ctx, cancel := context.WithTimeout(context.Background(), readLimit)
	defer cancel()
	brokers, id := d.listingReads()
	st := ride.Along(d.store, id)
	res, err := st.Txn(ctx, registry.Txn{Then: []registry.Op{brokers}})
	if err != nil {
		return listing{}, err
	}
	return d.completeListing(ctx, res.Items[0].KVs, st)
}

// ListAlong returns a Store for a transaction that comes just before the first dial of d. That transaction
// also reads how to reach the daemons, so that the dial need not.
func ListAlong(d Dialer, st registry.Store) registry.Store {
	if d.directory == nil {
		return st
	}
	return firstListing{st, d.directory}
}

type firstListing struct {
	registry.Store
	directory *directory
}

func (f firstListing) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	d := f.directory
	d.mu.Lock()
	unused := d.isUnused()
	d.mu.Unlock()
	if !unused {
		return f.Store.Txn(ctx, t)
	}
	brokers, id := d.listingReads()
	st := ride.Along(f.Store, brokers, id)
	res, err := st.Txn(ctx, t)
	if !st.Result.Succeeded {
		return res, err
	}
	found, failed := d.completeListing(ctx, st.Result.Items[0].KVs, st)
	d.mu.Lock()
	defer d.mu.Unlock()
	if failed == nil && d.isUnused() { // otherwise the dial makes its own read
		d.begun, d.beganAt = 1, time.Now()
		d.applyListing(found)
	}
	return res, nil
}

// isUnused reports whether no dial has begun a read, or waits for a later one. The caller holds d.mu.
func (d *directory) isUnused() bool { return d.begun == 0 && d.wanted == 0 }

// completeListing adds to the daemons' records what they need. st may have read the cluster id already.
func (d *directory) completeListing(ctx context.Context, records []registry.KV, st *ride.Store) (listing, error) {
	l := listing{daemons: map[int32]daemon{}}
	keyed, needID := false, false
	for _, kv := range records {
		if id, rec, err := d.root.ParseBroker(kv); err == nil { // Seeds reports the others
			l.daemons[id] = daemon{address: rec.Address(), inner: rec.Inner, keyed: rec.Keyed, revision: kv.ModRevision}
			keyed = keyed || rec.Keyed
			needID = needID || !rec.Keyed || rec.Inner != ""
		}
	}
	if keyed {
		kv, _, err := registry.GetKey(ctx, d.store, access.KeyPath(d.root))
		l.denied = errors.Is(err, registry.ErrPermission)
		if kv != nil {
			l.key, _ = access.ParseKey(*kv) // a damaged key counts as a missing one
		} else if err != nil && !l.denied {
			return l, err
		}
	}
	if needID || l.denied {
		kv, err := st.GetKey(ctx, d.root.ClusterID())
		if kv != nil {
			l.clusterID = string(kv.Value)
		} else if err != nil && !errors.Is(err, registry.ErrPermission) {
			return l, err
		}
	}
	return l, nil
}

// applyListing takes the result of the read under way. The caller holds d.mu.
func (d *directory) applyListing(l listing) {
	d.applied, d.clusterID = d.begun, cmp.Or(l.clusterID, d.clusterID)
	if l.key != nil || l.denied {
		d.key, d.denied = l.key, l.denied
	}
	for id, b := range l.daemons {
		// An inner address that was useless gets another chance with each registration.
		if was := d.daemons[id]; was.inner == b.inner && (was.revision == b.revision || was.path == byInner) {
			b.path = was.path
		}
		b.seen = d.applied
		d.daemons[id] = b
	}
}
