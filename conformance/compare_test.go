package conformance

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// TestSameAsKafka sends the same seeded requests, in old and new versions, to Kafka 3.9 directly and
// through a daemon, each for a topic of its own. It compares what is acknowledged, stored, read and
// committed, and which errors the clients meet on the way.
func TestSameAsKafka(t *testing.T) {
	soakOnly(t, "starts a Kafka for each condition")
	for _, c := range []kafkaCondition{
		{name: "quotas", brokers: 1, play: (*comparison).underQuotas},
		{name: "short limits", brokers: 1, play: (*comparison).withIdleTimes,
			settings: []string{"connections.max.idle.ms=10000", "group.max.session.timeout.ms=20000"}},
		{name: "small messages", brokers: 1, play: (*comparison).aroundTheSizeLimit, settings: []string{"message.max.bytes=8000"}},
		{name: "compaction", brokers: 1, play: (*comparison).withCompaction,
			settings: []string{"log.cleanup.policy=compact", "log.cleaner.min.compaction.lag.ms=3600000", "log.cleaner.backoff.ms=200"}},
		{name: "delay", brokers: 1, play: func(c *comparison) { c.randomSteps(60) }, delay: 50 * time.Millisecond},
		{name: "frozen broker", brokers: 2, play: (*comparison).withFrozenBrokers, settings: []string{"zookeeper.session.timeout.ms=40000"}},
		{name: "restarting broker", brokers: 2, play: (*comparison).withRestarts},
		{name: "broker without controller", brokers: 2, play: (*comparison).withDeposedBroker, settings: []string{"zookeeper.session.timeout.ms=10000"}},
		{name: "named broker down", brokers: 2, play: (*comparison).withoutTheNamedBroker},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			run := startComparison(newSandbox(t), c)
			c.play(run)
			run.checkStored()
			run.checkSetbacks(c.name)
		})
	}
}

// harmlessSetbacks are the errors that a client may meet at a daemon, although it has not met them at
// Kafka. Each is matched against "condition: request: cause".
var harmlessSetbacks = []struct{ pattern, why string }{
	{`(Offset(Commit|Fetch)|member): (COORDINATOR_LOAD_IN_PROGRESS|COORDINATOR_NOT_AVAILABLE|NOT_COORDINATOR)`,
		"the daemon waits for Kafka's coordinator, or loads its own; every client retries, as after a coordinator's move"},
	{`(restarting broker|without controller|broker down): (Produce|Fetch|ListOffsets): (NOT_LEADER_FOR_PARTITION|LEADER_NOT_AVAILABLE|OFFSET_NOT_AVAILABLE)`,
		"Kafka sends the same while a leader changes, and chance decides which client meets that moment"},
	{`restarting broker: Produce: REQUEST_TIMED_OUT`,
		"no broker has run for the request's whole timeout; the client at Kafka has had no connection meanwhile"},
	{`(frozen broker|restarting broker|without controller|broker down): first version 0 OffsetCommit: REQUEST_TIMED_OUT`,
		"it must overrule the group's offset in Kafka, or a later member could skip records; nothing is stored, and the client's next commit succeeds once the coordinator answers"},
	{`without controller: ListOffsets: ` + string(staleEnd),
		"the deposed leader says so until the daemon next compares the brokers, within seconds; a client at Kafka that keeps its metadata believes it for minutes"},
}

type kafkaCondition struct {
	name     string
	brokers  int // --kafka names only the last
	settings []string
	delay    time.Duration // in each direction
	play     func(*comparison)
}

type comparison struct {
	*realKafka
	toZooKeeper     []*slowLink
	random          *rand.Rand
	direct, through comparedSide
	steps, records  int
	compacted       bool // Kafka has removed records
}

// A comparedSide is the client under test, and another that always uses the same topic at Kafka.
type comparedSide struct {
	*comparedClient
	atKafka *comparedClient
}

// The partitions before this one get the same records on both sides.
const divergingPartition = 2

