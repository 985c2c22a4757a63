//go:build integration

package tests

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/etcdclient"
)

// A group whose consumer sets nothing gets each record that the logs still have, unless it had expired
// when the group came to it. Without a loss or a crash, it gets none twice. A seed's remainders choose the first phase,
// and whether there are faults.
func TestDefaultConsumerSkipsNoRecord(t *testing.T) {
	t.Parallel()
	for _, seed := range soak.Seeds(t, soak.Rounds(6, 120)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			parallel(t)
			w := newGroupLife(t, seed)
			w.catchUp()
			if first := lifePhases[seed%3]; !w.migrateTo(first) {
				t.Fatalf("the group does not reach phase %s", first)
			}
			steps := []func(){w.produce, w.produce, w.produce, w.catchUp, w.catchUp, w.startConsumer, w.stopConsumer, w.expireRecords,
				w.replaceTopic, w.addPartition, w.visit, w.migrate, w.restartDaemon}
			hasFaults := seed%2 == 1
			if hasFaults {
				steps = append(steps, w.loseEnd, w.loseEnd, w.copyLog, w.restoreCopy, w.restoreCopy, w.loseLog, w.backUp, w.restoreBackup, w.endSession)
			}
			for range soak.Choose(25, 60) {
				steps[w.rand.IntN(len(steps))]()
			}
			w.catchUp()
			w.fallBelowTheLog()
			w.catchUp()
			if hasFaults {
				w.bringBackExpired()
			}
			for value, times := range w.got {
				if times > 1 && !hasFaults {
					t.Errorf("record %s was delivered %d times", value, times)
				}
			}
		})
	}
}

// groupLife is a daemon, the group g, and the topics that match lifeTopics.
type groupLife struct {
	classicStage
	rand   *rand.Rand
	cfg    broker.Config
	broker *broker.Daemon
	store  *etcdclient.Store
	log    *locked.Buffer // has the steps, and the lines of the daemon and the consumers

	startedAt int // how long log was at the daemon's last start

	written int
	stop    func()                         // nil unless the consumer runs
	copies  map[registry.Partition]logCopy // of logs that have lost nothing since
	backup  []byte

	// A restored copy brings expired records back, behind a group that has passed their offsets.
	expired map[logPlace]string // the values that retention has dropped
	passed  map[string]bool     // those that were below the group's offset when a copy was restored

	mu  sync.Mutex
	got map[string]int // how often each value was delivered
}

type logCopy struct{ topicID, dir string }

type logPlace struct {
	partition registry.Partition
	offset    int64
}

const lifeTopics = `t\d`

var lifePhases = []string{"registry", "dual", "topic"}

func newGroupLife(t *testing.T, seed uint64) *groupLife {
	w := &groupLife{classicStage: classicStage{T: t}, rand: rand.New(rand.NewPCG(seed, 0)), cfg: daemonConfig(t), log: new(locked.Buffer),
		copies: map[registry.Partition]logCopy{}, expired: map[logPlace]string{}, passed: map[string]bool{}, got: map[string]int{}}
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(w.log.String())
		}
	})
	w.cfg.Listen, w.cfg.GroupInitialRebalanceDelay, w.cfg.Logger = daemontest.Address(t), time.Millisecond, w.logger("daemon")
	w.startDaemon()
	w.createTopic("t0", 2)
	w.produce()
	return w
}

func (w *groupLife) logger(who string) *slog.Logger {
	return slog.New(slog.NewTextHandler(w.log, nil)).With("who", who)
}

func (w *groupLife) step(format string, args ...any) {
	fmt.Fprintf(w.log, "STEP "+format+"\n", args...)
}

func (w *groupLife) startDaemon() {
	w.startedAt = len(w.log.String())
	w.broker, w.store = startDaemon(w.T, w.cfg)
	w.daemon, w.st = w.broker, w.store
}

// whileDown changes the data directory of the stopped daemon.
func (w *groupLife) whileDown(change func()) {
	w.must(w.broker.Close())
	w.store.Close()
	change()
	w.startDaemon()
}

