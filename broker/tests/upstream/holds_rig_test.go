//go:build integration

package tests

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/kafka/consumerproto"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets/groupapi"
)

// holdsRig is one group, which a test uses through a daemon and at Kafka. Kafka has the topics t
// and u, with two partitions each.
type holdsRig struct {
	*testing.T
	group  string
	kafka  *kfake.Cluster
	daemon *upstreamtest.Daemon

	direct *kgo.Client
	tool   *groupapi.Client
	old    map[int16]*kgo.Client // of the daemon, by the version of their offset requests
}

func newHoldsRig(t *testing.T, opts ...kfake.Opt) *holdsRig {
	kafka := upstreamtest.Kafka(t, append(opts, kfake.SeedTopics(2, "t", "u"))...)
	cfg := upstreamtest.Config(t, kafka)
	cfg.HTTP, cfg.ZooKeeperListen, cfg.ZooKeeperFrom = "127.0.0.1:0", daemontest.Address(t), broker.NoOldZooKeeper
	return (&holdsRig{kafka: kafka, daemon: upstreamtest.Start(t, cfg)}).with(t, "g")
}

// startHoldsRig also waits until the daemon has coordinators.
func startHoldsRig(t *testing.T, opts ...kfake.Opt) *holdsRig {
	r := newHoldsRig(t, opts...)
	r.hold()
	return r
}

// with returns a rig for another group.
func (r *holdsRig) with(t *testing.T, group string) *holdsRig {
	tool, err := groupapi.Open(groupapi.Dialer{}, r.daemon.Address())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(tool.Close)
	return &holdsRig{t, group, r.kafka, r.daemon, upstreamtest.Client(t, r.kafka.ListenAddrs()), tool, map[int16]*kgo.Client{}}
}

// run runs a parallel test with a group of its name.
func (r *holdsRig) run(name string, test func(*holdsRig)) {
	r.Run(name, func(t *testing.T) {
		t.Parallel()
		test(r.with(t, name))
	})
}

func (r *holdsRig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

func (r *holdsRig) want(what string, got, want any) {
	r.Helper()
	if got != want {
		r.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

// once sends a request to the daemon, without a retry.
func (r *holdsRig) once(version int16, req kmsg.Request) kmsg.Response {
	r.Helper()
	if r.old[version] == nil {
		versions := kversion.Stable()
		versions.SetMaxKeyVersion(int16(kmsg.OffsetCommit), version)
		versions.SetMaxKeyVersion(int16(kmsg.OffsetFetch), version)
		versions.SetMaxKeyVersion(int16(kmsg.JoinGroup), 1)
		versions.SetMaxKeyVersion(int16(kmsg.SyncGroup), 0)
		r.old[version] = upstreamtest.Client(r, []string{r.daemon.Address()}, kgo.MaxVersions(versions), kgo.RequestTimeoutOverhead(upstreamtest.Patience))
	}
	resp, err := r.old[version].SeedBrokers()[0].Request(r.Context(), req)
	r.must(err)
	return resp
}

// holdsMember is a member of a classic group. The zero value is a client that is no member.
type holdsMember struct {
	id         string
	generation int32
}

func (r *holdsRig) commitRequest(m holdsMember, topic string, offset int64) *kmsg.OffsetCommitRequest {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group, req.MemberID = r.group, m.id
	if m.id != "" {
		req.Generation = m.generation
	}
	p := kmsg.NewOffsetCommitRequestTopicPartition()
	p.Offset, p.Metadata, p.LeaderEpoch = offset, new("note"), 0
	req.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: topic, TopicID: r.kafka.TopicInfo(topic).TopicID, Partitions: []kmsg.OffsetCommitRequestTopicPartition{p}}}
	return req
}

// commit commits partition 0 at the daemon, and returns the first code that does not ask for a retry.
func (r *holdsRig) commit(version int16, m holdsMember, topic string, offset int64) (code int16) {
	r.Helper()
	wait.For(r, func() string {
		code = r.once(version, r.commitRequest(m, topic, offset)).(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode
		if err := kerr.ErrorForCode(code); kerr.IsRetriable(err) {
			return fmt.Sprintf("the commit of offset %d to %s still gets %v", offset, topic, err)
		}
		return ""
	})
	return code
}

// tryFetch fetches partition 0 at the daemon once, in a version up to 7.
func (r *holdsRig) tryFetch(version int16, topic string) (offset int64, code int16) {
	r.Helper()
	req := &kmsg.OffsetFetchRequest{Group: r.group, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: topic, Partitions: []int32{0}}}}
	resp := r.once(version, req).(*kmsg.OffsetFetchResponse)
	if resp.ErrorCode != 0 {
		return -1, resp.ErrorCode
	}
	return resp.Topics[0].Partitions[0].Offset, resp.Topics[0].Partitions[0].ErrorCode
}

