//go:build integration

package tests

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/internal/testkit/anyreq"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/restoretest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/offsets/migrate"
	"github.com/muster-io/muster/registry"
)

// txnClient is a transactional producer of the second protocol, at the coordinator of its id and of group g.
type txnClient struct {
	*socket
	id       string
	producer int64
	epoch    int16
}

func initRequest(id string) *kmsg.InitProducerIDRequest {
	return &kmsg.InitProducerIDRequest{Version: 5, TransactionalID: &id, TransactionTimeoutMillis: 900_000, ProducerID: -1, ProducerEpoch: -1}
}

// until repeats a request while its coordinator is busy, and then wants a code.
func (s *socket) until(req kmsg.Request, want *kerr.Error) (resp kmsg.Response) {
	s.t.Helper()
	var got *kerr.Error
	wait.For(s.t, func() string {
		resp, got = s.ask(req), nil
		api.ErrorCodes(resp, func(code int16) { got = kerr.TypedErrorForCode(code) })
		if got != nil && got != want && (got.Retriable || got == kerr.ConcurrentTransactions) {
			return got.Message
		}
		return ""
	})
	if got != want {
		s.t.Fatalf("%T: got %v, want %v", req, got, want)
	}
	return resp
}

func (s *socket) transactional(id string) *txnClient {
	s.t.Helper()
	resp := s.until(initRequest(id), nil).(*kmsg.InitProducerIDResponse)
	return &txnClient{s, id, resp.ProducerID, resp.ProducerEpoch}
}

// offset returns a commit of group g for partition 0.
func (c *txnClient) offset(topic string, offset int64) *kmsg.TxnOffsetCommitRequest {
	return &kmsg.TxnOffsetCommitRequest{Version: 5, TransactionalID: c.id, ProducerID: c.producer, ProducerEpoch: c.epoch, Group: "g", Generation: -1,
		Topics: []kmsg.TxnOffsetCommitRequestTopic{{Topic: topic, Partitions: []kmsg.TxnOffsetCommitRequestTopicPartition{{Offset: offset, LeaderEpoch: -1}}}}}
}

// end returns when the markers are delivered.
func (c *txnClient) end(commit bool) {
	c.t.Helper()
	c.epoch = c.until(&kmsg.EndTxnRequest{Version: 5, TransactionalID: c.id, ProducerID: c.producer, ProducerEpoch: c.epoch, Commit: commit}, nil).(*kmsg.EndTxnResponse).ProducerEpoch
	wait.For(c.t, func() string {
		resp := c.until(&kmsg.DescribeTransactionsRequest{TransactionalIDs: []string{c.id}}, nil).(*kmsg.DescribeTransactionsResponse)
		if state := resp.TransactionStates[0].State; !strings.HasPrefix(state, "Complete") {
			return state
		}
		return ""
	})
}

// stableFetch asks for partition 0 of the topics, or for all offsets of group g.
func stableFetch(topics ...string) kmsg.Request {
	req := &kmsg.OffsetFetchRequest{Version: 7, Group: "g", RequireStable: true}
	for _, topic := range topics {
		req.Topics = append(req.Topics, kmsg.OffsetFetchRequestTopic{Topic: topic, Partitions: []int32{0}})
	}
	return req
}

// startTransactional starts a daemon with the topic orders and one coordinator.
func startTransactional(t *testing.T, cfg broker.Config) (*txnClient, registry.Store) {
	onePromptCoordinator(&cfg)
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	create(t, st, "orders", 2, 1)
	shown(t, d, "orders")
	coordinated(t, d, "g")
	return dial(t, d).transactional("tx"), st
}

func TestTransactionsInEveryPhase(t *testing.T) {
	t.Parallel()
	c, st := startTransactional(t, config(t))
	m, last, key := migrator(t, c.d, st), int64(10), "10"
	c.commits(0, "g", last)
	for i, phase := range []string{registry.StorageRegistry, registry.StorageDual, registry.StorageTopic, registry.StorageDual, registry.StorageRegistry} {
		if i > 0 {
			move(t, m, "g", []migrate.Command{migrate.Advance, migrate.Rollback}[i/3], phase)
			key = fmt.Sprint(last)
		}
		for _, commit := range []bool{false, true} {
			c.until(c.offset("orders", last+10), nil)
			c.until(stableFetch("orders"), kerr.UnstableOffsetCommit)
			c.until(stableFetch(), kerr.UnstableOffsetCommit)
			c.both(st, "g", phase+", pending", last, last, key)
			c.end(commit)
			c.until(stableFetch(), nil)
		}
		last += 10
		if phase != registry.StorageTopic {
			key = fmt.Sprint(last)
		}
		c.both(st, "g", phase+", committed", last, last, key)
	}
}

// The first join copies the registry's offset to the topic, after the pending one.
func TestFirstJoinKeepsAPendingOffset(t *testing.T) {
	t.Parallel()
	c, _ := startTransactional(t, config(t))
	c.commits(0, "g", 10)
	c.until(c.offset("orders", 20), nil)
	c.formGroup(newJoin(3, "g", "orders"))
	c.end(true)
	got, _ := c.fetch(2, "g", at{topic: "orders"})
	same(t, "offsets", got, map[string]value{"orders-0": {20, "", 0}})
}

