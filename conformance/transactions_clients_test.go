package conformance

import (
	"errors"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/IBM/sarama"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// txnProducers returns a function for each client that runs four transactions. The client's name
// is also its transactional id, topic and group. Transaction n writes the value n and the offset n.
// The odd ones commit, and the even ones abort. Programs get the arguments ADDRESSES NAME.
func txnProducers(o *outside) map[string]func() error {
	producers := map[string]func() error{"sarama": func() error { return saramaTransactions(o.kafka, "sarama") }}
	program := func(name string, argv []string) {
		producers[name] = func() error {
			p := o.start(name, nil, nil, append(argv, o.kafka, name)...)
			until(o.t, javaPatience, name+" ends", func() bool { return !p.Running() })
			if !p.Cmd.ProcessState.Success() {
				return errors.New(tail(p.stderr))
			}
			return nil
		}
	}
	for _, name := range []string{"confluent-kafka", "kafka-python", "aiokafka"} {
		program(name, append(o.pythonWith("members", "requirements.txt"), o.source("members", "transact.py")))
	}
	for _, version := range []string{"0.11.0.3", "2.8.2", "3.9.1", "4.4.0"} {
		p := newPeer(o.sandbox, "java", "-Dkafka="+version)
		p.compile(o.source("members", "Transact.java"))
		p.options = []string{"-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"}
		program("java-"+version, p.java("Transact"))
	}
	return producers
}

func saramaTransactions(addresses, name string) error {
	cfg := sarama.NewConfig()
	cfg.Version, cfg.Net.MaxOpenRequests = sarama.MaxVersion, 1
	cfg.Producer.Transaction.ID, cfg.Producer.Idempotent = name, true
	cfg.Producer.RequiredAcks, cfg.Producer.Return.Successes = sarama.WaitForAll, true
	producer, err := sarama.NewSyncProducer(strings.Split(addresses, ","), cfg)
	if err != nil {
		return err
	}
	defer producer.Close()
	for n := int64(1); n <= 4 && err == nil; n++ {
		end := []func() error{producer.AbortTxn, producer.CommitTxn}[n%2]
		err = errors.Join(producer.BeginTxn(),
			producer.SendMessages([]*sarama.ProducerMessage{{Topic: name, Value: sarama.StringEncoder(fmt.Sprint(n))}}),
			producer.AddOffsetsToTxn(map[string][]*sarama.PartitionOffsetMetadata{name: {{Offset: n}}}, name),
			end())
	}
	return err
}

// Each client commits and aborts records and offsets on three daemons.
func TestTransactionalProducers(t *testing.T) {
	soakOnly(t, "downloads four versions of the Java client")
	t.Parallel()
	need(t, "kcat")
	s := startTxnSite(newSandbox(t), must(t, musterBinary), 3)
	client := s.connect()
	for name, transact := range txnProducers(s.outside) {
		s.createTopic(client, name, 1)
		if err := transact(); err != nil {
			t.Errorf("%s: %v", name, err)
			continue
		}
		offset := s.stableOffsets(kadm.NewClient(client), name, name)
		committed, all := s.readWithKcat(name, "read_committed"), s.readWithKcat(name, "read_uncommitted")
		if offset != 3 || !slices.Equal(committed, []string{"=1", "=3"}) || len(all) != 4 {
			t.Errorf("%s has committed offset %d, and %q of %q", name, offset, committed, all)
		}
	}
}

// With --kafka each client fails, and those that print the broker's message say where to go.
func TestTransactionsInFrontOfKafka(t *testing.T) {
	soakOnly(t, "runs Kafka and four versions of its client")
	t.Parallel()
	c := startKafka(newSandbox(t), kafkaSetup{}).startOneInFront()
	for name, transact := range txnProducers(&outside{c.sandbox, c.kafka}) {
		want := "connect the transactional producer to Kafka itself"
		if slices.Contains([]string{"sarama", "kafka-python", "aiokafka", "java-0.11.0.3"}, name) {
			want = "(?i)transactional ?id ?authorization ?failed"
		}
		for _, wrong := range lacks(fmt.Sprint(transact()), want) {
			t.Errorf("%s: %s", name, wrong)
		}
	}
}

// Every command of kafka-transactions works on three daemons.
func TestTransactionsTool(t *testing.T) {
	soakOnly(t, "runs Kafka's tools")
	t.Parallel()
	need(t, "kcat")
	s := startTxnSite(newSandbox(t), must(t, musterBinary), 3)
	s.createTopic(s.connect(), "t", 1)
	producers := map[string]*kgo.Client{}
	for _, id := range []string{"aborted", "terminated", "committed"} {
		p := s.connect(kgo.TransactionalID(id), kgo.TransactionTimeout(10*time.Minute))
		// find-hanging asks the coordinator only about transactions with old records.
		record := &kgo.Record{Topic: "t", Value: []byte(id), Timestamp: time.Now().Add(-time.Hour)}
		if err := errors.Join(p.BeginTransaction(), p.ProduceSync(t.Context(), record).FirstErr()); err != nil {
			t.Fatal(err)
		}
		producers[id] = p
	}
	if err := producers["committed"].EndTransaction(t.Context(), kgo.TryCommit); err != nil {
		t.Fatal(err)
	}
	const tool, partition, failed = "kafka-transactions", " --topic t --partition 0", "exit|Exception"
	newPeer(s.sandbox, "kafka-4.4").runs(newPeerTable(t), s.kafka, "", []toolRun{
		{tool, "AT list", []string{`^aborted\s+[123]\s+\d+\s+Ongoing`, `^terminated\s.*Ongoing`, `^committed\s.*Commit`}, failed},
		{tool, "AT list --transactional-id-pattern term.*", []string{`^terminated\s`}, "aborted|committed"},
		{tool, "AT list --duration-filter 3600000", []string{`^TransactionalId`}, "Ongoing"},
		{tool, "AT describe --transactional-id aborted", []string{`^[123]\s+aborted\s+\d+\s+0\s+Ongoing\s+600000\s+\d{13}\s+\d+\s+t-0`}, failed},
		{tool, "AT describe --transactional-id unknown", []string{`^exit 1`}, ""},
		{tool, "AT describe-producers" + partition, []string{`\d{13}\s+0\s*$`, `\d{13}\s+1\s*$`, `\d{13}\s+None`}, failed},
		{tool, "AT find-hanging --topic t", []string{`^Topic\s+Partition`}, failed + `|^t\s`},
		{tool, "AT find-hanging --broker-id 1", []string{`^Topic\s+Partition`}, failed + `|^t\s`},
		{tool, "AT abort --start-offset 2" + partition, []string{`^exit 1`}, ""},
		{tool, "AT abort --start-offset 0" + partition, nil, failed},
		{tool, "AT forceTerminateTransaction --transactionalId terminated", nil, failed},
		{tool, "AT describe-producers" + partition, []string{`None`}, `\d{13}\s+\d+\s*$`},
	})
	if got := s.readWithKcat("t", "read_committed"); !slices.Equal(got, []string{"=committed"}) {
		t.Errorf("the committed records are %q", got)
	}
	if producers["terminated"].EndTransaction(t.Context(), kgo.TryCommit) == nil {
		t.Error("a terminated transaction has committed")
	}
}

// The transaction tests of franz-go pass unmodified.
func TestTransactionSuiteOfFranzGo(t *testing.T) {
	soakOnly(t, "compiles franz-go's tests, which copy millions of records")
	out := runFranzSuite(newSandbox(t), "Txn")
	if passed := strings.Count(out, "--- PASS: TestTxnEtl/"); passed != 6 {
		t.Errorf("%d of the 6 parts of TestTxnEtl have passed", passed)
	}
}

// runFranzSuite runs the tests of franz-go that match a pattern on three daemons, and returns their output.
func runFranzSuite(b *sandbox, pattern string, flags ...string) string {
	t := b.t
	t.Helper()
	suite := b.path("kgo.test")
	if out, err := exec.CommandContext(t.Context(), "go", "test", "-c", "-vet=off", "-o", suite, "github.com/twmb/franz-go/pkg/kgo").CombinedOutput(); err != nil {
		t.Fatalf("go test -c: %v\n%s", err, out)
	}
	c := newThree(b, flags...)
	c.use(plainBinary(b))
	c.startAll()
	var out strings.Builder
	p := b.start("suite", nil, &out, "env", "KGO_SEEDS="+c.kafka, "KGO_TEST_RF=1", fmt.Sprint("KGO_TEST_RECORDS=", soakRounds(0, 500_000)),
		suite, "-test.v", "-test.timeout=20m", "-test.run="+pattern)
	<-p.Done
	if !p.Cmd.ProcessState.Success() {
		t.Errorf("%s:\n%s", p.State(), &out)
	}
	return out.String()
}
