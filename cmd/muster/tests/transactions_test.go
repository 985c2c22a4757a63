//go:build integration

package tests

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/inspect/doctor"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// A payer writes transactions to orders.
type payer struct {
	*kgo.Client
	t    *testing.T
	id   string
	open bool
}

// payer connects to the daemon, or to the Kafka behind it.
func (f *front) payer(id string) *payer {
	dialer, seeds := f.daemon.Dialer(), []string{f.daemon.Address()}
	if f.kafka != nil {
		dialer, seeds = groupapi.Dialer{}, f.kafka.ListenAddrs()
	}
	k, err := dialer.NewClient(seeds, kgo.TransactionalID(id), kgo.TransactionTimeout(10*time.Minute), kgo.ProducerLinger(0),
		kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(20*time.Millisecond), kgo.UnknownTopicRetries(-1))
	p := &payer{Client: k, t: f.t, id: id}
	p.must(err)
	f.t.Cleanup(k.Close)
	return p
}

func (p *payer) must(err error) {
	p.t.Helper()
	if err != nil {
		p.t.Fatal(err)
	}
}

func (p *payer) write(partition int32, values ...string) *payer {
	p.t.Helper()
	if !p.open {
		p.open = true
		p.must(p.BeginTransaction())
	}
	for _, v := range values {
		p.must(p.ProduceSync(p.t.Context(), &kgo.Record{Topic: "orders", Partition: partition, Value: []byte(v)}).FirstErr())
	}
	return p
}

func (p *payer) end(how kgo.TransactionEndTry) {
	p.t.Helper()
	p.open = false
	p.must(p.EndTransaction(p.t.Context(), how))
}

// reads checks all that muster consume -e prints.
func (f *front) reads(args, want string) {
	f.t.Helper()
	status, stdout, stderr := feed(f.t, "", strings.Fields("consume orders -e --etcd-endpoints "+f.etcd+" "+args)...)
	if got := strings.Join(strings.Fields(stdout), " "); status != 0 || got != want {
		f.t.Errorf("consume %s: status %d and %q, want %q\n%s", args, status, got, want, stderr)
	}
}

// readTransactions checks the readers, and leaves this log: a b C x A c C y A d e C.
func (f *front) readTransactions() {
	p := f.payer("bank")
	p.write(0, "a", "b").end(kgo.TryCommit)
	p.write(0, "x").end(kgo.TryAbort)
	p.write(0, "c").end(kgo.TryCommit)
	p.write(0, "y").end(kgo.TryAbort)
	p.write(0, "d", "e")
	f.reads("--isolation-level read_uncommitted", "a b x c y d e")
	f.reads("--tail 2", "b c")
	f.reads("-g shop --from-beginning", "a b c")
	f.reads("-g late --set auto.offset.reset=latest", "")
	f.want(0, "offsets export shop --format json", `"offset": 9`)
	f.want(0, "offsets reset reset --topic orders:0 --to-latest", " 0 11 none 9 ", "an open transaction begins there")
	// An offset inside the open transaction is in the log, so the reset policy does not apply.
	f.want(0, "offsets reset inside --topic orders:0 --to-offset 10 --execute")
	f.reads("-g inside --from-beginning", "")
	p.end(kgo.TryCommit)
	f.await("consume orders -e", "a b c d e")
	f.reads("-g late", "d e")
	f.reads("-g inside --from-beginning", "e")

	// Most clients commit the offset after their last record.
	f.want(0, "offsets reset done --topic orders:0 --to-offset 11 --execute")
	f.await("groups describe done", " 11 12 0 ")
	f.await("offsets lag done", " 12 11 0 ")
	f.await("groups list", "done empty 0 0 caught-up")
}

func TestTransactionsInKafka(t *testing.T) {
	f := newFront(t)
	f.readTransactions()
	f.want(2, "consume orders --set isolation.level=serializable", `isolation.level "serializable": want read_committed or read_uncommitted`)
	if soak.Enabled() { // a trouble takes 30 s
		f.start("consume", "orders", "-g", "done", "--set", "auto.commit.enable=false", "--set", "session.timeout.ms=60000")
		p := f.payer("slow").write(0, "open")
		f.await("status", "has uncommitted records in orders:0")
		p.end(kgo.TryAbort)
		f.await("groups list", "done stable 1 0 caught-up")
	}
}

