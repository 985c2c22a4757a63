package tests

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// classicStage is a daemon with the topic orders, of two partitions.
type classicStage struct {
	*testing.T
	daemon stageDaemon
	st     registry.Store
}

// stageDaemon is a broker.Daemon, or a daemon in another process.
type stageDaemon interface {
	Address() string
	HTTPAddress() string
	EtcdEndpoints() []string
}

func newClassicStage(t *testing.T, edit ...func(*broker.Config)) classicStage {
	cfg := daemonConfig(t)
	cfg.GroupInitialRebalanceDelay = time.Millisecond
	for _, f := range edit {
		f(&cfg)
	}
	d, st := startDaemon(t, cfg)
	s := classicStage{t, d, st}
	s.createTopic(registry.OffsetsTopic, 2)
	s.createTopic("orders", 2)
	return s
}

func (s classicStage) createTopic(name string, partitions int32) {
	_, err := registry.CreateTopic(s.Context(), s.st, "", registry.TopicSpec{Name: name, Partitions: partitions, ReplicationFactor: 1}, []int32{1})
	s.must(err)
	awaitTopic(s.T, s.st, "", name, int(partitions))
}

func (s classicStage) must(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// expect runs a command, and matches its output with runs of spaces reduced to one.
func (s classicStage) expect(args string, status int, patterns ...string) string {
	s.Helper()
	got, out, errOut := feed(s.T, "", strings.Fields(args+" --etcd-endpoints "+s.daemon.EtcdEndpoints()[0])...)
	text := regexp.MustCompile(` +`).ReplaceAllString(errOut+out, " ")
	if got != status || safetext.EscapeLines(text) != text {
		s.Fatalf("%s: status %d, want %d and no control characters:\n%s", args, got, status, text)
	}
	for _, p := range patterns {
		if !regexp.MustCompile("(?m)" + p).MatchString(text) {
			s.Errorf("%s: want %s in\n%s", args, p, text)
		}
	}
	return text
}

// watch starts a command, and returns a function that waits until it has printed matching lines.
func (s classicStage) watch(args string) (await func(patterns ...string)) {
	ctx, cancel := context.WithTimeout(s.Context(), 2*time.Minute)
	cmd := exec.CommandContext(ctx, os.Args[0], strings.Fields(args+" --etcd-endpoints "+s.daemon.EtcdEndpoints()[0])...)
	cmd.Env = append(os.Environ(), asMuster+"=1")
	out, err := cmd.StdoutPipe()
	s.must(err)
	cmd.Stderr = cmd.Stdout
	s.must(cmd.Start())
	s.Cleanup(func() { cancel(); cmd.Wait() })
	lines, text := bufio.NewScanner(out), ""
	await = func(patterns ...string) {
		s.Helper()
		for _, p := range patterns {
			for re := regexp.MustCompile(p); !re.MatchString(text); text += lines.Text() + "\n" {
				if !lines.Scan() {
					s.Fatalf("%s: want %s in\n%s", args, p, text)
				}
			}
		}
	}
	await("watching from")
	return await
}

func (s classicStage) client(opts ...kgo.Opt) *kgo.Client {
	k, err := kgo.NewClient(append(opts, kgo.SeedBrokers(s.daemon.Address()))...)
	s.must(err)
	s.Cleanup(k.Close)
	return k
}

func (s classicStage) consumer(group string, opts ...kgo.Opt) *kgo.Client {
	return s.client(append(opts, kgo.ConsumerGroup(group), kgo.ConsumeTopics("orders"), kgo.ClientID("web"), kgo.DisableAutoCommit(),
		kgo.Balancers(kgo.RangeBalancer()), kgo.HeartbeatInterval(100*time.Millisecond), kgo.FetchMaxWait(100*time.Millisecond))...)
}

// askForID returns the request with which a new member would join.
func (s classicStage) askForID(k *kgo.Client, group, protocolType string, subscription []byte) *kmsg.JoinGroupRequest {
	req := &kmsg.JoinGroupRequest{Group: group, SessionTimeoutMillis: 600_000, RebalanceTimeoutMillis: 600_000, ProtocolType: protocolType,
		Protocols: []kmsg.JoinGroupRequestProtocol{{Name: "range", Metadata: subscription}}}
	res, err := req.RequestWith(s.Context(), k)
	s.must(err)
	if res.ErrorCode != kerr.MemberIDRequired.Code {
		s.Fatalf("join: %v", kerr.ErrorForCode(res.ErrorCode))
	}
	req.MemberID = res.MemberID
	return req
}

// lead joins as the leader, and gives every member the same assignment.
func (s classicStage) lead(k *kgo.Client, join *kmsg.JoinGroupRequest, assignment []byte) {
	joined, err := join.RequestWith(s.Context(), k)
	s.must(err)
	req := &kmsg.SyncGroupRequest{Group: join.Group, Generation: joined.Generation, MemberID: join.MemberID, ProtocolType: joined.ProtocolType, Protocol: joined.Protocol}
	for _, m := range joined.Members {
		req.GroupAssignment = append(req.GroupAssignment, kmsg.SyncGroupRequestGroupAssignment{MemberID: m.MemberID, MemberAssignment: assignment})
	}
	res, err := req.RequestWith(s.Context(), k)
	s.must(err)
	s.must(kerr.ErrorForCode(res.ErrorCode))
}

// beater is a member of a consumer-protocol group that does only what the test tells it.
type beater struct {
	classicStage
	k     *kgo.Client
	req   kmsg.ConsumerGroupHeartbeatRequest
	given []kmsg.ConsumerGroupHeartbeatRequestTopic
}

// join sends the first heartbeat of a member, which subscribes to items unless edit changes that.
func (s classicStage) join(group, id string, edit ...func(*kmsg.ConsumerGroupHeartbeatRequest)) *beater {
	s.Helper()
	b := &beater{classicStage: s, k: s.client(kgo.ClientID("web")), given: []kmsg.ConsumerGroupHeartbeatRequestTopic{},
		req: kmsg.ConsumerGroupHeartbeatRequest{Group: group, MemberID: id, RebalanceTimeoutMillis: 3_000_000, SubscribedTopicNames: []string{"items"}}}
	for _, f := range edit {
		f(&b.req)
	}
	b.obey()
	return b
}

// listen sends a heartbeat that does not say what the member owns.
func (b *beater) listen() {
	b.Helper()
	res, err := b.req.RequestWith(b.Context(), b.k)
	b.must(err)
	b.must(kerr.ErrorForCode(res.ErrorCode))
	b.req.MemberEpoch, b.req.Topics = res.MemberEpoch, nil
	if res.Assignment != nil {
		b.given = []kmsg.ConsumerGroupHeartbeatRequestTopic{}
		for _, t := range res.Assignment.Topics {
			b.given = append(b.given, kmsg.ConsumerGroupHeartbeatRequestTopic{TopicID: t.TopicID, Partitions: t.Partitions})
		}
	}
}

// obey reports that the member owns what it was last given.
func (b *beater) obey() {
	b.Helper()
	b.req.Topics = b.given
	b.listen()
}

// leave takes -1, or -2 for a static member that may return.
func (b *beater) leave(epoch int32) {
	b.Helper()
	b.req.MemberEpoch = epoch
	b.listen()
}

func (s classicStage) until(what string, done func() bool) {
	s.Helper()
	wait.Until(s.T, what, done)
}
