package conformance

import (
	"encoding/base64"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
)

// With these settings a minute stands for Kafka's week.
var shortRetention = []string{"offsets.retention.minutes=1", "offsets.retention.check.interval.ms=1000"}

// commitPlainly commits the first partition of orders as Kafka's own tool does.
func (k *realKafka) commitPlainly(group string, offset int64) {
	k.t.Helper()
	until(k.t, javaPatience, "Kafka takes a commit of "+group, func() bool {
		return k.admin.CommitAllOffsets(k.t.Context(), group, kadm.Offsets{"orders": {0: {Topic: "orders", At: offset, LeaderEpoch: -1}}}) == nil
	})
}

func (k *realKafka) awaitExpiry(group string) {
	k.t.Helper()
	until(k.t, javaPatience+time.Minute, "Kafka expires the offset of "+group, func() bool {
		time.Sleep(time.Second)
		_, kept := k.committed(group, "orders")[0]
		return !kept
	})
}

// outlastRetention returns when Kafka has expired an offset that is newer than all others.
func (k *realKafka) outlastRetention() {
	k.t.Helper()
	k.commitPlainly("canary", 0)
	k.awaitExpiry("canary")
}

// Muster's commits outlast the retention, with and without a hold. An ordinary one beside them
// vanishes, which the status says, until the group is committed anew.
func TestTransitOffsetsLast(t *testing.T) {
	soakOnly(t, "waits for three versions of Kafka to expire offsets")
	t.Parallel()
	for version, start := range map[string]func(*sandbox) *realKafka{
		"2.8": func(b *sandbox) *realKafka { return startKafka2(b, "2.8.2", shortRetention...) },
		"3.9": func(b *sandbox) *realKafka { return startKafka39(b, shortRetention...).realKafka },
		"4.4": func(b *sandbox) *realKafka { return startKafka(b, kafkaSetup{settings: shortRetention}) },
	} {
		t.Run(version, func(t *testing.T) {
			t.Parallel()
			k := start(newSandbox(t))
			k.createTopic("orders", 2)
			e := &estate{cluster: newCluster(k.sandbox)}
			e.startDaemon("--kafka", k.direct)
			for _, group := range []string{"resting", "held"} {
				e.awaitOutput("offsets reset "+group+" --topic orders --to-earliest --store registry --execute", `offsets undo`)
			}
			member := e.start("consume", nil, nil, e.muster, "consume", "orders", "--group", "held", "--etcd-endpoints", e.etcd)
			e.awaitOutput("groups describe held", `1 member`)
			e.tool("offsets", "migrate", "resting", "held")
			if err := k.connect(kgo.RecordPartitioner(kgo.ManualPartitioner())).ProduceSync(t.Context(), &kgo.Record{Topic: "orders"}).FirstErr(); err != nil {
				t.Fatal(err)
			}
			until(t, patience, "the holder has committed", func() bool { return k.committed("held", "orders")[0] == 1 })
			member.stopInOrder()
			e.tool("offsets", "release", "held")
			want := func(group string, first int64) {
				t.Helper()
				if got := k.committed(group, "orders"); !maps.Equal(got, map[int]int64{0: first, 1: 0}) {
					t.Fatalf("Kafka has %v for %s, want %d and 0", got, group, first)
				}
			}
			k.outlastRetention()
			want("resting", 0)
			want("held", 1)

			e.awaitOutput("cutover status", `^warning: broker \d+ of Kafka has offsets.retention.minutes=1;`)
			e.awaitOutput("cutover finish", `^each of the groups held, resting has offsets from Muster that outlast.*muster cutover recommit .*--expire held`)
			k.commitPlainly("held", 0)
			k.awaitExpiry("held")
			e.awaitOutput("cutover status", `^held .* missing-at-kafka`)
			e.tool("cutover", "recommit", "held")
			want("held", 1)
			if g := must(t, func() (kadm.DescribedGroups, error) { return k.admin.DescribeGroups(t.Context(), "held") })["held"]; g.ProtocolType != "" {
				t.Errorf("Kafka still knows that the group has had members: %+v", g)
			}
		})
	}
}

