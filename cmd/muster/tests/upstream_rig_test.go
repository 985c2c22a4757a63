package tests

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/inspect/doctor"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/registrytest"
)

// front is a daemon in front of a fake Kafka that has the topic orders. Its etcd outlives it.
type front struct {
	t      *testing.T
	kafka  *kfake.Cluster
	login  broker.KafkaCredentials
	direct *kgo.Client
	etcd   string
	daemon *upstreamtest.Daemon
}

func newFront(t *testing.T) *front {
	parallel(t)
	f := startFront(t, upstreamtest.Kafka(t, kfake.SeedTopics(2, "orders")), broker.KafkaCredentials{})
	f.direct = upstreamtest.Client(t, f.kafka.ListenAddrs(), kgo.DefaultProduceTopic("orders"), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	return f
}

func startFront(t *testing.T, kafka *kfake.Cluster, login broker.KafkaCredentials) *front {
	f := &front{t: t, kafka: kafka, login: login, etcd: registrytest.Start(t).Endpoint}
	f.daemon = f.startDaemon(1)
	f.await("topics list", "orders")
	return f
}

func (f *front) startDaemon(id int32) *upstreamtest.Daemon {
	cfg := upstreamtest.Config(f.t, f.kafka)
	cfg.ID, cfg.Etcd.Endpoints, cfg.KafkaCredentials = id, []string{f.etcd}, f.login
	return upstreamtest.Start(f.t, cfg)
}

// call returns stdout and stderr together, with single spaces.
func (f *front) call(stdin, args string) (status int, out string) {
	f.t.Helper()
	words := append(strings.Fields(args), "--etcd-endpoints", f.etcd)
	status, stdout, stderr := feed(f.t, stdin, words...)
	return status, strings.Join(strings.Fields(stdout+stderr), " ")
}

func (f *front) want(status int, args string, parts ...string) string {
	f.t.Helper()
	got, out := f.call("", args)
	if got != status {
		f.t.Errorf("%s: status %d, want %d: %s", args, got, status, out)
	}
	says(f.t, out, parts...)
	return out
}

func (f *front) until(what func() (done bool, state string)) {
	f.t.Helper()
	wait.For(f.t, func() string {
		if done, state := what(); !done {
			return "still: " + state
		}
		return ""
	})
}

// await repeats a command until it prints text.
func (f *front) await(args, text string) {
	f.t.Helper()
	f.until(func() (bool, string) {
		_, out := f.call("", args)
		return strings.Contains(out, text), fmt.Sprintf("%s does not print %q: %s", args, text, out)
	})
}

// awaitFindings repeats the doctor until it finds exactly these, and returns what they say.
func (f *front) awaitFindings(want ...doctor.Code) (texts string) {
	f.t.Helper()
	f.until(func() (bool, string) {
		_, out, _ := feed(f.t, "", "doctor", "--settle", "1ms", "-o", "json", "--etcd-endpoints", f.etcd)
		var report doctor.Report
		err := json.Unmarshal([]byte(out), &report)
		var codes []doctor.Code
		texts = ""
		for _, finding := range report.Findings {
			codes, texts = append(codes, finding.Code), texts+finding.What+"\n"
		}
		return err == nil && slices.Equal(codes, want), fmt.Sprintf("want the findings %v: %s", want, out)
	})
	return texts
}

// write gives each partition of orders a record, at Kafka itself.
func (f *front) write(value string) {
	f.t.Helper()
	for p := range int32(2) {
		if err := f.direct.ProduceSync(f.t.Context(), &kgo.Record{Partition: p, Value: fmt.Append(nil, value, p)}).FirstErr(); err != nil {
			f.t.Fatal(err)
		}
	}
}

// start runs a command until stop or the end of the test.
func (f *front) start(args ...string) (stdout, stderr *locked.Buffer, stop func()) {
	stdout, stderr = &locked.Buffer{}, &locked.Buffer{}
	cmd := exec.Command(os.Args[0], append([]string{"--etcd-endpoints", f.etcd}, args...)...)
	cmd.Env, cmd.Stdout, cmd.Stderr = append(os.Environ(), asMuster+"=1", "GORACE=atexit_sleep_ms=1 halt_on_error=1"), stdout, stderr
	if err := cmd.Start(); err != nil {
		f.t.Fatal(err)
	}
	stop = sync.OnceFunc(func() {
		_ = cmd.Process.Signal(syscall.SIGTERM)
		defer time.AfterFunc(upstreamtest.Patience, func() { _ = cmd.Process.Kill() }).Stop()
		_ = cmd.Wait()
	})
	f.t.Cleanup(func() {
		stop()
		if f.t.Failed() {
			f.t.Logf("%v:\n%s", args, stderr)
		}
	})
	return stdout, stderr, stop
}

func (f *front) awaitText(out *locked.Buffer, parts ...string) {
	f.t.Helper()
	for _, text := range parts {
		f.until(func() (bool, string) {
			return strings.Contains(out.String(), text), fmt.Sprintf("no %q in %s", text, out)
		})
	}
}

// joinAtKafka starts a client of Kafka itself in a group.
func (f *front) joinAtKafka(group string) *kgo.Client {
	client := upstreamtest.Client(f.t, f.kafka.ListenAddrs(), kgo.ClientID("modern"), kgo.ConsumerGroup(group), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit())
	f.until(func() (bool, string) {
		_, generation := client.GroupMetadata()
		return generation > 0, "the client of Kafka has not joined"
	})
	return client
}

// frontedGroup is a group of a daemon in front of a fake Kafka. Topic orders has two partitions of ten records.
type frontedGroup struct {
	*testing.T
	name   string
	kafka  *kfake.Cluster
	daemon *upstreamtest.Daemon
}

const frontedClusterID = "the-kafka-behind"

func startFronted(t *testing.T, adjust ...func(*broker.Config)) frontedGroup {
	kafka := upstreamtest.Kafka(t, kfake.NumBrokers(1), kfake.SeedTopics(2, "orders"), kfake.ClusterID(frontedClusterID))
	producer := upstreamtest.Client(t, kafka.ListenAddrs(), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	var records []*kgo.Record
	for i := range int32(20) {
		records = append(records, &kgo.Record{Topic: "orders", Partition: i % 2})
	}
	if err := producer.ProduceSync(t.Context(), records...).FirstErr(); err != nil {
		t.Fatal(err)
	}
	cfg := upstreamtest.Config(t, kafka)
	cfg.ZooKeeperListen, cfg.ZooKeeperFrom = "127.0.0.1:0", broker.NoOldZooKeeper
	for _, f := range adjust {
		f(&cfg)
	}
	g := frontedGroup{t, "billing", kafka, upstreamtest.Start(t, cfg)}
	g.awaitMirrored("orders")
	return g
}

func (g frontedGroup) awaitMirrored(topic string) {
	g.await("the daemon mirrors the topic", func() bool {
		kv, _, _ := registry.GetKey(g.Context(), g.daemon.Registry(), registry.Root("").Topic(topic))
		return kv != nil
	})
}

func (g frontedGroup) await(what string, is func() bool) {
	g.Helper()
	wait.Until(g.T, what, is)
}

// offsets runs muster offsets with G for the group's name, and requires a status and parts of its output.
func (g frontedGroup) offsets(status int, command string, parts ...string) string {
	g.Helper()
	return g.offsetsFrom("", status, command, parts...)
}

func (g frontedGroup) offsetsFrom(stdin string, status int, command string, parts ...string) string {
	g.Helper()
	args := strings.Fields("offsets " + strings.ReplaceAll(command, "G", g.name) + " --etcd-endpoints " + g.daemon.EtcdEndpoints()[0])
	got, stdout, stderr := feed(g.T, stdin, args...)
	if got != status {
		g.Fatalf("offsets %s: status %d, want %d:\n%s%s", command, got, status, stdout, stderr)
	}
	says(g.T, atDefaultEndpoint(stdout+stderr), parts...)
	return stdout
}

func (g frontedGroup) paths() registry.GroupPaths { return registry.Root("").Group(g.name) }

func (g frontedGroup) setInRegistry(offsets ...int) {
	for n, offset := range offsets {
		plant(g.T, g.daemon.Registry(), g.paths().Offset(registry.Partition{Topic: "orders", Number: int32(n)}), fmt.Sprint(offset), 0)
	}
}

// register adds a member to the registry.
func (g frontedGroup) register(id string) (leave func()) {
	plant(g.T, g.daemon.Registry(), g.paths().ID(id), `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}`, keptAlive(g.T, g.daemon.Registry()).Lease())
	return func() {
		if _, err := g.daemon.Registry().Txn(g.Context(), registry.Txn{Then: []registry.Op{registry.Delete(g.paths().ID(id))}}); err != nil {
			g.Fatal(err)
		}
	}
}

// commit commits as a client that is in no group. At the daemon that makes it hold the group.
func (g frontedGroup) commit(addresses []string, offsets ...int64) {
	g.Helper()
	g.commitTopic(addresses, "orders", offsets...)
}

func (g frontedGroup) commitTopic(addresses []string, topic string, offsets ...int64) {
	g.Helper()
	req := kafkaclient.CommitRequest{Group: g.name}
	for n, offset := range offsets {
		req.Offsets = append(req.Offsets, kafkaclient.NewOffset(topic, int32(n), offset))
	}
	client, err := kafkaclient.Dialer{}.NewClient(addresses)
	if err != nil {
		g.Fatal(err)
	}
	defer client.Close()
	g.await("a commit succeeds", func() bool {
		errs, err := kafkaclient.Commit(g.Context(), client, req)
		return kafkaclient.JoinErrors(append(errs, err)...) == nil
	})
}

// join starts a member that does not commit, at Kafka or at the daemon.
func (g frontedGroup) join(addresses []string, opts ...kgo.Opt) (leave func()) {
	g.Helper()
	assigned := make(chan struct{}, 10)
	client := upstreamtest.Client(g, addresses, append(opts, kgo.ClientID("new-app"), kgo.ConsumerGroup(g.name), kgo.ConsumeTopics("orders"), kgo.DisableAutoCommit(),
		kgo.OnPartitionsAssigned(func(context.Context, *kgo.Client, map[string][]int32) { assigned <- struct{}{} }))...)
	g.await("a member gets partitions", func() bool { return len(assigned) > 0 })
	return client.Close
}

// InKafka requires the offsets of the group in Kafka, and its number of members.
func (g frontedGroup) inKafka(want string) {
	g.Helper()
	got := "no group"
	if info := g.kafka.GroupInfo(g.name); info != nil {
		var list []string
		for n := range int32(2) {
			if c, ok := info.Commits["orders"][n]; ok {
				list = append(list, fmt.Sprint(c.Offset))
			}
		}
		got = fmt.Sprintf("%v, %d members", list, len(info.Members))
	}
	if got != want {
		g.Fatalf("Kafka has %s, want %s", got, want)
	}
}