func startComparison(b *sandbox, condition kafkaCondition) *comparison {
	c := &comparison{random: newRandom(b.t)}
	c.realKafka, c.toZooKeeper = startComparedKafka(b, condition.brokers, condition.delay, condition.settings)
	c.createTopic("direct", divergingPartition+1)
	c.createTopic("through", divergingPartition+1)
	front, daemon := strings.Split(c.front, ","), newCluster(b)
	daemon.startDaemon("--kafka", front[len(front)-1], "--group-initial-rebalance-delay-ms", "0", "--session-timeout", "30s")
	c.direct, c.through = c.newSide("direct", front), c.newSide("through", []string{daemon.kafka})
	c.step("groups that have run at Kafka", func(s comparedSide) string {
		return outcomeOf(errors.Join(s.atKafka.commit(2, "-watched", 0), s.atKafka.commit(2, "-members", 0)))
	})
	return c
}

func (c *comparison) newSide(topic string, seeds []string) comparedSide {
	log := &producedLog{acknowledged: map[int32][]*kgo.Record{}, copies: map[string]int{}}
	connect := func(seeds []string) *comparedClient {
		client := &comparedClient{topic: topic, seeds: seeds, conns: map[string]*wire{}, setbacks: map[string]int{}, log: log}
		c.t.Cleanup(func() {
			for _, w := range client.conns {
				w.close()
			}
		})
		return client
	}
	return comparedSide{connect(seeds), connect(strings.Split(c.realKafka.direct, ","))}
}

// onBothSides runs f on both sides at the same time.
func (c *comparison) onBothSides(f func(comparedSide) string) (direct, through string) {
	var running sync.WaitGroup
	running.Go(func() { direct = f(c.direct) })
	through = f(c.through)
	running.Wait()
	return direct, through
}

// step wants the same result on both sides.
func (c *comparison) step(what string, f func(comparedSide) string) {
	c.t.Helper()
	c.steps++
	if direct, through := c.onBothSides(f); direct != through || strings.Contains(direct, gaveUpOn) {
		c.t.Fatalf("step %d, %s:\nat Kafka:      %s\nat the daemon: %s", c.steps, what, direct, through)
	}
}

// newRecords returns records with values of those sizes, which gzip cannot shrink.
func (c *comparison) newRecords(sizes ...int) (records []*kgo.Record) {
	for _, size := range sizes {
		c.records++
		value := fmt.Appendf(nil, "%08d", c.records)
		for len(value) < size {
			value = append(value, byte(c.random.Uint32()))
		}
		records = append(records, &kgo.Record{Key: fmt.Appendf(nil, "k%d", c.random.IntN(5)), Value: value})
	}
	return records
}

// version returns one up to newest. Half of them are those of Kafka 0.8 to 0.10.
func (c *comparison) version(newest int) int16 {
	return int16(c.random.IntN([]int{2, newest}[c.random.IntN(2)] + 1))
}

func (c *comparison) produceStep() {
	sizes := make([]int, 1+c.random.IntN(5))
	for i := range sizes {
		sizes[i] = c.random.IntN(1200)
		if i == 2 && c.random.IntN(3) == 0 {
			sizes[i] = 20_000
		}
	}
	records := c.newRecords(sizes...)
	if len(records) == 2 && c.random.IntN(2) == 0 {
		records[1].Key = nil // a compacted topic refuses it
	}
	version, partition := c.version(9), c.random.Int32N(divergingPartition)
	compress, acks := c.random.IntN(3) == 0, int16(-1)
	if len(c.brokers) == 1 && c.random.IntN(2) == 0 { // with two, Kafka itself may lose such records
		acks = 1
	}
	c.step(fmt.Sprintf("Produce %d of %v bytes, gzip %t", version, sizes, compress), func(s comparedSide) string {
		err := s.produce(version, acks, partition, compress, records)
		if err == kerr.InvalidRecord && version < 3 {
			err = kerr.CorruptMessage // these clients do not know the newer code, so a daemon sends that of their time
		}
		return outcomeOf(err)
	})
}

// readStep reads the last records of a partition, just after another producer has written one at Kafka.
func (c *comparison) readStep() {
	version, partition := c.version(12), c.random.Int32N(divergingPartition)
	last, records := 1+c.random.IntN(2)*c.random.IntN(30), c.newRecords(20)
	c.step(fmt.Sprintf("Fetch %d of the last %d records", version, last), func(s comparedSide) string {
		if err := s.atKafka.produce(7, -1, partition, false, records); err != nil {
			return fmt.Sprint(gaveUpOn, " the other producer: ", err)
		}
		known := s.log.acknowledged[partition]
		read, err := s.readToEnd(version, partition, known[max(0, len(known)-last)].Offset)
		return outcomeOf(err) + " " + labelsOf(read)
	})
}

