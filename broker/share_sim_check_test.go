//go:build integration

package broker

import (
	"fmt"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/registry"
)

// A shareLedger has what the clients know about one partition. Its methods check each response against that.
type shareLedger struct {
	sim    *shareSim
	number int32

	mu      sync.Mutex
	first   int64          // the offset of the log's first record
	records []*shareRecord // by offset, from first on
	start   int64          // the highest that was described
	excused int64          // DeleteRecords or a reset may have skipped the records below it
}

type shareRecord struct {
	value string          // empty for a marker, or if nobody has seen it
	txn   *simTransaction // if it was produced in one
	last  shareDelivery
	floor int16                // the next delivery must have a higher count
	asked [share.Renew + 1]int // acknowledgements that may have been stored, by type
}

type shareDelivery struct {
	to    *shareMember
	count int16
	until time.Time // the member holds the record at least so long,
	logs  shareLogs // unless one of these is opened again
}

// shareLogs are the log of a partition, and those of the state topic. Locks do not outlast them.
type shareLogs [4]partition.Partition

func (b *simBoot) shareLogs(number int32) (logs shareLogs) {
	for n := range int32(3) {
		logs[n], _ = b.daemon.state.Partition(registry.ShareStateTopic, n) // nil after an error
	}
	logs[3], _ = b.daemon.state.Partition("out", number)
	return logs
}

func (d shareDelivery) holds(logs shareLogs) bool {
	return d.logs == logs && time.Now().Before(d.until)
}

func (l *shareLedger) lock() (unlock func()) { l.mu.Lock(); return l.mu.Unlock }

func (l *shareLedger) at(offset int64) *shareRecord {
	for l.end() <= offset {
		l.records = append(l.records, &shareRecord{})
	}
	return l.records[offset-l.first]
}

func (l *shareLedger) end() int64 { return l.first + int64(len(l.records)) }

func (l *shareLedger) fault(offset int64, format string, args ...any) {
	l.sim.errorf("offset %d of partition %d %s", offset, l.number, fmt.Sprintf(format, args...))
}

func (l *shareLedger) produced(offset int64, value string, txn *simTransaction) {
	defer l.lock()()
	l.at(offset).value, l.at(offset).txn = value, txn
}

// delivered takes the logs as they are now. Those of d are from before the request.
func (l *shareLedger) delivered(offset int64, value string, d shareDelivery, logs shareLogs) {
	defer l.lock()()
	r := l.at(offset)
	switch {
	case r.last.holds(logs):
		l.fault(offset, "goes to %s while %s holds it", d.to.id, r.last.to.id)
	case r.floor == l.sim.limit || offset < l.start:
		l.fault(offset, "comes again although it is finished")
	case d.count <= r.floor || d.count > min(r.last.count+1, l.sim.limit) || r.last.logs == logs && d.count <= r.last.count:
		l.fault(offset, "has delivery %d after delivery %d, of which %d were released", d.count, r.last.count, r.floor)
	case r.value != "" && value != r.value:
		l.fault(offset, "has the value %q, not %q", value, r.value)
	}
	if _, err := strconv.Atoi(value); err == nil && l.sim.committed {
		l.sim.saw(value)
	}
	r.value, r.last, r.floor = value, d, d.count-1
}

// acknowledging notes an acknowledgement that is about to be sent. The result takes its outcome.
func (l *shareLedger) acknowledging(m *shareMember, offset int64, how int8) (held bool, answered func(error)) {
	defer l.lock()()
	r, sent := l.at(offset), time.Now()
	was := r.last
	held = was.to == m && was.holds(m.boot.shareLogs(l.number))
	r.asked[how]++
	if was.to == m && how != share.Renew {
		r.last.until = sent
	}
	return held, func(err error) {
		defer l.lock()()
		switch {
		case err == kerr.InvalidRecordState:
			r.asked[how]--
		case err != nil:
		case was.to != m && was.holds(m.boot.shareLogs(l.number)) && r.last == was:
			l.fault(offset, "is acknowledged by %s while %s holds it", m.id, was.to.id)
		case how == share.Renew && held && r.last == was:
			r.last.until = sent.Add(shareLock)
		case how == share.Release && held:
			r.floor = max(r.floor, was.count)
		case how != share.Renew && how != share.Release:
			r.floor = l.sim.limit
		}
	}
}

