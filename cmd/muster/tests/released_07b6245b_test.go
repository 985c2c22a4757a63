//go:build integration

package tests

import (
	"encoding/json"
	"errors"
	"flag"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/muster-io/muster/internal/testkit/zktest"
)

// The archives stand for data that users have. Never write them with a newer binary.
var releasedWriter = flag.String("write-07b6245b", "", "write the archives of TestReleasedFormat4 with this `binary` of that commit; needs GNU tar")

// TestReleasedFormat4 opens the data directories that the binary of commit 07b6245b left after kill -9:
// with __consumer_offsets on disk, with it in etcd, and in front of Kafka.
func TestReleasedFormat4(t *testing.T) {
	parallel(t)
	for _, kind := range []string{"disk", "etcd", "kafka"} {
		archive := "testdata/data-07b6245b-" + kind + ".tar.gz"
		if *releasedWriter != "" {
			dir := t.TempDir()
			t.Run("write "+kind, func(t *testing.T) { startArchived(t, *releasedWriter, dir, kind).write(kind) })
			packArchive(t, dir, archive)
		}
		t.Run(kind, func(t *testing.T) { startArchived(t, os.Args[0], unpackArchive(t, archive), kind).check(kind) })
	}
}

// read polls until it has the values.
func (a *archived) read(client *kgo.Client, want ...string) (records []*kgo.Record) {
	a.Helper()
	var got []string
	for len(got) < len(want) && a.ctx.Err() == nil {
		for _, r := range client.PollFetches(a.ctx).Records() {
			got, records = append(got, string(r.Value)), append(records, r)
		}
	}
	if !slices.Equal(got, want) {
		a.Fatalf("read %q, want %q", got, want)
	}
	return records
}

func (a *archived) write(kind string) {
	a.run("users create ANONYMOUS --super", "")
	a.run("users create billing --password-file -", "the password\n")
	a.run("acls create --user billing --operation read --topic jobs", "")
	if kind != "kafka" {
		a.run("topics create __consumer_offsets --partitions 2 --config muster.store="+kind, "")
	}
	for _, topic := range []string{"jobs", "ledger", "orders --partitions 2"} {
		a.run("topics create "+topic+" --config retention.ms=-1", "")
	}
	a.run("produce jobs", "0\n1\n2\n3\n")
	producer := a.client(kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for i := range int32(20) {
		a.must(producer.ProduceSync(a.ctx, &kgo.Record{Topic: "orders", Partition: i % 2}).FirstErr())
	}
	a.run("offsets import - --group stopped --store topic", "jobs,0,3\n")
	a.writeMixedGroup()
	if kind != "kafka" {
		a.writeShareGroup()
		a.writeTransactions()
	}
	a.kill() // before the clients leave
}

func (a *archived) check(kind string) {
	a.checkMixedGroup()
	a.run("offsets export stopped --store topic", "", "-0:3\n")
	a.run("produce jobs", "4\n")

	login := kgo.SASL(scram.Auth{User: "billing", Pass: "the password"}.AsSha512Mechanism())
	billing := a.client(kgo.SeedBrokers(a.login), login, kgo.ConsumeTopics("jobs"), kgo.DisableIdempotentWrite())
	a.read(billing, "0", "1", "2", "3", "4")
	if err := billing.ProduceSync(a.ctx, &kgo.Record{Topic: "jobs"}).FirstErr(); !errors.Is(err, kerr.TopicAuthorizationFailed) {
		a.Errorf("a user that may only read has produced: %v", err)
	}
	if kind == "kafka" {
		return
	}
	if left := a.read(a.client(kgo.ShareGroup("workers"), kgo.ConsumeTopics("jobs")), "1", "4"); left[0].DeliveryCount() < 2 {
		a.Error("the released record has lost its delivery count")
	}
	// The open transaction ends by its timeout, or because its producer starts again.
	producer := a.client(kgo.TransactionalID("books"))
	a.beginTransaction(producer, "new")
	a.must(producer.EndTransaction(a.ctx, kgo.TryCommit))
	a.read(a.client(kgo.ConsumeTopics("ledger")), "committed", "aborted", "open", "new")
	a.read(a.client(kgo.ConsumeTopics("ledger"), kgo.FetchIsolationLevel(kgo.ReadCommitted())), "committed", "new")
	a.run("offsets export books --store topic", "", "/jobs/1-0:1\n")
}

func (a *archived) beginTransaction(producer *kgo.Client, value string) {
	a.must(producer.BeginTransaction(), producer.ProduceSync(a.ctx, &kgo.Record{Topic: "ledger", Value: []byte(value)}).FirstErr())
}

// writeTransactions gives each transaction a record and an offset.
func (a *archived) writeTransactions() {
	producer := a.client(kgo.TransactionalID("books"))
	for i, value := range []string{"committed", "aborted", "open"} {
		a.beginTransaction(producer, value)
		id, epoch, err := producer.ProducerID(a.ctx)
		a.must(err)
		res, err := (&kmsg.TxnOffsetCommitRequest{TransactionalID: "books", Group: "books", ProducerID: id, ProducerEpoch: epoch, Generation: -1,
			Topics: []kmsg.TxnOffsetCommitRequestTopic{{Topic: "jobs", Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: int64(i + 1), LeaderEpoch: -1}}}},
		}).RequestWith(a.ctx, producer)
		a.must(err)
		a.must(kerr.ErrorForCode(res.Topics[0].Partitions[0].ErrorCode))
		if value != "open" {
			a.must(producer.EndTransaction(a.ctx, value == "committed"))
		}
	}
}