func (w *groupLife) partitions() (list []registry.Partition) {
	for _, name := range []string{"t0", "t1", "t2"} {
		list = append(list, w.topic(name).List(name)...)
	}
	return list
}

func (w *groupLife) topic(name string) (rec registry.TopicRecord) {
	kv, _, err := registry.GetKey(w.Context(), w.st, registry.Root("").Topic(name))
	w.must(err)
	if kv != nil {
		_, rec, _, err = registry.Root("").ParseTopic(*kv)
		w.must(err)
	}
	return rec
}

func (w *groupLife) anyPartition() registry.Partition {
	list := w.partitions()
	return list[w.rand.IntN(len(list))]
}

func (w *groupLife) logDir(p registry.Partition) string {
	return filepath.Join(w.cfg.DataDir, "logs", fmt.Sprint(p.Topic, "-", p.Number))
}

func (w *groupLife) produce() { w.produceTo(w.anyPartition()) }

// produceTo writes a few batches of one record. No two records have the same value.
func (w *groupLife) produceTo(p registry.Partition) {
	k := w.client(kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.MetadataMinAge(10*time.Millisecond), kgo.UnknownTopicRetries(1000))
	defer k.Close()
	n := 1 + w.rand.IntN(8)
	w.step("produce %d to %d into %s", w.written, w.written+n-1, p)
	ctx, cancel := context.WithTimeout(w.Context(), wait.Patience)
	defer cancel()
	defer context.AfterFunc(ctx, k.Close)() // an idempotent producer would not give up a record that it has sent
	for range n {
		w.must(k.ProduceSync(ctx, &kgo.Record{Topic: p.Topic, Partition: p.Number, Value: fmt.Append(nil, w.written)}).FirstErr())
		w.written++
	}
}

func (w *groupLife) deliver(value []byte) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.got[string(value)]++
}

func (w *groupLife) startConsumer() {
	if w.stop != nil {
		return
	}
	w.step("start the consumer")
	st, err := etcdclient.Open(w.Context(), etcdclient.Options{Endpoints: w.daemon.EtcdEndpoints()})
	w.must(err)
	// The long session only lets the test outlast a stall.
	cfg := consumer.Config{Store: st, Group: "g", Include: lifeTopics, Logger: w.logger("consumer"), SessionTimeout: registry.MaxTTL}
	c, err := consumer.New(cfg, func(_ context.Context, r *consumer.Record) error {
		w.deliver(r.Value)
		return nil
	})
	w.must(err)
	ctx, cancel := context.WithCancel(w.Context())
	var run sync.WaitGroup
	run.Go(func() {
		defer st.Close()
		if err := c.Run(ctx); err != nil && w.Context().Err() == nil {
			w.Errorf("the consumer has ended: %v", err)
		}
	})
	w.stop = func() { cancel(); run.Wait() }
	w.Cleanup(w.stop)
}

func (w *groupLife) stopConsumer() {
	if w.stop != nil {
		w.step("stop the consumer")
		w.stop()
		w.stop = nil
	}
}

// catchUp asserts that the group gets all records of the logs. It leaves the consumer as it was.
func (w *groupLife) catchUp() {
	if w.stop == nil {
		defer w.stopConsumer()
	}
	w.startConsumer()
	w.step("catch up")
	status, dump, errOut := feed(w.T, "", "consume", "--include", lifeTopics, "-e", "--etcd-endpoints", w.daemon.EtcdEndpoints()[0])
	if status != 0 {
		w.Fatalf("read the logs: %s", errOut)
	}
	wait.For(w.T, func() string {
		w.mu.Lock()
		defer w.mu.Unlock()
		if skipped := slices.DeleteFunc(strings.Fields(dump), func(value string) bool { return w.got[value] > 0 || w.passed[value] }); len(skipped) > 0 {
			return fmt.Sprint("the group has not got the records ", skipped)
		}
		return ""
	})
}

// expireRecords deletes the first records of a log, as retention does.
func (w *groupLife) expireRecords() {
	w.expireRecordsOf(w.anyPartition(), w.rand.IntN)
}

