package upstream_test

import (
	"context"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/internal/testkit/behind"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// mirrorRig is a daemon, its Kafka, and clients of both and of the registry.
type mirrorRig struct {
	*testing.T
	kafka  *kfake.Cluster
	daemon *behind.Daemon
	direct *kgo.Client
	store  registry.Store
}

func newMirrorRig(t *testing.T, opts ...kfake.Opt) *mirrorRig {
	kafka := behind.Kafka(t, opts...)
	cfg := behind.Config(t, kafka)
	cfg.AutoCreateTopics = true
	d := behind.Start(t, cfg)
	return &mirrorRig{t, kafka, d, behind.Client(t, kafka.ListenAddrs()), mirrorStore(t, d)}
}

func mirrorStore(t *testing.T, d *behind.Daemon) registry.Store {
	store, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: d.EtcdEndpoints()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	return store
}

// mirrorAsk sends a request to one daemon.
func mirrorAsk[R kmsg.Response](t *testing.T, d *behind.Daemon, req kmsg.Request, opts ...kgo.Opt) R {
	t.Helper()
	resp, err := behind.Client(t, []string{d.Address()}, opts...).SeedBrokers()[0].Request(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	return resp.(R)
}

// mirrorUntil waits for a condition that no event announces.
func mirrorUntil(t *testing.T, what string, done func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), behind.Patience)
	defer cancel()
	for !done() {
		if !pause.Sleep(ctx, 20*time.Millisecond) {
			t.Fatalf("waited in vain for %s", what)
		}
	}
}

// mirrorTopic returns a daemon's metadata of a topic, once it has no error that asks for another try.
func mirrorTopic(t *testing.T, d *behind.Daemon, name string, create bool) (topic kmsg.MetadataResponseTopic) {
	t.Helper()
	mirrorUntil(t, "metadata of "+name, func() bool {
		req := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &name}}, AllowAutoTopicCreation: create}
		topic = mirrorAsk[*kmsg.MetadataResponse](t, d, req).Topics[0]
		return topic.ErrorCode != kerr.LeaderNotAvailable.Code
	})
	return topic
}

func mirrorNames(t *testing.T, d *behind.Daemon) (names []string) {
	for _, topic := range mirrorAsk[*kmsg.MetadataResponse](t, d, kmsg.NewPtrMetadataRequest()).Topics {
		names = append(names, *topic.Topic)
	}
	return names
}

func TestMirrorEveryDaemonLeadsWithKafkasEpochs(t *testing.T) {
	t.Parallel()
	r := newMirrorRig(t, kfake.SeedTopics(2, "orders", "audit"))
	if got := mirrorNames(t, r.daemon); !slices.Equal(got, []string{"audit", "orders"}) {
		t.Errorf("a daemon that has just started lists %v", got)
	}
	if err := r.kafka.MoveTopicPartition("orders", 1, (r.kafka.LeaderFor("orders", 1)+1)%3); err != nil {
		t.Fatal(err)
	}
	second := behind.Start(t, r.daemon.Peer(t, 2))
	for _, d := range []*behind.Daemon{r.daemon, second} {
		topic := mirrorTopic(t, d, "orders", false)
		if topic.TopicID != r.kafka.TopicInfo("orders").TopicID || len(topic.Partitions) != 2 {
			t.Fatalf("daemon %d: %+v", d.Config.ID, topic)
		}
		for _, p := range topic.Partitions {
			if p.ErrorCode != 0 || p.Leader != d.Config.ID || !slices.Equal(p.ISR, []int32{p.Leader}) {
				t.Errorf("daemon %d: %+v", d.Config.ID, p)
			}
		}
		if logs, _ := os.ReadDir(filepath.Join(d.Config.DataDir, "logs")); len(logs) > 0 {
			t.Errorf("daemon %d has the logs %v", d.Config.ID, logs)
		}
	}
	if got, want := mirrorTopic(t, second, "orders", false).Partitions[1].LeaderEpoch, r.kafka.PartitionInfo("orders", 1).Epoch; got != want || got == 0 {
		t.Errorf("epoch %d, and Kafka's is %d", got, want)
	}
}
