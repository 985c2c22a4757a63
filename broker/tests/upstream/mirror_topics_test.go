//go:build integration

package tests

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	report "github.com/muster-io/muster/internal/kafka/upstreaminfo"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// mirrorRig is a daemon, its Kafka, and clients of both and of the registry.
type mirrorRig struct {
	*testing.T
	kafka  *kfake.Cluster
	daemon *upstreamtest.Daemon
	direct *kgo.Client
	store  registry.Store
}

func newMirrorRig(t *testing.T, opts ...kfake.Opt) *mirrorRig {
	kafka := upstreamtest.Kafka(t, opts...)
	cfg := upstreamtest.Config(t, kafka)
	cfg.AutoCreateTopics = true
	d := upstreamtest.Start(t, cfg)
	return &mirrorRig{t, kafka, d, upstreamtest.Client(t, kafka.ListenAddrs()), d.Registry()}
}

func (r *mirrorRig) must(err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// record returns a topic's record, which is zero if there is none.
func (r *mirrorRig) record(name string) (rec registry.TopicRecord) {
	r.Helper()
	kv, _, err := registry.GetKey(r.Context(), r.store, registry.Root("").Topic(name))
	if err == nil && kv != nil {
		_, rec, _, err = registry.Root("").ParseTopic(*kv)
	}
	r.must(err)
	return rec
}

// commit stores an offset of a topic in the registry, and returns a function that reports whether it
// is still there.
func (r *mirrorRig) commit(topic string) (kept func() bool) {
	key := registry.Root("").Group("g").TopicOffsets(topic) + "0-0"
	_, err := r.store.Txn(r.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, []byte("7"), 0)}})
	r.must(err)
	return func() bool {
		kv, _, err := registry.GetKey(r.Context(), r.store, key)
		r.must(err)
		return kv != nil
	}
}

// report returns the daemon's report. It makes the daemon ask Kafka about the topics at once.
func (r *mirrorRig) report(topics ...string) (told report.Report) {
	r.Helper()
	wait.Until(r.T, "a report without trouble", func() bool {
		var err error
		told, err = report.Ask(r.Context(), r.daemon.Dialer(), r.daemon.Address(), topics...)
		r.must(err)
		return told.Trouble == ""
	})
	return told
}

// mirrorAsk sends a request to one daemon.
func mirrorAsk[R kmsg.Response](t *testing.T, d *upstreamtest.Daemon, req kmsg.Request, opts ...kgo.Opt) R {
	t.Helper()
	client := upstreamtest.Client(t, []string{d.Address()}, opts...)
	defer client.Close() // callers poll
	resp, err := client.SeedBrokers()[0].Request(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	return resp.(R)
}

// mirrorTopic returns a daemon's metadata of a topic, once it has no error that asks for another try.
func mirrorTopic(t *testing.T, d *upstreamtest.Daemon, name string, create bool) (topic kmsg.MetadataResponseTopic) {
	t.Helper()
	wait.Until(t, "metadata of "+name, func() bool {
		req := &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &name}}, AllowAutoTopicCreation: create}
		topic = mirrorAsk[*kmsg.MetadataResponse](t, d, req).Topics[0]
		return topic.ErrorCode != kerr.LeaderNotAvailable.Code
	})
	return topic
}

func mirrorNames(t *testing.T, d *upstreamtest.Daemon) (names []string) {
	for _, topic := range mirrorAsk[*kmsg.MetadataResponse](t, d, kmsg.NewPtrMetadataRequest()).Topics {
		names = append(names, *topic.Topic)
	}
	return names
}

