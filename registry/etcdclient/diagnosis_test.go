package etcdclient

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/server/v3/embed"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/muster-io/muster/internal/testkit/etcdtest"
	"github.com/muster-io/muster/internal/testkit/relay"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

func TestEachCauseOfSilenceHasItsMessage(t *testing.T) {
	t.Parallel()
	for cause, says := range map[error]string{registry.ErrSlow: "slow", registry.ErrNoLeader: "start the members", registry.ErrUnreachable: "connection refused"} {
		t.Run(says, func(t *testing.T) {
			t.Parallel()
			var broken atomic.Bool
			member := etcdtest.Start(t, func(c *embed.Config) {
				c.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.ChainUnaryInterceptor(
					func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
						needsLeader := len(metadata.ValueFromIncomingContext(ctx, rpctypes.MetadataRequireLeaderKey)) > 0
						switch {
						case broken.Load() && needsLeader && cause == registry.ErrNoLeader:
							return nil, rpctypes.ErrGRPCNoLeader
						case broken.Load() && info.FullMethod != pb.Maintenance_Status_FullMethodName:
							<-ctx.Done()
						}
						return handle(ctx, req)
					})}
			})
			way := relay.Start(t, relay.Options{To: member})
			// With a second endpoint the Store doubts its member, which used to count as a lost quorum.
			st := openAt(t, way.Endpoint, silentEndpoint(t))
			broken.Store(true)
			if cause == registry.ErrUnreachable {
				way.Close()
			}
			told := func(err error) bool {
				if strings.Contains(err.Error(), "recover") {
					t.Fatalf("the advice does harm: %v", err)
				}
				return errors.Is(err, cause) && strings.Contains(err.Error(), says)
			}
			opened := make(chan error, 1)
			open := func() {
				_, err := Open(t.Context(), Options{Endpoints: []string{way.Endpoint}, DialTimeout: 3 * time.Second, FailFast: true})
				opened <- err
			}
			go open()
			wait.Until(t, "a call names the cause", func() bool {
				_, err := st.Range(within(t, 300*time.Millisecond), registry.RangeRequest{Key: "/a"})
				return told(err) && errors.Is(err, ErrNoQuorum) && errors.Is(err, context.DeadlineExceeded)
			})
			wait.Until(t, "Open names the cause", func() bool {
				named := told(<-opened)
				if !named {
					go open()
				}
				return named
			})
		})
	}
}

func TestTLSToAPlainPort(t *testing.T) {
	t.Parallel()
	endpoint := strings.Replace(etcdtest.Start(t, nil), "http:", "https:", 1)
	wait.Until(t, "Open names the mismatch", func() bool {
		_, err := Open(t.Context(), Options{Endpoints: []string{endpoint}, FailFast: true})
		return errors.Is(err, registry.ErrUnreachable) && strings.Contains(err.Error(), "does not use TLS")
	})
}

func TestPortThatSaysNothingIsSlow(t *testing.T) {
	t.Parallel()
	_, err := Open(t.Context(), Options{Endpoints: []string{silentEndpoint(t)}, DialTimeout: connectTimeout + time.Second})
	if !errors.Is(err, registry.ErrSlow) || !strings.Contains(err.Error(), "slow") {
		t.Error(err)
	}
}

func TestBalancerWithoutAMemberIsNamed(t *testing.T) {
	t.Parallel()
	way := relay.Start(t, relay.Options{To: deadEndpoint()})
	wait.Until(t, "Open names the balancer", func() bool {
		_, err := Open(t.Context(), Options{Endpoints: []string{way.Endpoint}, DialTimeout: time.Second})
		return errors.Is(err, registry.ErrUnreachable) && strings.Contains(err.Error(), "load balancer")
	})
}
