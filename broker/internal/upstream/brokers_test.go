package upstream_test

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/locked"
)

// A brokersRig is a Cluster and two brokers in virtual time. --kafka names only broker 0, which leads
// the topic orders.
type brokersRig struct {
	*testing.T
	*upstream.Cluster
	kafka  *kfake.Cluster
	direct *kgo.Client
	frozen [2]atomic.Bool // by broker
	log    locked.Buffer
	logger *slog.Logger
}

type freezingConn struct {
	net.Conn
	frozen *atomic.Bool
}

func (c freezingConn) Write(b []byte) (int, error) {
	if c.frozen.Load() {
		return len(b), nil
	}
	return c.Conn.Write(b)
}

func withBrokers(t *testing.T, test func(*brokersRig), opts ...kfake.Opt) {
	t.Parallel()
	bubble.Test(t, func(t *testing.T) {
		var network kfake.VirtualNetwork
		// Package upstreamtest would link the whole daemon into these tests.
		var err error
		r := &brokersRig{T: t}
		r.logger = slog.New(slog.NewTextHandler(&r.log, nil))
		r.kafka, err = kfake.NewCluster(append(opts, kfake.Ports(9000, 9001), kfake.ListenFn(network.Listen), kfake.SeedTopics(1, "orders"))...)
		r.must(err)
		t.Cleanup(r.kafka.Close)
		r.direct, err = kgo.NewClient(kgo.SeedBrokers(r.kafka.ListenAddrs()...), kgo.MetadataMinAge(20*time.Millisecond), kgo.Dialer(network.DialContext))
		r.must(err)
		t.Cleanup(r.direct.Close)
		r.must(r.kafka.MoveTopicPartition("orders", 0, 0))
		dialer := client.Dialer{Dial: func(ctx context.Context, address string) (net.Conn, error) {
			conn, err := network.DialContext(ctx, "tcp", address)
			return freezingConn{conn, &r.frozen[address[len(address)-1]-'0']}, err
		}}
		r.Cluster = upstream.New(upstream.Options{Seeds: r.kafka.ListenAddrs()[:1], Dialer: dialer, Metrics: prometheus.NewRegistry(), Logger: r.logger})
		t.Cleanup(r.Close)
		r.must(r.Connect(t.Context()))
		done := make(chan struct{})
		go func() { defer close(done); r.Cluster.Run(t.Context()) }()
		t.Cleanup(func() { <-done })
		test(r)
	})
}