// fallBelowTheLog lets records expire that the group has not read, and adds others. Few random lives get there.
func (w *groupLife) fallBelowTheLog() {
	w.stopConsumer()
	p := w.anyPartition()
	w.produceTo(p)
	w.expireRecordsOf(p, func(n int) int { return n - 1 })
	w.produceTo(p)
}

// recordsOf returns the offsets and the values of the records that a log has.
func (w *groupLife) recordsOf(p registry.Partition) (offsets []int64, values []string) {
	_, dump, _ := feed(w.T, "", "consume", p.Topic, "-p", fmt.Sprint(p.Number), "-e", "-f", `%o %s\n`, "--etcd-endpoints", w.daemon.EtcdEndpoints()[0])
	for record := range slices.Chunk(strings.Fields(dump), 2) {
		offsets, values = append(offsets, parse[int64](w.T, record[0])), append(values, record[1])
	}
	return offsets, values
}

// passExpired excuses the expired records of a log that are below the offset of the stopped group.
func (w *groupLife) passExpired(p registry.Partition) {
	k := w.client()
	defer k.Close()
	req := &kmsg.OffsetFetchRequest{Group: "g", Topics: []kmsg.OffsetFetchRequestTopic{{Topic: p.Topic, Partitions: []int32{p.Number}}}}
	res, err := req.RequestWith(w.Context(), k)
	w.must(err)
	w.must(kerr.ErrorForCode(res.ErrorCode))
	committed := res.Topics[0].Partitions[0]
	w.must(kerr.ErrorForCode(committed.ErrorCode))
	for place, value := range w.expired {
		if place.partition != p {
			continue
		}
		if place.offset < committed.Offset {
			w.passed[value] = true
		}
		delete(w.expired, place)
	}
}

// expireRecordsOf deletes records up to the one whose index last chooses among n.
func (w *groupLife) expireRecordsOf(p registry.Partition, last func(n int) int) {
	offsets, values := w.recordsOf(p)
	if len(offsets) == 0 {
		return
	}
	i := last(len(offsets))
	before := offsets[i] + 1
	for j, value := range values[:i+1] {
		w.expired[logPlace{p, offsets[j]}] = value
	}
	w.step("delete the records of %s before %d", p, before)
	k := w.client()
	defer k.Close()
	req := kmsg.NewPtrDeleteRecordsRequest()
	req.Topics = []kmsg.DeleteRecordsRequestTopic{{Topic: p.Topic, Partitions: []kmsg.DeleteRecordsRequestTopicPartition{{Partition: p.Number, Offset: before}}}}
	res, err := req.RequestWith(w.Context(), k)
	w.must(err)
	w.must(kerr.ErrorForCode(res.Topics[0].Partitions[0].ErrorCode))
}

// replaceTopic creates a topic, and deletes the former one of that name or another one.
func (w *groupLife) replaceTopic() {
	deleted, created := fmt.Sprint("t", w.rand.IntN(3)), fmt.Sprint("t", w.rand.IntN(3))
	for _, name := range []string{deleted, created} {
		if w.topic(name).TopicID != "" {
			w.step("delete %s", name)
			w.expect("topics delete "+name, 0)
		}
	}
	w.step("create %s", created)
	w.expect("topics create "+created, 0)
	w.awaitID(created)
	w.produceTo(w.topic(created).List(created)[0])
}

// awaitID waits until the daemon has the topic that the registry has, and no former one of that name.
func (w *groupLife) awaitID(name string) {
	k := w.client()
	defer k.Close()
	id := w.topic(name).ID()
	wait.Until(w.T, "the daemon knows the new topic "+name, func() bool {
		res, err := kmsg.NewPtrMetadataRequest().RequestWith(w.Context(), k)
		w.must(err)
		return slices.ContainsFunc(res.Topics, func(t kmsg.MetadataResponseTopic) bool { return t.TopicID == id })
	})
}

func (w *groupLife) addPartition() {
	name := w.anyPartition().Topic
	total := len(w.topic(name).Partitions) + 1
	w.step("grow %s", name)
	w.expect(fmt.Sprint("topics alter ", name, " --partitions ", total), 0)
	awaitTopic(w.T, w.st, "", name, total)
	w.produceTo(w.topic(name).List(name)[total-1])
}

