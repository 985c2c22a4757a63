//go:build integration

package tests

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/cmd/muster/internal/findings"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

const releasedOutput = "testdata/groups-89b7c5c4.txt"

// A substitution replaces the matches of a regular expression, in which ^ and $ match at each line.
type substitution struct{ pattern, by string }

func substitute(text string, list []substitution) string {
	for _, s := range list {
		text = regexp.MustCompile("(?m)"+s.pattern).ReplaceAllString(text, s.by)
	}
	return text
}

// variations remove what differs between two runs.
var variations = []substitution{
	{` +`, " "},
	{` $`, ""},
	{`-[0-9a-f]{8}-[0-9a-f-]{27}`, "-UUID"},
	{`(\d{4}-\d\d-\d\dT)?\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)?`, "TIME"},
	{`([^=]|^)\b(\d+m\d\ds|\d[\d.]* ?m?s)\b`, "${1}AGE"},
	{`(revision |rev=|^TIME |^- |"revision":|"snapshot":|"token":|"keys":)\d+`, "${1}N"},
	{`\d+ keys examined`, "N keys examined"},
	{`("lease":"|lease )[0-9a-f]{8,}`, "${1}LEASE"},
	// What the daemon's observer adds depends on how long it has run.
	{`"trend":.*?"troubles":\[.*?\]`, `"trend":…`},
	{`"stalls":(null|\[.*?\])`, `"stalls":…`},
	{`^(lag \d+)[,;] .*`, "$1"},
	{`^(\S+ \d+ \d+ \d+ \d+ (registry|classic|consumer) \S+ \S+) .*`, "$1 …"},
	{`^(stderr: )?group \S+ (has|is|does) .*, for AGE: .*\n`, ""},
	{`^(never committed: |stderr: trends, stalls and problems ).*\n|,"never_committed":\d+`, ""},
	// One object a line is easier to compare.
	{`([\[,])\{"`, "$1\n {\""},
}

// TestReleasedOutput compares what the tools print about groups of each kind, in order and
// not in order, with what Muster 0.9 printed.
func TestReleasedOutput(t *testing.T) {
	t.Parallel()
	r := newRecording(t)
	r.registryGroup("registry", "a", "b")
	r.zooKeeperGroup("zookeeper", "a", "b")
	r.classicGroup("classic", 0, 1)
	reconcile(r.consumerGroup("consumer"))
	r.commit("consumer")
	r.show("registry doctor")

	r.classicGroup("classic-ownerless", 0, -1)
	r.classicGroup("classic-shared", 0, 0)
	rebalancing := r.classicGroup("classic-moving", 0, 1)
	r.startRebalance(rebalancing)
	a, b := r.consumerGroup("consumer-moving")
	a.listen()
	r.show("registry doctor --settle=1ms")

	ownerless := r.registryGroup("registry-ownerless", "a", "")
	// Only this partition has lag, because one with an owner would stall in time.
	plant(t, r.st, ownerless.paths.Offset(ownerless.partition("orders", 1)), "1", 0)
	moving := r.registryGroup("registry-moving", "a", "a")
	r.registryGroup("registry-stranger", "a", "x")
	r.zooKeeperGroup("zookeeper-ownerless", "a", "")
	r.zooKeeperGroup("zookeeper-moving", "b", "a")
	// Owners that are younger than every registration, and fit no known rule, count as right.
	id := registry.Root("").Group("zookeeper-moving").ID("b")
	kv, _, err := registry.GetKey(t.Context(), r.st, id)
	r.must(err)
	_, err = r.st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Delete(id)}})
	r.must(err)
	plant(t, r.st, id, string(kv.Value), kv.Lease)
	r.showDoctorWithoutWait()

	// The doctor would report this group only after its member has been silent for a while.
	leaver, _ := r.consumerGroup("consumer-ownerless")
	leaver.listen()
	leaver.obey()

	r.show("groups list")
	for _, group := range r.groups {
		for _, command := range []string{"describe", "verify", "history", "watch --count 1"} {
			r.show("groups " + command + " " + group)
		}
	}
	r.follow("registry-moving", watchStep{2, func() {}}, watchStep{2, func() { moving.own("b", "orders", 1) }})
	r.follow("consumer-moving", watchStep{1, func() {}}, watchStep{2, a.obey}, watchStep{2, b.obey})
	r.compare()
}

// recording is a daemon in another process, and the output of the commands so far.
type recording struct {
	classicStage
	zooKeeper string
	lease     registry.LeaseID
	groups    []string
	text      strings.Builder
}

