package etcd

import (
	"context"
	"errors"
	"strings"
	"sync"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/muster-io/muster/internal/testkit/certs"
	"github.com/muster-io/muster/internal/testkit/scratch"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

func TestHorizonSparesTheLastMinute(t *testing.T) {
	h, began := horizon{recent: recentHistory}, time.Now()
	for _, step := range []struct {
		second         int
		revision, want int64
	}{
		{0, 100_000, 0}, // the age of what a start finds is unknown
		{30, 200_000, 0},
		{59, 300_000, 0},
		{60, 400_000, 100_000},
		{89, 500_000, 100_000},
		{90, 500_000, 200_000},
		{1000, 900_000, 500_000}, // after a standstill
		{1060, 900_010, 899_010}, // a short history is cheap at any age
	} {
		if got := h.advance(step.revision, began.Add(time.Duration(step.second)*time.Second)); got != step.want {
			t.Errorf("at second %d: got %d, want %d", step.second, got, step.want)
		}
	}
}

// startWithViewer starts a server with the clients of an owner and of a viewer.
func startWithViewer(t *testing.T, recent time.Duration) (s *Server, owner, viewer *etcdclient.Store) {
	ca, viewers := certs.New(t, "ca"), certs.New(t, "viewers")
	node := ca.Issue(t, "node", nil)
	o := freePorts(t, scratch.Dir(t))
	o.ListenClient = strings.Replace(o.ListenClient, "http:", "https:", 1)
	o.CACert, o.Cert, o.Key, o.ViewerCACert, o.recentHistory = ca.Cert, node.Cert, node.Key, viewers.Cert, recent
	s, err := StartServer(t.Context(), o)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(s.Close)
	open := func(own certs.Certificate) *etcdclient.Store {
		st, err := OpenAsTool(t.Context(), etcdclient.Options{Endpoints: []string{s.Endpoint}, CACert: ca.Cert, Cert: own.Cert, Key: own.Key, DialTimeout: longEnough})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { st.Close() })
		return st
	}
	return s, open(node), open(viewers.Issue(t, "viewer", nil))
}

// writeHistory makes more revisions than are cheap, and returns the last.
func writeHistory(t *testing.T, s *Server, value []byte) int64 {
	const writers = 20
	var work sync.WaitGroup
	for range writers {
		work.Go(func() {
			for range (cheapHistory + 500) / writers {
				if _, err := s.etcd.Server.Put(t.Context(), &pb.PutRequest{Key: []byte("/a"), Value: value}); err != nil {
					t.Error(err)
				}
			}
		})
	}
	work.Wait()
	return s.etcd.Server.KV().Rev()
}

func awaitHorizon(t *testing.T, s *Server, want int64) {
	wait.Until(t, "the history is old", func() bool { return s.callers.horizon.Load() == want })
}

func TestViewerWatchesRecentHistory(t *testing.T) {
	t.Parallel()
	s, _, viewer := startWithViewer(t, time.Hour)
	writeHistory(t, s, nil)
	if res := <-viewer.Client().Watch(within(t, longEnough), "/a", clientv3.WithRev(1)); len(res.Events) == 0 {
		t.Errorf("got %v", res.Err())
	}
}

func TestViewersWatchFromFarBackIsCompacted(t *testing.T) {
	t.Parallel()
	s, owner, viewer := startWithViewer(t, 600*time.Millisecond)
	ctx := within(t, longEnough)
	present := viewer.Client().Watch(ctx, "/b", clientv3.WithCreatedNotify())
	<-present
	horizon := writeHistory(t, s, nil) - cheapHistory
	awaitHorizon(t, s, horizon)

	for _, from := range []int64{1, horizon - 1} {
		if res := <-viewer.Client().Watch(ctx, "/a", clientv3.WithRev(from)); !errors.Is(res.Err(), rpctypes.ErrCompacted) || res.CompactRevision != horizon {
			t.Errorf("from %d: %d events, compacted at %d, %v", from, len(res.Events), res.CompactRevision, res.Err())
		}
	}
	if res := <-viewer.Watch(ctx, "/", 2); !errors.Is(res.Err, registry.ErrCompacted) {
		t.Errorf("the watch of a Store: %d events, %v", len(res.Events), res.Err)
	}
	for from, st := range map[int64]*etcdclient.Store{horizon: viewer, 2: owner} {
		if res := <-st.Client().Watch(ctx, "/a", clientv3.WithRev(from)); len(res.Events) == 0 || res.Events[0].Kv.ModRevision != from {
			t.Errorf("from %d: %d events, %v", from, len(res.Events), res.Err())
		}
	}
	if _, err := owner.Client().Put(ctx, "/b", ""); err != nil {
		t.Fatal(err)
	}
	if res := <-present; len(res.Events) != 1 {
		t.Errorf("another watch of the stream: %v", res.Err())
	}
}

func TestViewersWatchThatFallsFarBehindEnds(t *testing.T) {
	t.Parallel()
	s, _, viewer := startWithViewer(t, 600*time.Millisecond)
	ctx, cancel := context.WithCancel(within(t, longEnough))
	defer cancel()
	watch, err := pb.NewWatchClient(viewer.Client().ActiveConnection()).Watch(ctx, grpc.MaxCallRecvMsgSize(16<<20))
	if err == nil {
		err = watch.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("/a")}}})
	}
	if err == nil {
		_, err = watch.Recv()
	}
	if err != nil {
		t.Fatal(err)
	}
	last := writeHistory(t, s, make([]byte, 8<<10)) // the stream's window fills before the horizon
	awaitHorizon(t, s, last-cheapHistory)
	for err == nil {
		var res *pb.WatchResponse
		if res, err = watch.Recv(); err == nil && res.Events[len(res.Events)-1].Kv.ModRevision == last {
			t.Fatal("the watch has caught up")
		}
	}
	if status.Code(err) != codes.Unavailable {
		t.Errorf("got %v, after which a client does not resume", err)
	}
}
