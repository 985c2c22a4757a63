package etcd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/storage/mvcc"

	"github.com/muster-io/muster/registry"
)

// scanPage is how many keys a filtered list takes from etcd's index at a time. Writes wait
// meanwhile.
const scanPage = 2000

// Filtered returns st for a [registry.View] of few keys among many. Its lists and watches of
// prefixes use this member's storage directly, and skip the keys that keep rejects at almost
// no cost. They need no permission, may lag behind the cluster, and omit Event.Previous.
func (s *Server) Filtered(st registry.Store, keep func(key string) bool) registry.Store {
	return &filtered{Store: st, server: s.etcd.Server, keep: keep}
}

type filtered struct {
	registry.Store
	server  *etcdserver.EtcdServer
	keep    func(key string) bool
	watches sync.Map // keys are the channels that ask a watch for its progress
}

func (f *filtered) Range(ctx context.Context, r registry.RangeRequest) (res registry.RangeResult, err error) {
	if !r.Prefix || r.ByCreated || r.Key == "" {
		return f.Store.Range(ctx, r)
	}
	res.Revision = f.server.KV().Rev()
	if r.Revision == 0 {
		r.Revision = res.Revision
	}
	for end := []byte(registry.PrefixEnd(r.Key)); ; {
		page, err := f.read(ctx, max(r.Key, r.After+"\x00"), end, mvcc.RangeOptions{Rev: r.Revision, Limit: scanPage, FastKeysOnly: true})
		if err != nil || len(page) == 0 {
			return res, err
		}
		for _, kv := range page {
			r.After = string(kv.Key)
			if !f.keep(r.After) {
				continue
			}
			res.More = r.Limit > 0 && int64(len(res.KVs)) == r.Limit
			if res.More {
				return res, nil
			}
			if !r.KeysOnly {
				whole, err := f.read(ctx, r.After, nil, mvcc.RangeOptions{Rev: r.Revision})
				if err != nil || len(whole) == 0 { // a compaction has overtaken the list
					return res, cmp.Or(err, registry.ErrCompacted)
				}
				kv = whole[0]
			}
			res.KVs = append(res.KVs, convertKV(kv))
		}
	}
}

func (f *filtered) read(ctx context.Context, key string, end []byte, o mvcc.RangeOptions) ([]*mvccpb.KeyValue, error) {
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case <-f.server.StoppingNotify():
		return nil, errors.New("the embedded etcd has stopped")
	default:
	}
	res, err := f.server.KV().Range(ctx, []byte(key), end, o)
	if errors.Is(err, mvcc.ErrCompacted) {
		err = registry.ErrCompacted
	}
	if err != nil {
		return nil, fmt.Errorf("read the embedded etcd: %w", err)
	}
	return res.KVs, nil
}

func (f *filtered) Watch(ctx context.Context, prefix string, from int64, _ ...registry.WatchHints) <-chan registry.WatchResponse {
	out, asked := make(chan registry.WatchResponse), make(chan struct{}, 1)
	f.watches.Store(asked, nil)
	stream := f.server.Watchable().NewWatchStream()
	// It starts a revision early, because a watch of the future reports no progress.
	id, err := stream.Watch(ctx, 0, []byte(prefix), []byte(registry.PrefixEnd(prefix)), max(from-1, 1),
		func(e *mvccpb.Event) (drop bool) { return e.Kv.ModRevision < from || !f.keep(string(e.Kv.Key)) })
	send := func(r registry.WatchResponse) bool {
		select {
		case out <- r:
			return r.Err == nil
		case <-ctx.Done():
			return false
		}
	}
	go func() {
		defer close(out)
		defer f.watches.Delete(asked)
		defer stream.Close()
		for ok := err == nil || send(registry.WatchResponse{Err: err}); ok; {
			select {
			case <-ctx.Done():
				return
			case <-asked:
				stream.RequestProgress(id)
			case r := <-stream.Chan():
				ok = send(convertResponse(r))
			}
		}
	}()
	return out
}

func (f *filtered) RequestProgress(context.Context, ...registry.WatchStream) error {
	for asked := range f.watches.Range {
		select {
		case asked.(chan struct{}) <- struct{}{}:
		default:
		}
	}
	return nil
}

func convertResponse(r mvcc.WatchResponse) registry.WatchResponse {
	if r.CompactRevision != 0 {
		return registry.WatchResponse{Err: registry.ErrCompacted, CompactRevision: r.CompactRevision}
	}
	out := registry.WatchResponse{Revision: r.Revision, Progress: len(r.Events) == 0}
	out.Events = slices.Grow(out.Events, len(r.Events))
	for _, e := range r.Events {
		out.Events = append(out.Events, registry.Event{KV: convertKV(e.Kv), Deleted: e.Type == mvccpb.Event_DELETE})
		out.Revision = e.Kv.ModRevision // r.Revision is too high while the watch catches up
	}
	return out
}

func convertKV(kv *mvccpb.KeyValue) registry.KV {
	return registry.KV{Key: string(kv.Key), Value: kv.Value, CreateRevision: kv.CreateRevision, ModRevision: kv.ModRevision, Lease: registry.LeaseID(kv.Lease), Version: kv.Version}
}