// pend opens a transaction with an offset of orders/0, and returns the function that commits it.
func (p *payer) pend(group string, offset int64) (commit func()) {
	p.t.Helper()
	ctx := p.t.Context()
	p.write(1, "output")
	id, epoch, err := p.ProducerID(ctx)
	p.must(err)
	topics, err := kadm.NewClient(p.Client).ListTopics(ctx, "orders")
	p.must(err)
	res, err := (&kmsg.TxnOffsetCommitRequest{TransactionalID: p.id, ProducerID: id, ProducerEpoch: epoch, Group: group, Generation: -1,
		Topics: []kmsg.TxnOffsetCommitRequestTopic{{Topic: "orders", TopicID: topics["orders"].ID,
			Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: offset, LeaderEpoch: -1}}}}}).RequestWith(ctx, p)
	p.must(err)
	p.must(kerr.ErrorForCode(res.Topics[0].Partitions[0].ErrorCode))
	return func() { p.end(kgo.TryCommit) }
}

// startSecuredTrio starts daemons that admit only the cluster key.
func startSecuredTrio(t *testing.T) *trio {
	c := startTrio(t, func(cfg *broker.Config) { cfg.ACLs = "enforce" })
	c.daemon = c.daemons[0]
	return c
}

func TestReadersAndLagWithTransactions(t *testing.T) {
	parallel(t)
	c := startSecuredTrio(t)
	c.readTransactions()
	c.awaitLag("done", 0)
	c.want(0, "offsets reset slow --topic orders:0 --to-offset 1 --execute")
	c.awaitLag("slow", 6) // b x c y d e
	c.want(0, "offsets lag slow", " 12 1 6 ")

	for offsets, want := range map[string]string{"[-1,3,99]": "[4 3 0]", "[1,": "42", "[" + strings.Repeat("0,", private.MaxTailOffsets) + "0]": "42"} {
		if got := c.askMarkers(c.daemon.Dialer(), offsets); !slices.Contains(got, want) {
			t.Errorf("offsets %.20s: the daemons answer %q, want %s from one", offsets, got, want)
		}
	}
	if got := c.askMarkers(groupapi.Dialer{}, "[0]"); !slices.Equal(got, []string{"29", "29", "29"}) {
		t.Errorf("a client without rights gets %q", got)
	}
}

// askMarkers returns each daemon's counts of markers in orders/0, or else its error code.
func (c *trio) askMarkers(dialer groupapi.Dialer, offsets string) (answers []string) {
	req, p := kmsg.NewPtrListOffsetsRequest(), kmsg.ListOffsetsRequestTopicPartition{CurrentLeaderEpoch: -1, Timestamp: groupapi.Latest}
	req.UnknownTags.Set(private.TagTail, nil)
	p.UnknownTags.Set(private.TagTail, []byte(offsets))
	req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: "orders", Partitions: []kmsg.ListOffsetsRequestTopicPartition{p}}}
	for _, d := range c.daemons {
		k, err := dialer.NewClient([]string{d.Address()})
		if err != nil {
			c.t.Fatal(err)
		}
		defer k.Close()
		res, err := req.RequestWith(c.t.Context(), k.SeedBrokers()[0])
		if err != nil {
			c.t.Fatal(err)
		}
		got := &res.Topics[0].Partitions[0]
		answer := fmt.Sprint(got.ErrorCode)
		if tail, ok := kafkaclient.ReadTail(&got.UnknownTags); ok {
			answer = fmt.Sprint(tail.Markers)
		}
		answers = append(answers, answer)
	}
	return answers
}

