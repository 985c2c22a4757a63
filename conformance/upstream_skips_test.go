package conformance

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// TestKafkaWithUncleanElection has stopped groups. Their log first changes its leader in order, and then loses its end.
func TestKafkaWithUncleanElection(t *testing.T) {
	soakOnly(t, "runs three brokers of Kafka 4.4")
	t.Parallel()
	k := startKafka(newSandbox(t), kafkaSetup{brokers: 3})
	must(t, func() (kadm.CreateTopicResponse, error) {
		return k.admin.CreateTopic(t.Context(), 1, 2, map[string]*string{"unclean.leader.election.enable": new("true"), "min.insync.replicas": new("1")}, "u")
	})
	var replicas []*kafkaBroker
	awaitReplicas := func(want ...*kafkaBroker) {
		t.Helper()
		k.awaitPartitions("the replicas in sync are the wanted ones", []string{"u"}, func(p kadm.PartitionDetail) bool {
			lacks := func(b *kafkaBroker) bool { return !slices.Contains(p.ISR, int32(b.id)) }
			return len(p.ISR) == len(want) && !slices.ContainsFunc(want, lacks)
		})
	}
	k.awaitPartitions("the topic has its replicas", []string{"u"}, func(p kadm.PartitionDetail) bool {
		replicas = []*kafkaBroker{k.brokers[p.Replicas[0]-1], k.brokers[p.Replicas[1]-1]}
		return len(p.ISR) == 2
	})
	first, second := replicas[0], replicas[1]
	c := k.startOneInFront()
	want := func(moment, kind, value string, records int, warns bool) {
		t.Helper()
		for _, dual := range []string{"false", "true"} {
			reset := map[bool]string{true: "smallest", false: "largest"}[value == "old"]
			p := c.startConsumer("consumer", kind+"-"+dual, "u", "-e", "--set", "offsets.storage=kafka", "--set", "dual.commit.enabled="+dual, "--set", "auto.offset.reset="+reset)
			p.exits(0, javaPatience)
			got, warned := p.printed(), p.timesLogged("has lost records") > 0
			if strings.Count(got, "\n") != records || strings.Count(got, value+"\n") != records || warned != warns {
				t.Errorf("%s, with dual commit %s: got %d records and the warning %v, want %d of the value %s", moment, dual, strings.Count(got, "\n"), warned, records, value)
			}
		}
	}
	write := func(n int, value string) { k.write("u", n, kgo.Record{Value: []byte(value)}) }

	write(100, "old")
	want("in the first epoch", "long", "old", 100, false)
	first.terminate()
	awaitReplicas(second)
	want("after a clean election", "long", "old", 0, false)
	first.restart()
	awaitReplicas(first, second)
	k.awaitInSync(consumerOffsets)

	second.terminate()
	awaitReplicas(first)
	write(50, "old")
	want("after a rolling restart", "long", "old", 50, false)
	want("before the loss", "short", "old", 150, false)
	// The quorum of controllers needs two brokers, so the lagging replica comes back while the leader is dead.
	first.Kill()
	second.restart()
	awaitReplicas(second)
	write(20, "new")
	want("while the log is shorter than the offset", "short", "new", 20, true)
	write(60, "new")
	want("after the log has passed the offset", "long", "new", 80, true)
	want("at the next start", "long", "new", 0, false)
}

// TestKafkaWithMixedSegments confirms the model of Kafka's search in package untimed.
func TestKafkaWithMixedSegments(t *testing.T) {
	soakOnly(t, "runs Kafka 3.9")
	t.Parallel()
	b := newSandbox(t)
	k := newPeer(b, "kafka-3.9").startKafkaOnZooKeeper()
	c := k.startOneInFront()
	// Each letter is three segments of one record: u without a timestamp, t with one, and l with one from before the time. The time asked for is at the bar.
	for i, log := range []struct {
		segments string
		atKafka  int64
	}{{"u|ut", -1}, {"t|ut", -1}, {"tu|utu", -1}, {"ut|t", 6}, {"u|tu", 3}, {"tu|u", -1}, {"u|utl", -1}, {"t|utl", -1}} {
		topic := fmt.Sprint("mixed-", i)
		k.createTopicWith(topic, map[string]*string{"segment.bytes": new("1500")})
		var at time.Time
		for _, letter := range log.segments {
			record := kgo.Record{Value: []byte(strings.Repeat("x", 1000))}
			switch letter {
			case '|':
				// The times of files are coarser than the clock, so the time lies well between two writes.
				at = time.Now().Add(50 * time.Millisecond)
				time.Sleep(time.Until(at) + 50*time.Millisecond)
				continue
			case 'u':
				record.Timestamp = time.UnixMilli(-1)
			case 'l':
				record.Timestamp = at.Add(-time.Minute)
			}
			k.write(topic, 3, record)
		}
		first, end := int64(3*strings.Index(log.segments, "|")), int64(3*(len(log.segments)-1))
		if found := searchAtKafka(k, topic, at); found != log.atKafka {
			t.Errorf("%s: Kafka finds %d, and the model %d", log.segments, found, log.atKafka)
		}
		if got := offsetsBefore(&outside{b, c.kafka}, topic, at); len(got) != 1 || got[0] > first {
			t.Errorf("%s: version 0 of ListOffsets gives %d, want at most %d", log.segments, got, first)
		}
		since := at.UTC().Format(time.RFC3339Nano)
		c.tool("offsets", "reset", topic, "--topic", topic, "--store", "registry", "--to-time", since, "--execute")
		for _, flags := range [][]string{{"--group", topic}, {"--since", since}} {
			got := strings.Fields(string(c.tool(append([]string{"consume", topic, "-e", "--format", `%o\n`}, flags...)...)))
			for offset := first; offset < end; offset++ {
				if !slices.Contains(got, fmt.Sprint(offset)) {
					t.Errorf("%s: consume %s has skipped offset %d: %s", log.segments, flags[0], offset, got)
					break
				}
			}
		}
	}
}

// searchAtKafka returns Kafka's own answer for a time, which kadm would replace by the log's end.
func searchAtKafka(k *realKafka, topic string, at time.Time) int64 {
	p := kmsg.NewListOffsetsRequestTopicPartition()
	p.Timestamp = at.UnixMilli()
	req := kmsg.NewPtrListOffsetsRequest()
	req.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: topic, Partitions: []kmsg.ListOffsetsRequestTopicPartition{p}}}
	res := must(k.t, func() (*kmsg.ListOffsetsResponse, error) { return req.RequestWith(k.t.Context(), k.connect()) })
	return res.Topics[0].Partitions[0].Offset
}
