//go:build integration

package tests

import (
	"encoding/json"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/registry"
)

func (f *front) putOffset(group, topic string, offset int64) {
	f.t.Helper()
	put := registry.Put(registry.Root("").Group(group).Offset(registry.Partition{Topic: topic}), registry.FormatOffset(offset), 0)
	if _, err := f.daemon.Registry().Txn(f.t.Context(), registry.Txn{Then: []registry.Op{put}}); err != nil {
		f.t.Fatal(err)
	}
}

func TestClientsThatWaitForAHoldAreReported(t *testing.T) {
	f := newFront(t)
	f.joinAtKafka("taken")
	f.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.JoinGroup}, Group: "new", Err: kerr.GroupAuthorizationFailed, Count: -1})
	for _, group := range []string{"taken", "new"} {
		upstreamtest.Client(t, []string{f.daemon.Address()}, kgo.WithContext(t.Context()), kgo.ClientID("late"), kgo.ConsumerGroup(group), kgo.ConsumeTopics("orders"))
	}
	f.await("groups describe taken", "these members wait: late on ")
	f.await("groups describe new", "GROUP_AUTHORIZATION_FAILED")
	f.awaitFindings(doctor.CodeKafkaRefuses, doctor.CodeKafkaGroupTaken)
	t.Run("status", func(t *testing.T) {
		soak.Only(t, "the trouble must last for 10 s")
		f := *f
		f.t = t
		f.await("status", "group taken waits for the upstream group")
		f.await("status", "group new cannot use the upstream group")

		f.joinAtKafka("twice")
		f.putOffset("twice", "orders", 0)
		f.start("consume", "orders", "--group", "twice")
		f.await("groups verify twice", "group twice is read both through Muster and at Kafka")
	})
}

func TestOnlyADenialIsAMissingRight(t *testing.T) {
	f := newFront(t)
	f.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.JoinGroup}, Group: "full", Err: kerr.GroupMaxSizeReached, Count: -1})
	upstreamtest.Client(t, []string{f.daemon.Address()}, kgo.WithContext(t.Context()), kgo.ConsumerGroup("full"), kgo.ConsumeTopics("orders"))
	if out := f.awaitFindings(doctor.CodeKafkaFailing); !strings.Contains(out, "GROUP_MAX_SIZE_REACHED") || strings.Contains(out, "grant") {
		t.Errorf("the doctor says:\n%s", out)
	}
}

func TestHiddenTopicIsAMissingRight(t *testing.T) {
	const cause = "lacks the right Describe on topic hr.pay"
	f := newFront(t)
	f.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata}, Topic: "hr.pay", Err: kerr.TopicAuthorizationFailed, Count: -1})
	f.putOffset("listed", "hr.pay", 25)
	says(t, f.awaitFindings(doctor.CodeKafkaRefuses), cause)

	f.start("consume", "--include", "hr.*|orders", "--group", "listed")
	f.start("consume", "hr.pay", "--group", "named")
	for _, group := range []string{"listed", "named"} {
		f.await("groups describe "+group, cause)
		f.await("status", "group "+group+" lacks a permission in Kafka")
	}
	if out := f.want(1, "doctor --settle 1ms", cause); strings.Contains(out, "does not exist") {
		t.Error(out)
	}
}

func TestForeignCommitIsNotTheGroupsProgress(t *testing.T) {
	f := newFront(t)
	for _, value := range []string{"a", "b", "c", "d"} {
		f.write(value)
	}
	f.putOffset("early", "orders", 1)
	var offsets kadm.Offsets
	offsets.AddOffset("orders", 0, 4, -1)
	if err := kadm.NewClient(f.direct).CommitAllOffsets(t.Context(), "early", offsets); err != nil {
		t.Fatal(err)
	}
	f.await("groups describe early", "IN-TOPIC")
	f.want(0, "groups describe early", "lag 3", "3 records ahead")
	says(t, f.awaitFindings(doctor.CodeKafkaOffsetsAhead), "3 records ahead")
}

func TestGroupAtKafkaHasNotStopped(t *testing.T) {
	f := newFront(t)
	f.write("a")
	f.write("b")
	var offsets kadm.Offsets
	offsets.AddOffset("orders", 0, 1, -1)
	for _, group := range []string{"audit", "stopped"} {
		f.putOffset(group, "orders", 1)
		if err := kadm.NewClient(f.direct).CommitAllOffsets(t.Context(), group, offsets); err != nil {
			t.Fatal(err)
		}
	}
	f.joinAtKafka("audit")
	f.await("groups list", "audit at-kafka - 1 ")
	if out := f.want(0, "groups list --topic orders --state empty", "stopped empty 0 1 "); strings.Contains(out, "\naudit") {
		t.Error(out)
	}
	f.want(0, "groups list --state at-kafka -o csv", "audit,0,0,1,1,registry,empty,1,", ",yes")
	f.want(0, "groups list --state at-kafka -o json", `"state": "empty"`, `"at_kafka": true`)
	f.until(func() (bool, string) {
		list := f.daemon.Observer().Current(t.Context(), "stopped")
		for _, g := range f.daemon.Observer().Latest().Groups {
			if g.Group == "audit" && g.Description.AtKafka() {
				return len(list) == 1 && !list[0].Description.AtKafka(), "the stopped group is at Kafka"
			}
		}
		return false, "the page would not know that audit is at Kafka"
	})
}

func TestLackingVersionIsNamed(t *testing.T) {
	parallel(t)
	const cause = "lacks request versions that Muster needs: Produce 9"
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(kmsg.Produce.Int16(), 7)
	f := startFront(t, upstreamtest.Kafka(t, kfake.SeedTopics(2, "orders"), kfake.MaxVersions(versions)), broker.KafkaCredentials{})
	f.await("status", cause)
	f.await("cutover status", cause)
	says(t, f.awaitFindings("work-failing"), cause)
	direct, err := survey.Run(t.Context(), survey.Options{Kafka: f.kafka.ListenAddrs()})
	if text, _ := json.Marshal(direct); err != nil || !strings.Contains(string(text), cause) {
		t.Errorf("a survey without daemons gives %v: %s", err, text)
	}
}

func TestLastingFailureIsAProblemUntilItEnds(t *testing.T) {
	soak.Only(t, "the failure must last for 30 s")
	f := newFront(t)
	f.write("a")
	fault := f.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Partitions: []int32{0}, Err: kerr.KafkaStorageError, Count: -1})
	f.start("consume", "orders", "--from-beginning")
	f.await("status", "reading partition 0 of topic orders at offset 0 keeps failing: KAFKA_STORAGE_ERROR")
	fault.Remove()
	f.await("status", "healthy")
}

// A new Kafka with fewer brokers than its offsets.topic.replication.factor answers in this way.
func TestDaemonIsNotBlamedForKafkasMissingCoordinator(t *testing.T) {
	soak.Only(t, "the consumer tries for 15 s")
	f := newFront(t)
	f.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.FindCoordinator}, Err: kerr.CoordinatorNotAvailable, Count: -1})
	_, log, _ := f.start("consume", "orders", "--group", "shop")
	f.awaitText(log, "COORDINATOR_LOAD_IN_PROGRESS") // the daemon's code for all that may pass
	for _, group := range []string{"a", "b", "c"} {
		f.putOffset(group, "orders", 0)
	}
	for _, command := range []string{"status --settle 1ms", "offsets lag a"} {
		f.until(func() (bool, string) {
			_, out := f.call("", command)
			return strings.Contains(out, "the group's coordinator in Kafka is not available") && !strings.Contains(out, "does not answer"), out
		})
	}
}