func TestGroupsWaitForTransactions(t *testing.T) {
	soak.Only(t, "a trouble takes 30 s")
	parallelUnlessSoak(t)
	c := startSecuredTrio(t)
	commit := c.payer("copier").pend("shop", 1)
	bank := c.payer("bank\x1b<b>")
	bank.write(0, "a", "b").end(kgo.TryCommit)
	bank.write(0, "x").end(kgo.TryAbort)
	bank.write(0, "open")
	c.payer("other").write(0, "later").write(2, "elsewhere").end(kgo.TryCommit)
	c.want(0, "offsets reset done --topic orders:0 --to-offset 2 --execute")
	c.want(0, "offsets reset behind --topic orders:0 --to-offset 1 --execute")

	// A member starts its other partitions, tools that write give up, and those that look do not wait.
	out, log, _ := c.start("consume", "orders", "-g", "shop", "--from-beginning", "--set", "offsets.storage=kafka", "--set", "session.timeout.ms=60000")
	c.awaitText(out, "elsewhere")
	c.awaitText(log, "partition waits for a transaction")
	manual, err := offsets.NewManual(offsets.InTopic, offsets.TopicOptions{Store: c.daemon.Registry(), Group: "shop", Backoff: 100 * time.Millisecond})
	bank.must(err)
	var resuming sync.WaitGroup
	defer resuming.Wait()
	defer manual.Close()
	resuming.Go(func() {
		first := registry.Partition{Topic: "orders"}
		if found, err := manual.Resume(t.Context(), offsets.Claim{Partition: first}); err != nil || found[first] < 1 {
			t.Errorf("Resume returns %v and %v before the transaction has ended", found, err)
		}
	})
	c.want(0, "offsets lag shop")
	c.want(0, "offsets migrate status shop")
	brokers, err := groupapi.Open(c.daemon.Dialer(), c.daemon.Address())
	bank.must(err)
	defer brokers.Close()
	var tools sync.WaitGroup
	for _, args := range []string{"offsets reset shop --to-earliest", "offsets migrate advance shop"} {
		tools.Go(func() { c.want(1, args, `orders:0 is still pending in an open transaction of producer "copier"`) })
	}
	limited, cancel := context.WithTimeout(t.Context(), 14*time.Second)
	defer cancel()
	if _, err := brokers.FetchStable(limited, "shop"); !errors.Is(err, groupapi.ErrPending) {
		t.Errorf("a stable fetch returns %v", err)
	}
	tools.Wait()

	c.await("groups describe shop", `producer "copier" has pending offsets for orders:0`)
	c.await("groups describe done", `producer "bank\x1b<b>" has uncommitted records in orders:0; restart that producer, or wait for its timeout of 10m0s`)
	if out := c.want(0, "groups describe behind"); strings.Contains(out, "waits") {
		t.Errorf("a group with a record to read: %s", out)
	}
	c.await("consume orders -p 0 -e", `stopped at an open transaction in orders:0 (producer "bank`)
	c.awaitPage("/events?group=shop", `copier`)
	c.await("registry doctor", "transaction-awaited /consumers/shop/")
	c.want(1, "status", "group shop waits for an open transaction")
	commit()
	resuming.Wait()
	bank.end(kgo.TryAbort)
	c.awaitText(out, "later", "output")
	if got := slices.Sorted(strings.FieldsSeq(out.String())); !slices.Equal(got, []string{"b", "elsewhere", "later", "output"}) {
		t.Errorf("the member has read %q", got)
	}
	c.awaitLag("shop", 0)
}

func TestDoctorExaminesTransactions(t *testing.T) {
	parallel(t)
	c := startTrio(t, func(*broker.Config) {})
	c.daemon = c.daemons[0]
	bank := c.payer("bank").write(0, "a").write(1, "b").write(2, "c")
	c.payer("lost").write(1, "open")
	c.daemons[2].Stop()
	bank.end(kgo.TryCommit)
	c.await("doctor --settle 1ms", "stays in PrepareCommit: it waits for daemon 3 (orders/")
	c.daemons[2] = upstreamtest.Start(t, c.daemons[2].Config)
	c.awaitFindings()

	// As in a restore, the coordinators lose a transaction that a log has.
	store, err := etcdclient.Open(t.Context(), etcdclient.Options{Endpoints: []string{c.etcd}})
	bank.must(err)
	t.Cleanup(func() { store.Close() })
	for _, d := range c.daemons {
		d.Stop()
	}
	kvs, _, err := registry.List(t.Context(), store, registry.Root("").Coordination(), 0)
	bank.must(err)
	for _, kv := range kvs {
		if strings.HasSuffix(kv.Key, "/lost") {
			del(t, store, kv.Key)
		}
	}
	for _, d := range c.daemons {
		upstreamtest.Start(t, d.Config)
	}
	says(t, c.awaitFindings(doctor.CodeTransactionHanging), " abort --topic orders --partition 1 --start-offset 1")
}