func TestMirrorEveryDaemonLeadsWithKafkasEpochs(t *testing.T) {
	t.Parallel()
	r := newMirrorRig(t, kfake.SeedTopics(2, "orders", "audit"))
	if got := mirrorNames(t, r.daemon); !slices.Equal(got, []string{"audit", "orders"}) {
		t.Errorf("a daemon that has just started lists %v", got)
	}
	if err := r.kafka.MoveTopicPartition("orders", 1, (r.kafka.LeaderFor("orders", 1)+1)%3); err != nil {
		t.Fatal(err)
	}
	second := upstreamtest.Start(t, r.daemon.Peer(t, 2))
	for _, d := range []*upstreamtest.Daemon{r.daemon, second} {
		topic := mirrorTopic(t, d, "orders", false)
		if topic.TopicID != r.kafka.TopicInfo("orders").TopicID || len(topic.Partitions) != 2 {
			t.Fatalf("daemon %d: %+v", d.Config.ID, topic)
		}
		for _, p := range topic.Partitions {
			if p.ErrorCode != 0 || p.Leader != d.Config.ID || !slices.Equal(p.ISR, []int32{p.Leader}) {
				t.Errorf("daemon %d: %+v", d.Config.ID, p)
			}
		}
		if logs, _ := os.ReadDir(filepath.Join(d.Config.DataDir, "logs")); len(logs) > 0 {
			t.Errorf("daemon %d has the logs %v", d.Config.ID, logs)
		}
	}
	if got, want := mirrorTopic(t, second, "orders", false).Partitions[1].LeaderEpoch, r.kafka.PartitionInfo("orders", 1).Epoch; got != want || got == 0 {
		t.Errorf("epoch %d, and Kafka's is %d", got, want)
	}
}

func TestMirrorFollowsKafka(t *testing.T) {
	t.Parallel()
	r := newMirrorRig(t)
	if got := mirrorTopic(t, r.daemon, "orders", true); got.ErrorCode != kerr.UnknownTopicOrPartition.Code || r.kafka.TopicInfo("orders") != nil {
		t.Fatalf("Kafka creates no topics by itself, but the daemon answers %+v", got)
	}
	r.must(r.kafka.CreateTopic("orders", 1, nil))
	first := mirrorTopic(t, r.daemon, "orders", false)
	if first.ErrorCode != 0 || len(first.Partitions) != 1 {
		t.Fatalf("a topic that the daemon has not listed yet: %+v", first)
	}
	kept := r.commit("orders")

	_, err := r.direct.Request(t.Context(), &kmsg.CreatePartitionsRequest{Topics: []kmsg.CreatePartitionsRequestTopic{{Topic: "orders", Count: 3}}})
	r.must(err)
	if told := r.report("orders").Topics["orders"]; len(told.Partitions) != 3 || told.Partitions[2].Leader != r.kafka.LeaderFor("orders", 2) {
		t.Errorf("report: %+v", told)
	}
	wait.Until(t, "the growth", func() bool { return len(r.record("orders").Partitions) == 3 })

	lost := r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata}, Topic: "orders", Err: kerr.UnknownTopicOrPartition, Count: -1})
	r.report("orders")
	wait.Until(t, "the topic to be hidden", func() bool { return r.record("orders").Gone != "" && len(mirrorNames(t, r.daemon)) == 0 })
	lost.Remove()
	if got := mirrorTopic(t, r.daemon, "orders", false); got.ErrorCode != 0 || r.record("orders").Gone != "" || !kept() {
		t.Fatalf("the same topic is back: %+v, offset kept: %v", got, kept())
	}

	r.must(r.kafka.DeleteTopic("orders"))
	r.must(r.kafka.CreateTopic("orders", 2, nil))
	r.report("orders")
	wait.Until(t, "the successor", func() bool { return r.record("orders").ID() == r.kafka.TopicInfo("orders").TopicID })
	if got := mirrorTopic(t, r.daemon, "orders", false); len(got.Partitions) != 2 || kept() {
		t.Errorf("the successor: %+v, offset kept: %v", got, kept())
	}
}

func TestMirrorKeepsWhatKafkaDoesNotDisown(t *testing.T) {
	t.Parallel()
	r := newMirrorRig(t, kfake.SeedTopics(1, "secret", "lagging", "marker"))
	kept := r.commit("secret")
	metadata := []kmsg.Key{kmsg.Metadata}
	r.kafka.Fault(kfake.Fault{Keys: metadata, Topic: "secret", Err: kerr.TopicAuthorizationFailed, Count: -1},
		kfake.Fault{Keys: metadata, Nodes: []int32{0}, Topic: "lagging", Err: kerr.UnknownTopicOrPartition, Count: -1})
	wait.Until(t, "an answer of a broker that lags", func() bool { return r.report("secret", "lagging").Topics["lagging"].Error != "" })
	r.must(r.kafka.DeleteTopic("marker"))
	r.report("marker")
	wait.Until(t, "a pass", func() bool { return r.record("marker").Gone != "" })
	if r.record("secret").Gone != "" || r.record("lagging").Gone != "" || !kept() {
		t.Errorf("secret: %+v, lagging: %+v", r.record("secret"), r.record("lagging"))
	}
	if got := mirrorTopic(t, r.daemon, "secret", false); got.ErrorCode != kerr.TopicAuthorizationFailed.Code || slices.Contains(mirrorNames(t, r.daemon), "secret") {
		t.Errorf("a topic without the right to see it: %+v", got)
	}
}