func newRollout(t *testing.T, settings ...string) *rollout {
	e := newEstate(t, settings...)
	r := &rollout{estate: e, daemons: newThree(e.sandbox, e.flags()...).withZooKeeper()}
	*e.cluster = *r.daemons.cluster // the proxy knows the daemons by this pointer
	return r
}

func (r *rollout) restartDaemons() {
	for _, n := range r.daemons.nodes {
		n.terminate()
		r.daemons.restart(n)
	}
}

// rollOne replaces the only pod. split is what the status then advises.
func (d *deployment) rollOne(start func(), split string) {
	d.t.Helper()
	d.nextGeneration()
	start()
	d.awaitOutput("cutover status "+d.name, split)
	d.wantIdle(split)
	d.signalOldest()
	d.awaitOldestGone()
	d.wantExact(split)
}

func (d *deployment) rollToMuster(split string) {
	d.t.Helper()
	d.rollOne(func() { d.startOld(d.zookeeper); d.awaitStarted() }, split)
}

func (d *deployment) rollToKafka() {
	d.t.Helper()
	d.rollOne(func() { d.startJava(d.behind.direct) }, "finish the roll to Kafka")
}

// The guide's main path passes its checks after each step, with a pause beyond Kafka's retention. One topic
// is quiet, and two jobs rest until Muster is off. TestFromZooKeeperToKafka4 has the producers and Kafka's upgrade.
func TestTransitWithPauses(t *testing.T) {
	soakOnly(t, "waits for Kafka to expire offsets after each step")
	t.Parallel()
	r := newRollout(t, shortRetention...)
	guide := guideShell{cluster: r.cluster, commands: readGuide(t, false), hosts: strings.NewReplacer()}
	billing := r.runAtZooKeeper("billing", "auto.commit.interval.ms=500")
	r.groups = []*deployment{r.runAtZooKeeper("monthly"), r.runAtZooKeeper("unmigrated")}
	r.each((*deployment).stopWithBacklog)
	r.quiet.Store(true)
	pause := func(row string) {
		t.Helper()
		r.behind.outlastRetention()
		guide.do("muster cutover status", row)
		r.tool("status")
	}
	r.daemons.startAll()
	billing.rollToMuster("finish the roll to Muster")
	r.tool("cutover", "take", "--all-idle", "--idle-after", "0s")
	pause(`^billing +muster .* - +muster offsets migrate billing`)

	r.daemons.flags = r.daemons.flags[:len(r.daemons.flags)-2] // without --zookeeper-from
	r.restartDaemons()
	guide.do("muster offsets migrate billing", `registry -> dual`)
	r.tool("offsets", "migrate", "monthly")
	pause(`^billing +muster .* - +roll to Kafka`)
	guide.doWithStatus(1, "muster cutover finish --exceptions", `billing has consumers at Muster`)

	billing.rollToKafka()
	billing.rollToMuster("finish the roll back to Muster")
	billing.rollToKafka()
	pause(`^billing +kafka .* - +-$`)
	guide.do("muster cutover verify", ` 0 with a gap, 0 unknown$`)
	r.awaitOutput("groups history billing", `moved .*from zookeeper to muster, intact`, `moved .*from muster to kafka, intact`)
	guide.doWithStatus(1, "muster cutover finish --exceptions", `^each of the groups .*monthly, unmigrated is known to rest for long`)
	guide.do(acceptRetention, `^accepted: short-retention: broker \d+ of Kafka has offsets.retention.minutes=1$`)
	guide.do("muster cutover finish --exceptions", `^note: each of the groups monthly, unmigrated has never run at Kafka`, `^Muster may be switched off`)

	r.daemons.stopAll()
	r.behind.outlastRetention()
	r.quiet.Store(false)
	r.each(func(d *deployment) { d.startJava(r.behind.direct) })
	r.wantAllExact("at Kafka")
	billing.wantExact("the quiet topic has records again")
}

