// Counter is a sharded HTTP service that counts the calls for each key. Any copy takes any call,
// and passes it to the copy that owns the key. The owner keeps the key's calls in memory.
//
//	muster topics create counters --partitions 6 --no-log
//	counter -id a -listen 127.0.0.1:8001 &
//	counter -id b -listen 127.0.0.1:8002 &
//	curl -X PUT 'http://127.0.0.1:8001/count?key=apples&call=1'
//
// The caller names each call, and a name counts only once. A call that has failed may have been
// counted, so repeat it under the same name. A real service would forget old names.
//
// More partitions move most keys. This command pauses the group meanwhile, so no key has two owners:
//
//	muster topics alter counters --partitions 9
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"hash/crc32"
	"io"
	"log"
	"net/http"
	"net/url"
	"os"
	"os/signal"
	"sync"
	"syscall"
	"time"

	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

const (
	root         registry.Root = ""
	group, topic               = "counter", "counters"
	callLimit                  = time.Minute
)

var errNotOwner = errors.New("this copy does not own the key")

func main() {
	id := flag.String("id", "a", "name of this copy, which it keeps through restarts")
	listen := flag.String("listen", "127.0.0.1:8001", "address at which callers and other copies reach this one")
	etcd := flag.String("etcd", "http://127.0.0.1:2379", "address of etcd")
	flag.Parse()

	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	store, err := etcdclient.Open(ctx, etcdclient.Options{Endpoints: []string{*etcd}})
	if err != nil {
		log.Fatal(err)
	}
	defer store.Close()
	owners, err := membership.OpenOwners(ctx, store, root, group, topic)
	if err != nil {
		log.Fatal(err)
	}
	defer owners.Close()

	s := &service{store: store, owners: owners}
	http.Handle("PUT /count", handle(s.countAnywhere))
	http.Handle("PUT /forwarded", handle(s.countHere)) // never forwards, so no call goes in circles
	server := &http.Server{Addr: *listen, ReadTimeout: callLimit}
	go func() {
		if err := server.ListenAndServe(); !errors.Is(err, http.ErrServerClosed) {
			log.Fatal(err)
		}
	}()

	err = membership.Run(ctx, membership.Config{
		Store:          store,
		Root:           root,
		Group:          group,
		ID:             *id,
		Subscription:   membership.Subscription{Topics: map[string]int32{topic: 1}},
		Strategies:     []string{"sticky"},
		Address:        *listen,
		RestartWindow:  30 * time.Second, // a restart moves no partition
		Retry:          true,             // an error in one partition does not end the others
		SessionTimeout: 10 * time.Second,
		Watched:        true,
	}, s.ownShard)
	// Shutdown waits for the calls that are under way, which end within callLimit.
	if err := errors.Join(err, server.Shutdown(context.Background())); err != nil {
		log.Fatal(err)
	}
}

// handle serves a function that counts a call and returns the key's count.
func handle(count func(ctx context.Context, key, call string) (int, error)) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		key, call := r.URL.Query().Get("key"), r.URL.Query().Get("call")
		if key == "" || call == "" || len(key)+len(call) > 256 {
			http.Error(w, "want a key and a call, of up to 256 bytes together", http.StatusBadRequest)
			return
		}
		ctx, cancel := context.WithTimeout(r.Context(), callLimit)
		defer cancel()
		n, err := count(ctx, key, call)
		if err != nil {
			http.Error(w, err.Error(), http.StatusServiceUnavailable)
			return
		}
		fmt.Fprintln(w, n)
	}
}

type service struct {
	store  registry.Store
	owners *membership.Owners
	shards sync.Map // partition number -> *shard, while this copy owns the partition
}

// A shard is the memory of one ownership. It is complete, because nobody else can write its keys.
type shard struct {
	*membership.Ownership
	mu    sync.Mutex
	calls map[string]map[string]bool // for each key that was called, the etcd keys of its calls
}

func partitionOf(key string, partitions int) int32 {
	return int32(crc32.ChecksumIEEE([]byte(key)) % uint32(max(partitions, 1))) // 0 without a topic
}

func (s *service) ownShard(ctx context.Context, o *membership.Ownership) error {
	s.shards.Store(o.Partition.Number, &shard{Ownership: o, calls: map[string]map[string]bool{}})
	defer s.shards.Delete(o.Partition.Number)
	<-ctx.Done()
	return nil
}

// countAnywhere tries until the key's owner has counted the call. It does not wait for a later
// owner, because an owner refuses calls until its work has begun. Each attempt hashes the key
// again, because the topic may have grown.
func (s *service) countAnywhere(ctx context.Context, key, call string) (int, error) {
	for {
		n, err := s.countHere(ctx, key, call)
		if errors.Is(err, errNotOwner) {
			n, err = s.forward(ctx, key, call)
		}
		if err == nil {
			return n, nil
		}
		select {
		case <-time.After(50 * time.Millisecond):
		case <-ctx.Done():
			return 0, err
		}
	}
}

func (s *service) forward(ctx context.Context, key, call string) (n int, err error) {
	partition := partitionOf(key, s.owners.Partitions())
	owner, owned := s.owners.Lookup(partition)
	if !owned {
		return 0, fmt.Errorf("partition %d has no owner", partition)
	}
	// A frozen owner neither answers nor hangs up, so give up as soon as it has a successor.
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	go func() {
		_, _ = s.owners.Await(ctx, partition, owner.Token)
		cancel()
	}()
	query := url.Values{"key": {key}, "call": {call}}.Encode()
	req, err := http.NewRequestWithContext(ctx, http.MethodPut, "http://"+owner.Address+"/forwarded?"+query, nil)
	if err != nil {
		return 0, err
	}
	res, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, err
	}
	defer res.Body.Close()
	if res.StatusCode != http.StatusOK {
		reason, _ := io.ReadAll(res.Body)
		return 0, fmt.Errorf("%s answers: %s", owner.Member, reason)
	}
	_, err = fmt.Fscanln(res.Body, &n)
	return n, err
}

// countHere counts the call if this copy owns the key.
func (s *service) countHere(ctx context.Context, key, call string) (int, error) {
	found, _ := s.shards.Load(partitionOf(key, s.owners.Partitions()))
	sh, owned := found.(*shard)
	// s.owners may not know yet that the topic has grown, so the ownership's number decides.
	if !owned || !sh.Alive() || partitionOf(key, sh.Partitions()) != sh.Partition.Number {
		return 0, errNotOwner
	}
	sh.mu.Lock()
	defer sh.mu.Unlock()
	prefix := "/counter/" + url.PathEscape(key) + "/"
	if sh.calls[key] == nil {
		stored, _, err := registry.List(ctx, s.store, prefix, 0)
		if err != nil {
			return 0, err
		}
		sh.calls[key] = map[string]bool{}
		for _, kv := range stored {
			sh.calls[key][kv.Key] = true
		}
	}
	// This process may have been frozen since Alive, and have a successor. Only the token keeps
	// its write out then. A repeated call writes the same etcd key, so it counts once.
	res, err := s.store.Txn(ctx, registry.Txn{
		If:   []registry.Cond{registry.CreatedAt(root.Group(group).Owner(sh.Partition), sh.Token)},
		Then: []registry.Op{registry.Put(prefix+call, fmt.Append(nil, sh.Token), 0)},
	})
	if err != nil {
		return 0, err
	}
	if !res.Succeeded {
		sh.Fenced()
		return 0, errNotOwner
	}
	sh.calls[key][prefix+call] = true
	return len(sh.calls[key]), nil
}
