package etcdclient

import (
	"context"
	"errors"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/muster-io/muster/registry"
)

func wantClosed(t *testing.T, what string, err error) {
	t.Helper()
	if !errors.Is(err, registry.ErrStoreClosed) || errors.Is(err, context.Canceled) || errors.Is(err, ErrUnknown) {
		t.Errorf("%s: got %v, want only ErrStoreClosed", what, err)
	}
}

func errorOf[T any](_ T, err error) error { return err }

func lastError(watch <-chan registry.WatchResponse) (err error) {
	for r := range watch {
		err = r.Err
	}
	return err
}

func TestEachCallOfAClosedStoreSaysSo(t *testing.T) {
	t.Parallel()
	st, ctx := openOwn(t), within(t, longEnough)
	lease, err := st.Grant(ctx, registry.MaxTTL)
	if err != nil {
		t.Fatal(err)
	}
	stream, err := st.KeepAlive(ctx, lease.ID)
	if err != nil {
		t.Fatal(err)
	}
	watches := func() []<-chan registry.WatchResponse {
		return []<-chan registry.WatchResponse{st.Watch(ctx, "/", 1), st.WatchKey(ctx, "/a", 1), st.Watch(ctx, "/", 1, registry.WatchHints{Omit: "/b/"})}
	}
	earlier, kv := watches(), clientv3.RetryKVClient(st.Client())
	write := registry.Txn{Then: []registry.Op{registry.Put("/a", nil, 0)}}
	st.Close()
	for what, err := range map[string]error{
		"Txn":             errorOf(st.Txn(ctx, write)),
		"TxnVia":          errorOf(st.TxnVia(ctx, kv, write)),
		"Range":           errorOf(st.Range(ctx, registry.RangeRequest{Key: "/a"})),
		"RequestProgress": st.RequestProgress(ctx),
		"Grant":           errorOf(st.Grant(ctx, registry.MaxTTL)),
		"Revoke":          st.Revoke(ctx, lease.ID),
		"Remaining":       errorOf(st.Remaining(ctx, lease.ID)),
		"KeepAlive":       errorOf(st.KeepAlive(ctx, lease.ID)),
		"Recv":            errorOf(stream.Recv()),
		"Send":            stream.Send(),
		"Renew":           st.Renew(ctx, lease.ID),
		"Health":          errorOf(st.Health(ctx, "")),
		"Members":         errorOf(st.Members(ctx)),
		"Quorum":          errorOf(st.Quorum(ctx)),
		"Reclaim":         errorOf(st.Reclaim(ctx)),
		"RemoveMember":    st.RemoveMember(ctx, 1),
		"CheckLimits":     st.CheckLimits(ctx, ""),
	} {
		wantClosed(t, what, err)
	}
	for _, watch := range append(earlier, watches()...) {
		wantClosed(t, "a watch", lastError(watch))
	}
}

func TestWriteUnderWayEndsWithTheStore(t *testing.T) {
	t.Parallel()
	arrived := make(chan struct{}, 1)
	st := openAt(t, intercepted(t, func(method string, _ any) error {
		if method == pb.KV_Txn_FullMethodName {
			arrived <- struct{}{}
			<-t.Context().Done()
		}
		return nil
	}))
	done := make(chan error)
	go func() {
		done <- errorOf(st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/a", nil, 0)}}))
	}()
	<-arrived
	st.Close()
	wantClosed(t, "Txn", <-done)
}

// The sessions are long, so that none ends by its deadline instead.
func TestLoopsOfTheRegistryEndWithTheStore(t *testing.T) {
	t.Parallel()
	st, ctx := openOwn(t), within(t, longEnough)
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	openSession := func() *registry.Session {
		s, err := registry.OpenSession(ctx, st, registry.SessionOptions{TTL: registry.MaxTTL})
		must(err)
		t.Cleanup(func() { wantClosed(t, "Session.Close", s.Close(ctx)) })
		return s
	}
	await := func(c <-chan error) error {
		select {
		case err := <-c:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	idle, waiter := openSession(), openSession()
	owned, err := registry.Own(ctx, openSession(), "/owned", []byte("a"))
	must(err)
	waited, lost, troubled := make(chan error, 1), make(chan error, 1), make(chan error, 1)
	go func() { waited <- errorOf(registry.Own(ctx, waiter, "/owned", []byte("b"))) }()
	announced, err := registry.Announce(ctx, st, registry.AnnounceOptions{Key: "/announced", TTL: registry.MaxTTL, Listener: func(e registry.AnnounceEvent) {
		if e.Kind == registry.AnnounceLost {
			lost <- e.Err
		} else if e.Kind != registry.AnnounceRegistered {
			t.Errorf("the announcement says: %v", e)
		}
	}})
	must(err)
	view := openView(t, st, registry.ViewOptions{Stall: 10 * longEnough, Listener: func(e registry.ViewEvent) { troubled <- e.Err }}, "/")
	st.Close()

	wantClosed(t, "the view's event", await(troubled))
	wantClosed(t, "Reload", view.Reload(ctx))
	wantClosed(t, "CatchUp", view.CatchUp(ctx, 1<<40))
	wantClosed(t, "Own", await(waited))
	<-owned.Done()
	wantClosed(t, "the ownership", owned.Err())
	wantClosed(t, "the announcement", await(lost))
	wantClosed(t, "Announcement.Close", announced.Close(ctx))
	idle.Check()
	<-idle.Done()
	wantClosed(t, "the session", idle.Err())
}