func (r *holdsRig) fetch(version int16, topic string) (offset int64) {
	r.Helper()
	wait.Until(r, "an offset", func() (ok bool) {
		var code int16
		offset, code = r.tryFetch(version, topic)
		return code == 0
	})
	return offset
}

// inKafka returns Kafka's offset of partition 0.
func (r *holdsRig) inKafka(topic string) kmsg.OffsetFetchResponseTopicPartition {
	r.Helper()
	resp, err := (&kmsg.OffsetFetchRequest{Group: r.group, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: topic, Partitions: []int32{0}}}}).RequestWith(r.Context(), r.direct)
	r.must(err)
	if len(resp.Topics) == 0 {
		return kmsg.OffsetFetchResponseTopicPartition{Offset: -1}
	}
	return resp.Topics[0].Partitions[0]
}

func (r *holdsRig) hold() groupapi.Hold {
	r.Helper()
	found, err := r.tool.Holds(r.Context(), r.group)
	r.must(err)
	return found[r.group]
}

func (r *holdsRig) release() {
	r.Helper()
	_, err := r.tool.Release(r.Context(), r.group)
	r.must(err)
}

func (r *holdsRig) joinRequest(id string) *kmsg.JoinGroupRequest {
	return &kmsg.JoinGroupRequest{Group: r.group, MemberID: id, SessionTimeoutMillis: 120_000, RebalanceTimeoutMillis: 120_000, ProtocolType: "consumer",
		Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: consumerproto.EncodeSubscription([]string{"t"})}}}
}

// joinHere joins the group at the daemon, as Kafka 0.10 does.
func (r *holdsRig) joinHere() (m holdsMember) {
	r.Helper()
	wait.Until(r, "a join", func() bool {
		resp := r.once(2, r.joinRequest("")).(*kmsg.JoinGroupResponse)
		m = holdsMember{resp.MemberID, resp.Generation}
		return resp.ErrorCode == 0
	})
	r.want("sync", r.once(2, &kmsg.SyncGroupRequest{Group: r.group, MemberID: m.id, Generation: m.generation}).(*kmsg.SyncGroupResponse).ErrorCode, int16(0))
	return m
}

// joinKafka joins the group at Kafka with the classic protocol.
func (r *holdsRig) joinKafka() (holdsMember, error) {
	r.Helper()
	resp, err := r.joinRequest("").RequestWith(r.Context(), r.direct)
	if err == nil && resp.ErrorCode == kerr.MemberIDRequired.Code {
		resp, err = r.joinRequest(resp.MemberID).RequestWith(r.Context(), r.direct)
	}
	r.must(err)
	m := holdsMember{resp.MemberID, resp.Generation}
	if resp.ErrorCode == 0 {
		r.syncKafka(m)
	}
	return m, kerr.ErrorForCode(resp.ErrorCode)
}

// syncKafka returns the assignment of a member at Kafka.
func (r *holdsRig) syncKafka(m holdsMember) []byte {
	r.Helper()
	req := &kmsg.SyncGroupRequest{Group: r.group, MemberID: m.id, Generation: m.generation, ProtocolType: new("consumer"), Protocol: new("range")}
	resp, err := req.RequestWith(r.Context(), r.direct)
	r.must(err)
	return resp.MemberAssignment
}

func (r *holdsRig) commitAtKafka(m holdsMember, offset int64) {
	r.Helper()
	resp, err := r.commitRequest(m, "t", offset).RequestWith(r.Context(), r.direct)
	r.must(err)
	r.must(kerr.ErrorForCode(resp.Topics[0].Partitions[0].ErrorCode))
}

func (r *holdsRig) leaveRequest(m holdsMember) *kmsg.LeaveGroupRequest {
	return &kmsg.LeaveGroupRequest{Group: r.group, MemberID: m.id, Members: []kmsg.LeaveGroupRequestMember{{MemberID: m.id}}}
}

func (r *holdsRig) leaveKafka(m holdsMember) {
	r.Helper()
	_, err := r.leaveRequest(m).RequestWith(r.Context(), r.direct)
	r.must(err)
}

// holder returns the daemon's member of the group in Kafka.
func (r *holdsRig) holder() kmsg.DescribeGroupsResponseGroupMember {
	r.Helper()
	resp, err := (&kmsg.DescribeGroupsRequest{Groups: []string{r.group}}).RequestWith(r.Context(), r.direct)
	r.must(err)
	r.want("members in Kafka", len(resp.Groups[0].Members), 1)
	return resp.Groups[0].Members[0]
}

func (r *holdsRig) hasMetric(line string) bool {
	r.Helper()
	resp, err := http.Get("http://" + r.daemon.HTTPAddress() + "/metrics")
	r.must(err)
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	r.must(err)
	return strings.Contains(string(text), "\n"+line+"\n")
}
