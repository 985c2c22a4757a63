//go:build integration

package tests

import (
	"slices"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	zk "github.com/muster-io/muster/internal/testkit/zktest"
)

// These are the requests of Kafka's AdminUtils.
func TestTopicIsCreatedThroughTheZooKeeperPort(t *testing.T) {
	parallel(t)
	const compact, replicas = `{"version":1,"config":{"cleanup.policy":"compact"}}`, `{"version":1,"partitions":{"1":[7],"0":[7]}}`
	g := startFronted(t)
	c := zk.Dial(t, g.daemon.ZooKeeperAddress())
	c.Want(zk.NoAuth, zk.Create("/brokers/topics/state", replicas, zk.Persistent))
	c.Want(zk.BadArguments, zk.SetData("/config/topics/state", "compact", -1))
	c.Must(zk.SetData("/config/topics/state", compact, -1))
	c.Want(zk.BadArguments, zk.Create("/brokers/topics/state", `{"version":1,"partitions":{"0":[7],"2":[7]}}`, zk.Persistent))
	c.Want(zk.NoNode, zk.GetData("/config/topics/state", false))

	c.Must(zk.Create("/config/topics/state", compact, zk.Persistent))
	c.Must(zk.Create("/brokers/topics/state", replicas, zk.Persistent))
	c.Must(zk.GetData("/brokers/topics/state/partitions/1/state", false))
	c.Want(zk.NodeExists, zk.Create("/brokers/topics/state", replicas, zk.Persistent))
	c.Want(zk.NoAuth, zk.SetData("/config/topics/state", `{"version":1,"config":{}}`, -1))
	for topic, want := range map[string]string{"state": compact, "orders": `{"version":1,"config":{}}`} {
		if got := string(c.Must(zk.GetData("/config/topics/"+topic, false)).Data); got != want {
			t.Errorf("the settings of %s are %s, want %s", topic, got, want)
		}
	}
	if got := c.Must(zk.GetChildren("/config/topics", false)).Children; !slices.Contains(got, "orders") || !slices.Contains(got, "state") {
		t.Errorf("the topics with settings are %q", got)
	}

	// Unknown settings are not reported as none.
	code := new(atomic.Int32)
	g.kafka.ControlKey(int16(kmsg.DescribeConfigs), func(req kmsg.Request) (kmsg.Response, error, bool) {
		g.kafka.KeepControl()
		resp := req.ResponseKind().(*kmsg.DescribeConfigsResponse)
		for _, r := range req.(*kmsg.DescribeConfigsRequest).Resources {
			resp.Resources = append(resp.Resources, kmsg.DescribeConfigsResponseResource{ResourceType: r.ResourceType, ResourceName: r.ResourceName, ErrorCode: int16(code.Load())})
		}
		return resp, nil, true
	})
	code.Store(int32(kerr.TopicAuthorizationFailed.Code))
	c.Want(zk.NoAuth, zk.GetData("/config/topics/state", false))
	code.Store(int32(kerr.UnknownServerError.Code))
	c.Send(zk.GetData("/config/topics/state", false))
	<-c.Ended()
}