// visit lets a Kafka client join the stopped group. It only looks, or it processes and commits some records.
func (w *groupLife) visit() {
	w.stopConsumer()
	p, reads := w.anyPartition(), w.rand.IntN(2) == 0
	w.step("a Kafka client visits %s, and reads: %t", p.Topic, reads)
	ctx, cancel := context.WithTimeout(w.Context(), wait.Patience)
	defer cancel()
	joined := make(chan struct{})
	noteJoin := sync.OnceFunc(func() { close(joined) })
	k := w.client(kgo.ConsumerGroup("g"), kgo.ConsumeTopics(p.Topic), kgo.DisableAutoCommit(), kgo.Balancers(kgo.RangeBalancer()),
		kgo.FetchMaxWait(100*time.Millisecond), kgo.MetadataMinAge(10*time.Millisecond),
		kgo.OnOffsetsFetched(func(context.Context, *kgo.Client, *kmsg.OffsetFetchResponse) error {
			noteJoin()
			return nil
		}))
	defer k.Close()
	select {
	case <-joined:
	case <-ctx.Done():
		w.Fatal("the Kafka client has not joined")
	}
	if !reads {
		return
	}
	// The client may find no record, for example if it follows an older copy of the log from beyond the lost end.
	poll, cancel := context.WithTimeout(ctx, 300*time.Millisecond)
	defer cancel()
	records := k.PollRecords(poll, 1+w.rand.IntN(5)).Records()
	for _, r := range records {
		w.deliver(r.Value)
	}
	w.must(k.CommitRecords(ctx, records...))
}

func (w *groupLife) phase() string {
	kv, _, err := registry.GetKey(w.Context(), w.st, registry.Root("").Group("g").Migration())
	w.must(err)
	if kv == nil {
		return "registry"
	}
	rec, err := registry.ParseMigration(*kv)
	w.must(err)
	return rec.Phase
}

func (w *groupLife) migrate() { w.migrateTo(lifePhases[w.rand.IntN(3)]) }

// migrateTo reports whether the group has reached the phase. A refusal skips no record.
func (w *groupLife) migrateTo(phase string) bool {
	for now := w.phase(); now != phase; now = w.phase() {
		command := "rollback"
		if slices.Index(lifePhases, now) < slices.Index(lifePhases, phase) {
			command = "advance"
		}
		w.step("%s from phase %s", command, now)
		status, out, errOut := call(w.T, "offsets", "migrate", command, "g", "--etcd-endpoints", w.daemon.EtcdEndpoints()[0])
		fmt.Fprint(w.log, out, errOut)
		if status != 0 {
			return false
		}
	}
	return true
}

func (w *groupLife) restartDaemon() {
	w.step("restart the daemon")
	w.whileDown(func() {})
}

// loseEnd cuts a log as a power loss does, so that a new leader epoch begins. New records then take the lost offsets.
func (w *groupLife) loseEnd() {
	p := w.anyPartition()
	w.produceTo(p)
	if w.rand.IntN(3) > 0 {
		w.catchUp()
	}
	// A deletion syncs the records before the log's start, so a log without them is damaged, and does not open.
	offsets, _ := w.recordsOf(p)
	start := offsets[0]
	w.whileDown(func() {
		segments, _ := filepath.Glob(filepath.Join(w.logDir(p), "*.log"))
		data, err := os.ReadFile(segments[len(segments)-1])
		w.must(err)
		var starts []int64
		for at := int64(0); at < int64(len(data)); at += 12 + int64(binary.BigEndian.Uint32(data[at+8:])) {
			if int64(binary.BigEndian.Uint64(data[at:])) >= start {
				starts = append(starts, at)
			}
		}
		kept := w.rand.IntN(len(starts))
		w.step("%s keeps %d of the %d batches of its last segment that have not expired", p, kept, len(starts))
		w.must(os.Truncate(segments[len(segments)-1], starts[kept]))
	})
	delete(w.copies, p)
	w.refill(p)
}

