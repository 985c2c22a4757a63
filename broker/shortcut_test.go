//go:build integration

package broker

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/muster-io/muster/internal/base/freeport"
	"github.com/muster-io/muster/internal/testkit/scratch"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcd"
	"github.com/muster-io/muster/registry/etcdclient"
)

// hangingStore takes one transaction, and never answers it.
type hangingStore struct {
	registry.Store
	taken chan struct{}
}

func (s hangingStore) Txn(ctx context.Context, _ registry.Txn) (registry.TxnResult, error) {
	close(s.taken)
	<-ctx.Done()
	return registry.TxnResult{}, ctx.Err()
}

// startMembers starts a cluster of three members of etcd. The caller closes them.
func startMembers(t *testing.T) []*etcd.Server {
	options, servers, errs := make([]etcd.ServerOptions, 3), make([]*etcd.Server, 3), make([]error, 3)
	var peers []string
	for i := range options {
		options[i] = etcd.ServerOptions{Name: fmt.Sprint("m", i), Dir: scratch.Dir(t),
			ListenClient: "http://" + freeport.Must(), ListenPeer: "http://" + freeport.Must()}
		peers = append(peers, options[i].Name+"="+options[i].ListenPeer)
	}
	var starting sync.WaitGroup
	for i, o := range options {
		o.InitialCluster = strings.Join(peers, ",")
		starting.Go(func() { servers[i], errs[i] = etcd.Start(t.Context(), o, false, etcdclient.Options{}) })
	}
	starting.Wait()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
	return servers
}

func TestShortcutLastsWhileTheConnectionUsesTheOwnMember(t *testing.T) {
	t.Parallel()
	servers := startMembers(t)
	own, closeOwn := servers[0], sync.OnceFunc(servers[0].Close)
	defer closeOwn()
	defer servers[1].Close()
	defer servers[2].Close()
	ctx, cancel := context.WithTimeout(t.Context(), wait.Patience)
	defer cancel()
	client, err := etcdclient.Open(ctx, own.Reach(etcdclient.Options{}))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	direct := hangingStore{taken: make(chan struct{})}
	s := shortcut{client, direct, client, own}
	if _, err := s.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Get("/key")}}); err != nil {
		t.Fatalf("a read, which must use the connection: %v", err)
	}

	write, hung := registry.Txn{Then: []registry.Op{registry.Put("/key", nil, 0)}}, make(chan error, 1)
	go func() {
		var err error
		for err == nil { // the connection takes a write that meets a doubt
			_, err = s.Txn(ctx, write)
		}
		hung <- err
	}()
	select {
	case <-direct.taken:
	case err := <-hung:
		t.Fatalf("no write has skipped the connection: %v", err)
	}
	closeOwn()
	if err := <-hung; !errors.Is(err, etcdclient.ErrUnknown) {
		t.Fatalf("the write at the member that was left: %v, want an unknown outcome", err)
	}
	wait.For(t, func() string { // perhaps after an election
		if _, err := s.Txn(ctx, write); err != nil {
			return err.Error()
		}
		return ""
	})
}