func (a *archived) writeShareGroup() {
	_, err := (&kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeGroupConfig,
		ResourceName: "workers", Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "share.auto.offset.reset", Value: new("earliest")}}}},
	}).RequestWith(a.ctx, a.client())
	a.must(err)
	worker := a.client(kgo.ShareGroup("workers"), kgo.ConsumeTopics("jobs"))
	for i, r := range a.read(worker, "0", "1", "2", "3") {
		r.Ack([]kgo.AckStatus{kgo.AckAccept, kgo.AckRelease, kgo.AckReject, kgo.AckAccept}[i])
	}
	a.must(worker.FlushAcks(a.ctx))
}

// writeMixedGroup leaves a ZooKeeper member with partition 0 of orders, and a Kafka client with partition 1.
func (a *archived) writeMixedGroup() {
	a.run("offsets import - --group mixed --store registry", "orders,0,5\norders,1,6\n")
	zk := a.connectZooKeeper(zktest.Session{TimeoutMs: 60_000})
	zk.MkdirAll("/consumers/mixed/ids")
	zk.MkdirAll("/consumers/mixed/owners/orders")
	zk.Must(zktest.Create("/consumers/mixed/ids/mixed_0", `{"version":1,"subscription":{"orders":1},"pattern":"static","timestamp":"1"}`, zktest.Ephemeral))
	zk.Must(zktest.Create("/consumers/mixed/owners/orders/0", "mixed_0-0", zktest.Ephemeral))
	zk.Must(zktest.SetData("/consumers/mixed/offsets/orders/0", "5", -1))
	session, err := json.Marshal(zk.Session)
	a.must(err, os.WriteFile(filepath.Join(a.dir, "session.json"), session, 0o600))
	a.run("offsets migrate mixed", "", "dual")
	member := a.joinMixedGroup()
	a.must(member.CommitRecords(a.ctx, a.read(member, "", "", "", "")[0]))
}

func (a *archived) joinMixedGroup() *kgo.Client {
	return a.client(kgo.ConsumerGroup("mixed"), kgo.InstanceID("new"), kgo.ConsumeTopics("orders"), kgo.Balancers(kgo.RangeBalancer()), kgo.DisableAutoCommit())
}

func (a *archived) checkMixedGroup() {
	var session zktest.Session
	data, err := os.ReadFile(filepath.Join(a.dir, "session.json"))
	a.must(err, json.Unmarshal(data, &session))
	zk, member := a.connectZooKeeper(session), a.joinMixedGroup()
	a.must(member.CommitRecords(a.ctx, a.read(member, "", "", "")[0]))
	zk.Must(zktest.SetData("/consumers/mixed/offsets/orders/0", "9", -1))
	for _, store := range []string{"registry", "topic"} {
		a.run("offsets export mixed --store "+store, "", "-0:9\n", "-1:8\n")
	}
	a.run("groups verify mixed --wait 1m", "")
}