func (c *comparison) outOfRangeStep() {
	version := c.version(12)
	c.step(fmt.Sprintf("Fetch %d beyond the end", version), func(s comparedSide) string {
		_, _, err := s.fetch(version, 0, 1<<30)
		return outcomeOf(err)
	})
}

func (c *comparison) commitStep() {
	version, offset := c.version(8), c.random.Int64N(1000)
	if version == 0 && c.toZooKeeper[len(c.brokers)-1].broken.Load() {
		version = 1 // version 0 needs ZooKeeper
	}
	c.step(fmt.Sprintf("OffsetCommit %d of %d", version, offset), func(s comparedSide) string {
		if version == 0 {
			return fmt.Sprintln(outcomeOf(s.commit(0, "-old", offset)), s.committed(0, "-old"))
		}
		return fmt.Sprintln(s.committed(min(version, 7), "-simple"), outcomeOf(s.commit(version, "-simple", offset)),
			s.committed(min(version, 7), "-simple"), s.atKafka.committed(5, "-simple"))
	})
}

func (c *comparison) memberStep() {
	version, offset := c.version(7), c.random.Int64N(1000)
	c.step(fmt.Sprintf("JoinGroup %d and a commit of %d", version, offset), func(s comparedSide) string {
		found, err := s.commitAsMember(version, "-members", offset)
		return fmt.Sprintln(found, outcomeOf(err), s.atKafka.committed(5, "-members"))
	})
}

// monitorStep reads the offset of a group that goes on committing at Kafka.
func (c *comparison) monitorStep() {
	version, offset := 1+c.version(6), c.random.Int64N(1000)
	c.step(fmt.Sprintf("OffsetFetch %d by a monitor", version), func(s comparedSide) string {
		return fmt.Sprintln(s.committed(version, "-watched"), outcomeOf(s.atKafka.commit(2, "-watched", offset)), s.committed(version, "-watched"))
	})
}

func (c *comparison) randomSteps(n int) {
	kinds := []func(){c.produceStep, c.produceStep, c.produceStep, c.readStep, c.readStep, c.outOfRangeStep, c.commitStep, c.memberStep, c.monitorStep}
	for range n {
		kinds[c.random.IntN(len(kinds))]()
	}
}

// stepUntil paces its steps, so that the logs stay small.
func (c *comparison) stepUntil(what string, done func() bool) {
	until(c.t, 2*javaPatience, what, func() bool {
		c.randomSteps(1)
		time.Sleep(50 * time.Millisecond)
		return done()
	})
}

// underQuotas has a backlog that is larger than what the quota allows in one response.
func (c *comparison) underQuotas() {
	for range 30 {
		records := c.newRecords(20_000, 20_000)
		c.step("a backlog", func(s comparedSide) string { return outcomeOf(s.atKafka.produce(7, -1, 0, false, records)) })
	}
	setQuotas := func(remove bool) {
		altered, err := c.admin.AlterClientQuotas(c.t.Context(), []kadm.AlterClientQuotaEntry{{Entity: kadm.ClientQuotaEntity{{Type: "client-id"}},
			Ops: []kadm.AlterClientQuotaOp{{Key: "consumer_byte_rate", Value: 50_000, Remove: remove}, {Key: "producer_byte_rate", Value: 8000, Remove: remove}}}})
		if err != nil || altered[0].Err != nil {
			c.t.Fatal(err, altered)
		}
	}
	setQuotas(false)
	c.randomSteps(120)
	c.step("reading the backlog", func(s comparedSide) string {
		read, err := s.readToEnd(1, 0, 0)
		return outcomeOf(err) + " " + labelsOf(read)
	})
	if c.direct.setbacks["Fetch: "+string(emptyBeforeEnd)] == 0 {
		c.t.Error("Kafka has never throttled the reader")
	}
	setQuotas(true)
}

func (c *comparison) withIdleTimes() {
	for _, first := range []func(){c.produceStep, c.readStep, c.commitStep, c.memberStep} {
		c.randomSteps(30)
		time.Sleep(13 * time.Second) // Kafka closes the connections
		first()
		records := c.newRecords(20)
		c.step("a batch that the daemon must not repeat", func(s comparedSide) string { return outcomeOf(s.produce(7, 1, 0, false, records)) })
	}
}

