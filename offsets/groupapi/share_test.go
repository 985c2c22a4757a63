package groupapi_test

import (
	"context"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

func TestCoordinatorThatWaitsForALeaderIsNotSilent(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var network kfake.VirtualNetwork
		kafka, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.Ports(9092), kfake.ListenFn(network.Listen))
		if err != nil {
			t.Fatal(err)
		}
		defer kafka.Close()
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		kafka.ControlKey(kmsg.DescribeShareGroupOffsets.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
			pause.Sleep(ctx, 5100*time.Millisecond)
			topic := kmsg.DescribeShareGroupOffsetsResponseGroupTopic{Topic: "t", Partitions: []kmsg.DescribeShareGroupOffsetsResponseGroupTopicPartition{
				{ErrorCode: kerr.CoordinatorNotAvailable.Code, ErrorMessage: new("the leader hangs")}}}
			return &kmsg.DescribeShareGroupOffsetsResponse{Version: req.GetVersion(), Groups: []kmsg.DescribeShareGroupOffsetsResponseGroup{
				{GroupID: "g", Topics: []kmsg.DescribeShareGroupOffsetsResponseGroupTopic{topic}}}}, nil, true
		})
		dial := func(ctx context.Context, address string) (net.Conn, error) {
			return network.DialContext(ctx, "tcp", address)
		}
		c, err := groupapi.Open(groupapi.Dialer{Dial: dial}, kafka.ListenAddrs()...)
		if err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if got := c.DescribeShares(ctx, 0, "g")["g"]; got.Err != nil || !strings.Contains(got.Partitions[registry.TopicPartition{Topic: "t"}].Error, "the leader hangs") {
			t.Errorf("%+v", got)
		}
	})
}