type otherProcess struct{ kafka, etcd string }

func (p otherProcess) Address() string { return p.kafka }

func (p otherProcess) HTTPAddress() string { return "" }

func (p otherProcess) EtcdEndpoints() []string { return []string{p.etcd} }

func newRecording(t *testing.T) *recording {
	d := otherProcess{daemontest.Address(t), "http://" + daemontest.Address(t)}
	r := &recording{classicStage: classicStage{T: t, daemon: d}, zooKeeper: daemontest.Address(t)}
	ready := r.start("server", "--data-dir", t.TempDir(), "--listen", d.kafka, "--zookeeper-listen", r.zooKeeper, "--log-level", "error",
		"--etcd-listen-client", d.etcd, "--etcd-listen-peer", "http://"+daemontest.Address(t), "--broker-id", "1", "--session-timeout", "60s",
		"--group-initial-rebalance-delay-ms", "1", "--group-consumer-assignment-interval-ms", "0",
		"--group-consumer-session-timeout-ms", "3600000", "--group-consumer-max-session-timeout-ms", "3600000")
	if !ready.Scan() {
		t.Fatal("the daemon has not started")
	}
	st, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: d.EtcdEndpoints()})
	r.must(err)
	t.Cleanup(func() { st.Close() })
	r.st, r.lease = st, keptAlive(t, st).Lease()
	r.createTopic(registry.OffsetsTopic, 1)
	r.createTopic("orders", 2)
	k := r.client(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DefaultProduceTopic("orders"), kgo.ProducerLinger(0))
	r.must(k.ProduceSync(t.Context(), &kgo.Record{}, &kgo.Record{Partition: 1}, &kgo.Record{Partition: 1}, &kgo.Record{Partition: 1}).FirstErr())
	return r
}

// start runs a command until the test has been cleaned up, and returns its standard output.
func (r *recording) start(args ...string) *bufio.Scanner {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	cmd := testedCommand(ctx, args)
	out, err := cmd.StdoutPipe()
	r.must(err)
	r.must(cmd.Start())
	r.Cleanup(func() { cancel(); cmd.Wait() })
	return bufio.NewScanner(out)
}

// registryGroup makes a group of the members a and b, with those owners of the partitions of orders.
func (r *recording) registryGroup(name string, owners ...string) *stage {
	r.groups = append(r.groups, name)
	s := &stage{r.T, r.st, "", registry.Root("").Group(name), r.lease}
	s.member("a", "range", `{"orders":1}`)
	s.member("b", "range", `{"orders":1}`)
	for i, id := range owners {
		if id != "" {
			s.claimed(id, "orders", time.Now().Add(time.Duration(i-10)*time.Second), "b joined", int32(i))
		}
	}
	plant(r.T, r.st, s.paths.Offset(s.partition("orders", 0)), "1", 0)
	return s
}

// zooKeeperGroup is like registryGroup for consumers of Kafka 0.8.
func (r *recording) zooKeeperGroup(name string, owners ...string) {
	r.groups = append(r.groups, name)
	path, clients := "/consumers/"+name, map[string]*zktest.Client{}
	for _, id := range []string{"a", "b"} {
		zk := zktest.Dial(r.T, r.zooKeeper)
		zk.MkdirAll(path + "/ids")
		zk.Must(zktest.Create(path+"/ids/"+id,
			fmt.Sprintf(`{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"%d"}`, time.Now().UnixMilli()), zktest.Ephemeral))
		clients[id] = zk
	}
	clients["a"].MkdirAll(path + "/owners/orders")
	for i, id := range owners {
		if id != "" {
			clients[id].Must(zktest.Create(fmt.Sprint(path, "/owners/orders/", i), id+"-0", zktest.Ephemeral))
		}
	}
	clients["a"].MkdirAll(path + "/offsets/orders")
	clients[owners[0]].Must(zktest.Create(path+"/offsets/orders/0", "1", zktest.Persistent))
}