// The operator forgets "muster offsets migrate". The new consumer waits all the same, and repeats nothing.
func TestTransitWithoutAMigration(t *testing.T) {
	soakOnly(t, "needs Kafka 3.9 on ZooKeeper")
	t.Parallel()
	e := newEstate(t)
	e.startDaemon(e.flags()...)
	billing := e.runAtZooKeeper("billing")
	billing.rollToMuster("finish the roll to Muster")
	e.awaitOutput("groups describe billing", `daemon \d+ holds the group`)
	billing.rollToKafka()
	e.awaitOutput("cutover verify", ` 0 with a gap, 0 unknown$`)
	e.awaitOutput("cutover finish -o json", `"clients": \[\]`)
}

// A cut-over that the newest release has begun goes on after a rolling upgrade.
func TestTransitAfterAnUpgrade(t *testing.T) {
	soakOnly(t, "builds an earlier release")
	t.Parallel()
	r := newRollout(t)
	r.daemons.use(releasedBinary(t, newestReleaseCommit))
	billing, taken, migrated := r.runAtZooKeeper("billing"), r.runAtZooKeeper("taken"), r.runAtZooKeeper("migrated")
	taken.stopWithBacklog()
	migrated.stopWithBacklog()
	r.daemons.startAll()
	r.daemons.tool("cutover", "take", "taken", "migrated")
	r.daemons.tool("offsets", "migrate", "migrated")
	billing.rollOne(func() {
		billing.startOld(r.zookeeper)
		billing.awaitStarted()
		r.daemons.use(r.muster)
		for _, n := range r.daemons.nodes {
			n.terminate()
			r.daemons.restart(n)
		}
	}, "finish the roll to Muster")
	r.awaitOutput("cutover verify", `^taken .* zookeeper +muster +intact`, `^billing .* zookeeper +muster +intact`)
	r.awaitEncodedMarks()
	billing.stopWithBacklog()
	taken.startJava(r.behind.direct)
	taken.wantExact("at Kafka, without a migration")
	taken.stopAll()
	r.topicLosesItsID(billing)
}

// markOf returns the metadata of one of a group's offsets in Kafka.
func (r *rollout) markOf(group string) string {
	fetched, _ := r.behind.admin.FetchOffsets(r.t.Context(), group)
	return fetched["ordinals"][2].Metadata
}

func (r *rollout) awaitEncodedMarks() {
	r.t.Helper()
	for group, mark := range map[string]string{"taken": "l\x00\x00muster-copy:", "migrated": "l\x00\x00muster:"} {
		until(r.t, patience, "the offsets of "+group+" have marks in Base64", func() bool {
			decoded, err := base64.StdEncoding.DecodeString(r.markOf(group))
			return err == nil && strings.HasPrefix(string(decoded), mark)
		})
	}
}

// The topic tool of 0.8.2 drops a topic's id, and the next controller gives it another.
func (r *rollout) topicLosesItsID(d *deployment) {
	record := func() int64 { return r.readPrefix("/brokers/topics/orders")["/brokers/topics/orders"].CreateRevision }
	before := record()
	d.jars.tool("kafka.admin.TopicCommand", "--zookeeper", r.behind.zookeeper, "--alter", "--topic", "orders", "--partitions", "5")
	r.awaitOutput("cutover status", `^warning: topic orders has lost its id`)
	r.stop() // its client knows the old id
	if err := r.connectZooKeeper(r.behind.zookeeper).Delete("/kafka/controller", -1); err != nil {
		r.t.Fatal(err)
	}
	offsets := r.readPrefix("/consumers/billing/offsets/")
	until(r.t, javaPatience, "the daemons serve the topic under its new id", func() bool { return record() > before })
	if after := r.readPrefix("/consumers/billing/offsets/"); !reflect.DeepEqual(after, offsets) {
		r.t.Errorf("the group has the offsets %v, want %v", after, offsets)
	}
	d.startOld(r.zookeeper)
	until(r.t, javaPatience, "the group reads its backlog from the logs with the old id", func() bool {
		return len(valuesRead(slices.Concat(d.generations...))) >= int(d.produced.Load())
	})
	if n := d.repeats(); n > 0 {
		r.t.Errorf("the group has read %d records again", n)
	}
}