// refill leaves the log shorter than it was, or lets it grow beyond its old end.
func (w *groupLife) refill(p registry.Partition) {
	for range w.rand.IntN(4) {
		w.produceTo(p)
	}
}

func (w *groupLife) copyLog() { w.copyLogOf(w.anyPartition()) }

func (w *groupLife) copyLogOf(p registry.Partition) {
	w.produceTo(p)
	w.step("copy the log of %s", p)
	c := logCopy{w.topic(p.Topic).TopicID, filepath.Join(w.TempDir(), "log")}
	w.whileDown(func() { w.must(os.CopyFS(c.dir, os.DirFS(w.logDir(p)))) })
	w.copies[p] = c
	w.produceTo(p)
}

// restoreCopy puts an older copy in a log's place. It goes on in the same epoch, so only a mark shows the loss.
func (w *groupLife) restoreCopy() {
	maps.DeleteFunc(w.copies, func(p registry.Partition, c logCopy) bool { return c.topicID != w.topic(p.Topic).TopicID })
	if len(w.copies) == 0 {
		w.copyLog()
	}
	p := slices.MinFunc(slices.Collect(maps.Keys(w.copies)), registry.ComparePartitions)
	if w.rand.IntN(3) > 0 {
		w.catchUp()
	}
	w.restoreCopyOf(p)
}

// bringBackExpired restores records that have expired unread: first ahead of the group, then behind it.
// Few random lives get there.
func (w *groupLife) bringBackExpired() {
	for _, readsOn := range []bool{false, true} {
		p := w.anyPartition()
		w.copyLogOf(p)
		w.expireRecordsOf(p, func(n int) int { return n - 1 })
		w.produceTo(p)
		if readsOn {
			w.catchUp()
		}
		w.restoreCopyOf(p)
		w.catchUp()
	}
}

func (w *groupLife) restoreCopyOf(p registry.Partition) {
	w.stopConsumer() // as the manual says
	w.passExpired(p)
	w.step("restore the copy of %s", p)
	w.whileDown(func() {
		w.must(errors.Join(os.RemoveAll(w.logDir(p)), os.CopyFS(w.logDir(p), os.DirFS(w.copies[p].dir))))
	})
	w.awaitMarks()
	w.refill(p)
}

// awaitMarks waits until the daemon has looked for groups to mark since its last start.
func (w *groupLife) awaitMarks() {
	wait.Until(w.T, "the daemon has looked for groups to mark", func() bool {
		return strings.Contains(w.log.String()[w.startedAt:], "the offsets of all groups have been compared with the logs")
	})
}

func (w *groupLife) loseLog() {
	p := w.anyPartition()
	w.step("lose the log of %s", p)
	w.whileDown(func() { w.must(os.RemoveAll(w.logDir(p))) })
	delete(w.copies, p)
	w.refill(p)
}

func (w *groupLife) backUp() {
	w.step("back up the registry")
	var file bytes.Buffer
	_, err := registry.Backup(w.Context(), w.st, "", &file)
	w.must(err)
	w.backup = file.Bytes()
}

func (w *groupLife) restoreBackup() {
	if w.backup == nil {
		w.backUp()
	}
	w.stopConsumer()
	w.step("restore the registry")
	w.whileDown(func() {
		w.must(os.RemoveAll(filepath.Join(w.cfg.DataDir, "etcd")))
		w.cfg.RecoveryWait.For = registry.NoWait
		_, err := broker.Recover(w.Context(), w.cfg, bytes.NewReader(w.backup))
		w.must(err)
	})
	clear(w.copies)
	w.awaitMarks()
}

// endSession ends the consumer's session as a crash does, so that its last records stay uncommitted.
func (w *groupLife) endSession() {
	w.startConsumer()
	w.produce()
	w.catchUp()
	w.step("end the session")
	members, _, err := registry.List(w.Context(), w.st, registry.Root("").Group("g").IDs(), 0)
	w.must(err)
	for _, kv := range members {
		w.must(w.st.Revoke(w.Context(), kv.Lease))
	}
}
