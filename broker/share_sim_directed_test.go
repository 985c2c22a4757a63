//go:build integration

package broker

import (
	"bytes"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/testkit/restoretest"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

// TestShareDirected plays what random schedules rarely reach. Each schedule begins with two members of
// partition 2, of which the first holds all four records.
func TestShareDirected(t *testing.T) {
	memory := storage.NewMemFS
	for i, test := range []struct {
		name    string
		daemons int
		disk    func() *storage.MemFS
		play    func(s *shareSim, a, b *shareMember)
	}{
		{"order of arrival", 1, memory, (*shareSim).orderOfArrival},
		{"wakeups", 1, memory, (*shareSim).wakeups},
		{"reopened session", 1, memory, (*shareSim).reopenedSession},
		{"closed session", 1, memory, (*shareSim).closedSession},
		{"failed fetch", 1, memory, (*shareSim).failedFetch},
		{"hidden records", 1, memory, (*shareSim).hiddenRecords},
		{"not durable", 1, memory, (*shareSim).notDurable},
		{"full disk", 1, memory, (*shareSim).fullDisk},
		{"failed syncs", 1, memory, (*shareSim).failedSyncs},
		{"compaction", 1, memory, (*shareSim).compaction},
		{"lost records", 1, memory, (*shareSim).lostRecords},
		{"unreadable past", 1, memory, (*shareSim).unreadablePast},
		{"empty disk", 3, memory, (*shareSim).emptyDisk},
		{"late Initialize", 3, memory, (*shareSim).lateInitialize},
		{"late changes of a deleted group", 3, memory, (*shareSim).lateChanges},
		{"invented groups", 1, memory, (*shareSim).inventedGroups},
		{"reset under way", 3, memory, (*shareSim).resetUnderWay},
		{"deletion under way", 3, memory, (*shareSim).deletionUnderWay},
		{"recreated topic", 1, realFiles, (*shareSim).recreatedTopic},
		{"leader away", 3, realFiles, (*shareSim).leaderAway},
		{"restored registry", 3, realFiles, (*shareSim).restoredRegistry},
		{"letters refused", 1, memory, (*shareSim).lettersRefused},
		{"letters too large", 3, memory, (*shareSim).lettersTooLarge},
		{"letters for a dead daemon", 3, memory, (*shareSim).lettersForDeadDaemon},
		{"letter not durable", 1, memory, (*shareSim).letterNotDurable},
		{"letter not archived", 3, memory, (*shareSim).letterNotArchived},
	} {
		t.Run(test.name, func(t *testing.T) {
			if test.daemons > 1 {
				soak.Every(t, 4, i)
			}
			if testing.Short() && test.daemons > 1 {
				soak.Only(t, "three daemons are slow under the race detector")
			}
			simulateShares(t, test.daemons, 0, test.disk, func(s *shareSim) {
				a, b := s.member(2), s.member(2)
				s.must(s.subscribe(), s.produce(2, 4))
				s.expect(a.fetch(9), "0-3#1")
				test.play(s, a, b)
			})
		})
	}
}

// begin lets f get as far as it can. The result waits for its end.
func (s *shareSim) begin(f func() any) (result func() any) {
	done := make(chan any, 1)
	s.work.Go(func() { done <- f() })
	time.Sleep(time.Millisecond)
	return func() any { return <-done }
}

// wait begins a long fetch. The result checks that it has ended by now, and what it has acquired.
func (m *shareMember) wait(records int32) (expect func(string)) {
	s := m.sim
	m.ask.MaxWaitMillis = 20_000
	result := s.begin(func() any { return m.fetch(records) })
	return func(want string) {
		s.t.Helper()
		began := time.Now()
		s.expect(result(), want)
		s.expect(time.Since(began).Truncate(100*time.Millisecond), time.Duration(0))
		m.ask.MaxWaitMillis = 100
	}
}

func (s *shareSim) described() private.SharePartition {
	p, err := s.describe(2)
	s.must(err)
	return p
}

func (s *shareSim) awaitStart(offset int64) {
	s.t.Helper()
	s.await(fmt.Sprint("start offset ", offset), func() bool { return s.described().Start == offset })
}

func (s *shareSim) awaitProblem(text string) {
	s.t.Helper()
	s.await(text, func() bool { return strings.Contains(s.described().Problem, text) })
}

// awaitRecords checks the next records that the member gets.
func (m *shareMember) awaitRecords(want string) {
	m.sim.t.Helper()
	var got string
	m.sim.await(want, func() bool { got = m.fetch(9); return got != "" })
	m.sim.expect(got, want)
}

func (s *shareSim) orderOfArrival(_, b *shareMember) {
	waits := []func(string){b.wait(1), s.member(2).wait(1), s.member(2).wait(1), s.member(2).wait(1)}
	s.must(s.produce(2, 1))
	time.Sleep(time.Millisecond)
	s.must(s.produce(2, 3))
	for i, expect := range waits {
		expect(fmt.Sprintf("%d-%[1]d#1", 4+i))
	}

	// A session's partitions take turns too.
	s.must(s.produce(0, 2), s.produce(1, 2))
	both := s.member(0, 1)
	s.expect(both.fetch(1)+" "+both.fetch(1), "0-0#1 0-0#1")
}

// A waiting fetch gets records as soon as a connection closes, a lock runs out or a session ends.
func (s *shareSim) wakeups(a, b *shareMember) {
	defer s.delay(0, "store", time.Millisecond)()
	expect := b.wait(9)
	a.hangUp()
	expect("0-3#2")
	expect = a.wait(9)
	time.Sleep(shareLock)
	expect("0-3#3")
	s.expect(b.answerAll(share.Accept), kerr.InvalidRecordState)
	expect, a.epoch = b.wait(9), share.CloseEpoch
	s.must(a.answer(share.Accept, 0, 1, 2))
	expect("3-3#4")
}

// A member gives up a connection on which a fetch still waits. The daemon learns of its end only later.
func (s *shareSim) reopenedSession(a, b *shareMember) {
	old := *a
	stale := old.wait(9)
	a.conn, a.epoch = nil, share.OpenEpoch
	expect := a.wait(9)
	stale("")
	s.must(s.produce(2, 1))
	expect("4-4#1")
	old.conn.Close()
	s.expect(b.fetch(9), "")
	s.must(a.answer(share.Accept, 0))
	a.hangUp()
	s.expect(b.fetch(9), "1-4#2")
}

// The fetch of a session that another connection has closed does not keep its place in the queue.
func (s *shareSim) closedSession(a, b *shareMember) {
	old := *a
	stale, expect := old.wait(9), b.wait(9)
	a.conn, a.epoch = nil, share.CloseEpoch
	s.must(a.answer(share.Accept))
	expect("0-3#2")
	stale("")
}

// A fetch waits on after an error that its client knows, but not in the way of others.
func (s *shareSim) failedFetch(a, b *shareMember) {
	s.must(a.answerAll(share.Release))
	heal := s.fail(0, "file read out-2")
	a.wait(9)("")
	s.expect(a.err, kerr.KafkaStorageError)
	began := time.Now()
	second := s.begin(func() any { a.ask.MaxWaitMillis = 1000; return a.fetch(9) })
	heal()
	b.wait(9)("0-3#2")
	s.expect(second(), "")
	s.expect(time.Since(began), time.Second)
}

// Members get no deleted, open or aborted records, but they do get markers.
func (s *shareSim) hiddenRecords(a, b *shareMember) {
	s.readCommitted()
	p := s.producer(0, 2, simTimeout)
	s.must(a.answer(share.Release, 1, 2), s.deleteRecords(2, 2), s.produceIn(p, 2))
	s.expect(b.fetch(9), "2-2#2")
	s.expect(s.described().End, int64(4))
	s.must(p.finish(false), s.produceIn(p, 2), p.finish(true))
	s.expect(b.fetch(9), "5-7#1")
	s.must(a.answerAll(share.Accept))
}

// Nobody hears of an acknowledgement that a power cut could undo, however long the disk takes.
func (s *shareSim) notDurable(a, b *shareMember) {
	release := s.hold(0, "store", 0)
	s.expect(a.answerAll(share.Accept), kerr.RequestTimedOut)
	s.expect(s.hasState(2), false)
	time.Sleep(time.Minute)
	s.expect(release(), true)
	time.Sleep(shareLock)
	s.expect(b.fetch(9), "")
	s.awaitStart(4)
}

// Records stay locked while nothing can be stored, even after their time.
func (s *shareSim) fullDisk(a, b *shareMember) {
	heal := s.fillIdle(0, "__")
	s.expect(a.answerAll(share.Accept), kerr.KafkaStorageError)
	time.Sleep(2 * shareLock)
	s.expect(b.fetch(9), "")
	heal()
	b.awaitRecords("0-3#2")

	// The end of the pause after a failed write wakes a fetch.
	heal = s.fillIdle(0, "__")
	s.expect(b.answerAll(share.Accept), kerr.KafkaStorageError)
	heal()
	expect := a.wait(9)
	s.must(s.produce(2, 1))
	time.Sleep(time.Second)
	expect("4-4#1")
}

// Members go on when either log has been opened again, and its locks are gone.
func (s *shareSim) failedSyncs(a, b *shareMember) {
	s.must(a.answer(share.Accept, 0))
	heal := s.fail(0, "sync")
	produced := s.begin(func() any { return s.produce(2, 1) })
	heal()
	s.expect(produced(), nil)
	s.expect(a.answer(share.Accept, 1), kerr.UnknownTopicOrPartition)
	b.awaitRecords("1-4#1")
	heal = s.fail(0, "store")
	s.expect(b.answer(share.Accept, 1), kerr.KafkaStorageError)
	heal()
	s.await("new locks", func() bool { return strings.HasSuffix(a.fetch(9), "-4#1") }) // offset 1 may be accepted after all
}

func (s *shareSim) compaction(a, b *shareMember) {
	s.compactState()
	size := func() int {
		batches, err := s.boot(0).shareLogs(2)[0].Read(0, 1<<20)
		s.must(err)
		return len(s.recordsIn(batches))
	}
	before := size()
	s.must(a.answer(share.Accept, 1), a.answer(share.Release, 2), a.answer(share.Reject, 3))
	s.await("a compaction", func() bool { return size() <= before })
	s.reboot(0)
	b.awaitRecords("0-0#1 2-2#2")
}

// A power cut takes accepted records, and new ones get their offsets.
func (s *shareSim) lostRecords(a, b *shareMember) {
	s.setTopic("out", "flush.ms=60000")
	s.must(s.produce(2, 900))
	s.expect(a.fetch(900), "4-903#1")
	s.must(a.answerAll(share.Accept))
	s.awaitStart(904)
	s.reboot(0)
	s.ledgers[2].rewind(4)
	s.must(s.produce(2, 2))
	s.reboot(0)
	s.must(s.produce(2, 1000))
	b.awaitRecords("4-12#1")
}

// A group that has a start offset does not depend on the records from which it once began.
func (s *shareSim) unreadablePast(a, b *shareMember) {
	s.must(a.answerAll(share.Accept))
	s.setGroup("share.auto.offset.reset=by_duration:PT1H")
	s.reboot(0)
	time.Sleep(time.Second)
	defer s.fail(0, "file read out-2")()
	b.fetch(9)
	s.must(b.err)
}

// State that a daemon has lost begins at the log's start, whatever the group's setting is.
func (s *shareSim) emptyDisk(a, b *shareMember) {
	s.setGroup("share.auto.offset.reset=latest")
	s.must(a.answerAll(share.Accept), s.heartbeat(0).do())
	s.stop(2)
	s.start(2, storage.NewMemFS())
	s.ledgers[2].replaceLog(2_000_000_000)
	s.must(s.produce(2, 6))
	b.awaitRecords("2000000000-2000000005#1")
	s.must(s.leave())
}

// A repeated or older Initialize leaves the locks alone. One after a deletion does not fence the next group.
func (s *shareSim) lateInitialize(a, b *shareMember) {
	s.expect(s.initialize(2, 0, 0), kerr.FencedStateEpoch)
	s.must(s.initialize(2, 50, share.StartOfLog), a.answerAll(share.Accept), s.deleteGroup().do(), s.initialize(2, 50, share.StartByPolicy))
	s.ledgers[2].rewind(0)
	join := s.heartbeat(0)
	s.must(join.do(), s.leave())
	s.expect(len(join.resp.(*kmsg.ShareGroupHeartbeatResponse).Assignment.TopicPartitions[0].Partitions), simOutputs)
	s.must(s.alter(2, 1).do())
	s.ledgers[2].rewind(1)
	s.expect(b.fetch(9), "1-3#1")
}

// A reset and a deletion reach the leader after the group has been created again.
func (s *shareSim) lateChanges(_, b *shareMember) {
	s.takeEchoes()
	s.must(s.alter(2, 1).do(), s.alter(2, 1).do())
	heal := s.fail(2, "request peer DeleteShareGroupState")
	deleted := s.begin(func() any { return s.deleteGroup().do() })
	time.Sleep(time.Second)
	heal()
	deleted()
	time.Sleep(10 * time.Second)
	s.expect(s.hasState(2), false)
	late := s.takeEchoes()
	s.expect(len(late) >= 4, true)
	s.ledgers[2].rewind(0)
	s.must(s.subscribe())
	s.expect(b.fetch(9), "0-3#1")
	s.must(b.answerAll(share.Accept))
	for _, arrive := range late {
		arrive()
		s.expect(s.described().Start, int64(4))
	}
}

func (s *shareSim) inventedGroups(_, b *shareMember) {
	group, before := s.group, s.memory(0)
	for i := range 20 {
		s.group, b.epoch = fmt.Sprint("invented", i), share.OpenEpoch
		s.expect(b.fetch(9), "")
	}
	b.hangUp()
	s.group = group
	s.expect(s.memory(0), before)
	s.expect(s.gauge(0, "muster_share_partitions"), 1.0)
}

// underWay sends a request to the coordinator while a fetch waits, and an acknowledgement is being stored.
func (s *shareSim) underWay(a, b *shareMember, c *simCall) {
	release := s.hold(2, "store", 0)
	expect, accepted, done := b.wait(9), s.begin(func() any { return a.answer(share.Accept, 0, 2) }), c.start(1)
	time.Sleep(time.Second)
	s.expect(release(), true)
	s.must(<-done)
	s.expect(accepted(), nil)
	expect("")
	s.expect(b.err, kerr.NotLeaderForPartition)
}

func (s *shareSim) resetUnderWay(a, b *shareMember) {
	s.underWay(a, b, s.alter(2, 1))
	s.ledgers[2].rewind(1)
	s.expect(b.fetch(9), "1-3#1")
	s.expect(a.answer(share.Accept, 1), kerr.InvalidRecordState)
	s.reboot(2)
	a.awaitRecords("1-3#1")
}

func (s *shareSim) deletionUnderWay(a, b *shareMember) {
	s.underWay(a, b, s.deleteGroup())
	s.ledgers[2].rewind(0)
	s.expect(b.fetch(9), "")
	s.must(s.subscribe())
	s.expect(b.fetch(9), "0-3#1")
	s.expect(a.answerAll(share.Accept), kerr.InvalidRecordState)
}

func (s *shareSim) deleteTopic() {
	s.must(s.call("", &kmsg.DeleteTopicsRequest{TopicNames: []string{"out"}, TimeoutMillis: 5000}).do())
}

func (s *shareSim) recreateTopic() {
	time.Sleep(time.Second)
	s.createTopic("out", simOutputs)
	s.findTopic()
	s.must(s.subscribe(), s.produce(2, 4))
}

// A deleted topic leaves nothing behind, even in a session that goes on.
func (s *shareSim) recreatedTopic(a, _ *shareMember) {
	var sizes [3]int64
	for i := range sizes {
		s.must(a.answer(share.Accept, 0, 2))
		expect := a.wait(9)
		s.deleteTopic()
		expect("")
		s.recreateTopic()
		a.epoch = share.OpenEpoch
		s.expect(a.fetch(9), "0-3#1")
		sizes[i] = s.memory(0)
	}
	s.expect(sizes[2], sizes[0])
}

// State cannot be changed while its daemon is away. If its topic is deleted meanwhile, it goes a day later.
func (s *shareSim) leaderAway(_, b *shareMember) {
	s.stop(2)
	s.expect(s.alter(2, 4).at(1), kerr.CoordinatorNotAvailable)
	s.expect(s.deleteGroup().at(1), kerr.CoordinatorNotAvailable)
	s.deleteTopic()
	time.Sleep(time.Minute)
	s.must(s.deleteGroup().do())
	s.start(2, realFiles())
	time.Sleep(time.Minute)
	s.expect(s.memory(2) > 0, true)
	s.must(s.boot(2).daemon.shares.Delete(s.t.Context(), s.group, []share.Partition{{Topic: s.topic, Number: 2}})...) // in place of that day
	s.expectNoState()
	s.recreateTopic()
	s.expect(b.fetch(9), "0-3#1")
}

// Daemons keep their state when the registry is wiped. After the restore, their epochs are ahead of the group's.
func (s *shareSim) restoredRegistry(a, b *shareMember) {
	var backup bytes.Buffer
	ctx, root := s.t.Context(), s.boot(0).daemon.cfg.Root
	_, err := registry.Backup(ctx, s.store, root, &backup)
	s.must(err, s.alter(2, 0).do())
	s.ledgers[2].rewind(0)
	s.expect(a.fetch(9), "0-3#1")
	s.must(a.answer(share.Accept, 0, 2), a.answerAll(share.Release))
	_, err = s.store.Txn(ctx, registry.Txn{Then: []registry.Op{{Kind: registry.OpDelete, Key: "/", Prefix: true}}})
	s.must(err)
	time.Sleep(time.Minute)
	for n := range s.nodes {
		s.stop(n)
	}
	_, err = restoretest.Unguarded(ctx, s.store, root, &backup)
	s.must(err)
	for n := range s.nodes {
		s.start(n, realFiles())
	}
	b.awaitRecords("1-1#2 3-3#2")
	s.must(s.alter(2, 0).do())
	s.ledgers[2].rewind(0)
	s.expect(b.fetch(9), "0-3#1")
}

// A record waits until the operator has mended the dead-letter topic, or has removed the setting.
func (s *shareSim) lettersRefused(a, _ *shareMember) {
	s.setTopic("in", "errors.deadletterqueue.group.enable=true")
	s.setGroup("errors.deadletterqueue.topic.name=in")
	s.must(a.answerAll(share.Reject))
	s.awaitProblem("does not begin with")
	s.setGroup("errors.deadletterqueue.topic.name=dlq.other")
	s.awaitProblem("does not exist")
	s.createTopic("dlq.other", 1)
	s.awaitProblem("does not set")
	s.expect(s.described().Start, int64(0))
	s.setGroup("errors.deadletterqueue.topic.name=")
	s.awaitStart(4)
	s.expect(s.described().Problem, "")
}

// A record that fits by itself is copied whole. Of a larger one, only the position is.
func (s *shareSim) lettersTooLarge(a, _ *shareMember) {
	s.useDeadLetters()
	s.setTopic("dlq.out", "max.message.bytes=2000")
	fits := strings.Repeat("x", 1500)
	s.must(s.produceValues(2, fits, fits+fits, fits))
	s.expect(a.fetch(9), "4-6#1")
	s.must(a.answerAll(share.Reject))
	s.awaitStart(7)
	letters := s.deadLetters(2)
	s.expect(fmt.Sprint(len(letters), len(letters[4]), len(letters[5]), len(letters[6])), "7 1500 0 1500")
	s.ledgers[2].rewind(7)
}

// The window fills while the topic is away. The copying goes on after a restart, without members.
func (s *shareSim) lettersForDeadDaemon(a, _ *shareMember) {
	s.useDeadLetters()
	s.setGroup("share.partition.max.record.locks=100")
	disk := s.stop(0)
	s.must(a.answerAll(share.Reject), s.produce(2, 200))
	s.expect(a.fetch(200), "4-99#1")
	s.must(a.answerAll(share.Accept))
	s.awaitProblem("not alive")
	s.expect(a.fetch(9), "")
	s.reboot(2)
	s.start(0, disk)
	s.awaitStart(100)
}

func (s *shareSim) letterNotDurable(a, _ *shareMember) {
	s.useDeadLetters()
	// A log's first append syncs its leader epoch, and would meet the fault in place of the copy.
	s.must(a.answer(share.Reject, 0))
	s.awaitStart(1)
	defer s.fail(0, "file sync dlq.out")()
	s.must(a.answerAll(share.Reject))
	time.Sleep(time.Second)
	s.expect(s.described().Start, int64(1))
}

// A full disk does not repeat a copy. A crash before the archiving does.
func (s *shareSim) letterNotArchived(a, _ *shareMember) {
	s.useDeadLetters()
	log, err := s.boot(0).daemon.state.Partition("dlq.out", 0)
	release := s.hold(0, "reply peer Produce", 0)
	s.must(err, a.answerAll(share.Reject))
	time.Sleep(time.Second)
	heal := s.fill(2, "__")
	s.expect(release(), true)
	time.Sleep(10 * time.Second)
	s.expect(log.End(), int64(4))
	disk := s.stop(2)
	heal()
	s.start(2, disk)
	s.awaitStart(4)
	s.expect(log.End(), int64(8))
}