func (c *comparison) aroundTheSizeLimit() {
	c.randomSteps(150)
	for range 150 {
		sizes := [][]int{{7880 + c.random.IntN(120)}, {3000, 3000, 3000}, {10, 10, 7880 + c.random.IntN(120), 10}}[c.random.IntN(3)]
		version, records := c.version(9), c.newRecords(sizes...)
		direct, through := c.onBothSides(func(s comparedSide) string {
			return outcomeOf(s.produce(version, -1, divergingPartition, false, records))
		})
		// Kafka 3.9 limits the batch into which it converts a message set. Like Kafka 0.8, a daemon
		// limits each message, so it stores sets that Kafka refuses. Their producer is told so.
		storesMore := version < 3 && len(sizes) > 1 && direct == "MESSAGE_TOO_LARGE" && through == "ok"
		if direct != through && !storesMore {
			c.t.Errorf("Produce %d of %v bytes: %s at Kafka, %s at the daemon", version, sizes, direct, through)
		}
	}
}

// withCompaction deletes a key whose value the daemon has served.
func (c *comparison) withCompaction() {
	write := func(r *kgo.Record) {
		c.step("a record of key "+string(r.Key), func(s comparedSide) string { return outcomeOf(s.produce(2, -1, 0, false, []*kgo.Record{r})) })
	}
	hasKey := func(client *comparedClient) bool {
		return strings.Contains(labelsOf(c.readAll(client, 0, 0)), "deleted=")
	}
	write(&kgo.Record{Key: []byte("deleted"), Value: []byte("secret")})
	c.randomSteps(150)
	c.checkStored()
	write(&kgo.Record{Key: []byte("deleted")})
	c.configureTopics("min.compaction.lag.ms=0", "min.cleanable.dirty.ratio=0", "segment.ms=100", "delete.retention.ms=100")
	c.compacted = true
	until(c.t, javaPatience, "neither Kafka nor the daemon serves the deleted key", func() bool {
		time.Sleep(300 * time.Millisecond)
		write(c.newRecords(20)[0]) // the cleaner leaves the last segment alone
		return !hasKey(c.through.comparedClient) && !hasKey(c.through.atKafka)
	})
	c.configureTopics("cleanup.policy=delete")
}

func (c *comparison) configureTopics(settings ...string) {
	var changes []kadm.AlterConfig
	for _, setting := range settings {
		name, value, _ := strings.Cut(setting, "=")
		changes = append(changes, kadm.AlterConfig{Name: name, Value: &value})
	}
	if res, err := c.admin.AlterTopicConfigs(c.t.Context(), changes, "direct", "through"); err != nil || res[0].Err != nil {
		c.t.Fatal(err, res)
	}
}

// withFrozenBrokers lets each kind of request be the first that meets a frozen broker.
func (c *comparison) withFrozenBrokers() {
	readUnseen := func() {
		version := c.version(12)
		c.step(fmt.Sprintf("Fetch %d of records that the daemon has not seen", version), func(s comparedSide) (result string) {
			for partition := range int32(divergingPartition) {
				known := s.log.acknowledged[partition]
				read, _, err := s.fetch(version, partition, known[len(known)-1].Offset)
				result += fmt.Sprintln(outcomeOf(err), labelsOf(read))
			}
			return result
		})
	}
	for partition := range int32(divergingPartition) {
		records := c.newRecords(20)
		c.step("a first record", func(s comparedSide) string { return outcomeOf(s.atKafka.produce(7, -1, partition, false, records)) })
	}
	listEnds := func() {
		c.step("ListOffsets", func(s comparedSide) string {
			_, first := s.logEnd(0, 0)
			_, second := s.logEnd(4, 1)
			return outcomeOf(errors.Join(first, second))
		})
	}
	for _, first := range []func(){readUnseen, listEnds, c.produceStep, c.commitStep, c.memberStep, c.monitorStep} {
		broker, thawed := c.brokers[c.random.IntN(2)], make(chan struct{})
		broker.freeze()
		timer := time.AfterFunc(12*time.Second, func() { broker.thaw(); close(thawed) })
		c.t.Cleanup(func() { timer.Stop() })
		first()
		c.randomSteps(20)
		<-thawed
	}
}

