package tests

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/app"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

const migrationPage = "testdata/migration.txt"

// migrationStage is the cluster that the page is about: a daemon, and the topic orders.
type migrationStage struct {
	t      *testing.T
	config broker.Config
	daemon *broker.Daemon
	st     *etcdclient.Store
	status int // of the last command
}

// The commands of the transcript print what it says, one after the other. "…" stands for
// anything within a line, and any number of blanks for one. A comment <!-- scene: NAME -->
// before a block is what happens before it.
func TestMigrationPage(t *testing.T) {
	parallel(t)
	data, err := os.ReadFile(migrationPage)
	if err != nil {
		t.Fatal(err)
	}
	checkQuotes(t, "docs/migrate-other.md", "cmd/muster/tests/"+migrationPage)
	p := newMigrationStage(t)
	var stopOld func()
	scenes := map[string]func(){
		"shop runs":            func() { stopOld = p.consumes("shop") },
		"a Kafka client joins": func() { p.joins("shop") },
		"the old member stops": func() { stopOld() },
		"billing runs":         func() { p.consumes("billing") },
		"a member is pinned":   func() { p.consumes("pinned", "offsets.storage=registry") },
		"legacy commits":       func() { p.commits("legacy", 0, 4) },
		"legacy goes on":       func() { p.commits("legacy", 0, 5) },
		"garbage":              func() { p.garbage("archive") },
		"rolled by settings":   func() { p.consumes("rolled", "offsets.storage=kafka", "dual.commit.enabled=true") },
	}
	ran := 0
	for _, block := range regexp.MustCompile("(?ms)(?:^<!-- scene: ([^\n]*) -->\n\n?)?^```console\n(.*?)^```").FindAllStringSubmatch(string(data), -1) {
		if scene := block[1]; scene != "" {
			if scenes[scene] == nil {
				t.Fatalf("no scene %q", scene)
			}
			scenes[scene]()
		}
		for _, part := range strings.Split("\n"+block[2], "\n$ ")[1:] {
			command, want, _ := strings.Cut(part, "\n")
			p.run(command, want)
			ran++
		}
	}
	if ran < 12 {
		t.Errorf("only %d commands were run", ran)
	}
}

func newMigrationStage(t *testing.T) *migrationStage {
	p := &migrationStage{t: t}
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	p.config = daemonConfig(t)
	p.daemon, p.st = startDaemon(t, p.config)
	if status, out := p.muster(ctx, "topics", "create", "orders", "--partitions", "3"); status != 0 {
		t.Fatal(out)
	}
	k, err := kgo.NewClient(kgo.SeedBrokers(p.daemon.Address()), kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.UnknownTopicRetries(-1))
	if err != nil {
		t.Fatal(err)
	}
	defer k.Close()
	for partition, n := range []int{5, 3} {
		for range n {
			if err := k.ProduceSync(ctx, &kgo.Record{Topic: "orders", Partition: int32(partition), Value: []byte("x")}).FirstErr(); err != nil {
				t.Fatal(err)
			}
		}
	}
	return p
}

// muster runs a command and returns what it prints on both outputs.
func (p *migrationStage) muster(ctx context.Context, args ...string) (int, string) {
	var mu sync.Mutex
	var out bytes.Buffer
	w := writerFunc(func(b []byte) (int, error) { mu.Lock(); defer mu.Unlock(); return out.Write(b) })
	args = append([]string{"muster"}, withDefaults(args, "--etcd-endpoints", p.daemon.EtcdEndpoints()[0], "--log-level", "error")...)
	status := app.Run(ctx, args, strings.NewReader(""), w, w)
	mu.Lock()
	defer mu.Unlock()
	return status, atDefaultEndpoint(out.String())
}

type writerFunc func(b []byte) (int, error)

func (f writerFunc) Write(b []byte) (int, error) { return f(b) }

// run checks one command of the page. Until it prints what it should it is run again,
// since members take their time; one that changes something prints that only once, so
// it is run once.
func (p *migrationStage) run(command, want string) {
	p.t.Helper()
	if command == "echo $?" {
		if strings.TrimSpace(want) != fmt.Sprint(p.status) {
			p.t.Errorf("status %d, the page says %s", p.status, want)
		}
		return
	}
	args, ok := strings.CutPrefix(command, "muster ")
	if !ok {
		p.t.Fatalf("%q is no command of ours", command)
	}
	looks := strings.Contains(command, " status ") || strings.Contains(command, " show ")
	for deadline := time.Now().Add(time.Minute); ; {
		var got string
		p.status, got = p.muster(p.t.Context(), strings.Fields(args)...)
		if likePage(got, want) {
			return
		}
		if !looks || time.Now().After(deadline) {
			p.t.Fatalf("$ %s\nprints:\n%s\nthe page says:\n%s", command, got, want)
		}
		time.Sleep(50 * time.Millisecond)
	}
}

