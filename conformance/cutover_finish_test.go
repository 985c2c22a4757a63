package conformance

import (
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
)

// startCurrentConsumer starts a member of a Kafka group in the test's own process. It reads the topic clicks.
func (e *estate) startCurrentConsumer(address, group string) (hasRead func() bool, stop func()) {
	client := must(e.t, func() (*kgo.Client, error) {
		return kgo.NewClient(kgo.SeedBrokers(address), kgo.ClientID("service-"+group), kgo.ConsumerGroup(group), kgo.ConsumeTopics("clicks"))
	})
	var read atomic.Int64
	stopPolling := e.repeat(func(ctx context.Context) { read.Add(int64(client.PollFetches(ctx).NumRecords())) })
	stop = sync.OnceFunc(func() { stopPolling(); client.Close() })
	e.t.Cleanup(stop)
	return func() bool { return read.Load() > 0 }, stop
}

// The guide's steps replace 30 consumers: one of Kafka 0.8.2.2, 25 of Muster, and four current clients of Kafka. The
// operator forgets an old producer and a current one. finish names those two and nobody else, also after a restart.
func TestFromZooKeeperWithAForgottenProducer(t *testing.T) {
	soakOnly(t, "needs Kafka 3.9 on ZooKeeper")
	t.Parallel()
	e := newEstate(t, guideRetention(t))
	guide := guideShell{cluster: e.cluster, commands: readGuide(t, false), hosts: strings.NewReplacer()}
	e.behind.createTopic("clicks", 1)
	billing := e.runAtZooKeeper("billing")
	e.startDaemon(e.flags()...)

	input := must(t, func() (*os.File, error) { return os.Open(billing.jars.file("clicks.txt", "click")) })
	defer input.Close()
	e.start("producer", input, nil, billing.jars.java("kafka.tools.ConsoleProducer", "--broker-list", e.kafka, "--topic", "clicks", "--sync",
		"--request-required-acks", "-1")...).exits(0, javaPatience)
	shop := must(t, func() (*kgo.Client, error) { return kgo.NewClient(kgo.SeedBrokers(e.kafka), kgo.ClientID("shop")) })
	defer shop.Close()
	if err := shop.ProduceSync(t.Context(), &kgo.Record{Topic: "clicks"}).FirstErr(); err != nil {
		t.Fatal(err)
	}

	billing.rollToMuster("finish the roll to Muster")
	guide.do("muster offsets migrate billing", `registry -> dual`)
	billing.rollToKafka()
	e.stop()

	var groups, split []string
	var reading []func() bool
	var stops []func()
	const current = 4
	for i := range 29 {
		group := fmt.Sprint("app-", i)
		groups, split = append(groups, group), append(split, `^`+group+` +split `)
		if i < current {
			hasRead, stop := e.startCurrentConsumer(e.kafka, group)
			reading, stops = append(reading, hasRead), append(stops, stop)
			continue
		}
		p := e.start(group, nil, nil, plainBinary(e.sandbox), "consume", "clicks", "--group", group, "--etcd-endpoints", e.etcd)
		reading, stops = append(reading, func() bool { return p.printed() != "" }), append(stops, func() { p.stopInOrder() })
	}
	allRead := func() bool {
		return !slices.ContainsFunc(reading, func(hasRead func() bool) bool { return !hasRead() })
	}
	until(t, javaPatience, "all groups read at Muster", allRead)
	e.tool(append([]string{"offsets", "migrate"}, groups[current:]...)...)
	for i, group := range groups {
		reading[i], _ = e.startCurrentConsumer(e.behind.direct, group)
	}
	e.awaitOutput("cutover status", split...)
	for _, stop := range stops {
		stop()
	}
	if err := e.behind.connect().ProduceSync(t.Context(), &kgo.Record{Topic: "clicks"}).FirstErr(); err != nil {
		t.Fatal(err)
	}
	until(t, javaPatience, "all groups read at Kafka", allRead)

	const finish = "muster cutover finish --exceptions"
	advice := regexp.MustCompile(`(?m)^(.*?) (?:has|among) .* run muster (cutover accept .*)$`)
	wantOnlyProducers := func() (commands []string) {
		t.Helper()
		out := guide.doWithStatus(1, finish)
		var named []string
		for _, match := range advice.FindAllStringSubmatch(out, -1) {
			named, commands = append(named, match[1]), append(commands, match[2])
		}
		if want := []string{"producer console-producer@127.0.0.1", "producer shop@127.0.0.1"}; !slices.Equal(named, want) {
			t.Fatalf("finish names %q, want %q:\n%s", named, want, out)
		}
		return commands
	}
	wantOnlyProducers()
	e.terminate()
	e.startDaemon(e.flags()...)
	for _, command := range wantOnlyProducers() {
		if out, status := e.finish(e.start("accept", nil, nil, append([]string{e.muster}, strings.Fields(command)...)...)); status != 0 {
			t.Fatalf("muster %s: %s", command, out)
		}
	}
	guide.do(finish, `accepted 2 findings`, `^Muster may be switched off`)
}
