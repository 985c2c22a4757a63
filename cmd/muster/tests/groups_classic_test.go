package tests

import (
	"bufio"
	"context"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/offsets/groupapi"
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
	s.createTopic(private.OffsetsTopic, 2)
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

func TestClassicGroupFromJoinToDeletion(t *testing.T) {
	parallel(t)
	s := newClassicStage(t)
	old := &stage{t, s.st, "", registry.Root("").Group("old"), keptAlive(t, s.st).Lease()}
	old.member("node:1", "range", `{"orders":1}`)
	old.own("node:1", "orders", 0, 1)
	inGroup, inRegistry := s.watch("groups watch shop"), s.watch("registry watch")
	first := s.consumer("shop", kgo.RecordPartitioner(kgo.ManualPartitioner()))
	s.must(first.ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}, &kgo.Record{Topic: "orders"}, &kgo.Record{Topic: "orders"}).FirstErr())
	s.expect("groups verify shop --wait 1m", 0, "successful")
	s.must(first.CommitRecords(t.Context(), first.PollRecords(t.Context(), 1).Records()...))
	inGroup("stable: 1 member,")
	second := s.consumer("shop", kgo.InstanceID("pod1"))
	inGroup("stable: 2 members, strategy range, 2 partitions owned", "partition=0 released by web-", "partition=0 claimed by pod1-", `with 2 members: .*pod1-\S+ joined`)
	inRegistry("group=shop is reserved", "group=shop rebalanced to generation 1 with 1 member")

	page, err := os.ReadFile("testdata/kafka-groups.txt")
	s.must(err)
	varying := regexp.MustCompile(`-[0-9a-f]{4}\S+|for \S+ generation \d+|range +\d\S*s| +`)
	fixed := func(text string) string { return varying.ReplaceAllString(withoutProgress(withoutLastMove(text)), " ") }
	if out := s.expect("groups describe shop", 0); !strings.Contains(fixed(string(page)), fixed(out)) {
		t.Errorf("testdata/kafka-groups.txt lacks\n%s", out)
	}
	s.expect("groups describe shop -o json", 0, `"kind": "classic"`, `"state": "Stable"`, `"assignor": "range"`, `"instance_id": "pod1"`, `"store": "topic"`)
	s.expect("groups list -o csv", 0, `STATE,LAG,TREND,LAST-COMMIT,LAG-TIME,DONE-IN,AT-KAFKA\nold,1,2,0,0,registry,stable,-,-,-,-,-,-\nshop,2,2,0,1,classic,stable,2,.*\n\z`)
	s.expect("groups describe old -o json", 0, `"kind": "registry"`)
	s.expect("groups plan shop --add 1", 1, "leader assigns")
	s.expect("groups delete shop", 1, `has members: pod1-\S+ on 127.0.0.1, web-`)
	s.expect("registry doctor", 0, `^healthy.* 0 findings`)

	second.Close()
	leave := &kmsg.LeaveGroupRequest{Group: "shop", Members: []kmsg.LeaveGroupRequestMember{{InstanceID: new("pod1"), Reason: new("bye\x1b[2J")}}}
	_, err = leave.RequestWith(t.Context(), s.client())
	s.must(err)
	inGroup("partition=0 released by pod1-")
	first.Close()
	inGroup("with 0 members", "no longer reserved", "empty: no members")
	s.expect("groups history shop --partition orders/0", 0, `rebalanced - web-\S+ joined.*\(generation 1, 1 member\)`, `bye\\x1b`, `0 members\)$`)
	paths := registry.Root("").Group("shop")
	plant(t, s.st, paths.Offset(registry.Partition{Topic: "orders", Home: 1}), "2", 0)
	s.expect("groups describe shop", 0, "0 members, strategy none, empty", "classic group: Empty", "^orders 0 1 1 3 2 none")
	s.expect("groups verify shop", 0, "no members")
	s.expect("registry doctor", 0, `^healthy.* 0 findings`)
	plant(t, s.st, paths.Migration(), `{"version":1,"phase":"registry"}`, 0)
	s.expect("groups describe shop", 0, "^orders 0 1 2 3 1 none")
	s.expect("groups delete shop", 0, "deleted group shop")
	s.expect("groups describe shop", 1, "not found")
}