func TestMirrorCreatesWhatAClientNames(t *testing.T) {
	t.Parallel()
	r := newMirrorRig(t, kfake.AllowAutoTopicCreation(), kfake.DefaultNumPartitions(4))
	if got := mirrorTopic(t, r.daemon, "orders", false); got.ErrorCode != kerr.UnknownTopicOrPartition.Code {
		t.Errorf("without permission to create: %+v", got)
	}
	if got := mirrorTopic(t, r.daemon, "orders", true); got.ErrorCode != 0 || len(got.Partitions) != 4 {
		t.Errorf("with permission to create: %+v", got)
	}
	if got := mirrorTopic(t, r.daemon, "__transaction_state", true); got.ErrorCode != kerr.UnknownTopicOrPartition.Code {
		t.Errorf("an internal topic of Kafka: %+v", got)
	}
	mirrorTopic(t, r.daemon, "__consumer_offsets", true)
	if rec := r.record("__consumer_offsets"); rec.Kafka || len(rec.Partitions) != 3 {
		t.Errorf("the offsets topic: %+v", rec)
	}
	if logs, _ := os.ReadDir(filepath.Join(r.daemon.Config.DataDir, "logs")); len(logs) > 0 {
		t.Errorf("the daemon has the logs %v", logs)
	}
}

func TestMirrorAndTheRegistrysOwnTopics(t *testing.T) {
	t.Parallel()
	r := newMirrorRig(t, kfake.SeedTopics(1, "orders"))
	ctx, st := t.Context(), r.store
	_, errCreate := registry.CreateTopic(ctx, st, "", registry.TopicSpec{Name: "local", Partitions: 1, ReplicationFactor: 1}, []int32{1})
	_, errGrow := registry.AddPartitions(ctx, st, "", "orders", 2, []int32{1})
	_, errAlter := registry.AlterTopicConfig(ctx, st, "", "orders", map[string]string{"retention.ms": "1"}, nil)
	_, errDelete := registry.DeleteTopic(ctx, st, "", "orders", registry.DeleteOptions{})
	for _, err := range []error{errCreate, errGrow, errAlter, errDelete} {
		if !errors.Is(err, registry.ErrInKafka) {
			t.Errorf("got %v, want ErrInKafka", err)
		}
	}

	_, err := registry.CreateTopic(ctx, st, "", registry.TopicSpec{Name: "jobs", Partitions: 5, NoLog: true}, nil)
	r.must(err)
	r.must(r.kafka.CreateTopic("jobs", 1, nil))
	if got := mirrorTopic(t, r.daemon, "jobs", false); got.ErrorCode != kerr.UnknownTopicOrPartition.Code || !r.record("jobs").NoLog {
		t.Errorf("a name that a topic without a log has: %+v", got)
	}

	old := `{"version":1,"partitions":{"0":[1]},"topic_id":"` + uuid.NewString() + `"}`
	_, err = st.Txn(ctx, registry.Txn{Then: []registry.Op{registry.Put(registry.Root("").Topic("old"), []byte(old), 0)}})
	r.must(err)
	_, err = registry.DeleteTopic(ctx, st, "", "jobs", registry.DeleteOptions{})
	r.must(err)
	if got := mirrorTopic(t, r.daemon, "jobs", false); got.ErrorCode != 0 {
		t.Errorf("after the name has become free: %+v", got)
	}
	logs, _ := os.ReadDir(filepath.Join(r.daemon.Config.DataDir, "logs"))
	if names := mirrorNames(t, r.daemon); slices.Contains(names, "old") || len(logs) > 0 {
		t.Errorf("after an older tool has created a topic: topics %v, logs %v", names, logs)
	}
}

