package cutover

import (
	"context"
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

var testPaths = In("")

// A consumerStore is the registry as a consumer sees it. Reads of the key unreadable fail. A worker may not write a Request.
type consumerStore struct {
	*memory.Store
	unreadable string
	worker     bool
}

func (s consumerStore) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if r.Key == s.unreadable {
		return registry.RangeResult{}, errors.New("etcd is down")
	}
	return s.Store.Range(ctx, r)
}

func (s consumerStore) Txn(ctx context.Context, t registry.Txn) (registry.TxnResult, error) {
	if s.worker && len(t.Then) > 0 && strings.HasPrefix(t.Then[0].Key, testPaths.Dir(DirRecopy)) {
		return registry.TxnResult{}, registry.ErrPermission
	}
	return s.Store.Txn(ctx, t)
}

// storeAfterKafka returns a registry in which Muster has taken the group g, and the group has last run at Kafka.
func storeAfterKafka(t *testing.T) *memory.Store {
	st := memory.New()
	mustWrite(t, st, Put(testPaths.Record("g"), Record{Version: 1, State: Here}, 0), Put(testPaths.Copies("g"), Copies{Version: 1, AtKafka: true}, 0))
	return st
}

func mustWrite(t *testing.T, st registry.Store, ops ...registry.Op) {
	if err := WriteAll(t.Context(), st, ops); err != nil {
		t.Error(err)
	}
}

// onRequest writes the answer to the first key that appears in a directory.
func onRequest(t *testing.T, st *memory.Store, dir string, answer func(registry.KV) registry.Op) {
	changes := st.Watch(t.Context(), testPaths.Dir(dir), st.Revision()+1)
	go func() {
		for change := range changes {
			if len(change.Events) > 0 {
				mustWrite(t, st, answer(change.Events[0].KV))
				return
			}
		}
	}()
}

func TestNoConsumerStartsAtOffsetsThatWereNotComparedWithKafkas(t *testing.T) {
	copies := func(json string) registry.Op { return registry.Put(testPaths.Copies("g"), []byte(json), 0) }
	for _, c := range []struct {
		name   string
		store  consumerStore
		before []registry.Op
		dir    string
		answer func(registry.KV) registry.Op
		starts bool
	}{
		{name: "etcd fails", store: consumerStore{unreadable: testPaths.Copies("g")}},
		{name: "no daemon runs"},
		{name: "no daemon runs for a worker", store: consumerStore{worker: true}},
		{name: "the copier fails", dir: DirRecopy, answer: func(kv registry.KV) registry.Op { return Put(kv.Key, Request{Refused: "Kafka is down"}, kv.Lease) }},
		{name: "the copier answers", starts: true, dir: DirRecopy, answer: func(kv registry.KV) registry.Op { return registry.Delete(kv.Key) }},
		{name: "the copier has answered only an earlier worker", store: consumerStore{worker: true}, before: []registry.Op{copies(`{"at_kafka":true,"answered":"2"}`)}},
		{name: "the copier answers a worker", store: consumerStore{worker: true}, starts: true, dir: DirWanted, answer: func(kv registry.KV) registry.Op {
			return copies(`{"at_kafka":true,"answered":"` + string(registry.FormatOffset(kv.ModRevision)) + `"}`)
		}},
		{name: "the copier sees the worker's group return", store: consumerStore{worker: true}, starts: true, dir: DirWanted, answer: func(registry.KV) registry.Op { return copies(`{}`) }},
		{name: "the group has last run at Muster", starts: true, before: []registry.Op{copies(`{}`)}},
		{name: "the group gets no copies", store: consumerStore{worker: true}, starts: true, before: []registry.Op{registry.Delete(testPaths.Record("g"))}},
	} {
		t.Run(c.name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				c.store.Store = storeAfterKafka(t)
				mustWrite(t, c.store, c.before...)
				if c.answer != nil {
					onRequest(t, c.store.Store, c.dir, c.answer)
				}
				if _, err := ReadToStart(t.Context(), c.store, "", "g"); (err == nil) != c.starts {
					t.Errorf("got the error %v; the consumer should start: %v", err, c.starts)
				}
				if kv, _, _ := registry.GetKey(t.Context(), c.store, testPaths.Wanted("g")); kv != nil {
					t.Errorf("%s is left behind", kv.Key)
				}
			})
		})
	}
}

func TestAReaderWaitsForASlowCopier(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st, began := storeAfterKafka(t), time.Now()
		timer := time.AfterFunc(time.Minute, func() { mustWrite(t, st, Put(testPaths.Copies("g"), Copies{Version: 1}, 0)) })
		defer timer.Stop()
		if _, err := Admit(t.Context(), consumerStore{Store: st, worker: true}, "", "g"); err != nil || time.Since(began) < time.Minute {
			t.Errorf("got the error %v after %s, want none after the copier's minute", err, time.Since(began))
		}
	})
}
