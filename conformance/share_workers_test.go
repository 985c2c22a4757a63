package conformance

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// A share worker takes records from the topic jobs, with one member in each of its groups. It holds
// them for a moment, so that faults find some in flight. If it acknowledges explicitly, it releases
// every seventh record once. It goes on after errors, and prints
//
//	GROUP VALUE               before it accepts a record
//	GROUP poll: ERROR
//	GROUP acknowledge: ERROR

const (
	shareWorkerVariable = "MUSTER_CONFORMANCE_SHARE_WORKER"
	shareTopic          = "jobs"
)

// The kinds of workers. Kafka's VerifiableShareConsumer takes one group, and prints values within JSON.
const (
	javaImplicit = "java-implicit"
	javaExplicit = "java-explicit"
	franzWorker  = "franz-go"
	verifiable   = "verifiable"
)

// shareWorker describes a worker. A login without a user is a plain connection.
type shareWorker struct {
	Kind, ClientID string
	Groups         []string
	Login          login
}

func (w shareWorker) start(b *sandbox) *process {
	b.t.Helper()
	if w.Kind == franzWorker {
		encoded := must(b.t, func() ([]byte, error) { return json.Marshal(w) })
		return b.start(w.ClientID, nil, nil, "env", shareWorkerVariable+"="+string(encoded), must(b.t, os.Executable))
	}
	p := newPeer(b, "kafka-4.4")
	p.options = []string{"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"}
	settings := []string{"bootstrap.servers=" + w.Login.Address, "client.id=" + w.ClientID}
	if w.Login.User != "" {
		settings = append(settings, w.Login.forJava()...)
	}
	if w.Kind == verifiable {
		return b.start(w.ClientID, nil, nil, p.java("org.apache.kafka.tools.VerifiableShareConsumer", "--bootstrap-server", w.Login.Address, "--topic", shareTopic,
			"--group-id", w.Groups[0], "--verbose", "--acknowledgement-mode", "async", "--command-config", p.file(w.ClientID+".properties", settings...))...)
	}
	p.compile((&outside{sandbox: b}).source("members", "ShareWorker.java"))
	argv := p.java("ShareWorker", strings.Join(w.Groups, ","), "share.acknowledgement.mode="+strings.TrimPrefix(w.Kind, "java-"))
	return b.start(w.ClientID, nil, nil, append(argv, settings...)...)
}

func runFranzWorker(encoded string) error {
	var w shareWorker
	if err := json.Unmarshal([]byte(encoded), &w); err != nil {
		return err
	}
	failed := make(chan error)
	for _, group := range w.Groups {
		go func() { failed <- w.workWithFranz(group) }()
	}
	return <-failed
}

func (w shareWorker) workWithFranz(group string) error {
	connect := kgo.NewClient
	if w.Login.User != "" {
		connect = w.Login.franzClient
	}
	client, err := connect(kgo.SeedBrokers(strings.Split(w.Login.Address, ",")...), kgo.ClientID(w.ClientID), kgo.ShareGroup(group), kgo.ConsumeTopics(shareTopic),
		kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, nil)), kgo.MetadataMinAge(memberPause),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			if !results.Ok() {
				fmt.Println(group, "acknowledge:", results.Error())
			}
		}))
	if err != nil {
		return err
	}
	for {
		fetches := client.PollFetches(context.Background())
		fetches.EachError(func(_ string, _ int32, err error) { fmt.Println(group, "poll:", err) })
		time.Sleep(jobWork)
		for _, r := range fetches.Records() {
			if r.Offset%7 == 6 && r.DeliveryCount() == 1 {
				r.Ack(kgo.AckRelease)
				continue
			}
			fmt.Println(group, string(r.Value))
			r.Ack(kgo.AckAccept)
		}
	}
}

// awaitPrinted waits until the stdout matches a pattern.
func (p *process) awaitPrinted(pattern string) {
	p.t.Helper()
	for began := time.Now(); len(lacks(p.printed(), pattern)) > 0; time.Sleep(memberPause) {
		if time.Since(began) > javaPatience {
			p.t.Fatalf("%s has not printed %q, but: %s", p.Name, pattern, tail(p.stdout))
		}
	}
}
