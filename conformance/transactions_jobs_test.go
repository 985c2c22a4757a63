package conformance

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kversion"
)

// A transformer is a consume-transform-produce loop with the arguments
//
//	ADDRESSES GROUP TRANSACTIONAL-ID
//
// It copies GROUP-in to GROUP-out with values in upper case. It keeps each transaction open for a
// moment, so that faults find one, and aborts every fifth. It ends on a fatal error.

const (
	transformerVariable = "MUSTER_CONFORMANCE_TRANSFORMER"

	// transformer.py has the same times.
	jobSession = 6 * time.Second
	jobTimeout = 10 * time.Second // of a transaction
	jobWork    = 100 * time.Millisecond
)

// jobProgram processes a topic exactly once. Input n has the key kn and the value "all kn".
type jobProgram struct {
	group, input, output string
	command              func(id string) []string
	outputs              func(n int) []string // of input n, as key=value
	backlog              int                  // inputs to keep waiting, for a program that ends when it has caught up
	recovers             bool                 // no fault may end it
}

func jobPrograms(o *outside) []jobProgram {
	o.t.Helper()
	transformer := func(group string, program ...string) jobProgram {
		return jobProgram{group: group, input: group + "-in", output: group + "-out",
			command: func(id string) []string { return slices.Concat(program, []string{o.kafka, group, id}) },
			outputs: func(n int) []string { return []string{fmt.Sprintf("k%d=ALL K%[1]d", n)} }}
	}
	streams, tools, self := newWordCountPeer(o), newPeer(o.sandbox, "kafka-4.4"), must(o.t, os.Executable)
	streams.options = append(streams.options, "-DexactlyOnce=true")
	tools.options = []string{"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"}
	return []jobProgram{
		transformer("librdkafka", append(o.pythonWith("members", "requirements.txt"), o.source("members", "transformer.py"))...),
		transformer("franz-first", "env", transformerVariable+"=first", self),
		transformer("franz-second", "env", transformerVariable+"=second", self),
		{
			group: "wordcount", input: "text", output: "counts", recovers: true,
			command: func(id string) []string { return streams.java("WordCount", o.kafka, o.path(id)) },
			outputs: func(n int) []string { return []string{fmt.Sprint("all=", n), fmt.Sprintf("k%d=1", n)} },
		},
		{
			group: "copier", input: "copier-in", output: "copier-out", backlog: shortOrFull(150, 1500),
			command: func(id string) []string {
				return tools.java("org.apache.kafka.tools.TransactionalMessageCopier", "--broker-list", o.kafka, "--transactional-id", id,
					"--input-topic", "copier-in", "--input-partition", "0", "--output-topic", "copier-out", "--consumer-group", "copier", "--group-mode",
					"--use-group-metadata", "--enable-random-aborts", "--transaction-size", "10", "--transaction-timeout", fmt.Sprint(jobTimeout.Milliseconds()))
			},
			outputs: func(n int) []string { return []string{fmt.Sprintf("k%d=all k%[1]d", n)} },
		},
	}
}

// franzTransformer uses the first protocol of transactions in a classic group, or the second in a
// consumer group.
func franzTransformer(protocol, addresses, group, id string) error {
	ctx := context.Background()
	options := []kgo.Opt{kgo.SeedBrokers(strings.Split(addresses, ",")...), kgo.WithLogger(kgo.BasicLogger(os.Stderr, kgo.LogLevelInfo, nil)),
		kgo.ConsumerGroup(group), kgo.ConsumeTopics(group + "-in"), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.SessionTimeout(jobSession), kgo.HeartbeatInterval(500 * time.Millisecond), kgo.FetchMaxWait(memberPause), kgo.MetadataMinAge(memberPause),
		kgo.TransactionalID(id), kgo.TransactionTimeout(jobTimeout), kgo.DefaultProduceTopic(group + "-out")}
	if protocol == "first" {
		options = append(options, kgo.MaxVersions(kversion.V3_9_0()))
	} else {
		options = append(options, kgo.ServerSideBalancer())
	}
	session, err := kgo.NewGroupTransactSession(options...)
	if err != nil {
		return err
	}
	defer session.Close()
	// This aborts what a predecessor has left open, whose offsets would hold up the first poll.
	if _, _, err := session.Client().ProducerID(ctx); err != nil {
		return err
	}
	for n := 1; ; n++ {
		var outputs []*kgo.Record
		for _, r := range session.PollFetches(ctx).Records() {
			outputs = append(outputs, kgo.KeySliceRecord(r.Key, bytes.ToUpper(r.Value)))
		}
		if err := session.Begin(); err != nil {
			return err
		}
		written := session.ProduceSync(ctx, outputs...).FirstErr() == nil
		time.Sleep(jobWork)
		if _, err := session.End(ctx, kgo.TransactionEndTry(written && n%5 != 0)); err != nil {
			return err
		}
	}
}
