package main

import (
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/muster-io/muster/offsets/groupapi"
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
	status, stdout, stderr := spawn(f.t, "", strings.Fields("consume orders -e --etcd-endpoints "+f.etcd+" "+args)...)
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
	f.reads("-g late", "")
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
	f.want(0, "groups describe done", "lag 0, caught up", " 11 12 0 ")
	f.want(0, "offsets lag done", " 12 11 0 ")
	f.want(0, "groups list", "done empty 0 0 caught-up")
}

func TestTransactionsInKafka(t *testing.T) {
	f := newFront(t)
	f.readTransactions()
	f.want(2, "consume orders --set isolation.level=serializable", `isolation.level "serializable": want read_committed or read_uncommitted`)
}