var blanks = regexp.MustCompile(`[ \t]+`)

func likePage(got, want string) bool {
	normal := func(text string) string { return strings.TrimSpace(blanks.ReplaceAllString(text, " ")) }
	pattern := strings.ReplaceAll(regexp.QuoteMeta(normal(want)), "…", "[^\n]*")
	return regexp.MustCompile("^" + pattern + "$").MatchString(normal(got))
}

// consumes has a member run until stop or the end of the test, and waits until it has read everything.
func (p *migrationStage) consumes(group string, settings ...string) (stop func()) {
	p.t.Helper()
	args := []string{"consume", "--group", group, "--topic", "orders", "--from-beginning", "--set", "auto.commit.interval.ms=200", "--set", "zookeeper.session.timeout.ms=60000"}
	for _, s := range settings {
		args = append(args, "--set", s)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var work sync.WaitGroup
	work.Go(func() {
		if status, out := p.muster(ctx, args...); status != 0 {
			p.t.Errorf("member of %s: status %d: %s", group, status, out)
		}
	})
	stop = func() { cancel(); work.Wait() }
	p.t.Cleanup(stop)
	p.eventually(func() string {
		for n, want := range []string{"5", "3", "0"} {
			if got := p.offset(group, n); got != want {
				return fmt.Sprintf("group %s is at %q in partition %d, want %s", group, got, n, want)
			}
		}
		return ""
	})
	return stop
}

// joins has a Kafka client be a member until the test ends.
func (p *migrationStage) joins(group string) {
	p.t.Helper()
	k, err := kgo.NewClient(kgo.SeedBrokers(p.daemon.Address()), kgo.ClientID("trial"), kgo.ConsumerGroup(group), kgo.ConsumeTopics("orders"),
		kgo.HeartbeatInterval(200*time.Millisecond), kgo.FetchMaxWait(200*time.Millisecond))
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(k.Close)
}

func (p *migrationStage) offset(group string, n int) string {
	kv, _, err := registry.GetKey(p.t.Context(), p.st, registry.Root("").Group(group).Offset(registry.Partition{Topic: "orders", Home: 1, Number: int32(n)}))
	if err != nil {
		p.t.Fatal(err)
	}
	if kv == nil {
		return ""
	}
	return string(kv.Value)
}

func (p *migrationStage) eventually(missing func() string) {
	p.t.Helper()
	wait.For(p.t, missing)
}

// commits is what a client of 2014 does: OffsetCommit of version 0.
func (p *migrationStage) commits(group string, n int32, offset int64) {
	p.t.Helper()
	k, err := kgo.NewClient(kgo.SeedBrokers(p.daemon.Address()))
	if err != nil {
		p.t.Fatal(err)
	}
	defer k.Close()
	p.eventually(func() string {
		req := kmsg.NewPtrOffsetCommitRequest()
		req.Group = group
		part := kmsg.NewOffsetCommitRequestTopicPartition()
		part.Partition, part.Offset = n, offset
		topic := kmsg.NewOffsetCommitRequestTopic()
		topic.Topic, topic.Partitions = "orders", append(topic.Partitions, part)
		req.Topics = append(req.Topics, topic)
		res, err := k.Broker(1).Request(p.t.Context(), versionZero{req})
		if err != nil {
			return err.Error()
		}
		code := res.(*kmsg.OffsetCommitResponse).Topics[0].Partitions[0].ErrorCode
		if err := kerr.ErrorForCode(code); err != nil {
			return err.Error()
		}
		return ""
	})
}

// versionZero is a request that is sent in version 0, whatever the broker has besides.
type versionZero struct{ *kmsg.OffsetCommitRequest }

// MaxVersion is what clients choose the version by.
func (versionZero) MaxVersion() int16 { return 0 }

// garbage is what stands in a registry that many tools have written to.
func (p *migrationStage) garbage(group string) {
	p.t.Helper()
	paths := registry.Root("").Group(group)
	var t registry.Txn
	for n, text := range []string{"42", "abc"} {
		t.Then = append(t.Then, registry.Put(paths.Offset(registry.Partition{Topic: "orders", Home: 1, Number: int32(n)}), []byte(text), 0))
	}
	if _, err := p.st.Txn(p.t.Context(), t); err != nil {
		p.t.Fatal(err)
	}
}
