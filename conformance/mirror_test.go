package conformance

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// MirrorMaker 2 copies a group's offsets only while the target's are behind. So it must be told the offset
// that Muster's consumer has committed to the registry, or it sets that consumer back.
func TestTransitBesideMirrorMaker(t *testing.T) {
	soakOnly(t, "starts Kafka 4.4, and downloads MirrorMaker 2")
	t.Parallel()
	// MirrorMaker translates only offsets near the records that it has noted, so the last records come one by one.
	const records, single = 1100, 8
	source := startKafka(newSandbox(t), kafkaSetup{})
	source.createTopic("orders", 1)
	producer := source.connect()
	produce := func(n int) {
		t.Helper()
		batch := make([]*kgo.Record, n)
		for i := range batch {
			batch[i] = &kgo.Record{Topic: "orders", Value: []byte("order")}
		}
		if err := producer.ProduceSync(t.Context(), batch...).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
	produce(records - single)
	groups := []string{"billing", "witness"}

	target := &estate{cluster: newCluster(source.sandbox)}
	target.startDaemon()
	mirror := startMirrorMaker(source, target.kafka)
	admin := kadm.NewClient((&outside{target.sandbox, target.kafka}).connect())
	awaitAbove := func(group string, floor int64) (offset int64) {
		t.Helper()
		until(t, javaPatience, "MirrorMaker has raised the offset of "+group, func() bool {
			time.Sleep(200 * time.Millisecond)
			if !mirror.Running() {
				t.Fatalf("MirrorMaker is %s", mirror.State())
			}
			fetched, _ := admin.FetchOffsets(t.Context(), group)
			offset = fetched["orders"][0].At
			return offset > floor
		})
		return offset
	}
	consume := func() int {
		return strings.Count(string(target.tool("consume", "orders", "-G", "billing", "-e")), "\n")
	}

	for end := records - single; ; end++ {
		target.awaitOutput("topics describe orders", fmt.Sprintf(`^0 .*\b%d\b`, end))
		if end == records {
			break
		}
		produce(1)
	}
	for _, group := range groups {
		source.commitPlainly(group, 100)
	}
	began, witnessed := awaitAbove("billing", 0), awaitAbove("witness", 0)
	// MirrorMaker compares no offsets for a group in which it has seen members, and counts on the refusal of its
	// commit. If the last member leaves in between, it sets the group back, also at Kafka. So it must see no member.
	mirror.freeze()
	if read := consume(); int64(read) != records-began {
		t.Fatalf("the consumer has read %d records from offset %d, want %d", read, began, records-began)
	}
	mirror.thaw()
	source.commitPlainly("witness", records-4)
	witnessed = awaitAbove("witness", witnessed) // the round that the freeze has interrupted is over
	// The witness shows that MirrorMaker has made two whole rounds since billing went on at the source.
	source.commitPlainly("billing", records-2)
	for _, offset := range []int64{records - 2, records} {
		source.commitPlainly("witness", offset)
		witnessed = awaitAbove("witness", witnessed)
	}
	if read := consume(); read != 0 {
		t.Errorf("the consumer has read %d records again", read)
	}
}

func startMirrorMaker(source *realKafka, target string) *process {
	p := newPeer(source.sandbox, "mirror")
	settings := []string{
		"clusters=old,new", "old.bootstrap.servers=" + source.direct, "new.bootstrap.servers=" + target,
		"old->new.enabled=true", "old->new.topics=orders", "new->old.emit.heartbeats.enabled=false",
		"replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy",
		"sync.group.offsets.enabled=true", "sync.topic.acls.enabled=false", "offset.lag.max=0", "offset.flush.interval.ms=1000",
		"offset.storage.partitions=1", "status.storage.partitions=1", "replication.factor=1",
	}
	for _, interval := range []string{"sync.group.offsets", "emit.checkpoints", "refresh.groups", "refresh.topics"} {
		settings = append(settings, interval+".interval.seconds=1")
	}
	for _, topic := range []string{"checkpoints.topic", "heartbeats.topic", "offset-syncs.topic", "offset.storage", "status.storage", "config.storage"} {
		settings = append(settings, topic+".replication.factor=1")
	}
	return p.start("mirrormaker", nil, nil, p.java("org.apache.kafka.connect.mirror.MirrorMaker", p.file("mirror.properties", settings...))...)
}