func (c *comparison) withRestarts() {
	for _, broker := range c.brokers {
		c.randomSteps(30)
		broker.signal(syscall.SIGTERM)
		c.stepUntil("the broker has stopped", func() bool { return !broker.Running() })
		broker.launch()
		c.stepUntil("the broker has started", func() bool { return broker.timesLogged("] started") > 0 })
		c.awaitInSync("direct", "through", "__consumer_offsets")
	}
	for _, broker := range c.brokers {
		broker.terminate()
	}
	for _, broker := range c.brokers {
		broker.launch()
	}
	c.produceStep()
	c.randomSteps(40)
}

// withDeposedBroker leaves broker 2 in the belief that it leads. The direct clients ask broker 1.
func (c *comparison) withDeposedBroker() {
	c.randomSteps(40)
	c.toZooKeeper[1].broken.Store(true)
	until(c.t, javaPatience, "broker 1 leads all partitions", func() bool {
		time.Sleep(100 * time.Millisecond)
		res, err := c.direct.sendToAny(&kmsg.MetadataRequest{})
		return err == nil && !slices.ContainsFunc(res.(*kmsg.MetadataResponse).Topics, func(t kmsg.MetadataResponseTopic) bool {
			return slices.ContainsFunc(t.Partitions, func(p kmsg.MetadataResponseTopicPartition) bool { return p.Leader != 1 })
		})
	})
	for range 8 { // a failed write would make the daemon look for the leader
		c.readStep()
	}
	c.randomSteps(60)
}

func (c *comparison) withoutTheNamedBroker() {
	c.awaitInSync("__consumer_offsets")
	c.brokers[1].terminate()
	c.randomSteps(100)
}

func (c *comparison) readAll(client *comparedClient, version int16, partition int32) []*kgo.Record {
	c.t.Helper()
	return must(c.t, func() ([]*kgo.Record, error) { return client.readToEnd(version, partition, 0) })
}

// checkStored compares Kafka's logs with the responses to producers, with each other, and with what
// the daemon serves in each format.
func (c *comparison) checkStored() {
	same := func(a, b *kgo.Record) bool { return a.Offset == b.Offset && labelOf(a) == labelOf(b) }
	for partition := range int32(divergingPartition + 1) {
		stored, copies := c.readAll(c.through.atKafka, 11, partition), map[string]int{}
		for _, version := range []int16{0, 2, 11} {
			servesAll := func() bool {
				return slices.EqualFunc(c.readAll(c.through.comparedClient, version, partition), c.readAll(c.through.atKafka, 11, partition), same)
			}
			if c.compacted { // Kafka, too, does not promise when a replaced value goes
				until(c.t, javaPatience, "the daemon serves the compacted log", servesAll)
			} else if !servesAll() {
				c.t.Errorf("partition %d: Fetch %d at the daemon differs from Kafka's log", partition, version)
			}
		}
		if c.compacted {
			continue
		}
		for _, r := range stored {
			copies[labelOf(r)]++
		}
		for label, n := range copies {
			if allowed := c.through.log.copies[label]; n > allowed {
				c.t.Errorf("%s is stored %d times; the responses allow %d", label, n, allowed)
			}
		}
		for _, r := range c.through.log.acknowledged[partition] {
			if !slices.ContainsFunc(stored, func(s *kgo.Record) bool { return same(r, s) }) {
				c.t.Errorf("%s was acknowledged at offset %d, and is not there", labelOf(r), r.Offset)
			}
		}
		if want := labelsOf(c.readAll(c.direct.atKafka, 11, partition)); partition != divergingPartition && (labelsOf(stored) != want || want == "") {
			c.t.Errorf("partition %d has\n%s\nwant\n%s", partition, labelsOf(stored), want)
		}
	}
}

func (c *comparison) checkSetbacks(condition string) {
	c.t.Logf("%d steps; setbacks at Kafka: %v; at the daemon: %v", c.steps, c.direct.setbacks, c.through.setbacks)
	for met, times := range c.through.setbacks {
		harmless := slices.ContainsFunc(harmlessSetbacks, func(h struct{ pattern, why string }) bool {
			return regexp.MustCompile(h.pattern + "$").MatchString(condition + ": " + met)
		})
		if c.direct.setbacks[met] == 0 && !harmless {
			c.t.Errorf("only the daemon's client has met %q, %d times", met, times)
		}
	}
}