func TestMirrorDeletesWhatIsGoneForADay(t *testing.T) {
	t.Parallel()
	kafka := upstreamtest.Kafka(t, kfake.SeedTopics(1, "hidden"))
	cfg := upstreamtest.Config(t, kafka)
	cfg.KafkaTopics = "old|young"
	r := &mirrorRig{T: t, kafka: kafka, daemon: upstreamtest.Start(t, cfg)}
	r.store = r.daemon.Registry()
	put := func(name string, id uuid.UUID, age time.Duration) {
		value, err := registry.Encode(registry.TopicRecord{Version: 1, Partitions: map[int32][]int32{0: {}}, TopicID: id.String(), Kafka: true,
			Gone: strconv.FormatInt(time.Now().Add(-age).UnixMilli(), 10)})
		r.must(err)
		_, err = r.store.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(registry.Root("").Topic(name), value, 0)}})
		r.must(err)
	}
	keptOld, keptHidden := r.commit("old"), r.commit("hidden")
	put("hidden", kafka.TopicInfo("hidden").TopicID, 25*time.Hour)
	put("young", uuid.New(), 23*time.Hour)
	put("old", uuid.New(), 25*time.Hour)
	upstreamtest.Start(t, r.daemon.Peer(t, 2)) // a daemon looks for such topics when it starts
	wait.Until(t, "the deletion", func() bool { return !keptOld() })
	if r.record("old").Kafka || !r.record("young").Kafka || !r.record("hidden").Kafka || !keptHidden() {
		t.Errorf("old: %+v, young: %+v, hidden: %+v", r.record("old"), r.record("young"), r.record("hidden"))
	}
}

func TestMirrorAPatternThatChanges(t *testing.T) {
	t.Parallel()
	r := newMirrorRig(t, kfake.SeedTopics(1, "orders", "audit"))
	kept := r.commit("audit")
	narrow := r.daemon.Peer(t, 2)
	narrow.KafkaTopics = "ord.*"
	second := upstreamtest.Start(t, narrow)
	if got := mirrorNames(t, second); !slices.Equal(got, []string{"orders"}) || r.record("audit").Gone != "" {
		t.Errorf("beside a daemon that serves all: topics %v, audit %+v", got, r.record("audit"))
	}
	second.Stop()
	for _, pattern := range []string{"ord.*", ""} {
		r.daemon.Stop()
		cfg := r.daemon.Config
		cfg.KafkaTopics = pattern
		r.daemon = upstreamtest.Start(t, cfg)
		r.store = r.daemon.Registry()
		wait.Until(t, "the record to follow the pattern", func() bool { return (r.record("audit").Gone == "") == (pattern == "") })
	}
	if !kept() {
		t.Error("the offset is lost")
	}
}

func TestMirrorNamesALeaderWhileKafkaElectsOne(t *testing.T) {
	t.Parallel()
	kafka := upstreamtest.Kafka(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "orders"))
	d := upstreamtest.Start(t, upstreamtest.Config(t, kafka))
	electing, err := kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), upstreamtest.Client(t, kafka.ListenAddrs()))
	if err != nil {
		t.Fatal(err)
	}
	p := &electing.Topics[0].Partitions[0]
	p.Leader, p.LeaderEpoch, p.ErrorCode = -1, 7, kerr.LeaderNotAvailable.Code
	kafka.ControlKey(int16(kmsg.Metadata), func(kmsg.Request) (kmsg.Response, error, bool) {
		kafka.KeepControl()
		return electing, nil, true
	})
	if _, err := report.Ask(t.Context(), d.Dialer(), d.Address(), "orders"); err != nil { // refreshes the routes
		t.Fatal(err)
	}
	var got kmsg.MetadataResponseTopicPartition
	wait.Until(t, "the new epoch", func() bool {
		got = mirrorTopic(t, d, "orders", false).Partitions[0]
		return got.LeaderEpoch == 7
	})
	if got.Leader != d.Config.ID || got.ErrorCode != 0 {
		t.Errorf("leader %d, error %d", got.Leader, got.ErrorCode)
	}
}
