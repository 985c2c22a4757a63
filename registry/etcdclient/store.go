// Package etcdclient implements registry.Store on an external or embedded etcd cluster. It does not
// link etcd's server; package registry/etcd does.
//
// Call [Open], pass the [Store] to whatever needs a registry, and close it last.
package etcdclient

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/muster-io/muster/registry"
)

// Store is a registry.Store. Use Open, and Close it.
type Store struct {
	options Options
	secrets atomic.Pointer[tls.Config] // of new connections
	unused  atomic.Pointer[error]      // see TLSError
	conns   *conns
	renewer *renewer
	reads   keyReads
	roles   knownRoles

	flushLog func() // waits for the queued log records

	keyWatches atomic.Int64 // the calls of WatchKey that have not ended
	clock      bootClock
	callLimit  time.Duration
	streams    sync.Map // the name of the stream of each running Watch, by *watch
}

// Client is the connection in use, for what the Store has no word for. It is closed
// when the Store turns to another member.
func (s *Store) Client() *clientv3.Client {
	c, _ := s.conns.use(context.Background())
	return c.client
}

// Close closes the connection. It waits for the goroutines of the Store. All calls and watches, including
// those under way, then fail with [registry.ErrStoreClosed].
func (s *Store) Close() error {
	s.conns.close()
	s.flushLog()
	return nil
}

// Now implements registry.Store.
func (s *Store) Now() time.Duration { return s.clock.now() }

func convertKVs(kvs []*mvccpb.KeyValue) []registry.KV {
	out := make([]registry.KV, len(kvs))
	for i, kv := range kvs {
		out[i] = convertKV(kv)
	}
	return out
}

func convertKV(kv *mvccpb.KeyValue) registry.KV {
	return registry.KV{Key: string(kv.Key), Value: kv.Value, CreateRevision: kv.CreateRevision,
		ModRevision: kv.ModRevision, Lease: registry.LeaseID(kv.Lease), Version: kv.Version}
}

// Range implements registry.Store.
func (s *Store) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	key := r.Key
	var opts []clientv3.OpOption
	if r.Prefix {
		if r.After != "" {
			key = max(key, r.After+"\x00")
		}
		if key == "" {
			key = "\x00" // the client's word for the first key
		}
		opts = append(opts, clientv3.WithRange(registry.PrefixEnd(r.Key)))
	}
	if r.Revision != 0 {
		opts = append(opts, clientv3.WithRev(r.Revision))
	}
	if r.Limit != 0 {
		opts = append(opts, clientv3.WithLimit(r.Limit))
	}
	if r.Since != 0 {
		opts = append(opts, clientv3.WithMinModRev(r.Since))
	}
	if r.ByCreated {
		opts = append(opts, clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend))
	}
	if r.KeysOnly {
		opts = append(opts, clientv3.WithKeysOnly())
	}
	var res *clientv3.GetResponse
	err := s.call(ctx, again, func(ctx context.Context, c *conn) (err error) {
		res, err = c.client.Get(ctx, key, opts...)
		return err
	})
	if err != nil {
		return registry.RangeResult{}, err
	}
	if res.Header == nil || res.More && len(res.Kvs) == 0 {
		return registry.RangeResult{}, errIncomplete
	}
	kvs := convertKVs(res.Kvs)
	if r.KeysOnly {
		for i := range kvs {
			kvs[i].Lease = 0 // before 3.7 it is told
		}
	}
	result := registry.RangeResult{Revision: res.Header.Revision, KVs: kvs, More: res.More}
	if r.Since != 0 && !res.More {
		result.Older = res.Count - int64(len(kvs))
	}
	s.conns.identity.noteRange(r, result)
	return result, nil
}

// Grant implements registry.Store. etcd raises times to live that are shorter
// than its election takes; the answer says to what.
func (s *Store) Grant(ctx context.Context, ttl time.Duration) (registry.Lease, error) {
	seconds := int64((ttl + time.Second - 1) / time.Second)
	var res *clientv3.LeaseGrantResponse
	sent := time.Now()
	// A grant whose answer was lost leaves a lease without keys, which runs out.
	err := s.call(ctx, again, func(ctx context.Context, c *conn) (err error) {
		res, err = c.client.Grant(ctx, seconds)
		return err
	})
	if err != nil {
		return registry.Lease{}, err
	}
	lease := registry.Lease{ID: registry.LeaseID(res.ID), TTL: time.Duration(res.TTL) * time.Second}
	s.conns.noteLease(sent, lease.TTL)
	return lease, nil
}

// Revoke implements registry.Store.
func (s *Store) Revoke(ctx context.Context, id registry.LeaseID) error {
	tries := 0
	err := s.call(ctx, again, func(ctx context.Context, c *conn) error {
		tries++
		_, err := c.client.Revoke(ctx, clientv3.LeaseID(id))
		return err
	})
	if tries > 1 && errors.Is(err, registry.ErrLeaseNotFound) {
		return nil // the answer to an earlier try was lost
	}
	return err
}

// Remaining implements registry.Store.
func (s *Store) Remaining(ctx context.Context, id registry.LeaseID) (time.Duration, error) {
	var res *clientv3.LeaseTimeToLiveResponse
	err := s.call(ctx, again, func(ctx context.Context, c *conn) (err error) {
		if res, err = c.client.TimeToLive(ctx, clientv3.LeaseID(id)); err != nil || res.TTL >= 0 {
			return err
		}
		// A deposed leader lacks the leases of its successor. After a quorum read the member has them.
		if _, err = c.readQuorum(ctx); err == nil {
			res, err = c.client.TimeToLive(ctx, clientv3.LeaseID(id))
		}
		return err
	})
	if err != nil {
		return 0, err
	}
	if res.TTL < 0 {
		return 0, fmt.Errorf("lease %s: %w", registry.LeaseText(id), registry.ErrLeaseNotFound)
	}
	return time.Duration(res.TTL) * time.Second, nil
}