// classicGroup makes a group of the members a and b, whose leader assigns them those
// partitions of orders; -1 is none. It returns the request with which b has joined.
func (r *recording) classicGroup(name string, partitions ...int32) *kmsg.JoinGroupRequest {
	r.groups = append(r.groups, name)
	k, leader := r.askToJoin(name, "a")
	r.lead(k, leader, nil)
	r.awaitHistory(name, 1)
	_, second := r.askToJoin(name, "b")
	r.startRebalance(second)
	joined, err := leader.RequestWith(r.Context(), k)
	r.must(err)
	req := &kmsg.SyncGroupRequest{Group: name, Generation: joined.Generation, MemberID: leader.MemberID, ProtocolType: joined.ProtocolType, Protocol: joined.Protocol}
	for i, id := range []string{leader.MemberID, second.MemberID} {
		var a kmsg.ConsumerMemberAssignment
		if partitions[i] >= 0 {
			a.Topics = []kmsg.ConsumerMemberAssignmentTopic{{Topic: "orders", Partitions: partitions[i : i+1]}}
		}
		req.GroupAssignment = append(req.GroupAssignment, kmsg.SyncGroupRequestGroupAssignment{MemberID: id, MemberAssignment: a.AppendTo(nil)})
	}
	res, err := req.RequestWith(r.Context(), k)
	r.must(err)
	r.must(kerr.ErrorForCode(res.ErrorCode))
	r.awaitHistory(name, 2)
	second.Protocols[0].Metadata = (&kmsg.ConsumerMemberMetadata{Topics: []string{"orders"}, UserData: []byte("changed")}).AppendTo(nil)
	return second
}

func (r *recording) askToJoin(group, clientID string) (*kgo.Client, *kmsg.JoinGroupRequest) {
	k := r.client(kgo.ClientID(clientID))
	return k, r.askForID(k, group, groupapi.ConsumerProtocol, (&kmsg.ConsumerMemberMetadata{Topics: []string{"orders"}}).AppendTo(nil))
}

// startRebalance sends b's join, and returns when the group waits for its other member.
func (r *recording) startRebalance(join *kmsg.JoinGroupRequest) {
	k, req, done := r.client(kgo.ClientID("b")), *join, make(chan struct{})
	req.Protocols = []kmsg.JoinGroupRequestProtocol{join.Protocols[0]}
	go func() {
		defer close(done)
		req.RequestWith(r.Context(), k)
	}()
	r.Cleanup(func() { <-done })
	asker := r.client()
	r.until("the group rebalances", func() bool {
		res, err := (&kmsg.DescribeGroupsRequest{Groups: []string{join.Group}}).RequestWith(r.Context(), asker)
		r.must(err)
		return res.Groups[0].State == groupapi.StatePreparing
	})
}

// consumerGroup makes a consumer-protocol group in which a owns all of orders, and b has just joined.
func (r *recording) consumerGroup(name string) (a, b *beater) {
	r.groups = append(r.groups, name)
	join := func(id string, epoch int32) *beater {
		m := r.join(name, id, func(req *kmsg.ConsumerGroupHeartbeatRequest) { req.SubscribedTopicNames = []string{"orders"} })
		r.awaitHistory(name, epoch)
		return m
	}
	return join("a", 2), join("b", 3)
}

// commit commits offset 1 of the first partition of orders for the member a.
func (r *recording) commit(group string) {
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Group, req.MemberID, req.Generation = group, "a", 3
	req.Topics = []kmsg.OffsetCommitRequestTopic{{Topic: "orders", Partitions: []kmsg.OffsetCommitRequestTopicPartition{{Offset: 1, LeaderEpoch: -1}}}}
	res, err := req.RequestWith(r.Context(), r.client(kgo.MaxVersions(commitsByName())))
	r.must(err)
	r.must(kerr.ErrorForCode(res.Topics[0].Partitions[0].ErrorCode))
}

// show records a command's table and its JSON.
func (r *recording) show(line string) {
	for _, line := range []string{line, line + " -o json"} {
		status, out, errOut := r.execute(line)
		if line == "groups list" { // only its CSV has the same columns in each run
			status, out, errOut = r.execute(line + " -o csv")
			out = strings.ReplaceAll(out, ",", " ")
		}
		r.add(line, out)
		for notice := range strings.Lines(errOut) {
			r.text.WriteString("stderr: " + notice)
		}
		fmt.Fprintf(&r.text, "status %d\n", status)
	}
}

// execute runs today's commands in this process, which is faster.
func (r *recording) execute(line string) (status int, stdout, stderr string) {
	args := strings.Fields(line + " --etcd-endpoints " + r.daemon.EtcdEndpoints()[0])
	if *recordFrom == "" {
		status, stdout, stderr = call(r.T, args...)
		return status, atDefaultEndpoint(stdout), atDefaultEndpoint(stderr)
	}
	var out, errOut strings.Builder
	cmd := testedCommand(r.Context(), args)
	cmd.Stdout, cmd.Stderr = &out, &errOut
	if err := cmd.Run(); cmd.ProcessState == nil {
		r.Fatal(err)
	}
	return cmd.ProcessState.ExitCode(), atDefaultEndpoint(out.String()), atDefaultEndpoint(errOut.String())
}

