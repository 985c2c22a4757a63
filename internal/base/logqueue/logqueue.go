// Package logqueue keeps a log that nobody reads from holding up the process that writes it.
//
// Lines wait in a buffer of [Size] bytes. When that is full, new lines are dropped, and a line at
// the place of the gap says how many. Vital lines push out the others, so they are dropped last.
//
// If the log is systemd's journal, records and vital lines get their priorities as prefixes.
//
// The libraries queue slog's records in the same way, in front of a program's handler; see [OrDefault].
package logqueue

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"sync"
	"time"
)

const (
	// Size bounds the memory of the lines that wait.
	Size = 4 << 20
	// lineOverhead is what a line takes of Size besides its text.
	lineOverhead = 160
	// recordOverhead is the same for a record.
	recordOverhead = 512

	gapMessage = "log lines were dropped, because the log did not take them"

	// Writers wait for a log that keeps up, so that its lines stay in order with stdout and are not
	// lost in a crash. Together they wait for at most waitBudget in each budgetPeriod.
	waitBudget   = 20 * time.Millisecond
	budgetPeriod = time.Second

	// A paced writer looks for room after each fullPause. It takes the log for blocked when that has
	// taken nothing for blockedAfter.
	blockedAfter = time.Second
	// maxJoined is the length up to which a paced writer takes pieces for one line. Without a limit,
	// a source that ends no line would lose all that follows its first dropped piece.
	maxJoined = 64 << 10
)

// A Queue is a writer that passes each Write on as it is, and in order. It never fails, and waits
// for the log only briefly. It is safe for concurrent use.
type Queue struct {
	log     io.Writer
	journal bool // log is systemd's journal
	// handler takes the place of log in a queue of records.
	handler func() slog.Handler

	pacing    sync.Mutex // is held by the paced writer whose turn it is, and guards blockedAt
	blockedAt int64      // the value of written at which the log was last found blocked, or -1

	mu              sync.Mutex
	ordinary, vital []*line
	size, vitalSize int           // of the waiting lines, and of the vital ones among them
	numbered        uint64        // the number of the latest line
	idle            chan struct{} // closed when the goroutine that writes ends; nil while there is none
	written         int64         // attempts that have returned
	gap             gap
	dropped         uint64
	passing         *line         // has left the queue, and the log has not taken it yet
	midLine         bool          // the last text that the log has taken was a piece without its end
	spent           time.Duration // what the exit has already waited for a reader

	behind bool          // a writer has waited in vain since the queue was last empty
	period time.Time     // when the current budgetPeriod began
	waited time.Duration // in that period
}

type line struct {
	text   []byte
	record *record // takes the place of text in a queue of records
	number uint64
	vital  bool
	passed chan struct{} // closed when the log has taken or refused the line
	whole  *wholeLine    // nil unless the text is of a paced writer
}

// A wholeLine is what the pieces of one line share. Queue.mu guards it.
type wholeLine struct {
	length  int
	dropped bool
}

func (l *line) size() int {
	if l.record != nil {
		return l.record.size + recordOverhead
	}
	return len(l.text) + lineOverhead
}

// gap counts the dropped lines that the log has not been told of.
type gap struct {
	lines, vital int
	number       uint64 // the report precedes the lines from this number on
	refused      bool   // the log has refused the last write, so the report waits for another line
}

// New returns a Queue in front of log. It has a goroutine only while lines wait.
func New(log io.Writer) *Queue { return &Queue{log: log, journal: isJournal(log), blockedAt: -1} }

// Unwrap returns the log itself.
func (q *Queue) Unwrap() io.Writer { return q.log }

// Write queues an ordinary line.
func (q *Queue) Write(text []byte) (int, error) { return q.write(text, false) }

// Vital returns a writer for the lines that are dropped last. In the journal, they are errors.
func (q *Queue) Vital() io.Writer { return vitalWriter{q} }

type vitalWriter struct{ q *Queue }

func (w vitalWriter) Write(text []byte) (int, error) {
	_, err := w.q.write(w.q.withPriority(slog.LevelError, text), true)
	return len(text), err
}

