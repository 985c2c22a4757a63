//go:build integration

package tests

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	saslplain "github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/cmd/muster/internal/topicadmin"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
)

func TestTopicsInKafka(t *testing.T) {
	f := newFront(t)
	f.want(0, "topics create audit --partitions 2 --replication-factor 3 --config remote.storage.enable=false", "created topic audit with 2 partitions, in Kafka")
	f.want(1, "topics create audit", "create topic audit in Kafka: TOPIC_ALREADY_EXISTS")
	f.want(2, "topics create more --replication-factor 70000", "want 1 to 32767")
	f.want(0, "topics create shards --no-log", "no log")
	f.want(0, "topics alter audit --partitions 3 --config retention.ms=9000 --delete-config remote.storage.enable", "now has 3 partitions, 1 more", "set retention.ms=9000")
	f.want(1, "topics alter audit --partitions 2", "alter topic audit in Kafka: INVALID_PARTITIONS")
	f.want(0, "topics list", "audit 3", "kafka orders 2", "kafka shards 1")

	if err := f.kafka.MoveTopicPartition("audit", 2, 2); err != nil {
		t.Fatal(err)
	}
	d := parse[topicadmin.Description](t, f.want(0, "topics describe audit -o json"))
	if p := d.Partitions[2]; !d.Kafka || d.KafkaError != "" || len(d.Config) != 1 || d.Config["retention.ms"] != "9000" ||
		*p.Leader != 2 || len(p.Replicas) != 3 || len(p.ISR) != 3 || len(p.Offline) != 0 || *p.Store != "kafka" {
		t.Errorf("%+v", d)
	}
	f.want(0, "brokers list", "ANSWERS REACHES-KAFKA", "yes yes")
	f.awaitFindings()
	f.want(1, "topics delete audit --keep-offsets", "is not deleted")
	f.want(0, "topics delete audit", "deleted topic audit in Kafka: 3 partitions")
	f.want(1, "topics describe audit", "no topic audit")
}

func TestConsumeFromKafkaAtAnyDaemon(t *testing.T) {
	f := newFront(t)
	if status, out := f.call("first\n", "produce orders"); status != 0 {
		t.Fatal(out)
	}
	f.want(0, "consume orders --exit-at-end", "first")
	out, _, stop := f.start("consume", "orders", "--group", "shop", "--from-beginning")
	f.awaitText(out, "first")
	f.startDaemon(2)
	f.daemon.Stop()
	f.write("next")
	f.awaitText(out, "next0", "next1")
	stop()
	if n := strings.Count(out.String(), "\n"); n != 3 {
		t.Errorf("%d records, want 3: %s", n, out)
	}
	f.write("unread")
	f.want(0, "groups describe shop", "lag 2")
}

func TestTopicGoneFromKafka(t *testing.T) {
	soak.Only(t, "starts a daemon, a consumer and many commands")
	f := newFront(t)
	f.write("a")
	out, log, stop := f.start("consume", "orders", "--group", "shop", "--from-beginning")
	f.awaitText(out, "a0", "a1")
	if _, err := kadm.NewClient(f.direct).DeleteTopic(t.Context(), "orders"); err != nil {
		t.Fatal(err)
	}
	f.await("topics describe orders", "gone since")
	f.awaitText(log, "topic no longer exists")
	if out := f.want(0, "topics list", "gone from Kafka: orders"); strings.Count(out, "orders") != 1 {
		t.Error("the topic is still listed:", out)
	}
	f.await("groups describe shop", "waiting: topic orders does not exist")
	f.await("registry get /consumers/shop/offsets/orders/0-1", "1")
	stop()
	f.awaitFindings(doctor.CodeKafkaTopicGone, doctor.CodeKafkaGroupUnknown)
	f.want(0, "topics delete orders", "deleted topic orders: 2 partitions", "2 offsets")
}

func TestGroupInKafka(t *testing.T) {
	f := newFront(t)
	f.write("a")
	f.want(0, "offsets reset shop --topic orders --to-offset 0 --store registry --execute")
	f.awaitFindings(doctor.CodeKafkaGroupUnknown)

	// Nothing makes a consumer wait that has its offsets in the registry.
	modern := f.joinAtKafka("shop")
	_, _, stop := f.start("consume", "orders", "--group", "shop")
	says(t, f.awaitFindings(doctor.CodeKafkaGroupShared), "modern on ", "read by the offsets in the registry")
	stop()
	f.want(0, "groups describe shop", "group shop, 1 member, strategy cooperative-sticky, at-kafka", "who has it: Kafka, where its clients read", " modern")

	f.start("consume", "orders", "--group", "shop", "--set", "offsets.storage=kafka")
	says(t, f.awaitFindings(doctor.CodeKafkaGroupTaken), "these members wait")
	modern.Close()
	f.await("groups describe shop", "in Kafka: daemon 1 holds the group")
}