// leaving notes that a member is about to end its session.
func (l *shareLedger) leaving(m *shareMember) {
	defer l.lock()()
	for _, r := range l.records {
		if r.last.to == m {
			r.last.until = time.Time{}
		}
	}
}

// describing notes a question for the start offset. The result takes the answer.
func (l *shareLedger) describing() (answered func(start int64)) {
	defer l.lock()()
	least := l.start
	return func(start int64) {
		defer l.lock()()
		if max(start, 0) < least {
			l.fault(start, "is the start offset, which was already %d", least)
		}
		for ; l.start < start; l.start++ {
			l.checkFinished(l.start)
		}
	}
}

func (l *shareLedger) mayBeGivenUp(r *shareRecord) bool {
	return r.asked[share.Reject] > 0 || r.last.count == l.sim.limit
}

func (l *shareLedger) checkFinished(offset int64) {
	r := l.at(offset)
	hidden := r.value == "" || l.sim.committed && r.txn != nil && !r.txn.mustCommit.Load()
	if !hidden && offset >= l.excused && r.asked[share.Accept] == 0 && !l.mayBeGivenUp(r) {
		l.fault(offset, "is below the start offset, but unfinished after %d deliveries", r.last.count)
	}
}

// rewind forgets the deliveries from an offset on, after a reset or a loss that the schedule intends.
func (l *shareLedger) rewind(offset int64) {
	defer l.lock()()
	l.records, l.start, l.excused = l.records[:min(offset, l.end())-l.first], offset, offset
}

// replaceLog forgets all records, because the log is lost and its successor begins at that offset.
func (l *shareLedger) replaceLog(first int64) {
	defer l.lock()()
	l.records, l.first, l.start, l.excused = nil, first, first, first
}

// checkEnd takes the values in the dead-letter topic, by offset, when the group has finished.
func (l *shareLedger) checkEnd(letters map[int64]string) {
	defer l.lock()()
	for offset := l.excused; offset < l.end(); offset++ {
		l.checkFinished(offset) // its producer may have got the response late
		value, copied := letters[offset]
		switch r := l.at(offset); {
		case copied && (!l.mayBeGivenUp(r) || r.value == "" || value != r.value):
			l.fault(offset, "has the dead letter %q, with the value %q and %d deliveries", value, r.value, r.last.count)
		case !copied && l.sim.copies && r.value != "" && r.last.count > 0 && r.asked[share.Accept] == 0:
			l.fault(offset, "is given up without a dead letter")
		}
	}
}

// check lets new members accept what is left, compares the result with the ledgers, and deletes the group.
// The schedule must have ended its faults.
func (s *shareSim) check() {
	for _, m := range s.members {
		m.hangUp()
	}
	for _, l := range s.ledgers {
		m := s.member(l.number)
		s.await(fmt.Sprint("the end of partition ", l.number), func() bool {
			for m.fetch(100) != "" && m.answerAll(share.Accept) == nil {
			}
			p, err := s.describe(l.number)
			return err == nil && p.Start == p.End && p.Start >= l.end() && p.Lag+p.InFlight == 0
		})
		m.hangUp()
		l.checkEnd(s.deadLetters(l.number))
	}
	s.must(s.deleteGroup().do())
	s.expectNoState()
	s.reboot(0)
	s.expectNoState()
}

func (s *shareSim) expectNoState() {
	s.t.Helper()
	time.Sleep(time.Second)
	for n := range s.nodes {
		s.expect(fmt.Sprint(s.memory(n), " bytes, ", s.gauge(n, "muster_share_sessions"), " sessions, ", s.gauge(n, "muster_share_partitions"), " windows"),
			"0 bytes, 0 sessions, 0 windows")
	}
}

func (s *shareSim) memory(node int) int64 { return s.boot(node).daemon.groupMemory.Load() }

func (s *shareSim) await(what string, done func() bool) {
	s.t.Helper()
	for began := time.Now(); !done(); time.Sleep(500 * time.Millisecond) {
		if time.Since(began) > 3*simPatience {
			s.expect("a timeout", what)
		}
	}
}