func TestOffsetsDoNotExpireInATransaction(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	cfg.OffsetsRetention, cfg.OffsetsRetentionCheck = 7*24*time.Hour, 20*time.Millisecond
	c, _ := startTransactional(t, cfg)
	c.until(c.offset("orders", 20), nil)
	for _, name := range []string{"g", "other"} {
		req := commitRequest(2, name, at{topic: "orders", offset: 10})
		req.RetentionTimeMillis = 1
		c.until(req, nil)
	}
	wait.For(t, func() string { return strings.TrimPrefix(strings.Join(c.groups(), ""), "g") })
	got, _ := c.fetch(2, "g", at{topic: "orders"})
	same(t, "offsets", got, map[string]value{"orders-0": {10, "", 0}})
	c.end(false)
	wait.For(t, func() string { return strings.Join(c.groups(), "") })
}

func TestOldConsumerTakesOverAfterTheTransaction(t *testing.T) {
	t.Parallel()
	g := newMovingGroup(t, 2)
	old, member, c := g.join("old", 0, 1), g.kafkaMember("new"), g.kafka().transactional("tx")
	old.commit(0, 5)
	g.move(migrate.Migrate, registry.StorageDual)
	commit := func(offset int64, want *kerr.Error) {
		t.Helper()
		req := c.offset("t", offset)
		req.MemberID, req.Generation = member.req.MemberID, member.req.MemberEpoch
		c.until(req, want)
	}
	member.await()
	g.awaitKeys("0:old-0 0@5 1:old-0 ids/new ids/old mixed")
	commit(99, kerr.IllegalGeneration) // a plain commit would be ignored, but this one's output must not count either
	old.leave()
	member.await(0, 1)
	g.awaitKeys("0@5 1@0 protocol")
	commit(9, nil)
	g.join("back")
	member.await(1)
	member.req.MemberEpoch = -1
	member.wantCode(member.req, nil)
	g.awaitKeys("0:new-0 0@5 1@0 ids/back mixed")
	c.end(true)
	g.awaitKeys("0@9 1@0 ids/back")
}

func TestTransactionMovesToEtcdButIsNotRestored(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	c, st := startTransactional(t, cfg)
	c.until(c.offset("orders", 10), nil)
	_, err := registry.ChangeTopicConfig(t.Context(), st, "", registry.OffsetsTopic, false, func(settings map[string]string) error {
		settings[registry.SettingStore] = registry.StoreEtcd
		return nil
	})
	must(t, err)
	wait.For(t, func() string {
		const key = "/brokers/topics/__consumer_offsets/partitions/0/state"
		if state := string(keys(t, st, key)[key].Value); !strings.Contains(state, `"store":"etcd"`) {
			return state
		}
		return ""
	})
	c.end(true)
	c.until(c.offset("orders", 20), nil)
	const prefix = "/coordination/__consumer_offsets/0/"
	own := map[string]string{"%/transactions/tx": `"state":"Ongoing"`, fmt.Sprint("g/pending/orders/0/", c.producer): `"offset":20`}
	var backup strings.Builder
	_, err = registry.Backup(t.Context(), st, "", &backup)
	must(t, err)
	for range 2 {
		_, err = restoretest.Unguarded(t.Context(), st, "/copy", strings.NewReader(backup.String()))
		must(t, err)
	}
	all := keys(t, st, "/")
	for name, want := range own {
		if text := coordkeys.Readable("", all[prefix+name]); !strings.Contains(string(text), want) || all["/copy"+prefix+name].Key != "" {
			t.Errorf("%s is %s, and after a restore %q", name, text, all["/copy"+prefix+name].Value)
		}
	}

	must(t, c.d.Close())
	must(t, os.RemoveAll(filepath.Join(cfg.DataDir, "etcd")))
	cfg.RecoveryWait.For = registry.NoWait
	_, err = broker.Recover(t.Context(), cfg, strings.NewReader(backup.String()))
	must(t, err)
	s := dial(t, daemontest.Start(t, cfg))
	s.until(c.offset("orders", 30), kerr.InvalidProducerIDMapping)
	if got := s.until(stableFetch("orders"), nil).(*kmsg.OffsetFetchResponse).Topics[0].Partitions[0].Offset; got != 10 || s.transactional("tx").producer == c.producer {
		t.Errorf("offset %d after a recovery, want 10 and a new producer id", got)
	}
}