// Paced returns a writer for a source that can be faster than any log, such as a child process. While
// the buffer is full, it waits for a log that still takes lines. So only a blocked log loses any.
//
// A Write without a final newline is a piece of a line, which the next Write continues. The pieces
// wait, are dropped and are counted as one line.
func (q *Queue) Paced() io.Writer { return &pacedWriter{q: q} }

type pacedWriter struct {
	q    *Queue
	open *wholeLine // the line that the next Write continues, or nil; Queue.pacing guards it
}

func (w *pacedWriter) Write(text []byte) (int, error) {
	w.q.pacing.Lock()
	defer w.q.pacing.Unlock()
	l := &line{text: bytes.Clone(text), passed: make(chan struct{}), whole: cmp.Or(w.open, new(wholeLine))}
	w.q.awaitRoom(l.size())
	w.q.mu.Lock()
	defer w.q.mu.Unlock()
	l.whole.length += len(text)
	w.open = nil
	if !endsLine(text) && l.whole.length <= maxJoined {
		w.open = l.whole
	}
	if l.whole.dropped {
		return len(text), nil
	}
	// A start that still waits leaves the queue, and returns with the new piece or not at all.
	if n := len(w.q.ordinary); n > 0 && w.q.ordinary[n-1].whole == l.whole {
		l.text = append(w.q.takeLatestOrdinary().text, text...)
	}
	w.q.add(l, time.Now())
	return len(text), nil
}

func endsLine(text []byte) bool { return bytes.HasSuffix(text, []byte("\n")) }

// awaitRoom waits until size bytes fit into the buffer, or the log is found blocked.
func (q *Queue) awaitRoom(size int) {
	var stopped time.Duration
	for last := int64(-1); ; stopped += fullPause {
		q.mu.Lock()
		fits, written := q.size+size <= Size, q.written
		q.mu.Unlock()
		if written != last {
			last = written
			stopped = 0
		}
		if stopped >= blockedAfter {
			q.blockedAt = written
		}
		if fits || written == q.blockedAt {
			return
		}
		time.Sleep(fullPause)
	}
}

func (q *Queue) write(text []byte, vital bool) (int, error) {
	q.addAndWait(&line{text: bytes.Clone(text), vital: vital, passed: make(chan struct{})})
	return len(text), nil
}

// addAndWait queues or drops l, and waits briefly for the log to take it.
func (q *Queue) addAndWait(l *line) {
	began := time.Now()
	q.mu.Lock()
	patience := q.add(l, began)
	q.mu.Unlock()
	if patience <= 0 {
		return
	}
	timer := time.NewTimer(patience)
	defer timer.Stop()
	late := false
	select {
	case <-l.passed:
	case <-timer.C:
		late = true
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waited += time.Since(began)
	if late && q.idle != nil {
		q.behind = true
	}
}

// add queues or drops l, and returns how long its writer may wait for it. The caller holds q.mu.
func (q *Queue) add(l *line, now time.Time) (patience time.Duration) {
	q.numbered++
	l.number = q.numbered
	if q.idle == nil {
		q.idle = make(chan struct{})
		go q.run()
	}
	q.gap.refused = false
	if l.vital && q.vitalSize+l.size() <= Size {
		for q.size+l.size() > Size {
			q.countDropped(q.takeLatestOrdinary())
		}
	}
	if q.size+l.size() > Size {
		q.countDropped(l)
		return 0
	}
	q.size += l.size()
	if l.vital {
		q.vital = append(q.vital, l)
		q.vitalSize += l.size()
	} else {
		q.ordinary = append(q.ordinary, l)
	}
	if now.Sub(q.period) >= budgetPeriod {
		q.period = now
		q.waited = 0
	}
	if q.behind {
		return 0
	}
	return waitBudget - q.waited
}

func (q *Queue) takeLatestOrdinary() *line {
	last := len(q.ordinary) - 1
	l := q.ordinary[last]
	q.ordinary[last] = nil
	q.ordinary = q.ordinary[:last]
	q.size -= l.size()
	return l
}

func (q *Queue) countDropped(l *line) {
	if l.whole != nil {
		if l.whole.dropped {
			return
		}
		l.whole.dropped = true
	}
	if q.gap.lines == 0 || l.number < q.gap.number {
		q.gap.number = l.number
	}
	q.dropped++
	q.gap.lines++
	if l.vital {
		q.gap.vital++
	}
}

// run writes until nothing waits. It unlocks the queue for each write.
func (q *Queue) run() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for {
		l := q.takeOldest()
		q.passing = l
		endsWithGap := l == nil && !q.gap.refused
		followsGap := l != nil && l.number >= q.gap.number
		reportDue := q.gap.lines > 0 && (endsWithGap || followsGap)
		if reportDue {
			q.reportGap()
		}
		if l != nil {
			if q.pass(l) {
				q.midLine = l.whole != nil && !endsLine(l.text)
			} else {
				q.countDropped(l)
			}
			close(l.passed)
		} else if !reportDue {
			break
		}
	}
	q.behind = false
	close(q.idle)
	q.idle = nil
}