func (r *brokersRig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// keepMetadata makes some brokers answer with the metadata of this moment.
func (r *brokersRig) keepMetadata(applies func(broker int32) bool) {
	kept, err := kmsg.NewPtrMetadataRequest().RequestWith(r.Context(), r.direct)
	r.must(err)
	r.kafka.ControlKey(int16(kmsg.Metadata), func(kmsg.Request) (kmsg.Response, error, bool) {
		r.kafka.KeepControl()
		return kept, nil, applies(r.kafka.CurrentNode())
	})
}

func (r *brokersRig) wantRoute(leader int32, want error) {
	r.Helper()
	if got, err := r.Routes().Route("orders", uuid.Nil, 0); err != want || got.Leader != leader {
		r.Fatalf("leader %d and error %v, want %d and %v", got.Leader, err, leader, want)
	}
}

func endOfOrders() *kmsg.ListOffsetsRequest {
	return &kmsg.ListOffsetsRequest{ReplicaID: -1, Topics: []kmsg.ListOffsetsRequestTopic{{Topic: "orders",
		Partitions: []kmsg.ListOffsetsRequestTopicPartition{{CurrentLeaderEpoch: -1, Timestamp: -1}}}}}
}

func TestRequestsDoNotNeedTheNamedBroker(t *testing.T) {
	for name, versions := range map[string]*kversion.Versions{"2.8": kversion.V2_8_0(), "newest": kversion.Stable()} {
		for fault, cause := range map[string]func(*brokersRig){
			"stopped": func(r *brokersRig) { r.must(r.kafka.RemoveNode(0)) },
			"frozen":  func(r *brokersRig) { r.frozen[0].Store(true) },
		} {
			t.Run(name+" "+fault, func(t *testing.T) {
				withBrokers(t, func(r *brokersRig) { askTheOtherBroker(r, cause) }, kfake.MaxVersions(versions))
			})
		}
	}
}

func askTheOtherBroker(r *brokersRig, cause func(*brokersRig)) {
	group := "g"
	for r.kafka.CoordinatorFor(group) != 1 {
		group += "g"
	}
	_, err := r.direct.Request(r.Context(), &kmsg.OffsetCommitRequest{Group: group, Generation: -1, Topics: []kmsg.OffsetCommitRequestTopic{{
		Topic: "orders", TopicID: r.kafka.TopicInfo("orders").TopicID, Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 7}}}}})
	r.must(errors.Join(err, r.kafka.MoveTopicPartition("orders", 0, 1), r.Refresh(r.Context())))
	cause(r)
	ask := func(req kmsg.Request) kmsg.Response {
		r.Helper()
		ctx, cancel := context.WithTimeout(r.Context(), 2*time.Second)
		defer cancel()
		resp, err := r.Ask(ctx, req)
		r.must(err)
		return resp
	}
	for range 5 {
		end := ask(endOfOrders()).(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0]
		id := ask(kmsg.NewPtrInitProducerIDRequest()).(*kmsg.InitProducerIDResponse)
		at := ask(&kmsg.FindCoordinatorRequest{CoordinatorKey: group}).(*kmsg.FindCoordinatorResponse)
		offsets := ask(&kmsg.OffsetFetchRequest{Groups: []kmsg.OffsetFetchRequestGroup{{Group: group, MemberEpoch: -1}}}).(*kmsg.OffsetFetchResponse)
		if end.ErrorCode != 0 || id.ErrorCode != 0 || at.NodeID != 1 || offsets.Groups[0].Topics[0].Partitions[0].Offset != 7 {
			r.Fatalf("end %+v, id %+v, coordinator %+v, offsets %+v", end, id, at, offsets)
		}
		time.Sleep(10 * time.Second)
	}
}

func TestABrokerWithoutItsControllerIsOverruled(t *testing.T) {
	withBrokers(t, func(r *brokersRig) {
		r.keepMetadata(func(broker int32) bool { return broker == 0 })
		r.must(errors.Join(r.kafka.MoveTopicPartition("orders", 0, 1), r.kafka.CreateTopic("new", 1, nil)))
		for i := range 20 {
			time.Sleep(6 * time.Second)
			r.wantRoute(1, nil)
			if _, err := r.Routes().Route("new", uuid.Nil, 0); err != nil {
				r.Fatal(err)
			}
			r.frozen[1].Store(i%5 == 4) // only the old word is to be had for a while
		}
	})
}

func TestLowerEpochsCountOnceTheyHaveLasted(t *testing.T) {
	withBrokers(t, func(r *brokersRig) {
		var restored atomic.Bool
		r.keepMetadata(func(int32) bool { return restored.Load() })
		r.must(errors.Join(r.kafka.MoveTopicPartition("orders", 0, 1), r.Refresh(r.Context())))
		restored.Store(true)
		time.Sleep(20 * time.Second)
		r.wantRoute(1, nil)
		time.Sleep(20 * time.Second)
		r.wantRoute(0, nil)
	})
}

func TestAfterAnOutageAnAbsenceMustLast(t *testing.T) {
	withBrokers(t, func(r *brokersRig) {
		r.must(r.kafka.DeleteTopic("orders"))
		for _, frozen := range []bool{true, false} {
			r.frozen[0].Store(frozen)
			r.frozen[1].Store(frozen)
			time.Sleep(time.Minute)
		}
		r.must(r.Refresh(r.Context(), "orders"))
		r.wantRoute(0, kerr.LeaderNotAvailable) // Kafka has shown no topic yet
		r.must(errors.Join(r.kafka.CreateTopic("other", 1, nil), r.Refresh(r.Context(), "other", "orders")))
		r.wantRoute(0, kerr.UnknownTopicOrPartition)
	})
}
