//go:build integration

package tests

import (
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/consumerproto"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/registry"
)

func TestHoldsAndReads(t *testing.T) {
	t.Parallel()
	r := startHoldsRig(t)
	r.run("monitor-of-an-empty-group", func(r *holdsRig) {
		r.commitAtKafka(holdsMember{}, 8)
		r.scrape(8, 1, 2, 5, 7)
	})
	r.run("monitor-of-members-at-Kafka", func(r *holdsRig) {
		m, err := r.joinKafka()
		r.must(err)
		r.commitAtKafka(m, 8)
		r.scrape(8, 1, 2, 5, 7)
	})
	r.run("monitor-of-ZooKeeper-members", func(r *holdsRig) {
		r.commitAtKafka(holdsMember{}, 8)
		c, dir := r.zooKeeperMember()
		r.once(2, &kmsg.DescribeGroupsRequest{Groups: []string{r.group}})
		r.scrape(8, 2, 7) // during a rebalance
		c.Must(zk.Create(dir+"/owners/t/0", "m-0", zk.Ephemeral))
		c.Must(zk.Create(dir+"/owners/t/1", "m-0", zk.Ephemeral))
		r.scrape(8, 1)
	})
	r.run("monitor-of-other-topics", func(r *holdsRig) {
		r.joinHere()
		r.fetch(1, "t")
		r.fetch(1, "u")
		subscription, err := consumerproto.ParseSubscription(r.holder().ProtocolMetadata)
		r.must(err)
		r.want("the holder's topics", fmt.Sprint(subscription.Topics), "[t]")
	})
	r.run("member-that-claims-first", func(r *holdsRig) {
		c, dir := r.zooKeeperMember()
		c.Must(zk.SetData(dir+"/ids/m", "t", -1)) // as pykafka registers
		c.Must(zk.Create(dir+"/owners/t/0", "m", zk.Ephemeral))
		c.Must(zk.Create(dir+"/owners/t/1", "m", zk.Ephemeral))
		r.scrape(-1, 1)
		r.old[1] = upstreamtest.Client(r, []string{r.daemon.Address()}, append(r.old[1].Opts(), kgo.ClientID("pykafka"))...)
		r.fetch(1, "t")
		r.want("held", r.hold().Held, true)
	})
	// Kafka lets the offsets of a topic expire if no member of the group subscribes to it.
	for name, registration := range map[string]string{
		"paused-topics":  `"subscription":{"t":1,"u":1},"pattern":"static"`,
		"drained-member": `"subscription":{},"pattern":"static","drained":{"subscription":{"[tu]":1},"pattern":"white_list"}`,
	} {
		r.run(name, func(r *holdsRig) {
			st, paths := r.daemon.Registry(), registry.Root("").Group(r.group)
			lease, err := st.Grant(r.Context(), time.Hour)
			r.must(err)
			_, err = st.Txn(r.Context(), registry.Txn{Then: []registry.Op{
				registry.Put(paths.Migration(), []byte(`{"version":1,"phase":"topic","timestamp":"1"}`), 0),
				registry.Put(paths.Paused(), []byte(`{"version":1,"pauses":[{"by":"me","timestamp":"1"}]}`), 0),
				registry.Put(paths.ID("m"), []byte(`{"version":1,"timestamp":"1","strategy":["range"],"obeys":true,`+registration+`}`), lease.ID),
			}})
			r.must(err)
			wait.Until(r, "the holder subscribes to t and u", func() bool {
				resp, err := (&kmsg.DescribeGroupsRequest{Groups: []string{r.group}}).RequestWith(r.Context(), r.direct)
				if err != nil || len(resp.Groups[0].Members) == 0 {
					return false
				}
				subscription, _ := consumerproto.ParseSubscription(resp.Groups[0].Members[0].ProtocolMetadata)
				return fmt.Sprint(subscription.Topics) == "[t u]"
			})
		})
	}
	r.run("partition-left-out", func(r *holdsRig) {
		r.kafka.ControlKey(int16(kmsg.OffsetFetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
			r.kafka.KeepControl()
			resp := req.ResponseKind().(*kmsg.OffsetFetchResponse)
			resp.Groups = []kmsg.OffsetFetchResponseGroup{{Group: r.group}}
			return resp, nil, req.(*kmsg.OffsetFetchRequest).Groups[0].Group == r.group
		})
		_, code := r.tryFetch(5, "t")
		r.want("fetch", code, kerr.CoordinatorLoadInProgress.Code)
	})
	r.run("hidden-topic", func(r *holdsRig) {
		r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata}, Topic: "hidden", Err: kerr.TopicAuthorizationFailed, Count: -1})
		_, code := r.tryFetch(1, "hidden")
		r.want("fetch of 0.8", code, kerr.CoordinatorLoadInProgress.Code)
		wait.Until(r, "Kafka's refusal", func() bool {
			_, code := r.tryFetch(5, "hidden")
			r.want("taken for no offset", code == 0, false)
			return code == kerr.TopicAuthorizationFailed.Code
		})
	})
}

// scrape reads the offset of topic t as a lag monitor does, and expects that the daemon does not join.
func (r *holdsRig) scrape(want int64, versions ...int16) {
	r.Helper()
	joins := r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.JoinGroup}, Group: r.group, Observe: true, Count: -1})
	for _, version := range versions {
		r.want(fmt.Sprint("fetch in version ", version), r.fetch(version, "t"), want)
	}
	r.want("joins", joins.Hits(), 0)
}

func TestHoldsKeepKafkasSessionBounds(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		least, most time.Duration
		described   bool
	}{
		"short":  {6 * time.Second, 30 * time.Second, false},
		"long":   {90 * time.Second, time.Hour, false},
		"narrow": {37 * time.Second, 38 * time.Second, false},
		"odd":    {33_333 * time.Millisecond, 33_333 * time.Millisecond, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := startHoldsRig(t, kfake.BrokerConfigs(map[string]string{
				"group.min.session.timeout.ms": fmt.Sprint(c.least.Milliseconds()),
				"group.max.session.timeout.ms": fmt.Sprint(c.most.Milliseconds()),
			}))
			if !c.described {
				r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.DescribeConfigs}, Err: kerr.ClusterAuthorizationFailed, Count: -1})
			}
			r.want("commit", r.commit(2, r.joinHere(), "t", 5), int16(0))
		})
	}
}

// Kafka has the offset of a reset, and a consumer of the registry has read on from there.
func TestToolsInFrontOfKafkaReadWhereTheGroupResumes(t *testing.T) {
	t.Parallel()
	r := startHoldsRig(t)
	r.commitAtKafka(holdsMember{generation: -1}, 10)
	r.want("the commit to the registry", r.commit(0, holdsMember{generation: -1}, "t", 100), int16(0))
	r.want("a tool's offset", r.fetch(7, "t"), int64(100))
	r.want("an old consumer's offset", r.fetch(1, "t"), int64(10))
	all := r.once(7, &kmsg.OffsetFetchRequest{Group: r.group, RequireStable: true}).(*kmsg.OffsetFetchResponse)
	r.want("the topics with offsets", len(all.Topics), 1)
	r.want("a tool's offset among all", all.Topics[0].Partitions[0].Offset, int64(100))
	r.want("Kafka's offset", r.inKafka("t").Offset, int64(10))
	r.want("the hold", r.hold().Held, false)
}