func (r *recording) add(line, output string) {
	var compact bytes.Buffer
	if json.Compact(&compact, []byte(output)) == nil {
		output = compact.String() + "\n"
	}
	fmt.Fprintf(&r.text, "\n$ %s\n%s", line, output)
}

// showDoctorWithoutWait records the doctor's standard output where the command would first
// wait a minute for leases to run out. Only a new recording waits for that.
func (r *recording) showDoctorWithoutWait() {
	const line = "registry doctor --settle=1ms"
	var table, data string
	if *recordFrom != "" {
		_, table, _ = r.execute(line)
		_, data, _ = r.execute(line + " -o json")
		// During that wait the daemon's observer finds two groups stuck, which a Doctor alone does not know of.
		table = substitute(table, []substitution{{`^warning +group-moving .*\n|^group-moving: .*\n.*\n\n`, ""}, {`12 findings`, "10 findings"}})
		data = regexp.MustCompile(`,\s*\{\s*"code": "group-moving",[^}]*\}`).ReplaceAllString(data, "")
	} else {
		report, err := (&doctor.Doctor{Store: expiredLeases{r.st}, Ask: doctor.Network(groupapi.Dialer{}), Settle: time.Millisecond}).Examine(r.Context())
		r.must(err)
		// On a slow machine the daemon has observed some of these groups by now. The doctor then adds the daemon's
		// problems, and takes its names for the table. Those names are not in the JSON.
		report.DropRepeats()
		var out, encoded strings.Builder
		enc := json.NewEncoder(&encoded)
		enc.SetEscapeHTML(false)
		r.must(enc.Encode(report))
		byCodes := parse[doctor.Report](r.T, encoded.String())
		r.must(output.PrintTable(&out, func(w io.Writer) { findings.PrintReport(w, &byCodes, false) }))
		table, data = out.String(), encoded.String()
	}
	r.add(line, table)
	r.add(line+" -o json", data)
}

// watchStep is a change of a group, and the number of lines that groups watch prints for it.
type watchStep struct {
	lines  int
	change func()
}

// follow records what groups watch prints while the group changes.
func (r *recording) follow(group string, steps ...watchStep) {
	lines := []string{"groups watch " + group, "groups watch " + group + " -o json"}
	var watches []*bufio.Scanner
	for _, line := range lines {
		watches = append(watches, r.start(strings.Fields(line+" --etcd-endpoints "+r.daemon.EtcdEndpoints()[0])...))
	}
	outputs := make([]string, len(lines))
	for _, s := range steps {
		s.change()
		for i, w := range watches {
			for range s.lines {
				if !w.Scan() {
					r.Fatalf("%s has ended after\n%s", lines[i], outputs[i])
				}
				outputs[i] += w.Text() + "\n"
			}
		}
	}
	for i, line := range lines {
		r.add(line, outputs[i])
	}
}

func (r *recording) compare() {
	text := substitute(r.text.String(), variations)
	if *recordFrom != "" {
		r.must(os.WriteFile(releasedOutput, []byte(text), 0o644))
		return
	}
	released, err := os.ReadFile(releasedOutput)
	r.must(err)
	// Two differences are intended: describe has gained a field, and tables spell partitions as the commands take them.
	text = regexp.MustCompile(`,"runs_at":(null|"muster")`).ReplaceAllString(text, "")
	released = regexp.MustCompile(`(?m)^(TIME N|[ab] consumer \d) .*$`).ReplaceAllFunc(released, func(row []byte) []byte {
		return bytes.ReplaceAll(row, []byte(" orders/"), []byte(" orders:"))
	})
	got, want := strings.Split(text, "\n$ "), strings.Split(string(released), "\n$ ")
	if len(got) != len(want) {
		r.Fatalf("ran %d commands, and %s has %d", len(got), releasedOutput, len(want))
	}
	for i := range got {
		same := got[i] == want[i]
		if strings.HasPrefix(want[i], "registry doctor") { // The order of the findings of one severity has changed.
			same = slices.Equal(slices.Sorted(strings.Lines(got[i])), slices.Sorted(strings.Lines(want[i])))
		}
		if !same {
			r.Errorf("today:\n%s\nreleased:\n%s", got[i], want[i])
		}
	}
}