// takeOldest returns nil if no line waits.
func (q *Queue) takeOldest() *line {
	from := &q.ordinary
	if len(q.ordinary) == 0 || len(q.vital) > 0 && q.vital[0].number < q.ordinary[0].number {
		from = &q.vital
	}
	if len(*from) == 0 {
		return nil
	}
	l := (*from)[0]
	(*from)[0] = nil
	*from = (*from)[1:]
	q.size -= l.size()
	if l.vital {
		q.vitalSize -= l.size()
	}
	return l
}

// reportGap writes in the format of slog's text handler, at any level of the log.
func (q *Queue) reportGap() {
	told := q.gap
	q.gap = gap{}
	var text []byte
	if q.midLine {
		text = []byte("\n")
	}
	report := fmt.Appendf(nil, "time=%s level=WARN msg=%q dropped=%d audit=%d\n",
		time.Now().Format("2006-01-02T15:04:05.000Z07:00"), gapMessage, told.lines, told.vital)
	l := &line{text: append(text, q.withPriority(slog.LevelWarn, report)...)}
	if q.handler != nil {
		l = &line{record: gapRecord(q.handler, told.lines)}
	}
	if q.pass(l) {
		q.midLine = false
	} else {
		q.gap.lines += told.lines
		q.gap.vital += told.vital
		q.gap.number = told.number
	}
}

// pass writes to the log, and unlocks the queue meanwhile.
func (q *Queue) pass(l *line) (ok bool) {
	q.mu.Unlock()
	var err error
	if l.record != nil {
		err = l.record.handle()
	} else {
		err = WriteAll(q.log, l.text)
	}
	q.mu.Lock()
	q.written++
	q.gap.refused = err != nil
	return err == nil
}

// Dropped returns how many lines have been dropped. A nil Queue has dropped none.
func (q *Queue) Dropped() uint64 {
	if q == nil {
		return 0
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.dropped
}

// AddDropped makes Dropped include n lines that another process has dropped and reported. A nil
// Queue counts nothing.
func (q *Queue) AddDropped(n uint64) {
	if q == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.dropped += n
}

// Unwritten returns how many lines would be lost if the process ended now, with the dropped ones.
func (q *Queue) Unwritten() uint64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	n := q.dropped + uint64(len(q.ordinary)+len(q.vital))
	if l := q.passing; l != nil {
		restWaits := l.whole != nil && len(q.ordinary) > 0 && q.ordinary[0].whole == l.whole
		if !restWaits {
			n++
		}
	}
	return n
}

// ShortenFlush takes d off the limits of Flush, because the exit has already waited that long for the
// readers of its output. A nil Queue ignores it.
func (q *Queue) ShortenFlush(d time.Duration) {
	if q == nil {
		return
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	q.spent += d
}

// Wait waits until no line waits, or ctx ends.
func (q *Queue) Wait(ctx context.Context) {
	if idle := q.whenIdle(); idle != nil {
		select {
		case <-idle:
		case <-ctx.Done():
		}
	}
}

// Flush waits for the lines as long as [AwaitReader] does. Call it before the process exits. A nil
// Queue has nothing to wait for.
func (q *Queue) Flush() {
	if q == nil {
		return
	}
	q.mu.Lock()
	idle, spent := q.idle, q.spent
	q.mu.Unlock()
	if idle != nil {
		awaitReader(idle, spent, func() int64 {
			q.mu.Lock()
			defer q.mu.Unlock()
			return q.written
		})
	}
}

func (q *Queue) whenIdle() <-chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.idle
}
