package client

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/access"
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
	daemons    map[int32]daemon
	clusterID  string
	identified map[int32]daemon // the registrations when clusterID was read
	key        *access.Key      // the last that was read
	denied     bool             // the process may not read the key
	unlisted   bool             // the process may not list the daemons
	foreign    map[string]error // by advertised address; see OtherCluster
	asked      map[string]int   // by address that was dialed without a route: the read that tells whose it is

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
	lease          registry.LeaseID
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

func (d *directory) readListing() (listing, error) {
	ctx, cancel := context.WithTimeout(context.Background(), readLimit)
	defer cancel()
	l := listing{daemons: map[int32]daemon{}}
	kvs, _, err := registry.List(ctx, d.store, d.root.Brokers(), 0)
	if err != nil {
		return l, err
	}
	keyed, needID := false, false
	for _, kv := range kvs {
		if id, rec, err := d.root.ParseBroker(kv); err == nil { // Seeds reports the others
			l.daemons[id] = daemon{address: rec.Address(), inner: rec.Inner, keyed: rec.Keyed, revision: kv.ModRevision, lease: kv.Lease}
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
	if (needID || l.denied) && !d.knowsClusterOf(l.daemons) {
		kv, _, err := registry.GetKey(ctx, d.store, d.root.ClusterID())
		if kv != nil {
			l.clusterID = string(kv.Value)
		} else if err != nil && !errors.Is(err, registry.ErrPermission) {
			return l, err
		}
	}
	return l, nil
}

// knowsClusterOf reports whether the cluster id was read under the same registrations. A daemon
// keeps its cluster for as long as its lease, so the id need not be read again.
func (d *directory) knowsClusterOf(daemons map[int32]daemon) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	for id, b := range daemons {
		if was := d.identified[id]; b.lease == 0 || b.lease != was.lease || b.revision != was.revision {
			return false
		}
	}
	return true
}

// applyListing takes the result of the read under way. The caller holds d.mu.
func (d *directory) applyListing(l listing) {
	d.applied, d.clusterID = d.begun, cmp.Or(l.clusterID, d.clusterID)
	if l.clusterID != "" {
		d.identified = l.daemons
	}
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
