package offsetroute

import (
	"context"
	"hash/maphash"
	"slices"
	"time"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/offsetstore"
	"github.com/muster-io/muster/broker/internal/registration"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// This file applies the rules of offsetstore.Order to the registry. Any daemon writes its keys, so
// the writer decides by what it last saw of a key, and its transaction compares the key's revision.

// storedKey is what the writer last saw of an offset key. The zero value stands for a missing key.
type storedKey struct {
	offset   int64
	revision int64
	foreign  int64 // the latest revision of the key that this daemon does not know as its own
	learned  int64 // when the writer read the key, in Unix ns; 0 if it has written the key since
}

// maxStoredKeys bounds the storedKeys, to about 21 MB. Beyond it the writer learns them anew.
const maxStoredKeys = 250_000

func (w *registryWriter) lookUp(key string) storedKey {
	return w.keys[maphash.String(w.seed, key)]
}

func (w *registryWriter) remember(key string, k storedKey) {
	w.keysMu.Lock()
	defer w.keysMu.Unlock()
	w.keys[maphash.String(w.seed, key)] = k
}

// knowsKeys reports whether the keys of all valid commits exist, as far as the writer knows.
func (w *registryWriter) knowsKeys(group string, commits []api.OffsetCommit) bool {
	paths, missingAt := w.opts.Root.Group(group), w.modes.missingAt(group)
	return !slices.ContainsFunc(commits, func(c api.OffsetCommit) bool {
		key := paths.Offset(partitionOf(c)) // outside the lock, which the writer takes for each key
		w.keysMu.Lock()
		defer w.keysMu.Unlock()
		return c.Err == nil && w.lookUp(key).revision <= missingAt
	})
}

// learn takes in the result of a Get.
func (w *registryWriter) learn(key string, kvs []registry.KV) {
	var k storedKey
	for _, kv := range kvs {
		if kv.ModRevision == w.lookUp(key).revision {
			return
		}
		offset, err := registry.ParseOffset(kv)
		if err != nil {
			offset = offsets.None // any commit may repair it
		}
		k = storedKey{offset: offset, revision: kv.ModRevision, foreign: kv.ModRevision, learned: time.Now().UnixNano()}
	}
	w.remember(key, k)
}

// wrote takes in a part that was stored at a revision.
func (w *registryWriter) wrote(part *registryPart, revision int64) {
	for _, p := range part.puts {
		if !p.overtaken {
			was := w.lookUp(p.key)
			w.remember(p.key, storedKey{offset: p.commit.Offset, revision: revision, foreign: was.foreign})
			p.request.newKeys = p.request.newKeys || was.revision <= p.request.missingAt
		}
	}
}

// screen marks the puts that may have been overtaken, and keeps only the others in part.ops. It
// reports whether that depends on the present values of the keys.
func (w *registryWriter) screen(part *registryPart) (depends bool) {
	shared := w.opts.Cluster.HasPeers()
	part.ops = part.ops[:0]
	type earlier struct {
		index      int // in part.ops
		epochIndex int // likewise, or 0 if the epoch's key is not written
		offset     int64
	}
	written := map[string]earlier{} // a transaction cannot write a key twice
	for i := range part.puts {
		p := &part.puts[i]
		k, c := w.lookUp(p.key), p.commit
		before, twice := written[p.key]
		if twice {
			k.offset = before.offset
		}
		if s := c.Sender; s != nil {
			scope := offsetstore.Scope{Group: p.group, Topic: c.Topic, Partition: c.Partition}
			depends = depends || shared || w.opts.Order.IsOld(scope, s)
			foreign := offsetstore.ForeignOffset{Group: p.group, Topic: c.Topic, Partition: c.Partition, Stored: k.foreign, Connected: s.Connected.UnixNano()}
			back := c.Offset < k.offset
			behindForeign := shared && k.foreign > w.revisionAt(s.Connected) && !w.opts.Order.AdmitOver(foreign, k.offset, c.Offset)
			// A daemon that was paused or cut off from etcd has sampled the revision too late.
			doubtful := k.learned != 0 && (back || k.learned > s.Connected.UnixNano())
			p.overtaken = behindForeign || doubtful && s.Abandoned() || !w.opts.Order.Admit(scope, s, back)
		}
		if p.overtaken {
			continue
		}
		if !twice {
			before.index, part.ops = len(part.ops), append(part.ops, registry.Op{})
		}
		part.ops[before.index] = registry.Put(p.key, registry.FormatOffset(c.Offset), 0)
		if p.epoch != nil {
			if before.epochIndex == 0 {
				before.epochIndex, part.ops = len(part.ops), append(part.ops, registry.Op{})
			}
			part.ops[before.epochIndex] = *p.epoch
		}
		before.offset = c.Offset
		written[p.key] = before
	}
	return depends
}

// revisionSample is the registry's revision soon after a time.
type revisionSample struct {
	at       time.Time
	revision int64 // 0 if it is unknown, so that every key counts as newer
}

// maxSamples bounds the samples. Connections older than all of them get the revision 0.
const maxSamples = 1 << 16

// Connected is called for each new connection of a Kafka client.
func (r *Router) Connected() {
	r.writer.connected.Store(true)
	r.writer.queued.Arrived()
}

// sampleRevision notes the revision for the connections that were opened since its last call.
func (w *registryWriter) sampleRevision(ctx context.Context) {
	if !w.connected.Swap(false) {
		return
	}
	sample := revisionSample{at: time.Now()}
	if w.opts.Cluster.HasPeers() {
		ctx, cancel := context.WithTimeout(ctx, registration.CallTimeout)
		defer cancel()
		_, sample.revision, _ = registry.GetKey(ctx, w.opts.Store, w.opts.Root.Broker(w.opts.BrokerID))
	}
	switch n := len(w.samples); {
	case n > 0 && w.samples[n-1].revision == sample.revision:
		w.samples = w.samples[:n-1]
	case n >= maxSamples:
		w.samples = slices.Delete(w.samples, 0, n/2)
		w.samples[0].revision = 0
	}
	w.samples = append(w.samples, sample)
}

// revisionAt returns the registry's revision when a connection was opened, or 0.
func (w *registryWriter) revisionAt(connected time.Time) int64 {
	i, _ := slices.BinarySearchFunc(w.samples, connected, func(s revisionSample, t time.Time) int { return s.at.Compare(t) })
	if i == len(w.samples) {
		return 0
	}
	return w.samples[i].revision
}