func TestKafkaDeniesRights(t *testing.T) {
	soak.Only(t, "the consumer and the doctor wait for their retries")
	parallel(t)
	describe := kfake.ACL{Resource: kmsg.ACLResourceTypeTopic, Name: "orders", Pattern: kmsg.ACLResourcePatternTypeLiteral, Operation: kmsg.ACLOperationDescribe, Allow: true}
	kafka := upstreamtest.Kafka(t, kfake.SeedTopics(2, "orders"), kfake.EnableSASL(), kfake.EnableACLs(),
		kfake.Superuser("PLAIN", "admin", "secret"), kfake.User("PLAIN", "muster", "secret", describe))
	login := broker.KafkaCredentials{SASL: "plain", User: "muster", PasswordFile: filepath.Join(t.TempDir(), "password")}
	write(t, login.PasswordFile, "secret\n")
	f := startFront(t, kafka, login)
	f.want(0, "topics describe orders", "lacks the right Read", "lacks the right Write", "its settings in Kafka are unknown: TOPIC_AUTHORIZATION_FAILED")
	f.want(1, "topics create audit", "AUTHORIZATION_FAILED")
	f.awaitFindings()
	if status, out := f.call("a\n", "produce orders"); status != 1 || !strings.Contains(out, "lacks the right Write on topic orders") {
		t.Errorf("produce exits with %d: %s", status, out)
	}

	_, log, stop := f.start("consume", "orders", "--group", "shop", "--set", "offsets.storage=kafka")
	says(t, f.awaitFindings(doctor.CodeKafkaRefuses, doctor.CodeKafkaRefuses), "lacks the right Read on topic orders", "group shop: ", "GROUP_AUTHORIZATION_FAILED")
	f.awaitText(log, "lacks the right Read on topic orders")
	stop()

	admin := kadm.NewClient(upstreamtest.Client(t, kafka.ListenAddrs(), kgo.SASL(saslplain.Auth{User: "admin", Pass: "secret"}.AsMechanism())))
	if _, err := admin.DeleteACLs(t.Context(), kadm.NewACLs().Topics("orders").Allow().AllowHosts().Operations().ResourcePatternType(kadm.ACLPatternLiteral)); err != nil {
		t.Fatal(err)
	}
	f.await("topics describe orders", "Kafka does not describe it: TOPIC_AUTHORIZATION_FAILED")
	says(t, f.awaitFindings(doctor.CodeKafkaRefuses), "topic orders: TOPIC_AUTHORIZATION_FAILED")
}

// The groups that exist only in Kafka are missing from the list while Kafka does not list them.
func TestListWithoutKafkaIsIncomplete(t *testing.T) {
	f := newFront(t)
	f.write("a")
	var offsets kadm.Offsets
	offsets.AddOffset("orders", 0, 1, -1)
	if err := kadm.NewClient(f.direct).CommitAllOffsets(t.Context(), "shop", offsets); err != nil {
		t.Fatal(err)
	}
	f.await("groups list", "shop")
	f.kafka.ControlKey(kmsg.ListGroups.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
		f.kafka.KeepControl()
		resp := req.ResponseKind().(*kmsg.ListGroupsResponse)
		resp.ErrorCode = kerr.UnknownServerError.Code
		return resp, nil, true
	})
	const cause = "list the groups in Kafka: UNKNOWN_SERVER_ERROR"
	f.want(1, "offsets export", cause)
	f.want(0, "groups list", "groups may be missing", cause)
}

func TestToolsBlameKafka(t *testing.T) {
	soak.Only(t, "each command waits for a Kafka that is down")
	f := newFront(t)
	f.write("a")
	out, log, _ := f.start("consume", "orders", "--group", "shop", "--from-beginning")
	f.awaitText(out, "a0", "a1")
	f.kafka.Close()
	const cause = "no daemon reaches Kafka: "
	f.awaitText(log, cause)
	f.await("groups list", "Kafka blocks 1 group")
	f.want(1, "topics create audit", cause)
	f.want(0, "topics describe orders", "its state may be old", cause)
	f.want(0, "groups describe shop", cause)
	f.want(0, "groups list", cause)
	f.want(0, "brokers list", "yes no", "daemon 1 cannot reach Kafka: ")
	f.awaitFindings(doctor.CodeKafkaUnreachable, doctor.CodeKafkaGroupUnknown)
}

func TestProduceToAFormatWithoutSequences(t *testing.T) {
	f := newFront(t)
	f.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.UnsupportedForMessageFormat, Count: -1, When: func(req kmsg.Request) bool {
		batch, _, _ := recordbatch.Cut(req.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records)
		return batch.ProducerID >= 0
	}})
	if status, out := f.call("a\n", "produce orders"); status != 1 || !strings.Contains(out, "add --no-idempotence") {
		t.Errorf("status %d: %s", status, out)
	}
	if status, out := f.call("b\n", "produce orders --no-idempotence"); status != 0 {
		t.Errorf("status %d: %s", status, out)
	}
	f.want(0, "consume orders --from-beginning -e -f [%s]", "[b]")
}