func TestClassicGroupsInTrouble(t *testing.T) {
	parallel(t)
	s := newClassicStage(t)
	const root registry.Root = ""
	k := s.client(kgo.ClientID("odd\x1b[2J\nid"))
	subscription := (&kmsg.ConsumerMemberMetadata{Topics: []string{"orders"}}).AppendTo(nil)
	assignment := (&kmsg.ConsumerMemberAssignment{Topics: []kmsg.ConsumerMemberAssignmentTopic{{Topic: "orders", Partitions: []int32{0}}}}).AppendTo(nil)
	huge := []byte{0, 0, 0x7f, 0xff, 0xff, 0xff, 0, 1, 't', 0x7f, 0xff, 0xff, 0xff}

	s.lead(k, s.askForID(k, "connect", "connect", huge), huge)
	s.expect("groups describe connect", 0, "1 member, strategy range, stable", "protocol type connect", `^"odd\\x1b\[2J\\nid-`)
	s.expect("groups verify connect", 0, "protocol type connect")
	s.expect("groups delete connect", 1, `odd\\x1b\[2J\\nid-`)
	s.lead(k, s.askForID(k, "junk", groupapi.ConsumerProtocol, huge), huge)
	s.expect("groups verify junk", 1, "subscription of odd.* cannot be read", "assignment of odd.* cannot be read")
	s.lead(k, s.askForID(k, "opaque", groupapi.ConsumerProtocol, subscription), huge)
	s.expect("groups describe opaque", 0, "^orders 1 1 none 0 - unknown")
	s.askForID(k, "pending", groupapi.ConsumerProtocol, subscription)
	s.expect("registry doctor", 0, `^healthy.* 0 findings`)

	leader := s.askForID(k, "g", groupapi.ConsumerProtocol, subscription)
	s.lead(k, leader, assignment)
	await := s.watch("groups watch g")
	await("stable: 1 member,")
	s.consumer("g")
	await(`rebalancing: web-\S+ joined.*waiting for odd\\x1b`)
	s.expect("groups describe g", 0, "2 members.* moving", "PreparingRebalance", "^rebalancing: web-")
	s.expect("groups verify g", 1, "is rebalancing")
	s.expect("registry doctor --settle 1ms", 1, "rebalance-stuck /consumers/g/protocol .*odd", " 1 finding$")
	s.lead(k, leader, assignment)
	s.expect("groups verify g", 1, `Partition \[orders,0\] has 2 owners: odd.*, web-`, `No owner for partition \[orders,1\]`)
	s.expect("groups describe g", 0, ", shared$", "^shared: orders:0: owned by odd", "^ownerless: orders:1")

	old := &stage{t, s.st, root, root.Group("junk"), keptAlive(t, s.st).Lease()}
	old.member("node:1", "range", `{"orders":1}`)
	old.own("node:1", "orders", 0, 1)
	s.expect("groups describe junk", 0, "warning: Consumer node:1 is in the registry")
	for _, group := range []string{"stale", "deleted"} {
		plant(t, s.st, root.Group(group).Protocol(), `{"version":1,"type":"classic"}`, 0)
	}
	s.expect("groups delete deleted", 0, "deleted group")
	del(t, s.st, root.Group("connect").Protocol())
	s.expect("registry doctor --settle 1ms --fix --yes", 1, "member-in-classic-group .* consumer node:1 ", "assignment-faulty /consumers/g/",
		"protocol-key-stale /consumers/stale/protocol done", "protocol-key-missing /consumers/connect/", " 4 findings$")
	await = s.watch("groups watch junk")
	del(t, s.st, root.Group("junk").IDs()+"node:1")
	await("no registered consumers are left in this classic group")

	// More groups than one request takes.
	brokers, err := groupapi.Open(s.daemon.Address())
	s.must(err)
	defer brokers.Close()
	names := []string{"g"}
	for i := range 1200 {
		names = append(names, strconv.Itoa(i))
	}
	if found := brokers.DescribeClassic(t.Context(), names...); len(found) != len(names) || len(found["g"].Members) != 2 || found["0"].State != groupapi.StateDead {
		t.Errorf("described %d of %d groups: %+v, %+v", len(found), len(names), found["g"], found["0"])
	}
}