func TestRefusedTransactionsDisturbNobody(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	cfg.TransactionMaxMemoryBytes = 1 << 20
	c, st := startTransactional(t, cfg)
	dial(t, c.d).wantClosed(framed(initRequest(anyreq.TooLong())))
	for _, letter := range "abcdefgh" {
		c.transactional(strings.Repeat(string(letter), 1<<15-1))
	}
	c.until(initRequest("new"), kerr.PolicyViolation)
	create(t, st, "wide", 80, 1)
	shown(t, c.d, "wide")
	large := c.offset("wide", 1)
	for n := range int32(80) {
		large.Topics[0].Partitions = append(large.Topics[0].Partitions, kmsg.TxnOffsetCommitRequestTopicPartition{Partition: n, Metadata: new(strings.Repeat("m", 4096))})
	}
	c.until(large, kerr.PolicyViolation)
	c.until(c.offset("orders", 20), nil)
	c.end(true)
	got, _ := c.fetch(2, "g", at{topic: "orders"}, at{topic: "wide"})
	same(t, "offsets", got, map[string]value{"orders-0": {20, "", 0}, "wide-0": {-1, "", 0}})
}

func TestOffsetsOfATransactionNeedNotFitASegment(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	cfg.OffsetMetadataMaxBytes = 10_000
	d := daemontest.Start(t, cfg)
	st := openStore(t, d)
	must(t, createTopic(t, st, registry.TopicSpec{Name: registry.OffsetsTopic, Partitions: 1, ReplicationFactor: 1, Config: map[string]string{"segment.bytes": "1048576"}}))
	create(t, st, "orders", 1, 1)
	shown(t, d, "orders")
	c, metadata := dial(t, d).transactional("tx"), strings.Repeat("m", 10_000)
	for i := range 120 {
		req := c.offset("orders", 7)
		req.Group, req.Topics[0].Partitions[0].Metadata = fmt.Sprint(i), &metadata
		c.until(req, nil)
	}
	c.end(true)
	for i := range 120 {
		if got, _ := c.fetch(2, fmt.Sprint(i), at{topic: "orders"}); got["orders-0"] != (value{7, metadata, 0}) {
			t.Fatalf("group %d lacks its offset", i)
		}
	}
}

func TestLateEndTxnLosesItsConnection(t *testing.T) {
	t.Parallel()
	c, _ := startTransactional(t, config(t))
	newer, end := dial(t, c.d), &kmsg.EndTxnRequest{Version: 3, TransactionalID: c.id, ProducerID: c.producer, ProducerEpoch: c.epoch}
	newer.until(&kmsg.AddOffsetsToTxnRequest{TransactionalID: c.id, ProducerID: c.producer, ProducerEpoch: c.epoch, Group: "g"}, nil)
	if resp, err := c.try(end); err == nil {
		t.Errorf("the late abort gets %+v", resp)
	}
	end.Commit = true
	newer.until(end, nil)
}

// Clients have no right on the cluster here, so verifications and markers need the cluster key.
func TestTransactionsOnASecuredCluster(t *testing.T) {
	t.Parallel()
	c := startThree(t, func(c *broker.Config) { c.ACLs, c.OffsetsTopicPartitions = access.ModeEnforce, 3 })
	create(t, c.st, "t", 3, 1, 2, 3)
	acls := []access.ACL{{Operation: access.All, Resource: access.Topic("t")}, {Operation: access.Write, Resource: access.TransactionalID("tx")}}
	for i := range acls {
		acls[i].Principal, acls[i].Host = access.Everybody, access.Wildcard
	}
	for _, d := range c.live {
		must(t, accessEditor(t, d).CreateACLs(t.Context(), acls))
		shown(t, d, "t")
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	k := newClient(t, c.live[1], kgo.TransactionalID("tx"), kgo.RecordPartitioner(kgo.ManualPartitioner()))
	for _, commit := range []kgo.TransactionEndTry{false, true} {
		must(t, k.BeginTransaction())
		for p := range int32(3) {
			must(t, k.ProduceSync(ctx, &kgo.Record{Topic: "t", Partition: p, Value: fmt.Append(nil, commit)}).FirstErr())
		}
		must(t, k.EndTransaction(ctx, commit))
	}
	reader := newClient(t, c.live[1], kgo.ConsumeTopics("t"), kgo.FetchIsolationLevel(kgo.ReadCommitted()))
	var got []string
	for len(got) < 3 && ctx.Err() == nil {
		reader.PollFetches(ctx).EachRecord(func(r *kgo.Record) { got = append(got, string(r.Value)) })
	}
	if !slices.Equal(got, []string{"true", "true", "true"}) {
		t.Errorf("read %v", got)
	}
}

func TestOffsetDeleteOfARepeatedPartition(t *testing.T) {
	t.Parallel()
	c, _ := startTransactional(t, config(t))
	c.until(c.offset("orders", 10), nil)
	c.until(&kmsg.OffsetDeleteRequest{Group: "g",
		Topics: []kmsg.OffsetDeleteRequestTopic{{Topic: "orders", Partitions: make([]kmsg.OffsetDeleteRequestTopicPartition, 1000)}}}, nil)
	resp := c.until(&kmsg.ListOffsetsRequest{Version: 1, ReplicaID: -1,
		Topics: []kmsg.ListOffsetsRequestTopic{{Topic: registry.OffsetsTopic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{{Timestamp: -1}}}}}, nil)
	if end := resp.(*kmsg.ListOffsetsResponse).Topics[0].Partitions[0].Offset; end > 10 {
		t.Errorf("the offsets topic has %d records", end)
	}
}
