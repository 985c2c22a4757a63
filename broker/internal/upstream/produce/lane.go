package produce

import (
	"context"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/base/retrylog"
)

// idWait bounds one question for a producer id.
const idWait = 5 * time.Second

// lane drives one machine. It has no goroutine of its own: whoever has an event takes the lock
// and does what follows from it, so a request needs no hand-over on its way to Kafka.
type lane struct {
	all   *Lanes
	kafka *upstream.Producer

	mu      sync.Mutex
	machine *machine
	timer   *time.Timer
	ticking bool
	stopped bool
}

func newLane(all *Lanes) *lane {
	return &lane{all: all, kafka: all.kafka.NewProducer(), machine: newMachine(&all.memory)}
}

func (l *lane) submit(r *Request) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.machine.submit(r)
	l.start(l.act(time.Now()))
}

func (l *lane) tick() {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	l.ticking = false
	l.machine.tick(l.all.route(), now)
	l.start(l.act(now))
}

// stop fails all requests, also later ones.
func (l *lane) stop() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.stopped = true
	if l.timer != nil {
		l.timer.Stop()
	}
	l.act(time.Now())
}

// act does what the machine asks for after an event. It returns the flights to start, which are
// valid while the caller holds the lock.
func (l *lane) act(now time.Time) []*flight {
	m, out := l.machine, &l.machine.out
	if l.stopped {
		m.stop(errStopped)
	} else {
		m.dispatch(l.all.route(), now)
	}
	for _, r := range out.done {
		l.all.finish(r)
	}
	for _, f := range out.send {
		f.ctx, f.cancel = context.WithCancel(l.all.ctx)
	}
	for _, f := range out.cancel {
		f.cancel()
	}
	for _, topic := range out.stale {
		l.all.kafka.Stale(topic)
	}
	for _, why := range out.resent {
		l.all.resent.WithLabelValues(string(why)).Inc()
	}
	for _, d := range out.delays {
		l.all.kafka.NoteDelay(d.cause, d.topic)
	}
	for _, a := range out.attempts {
		l.all.kafka.NoteAttempt(retrylog.Partition("writing", a.Topic, a.Number), a.failure)
	}
	for _, c := range out.checks {
		l.all.work.Go(func() { l.checkSet(c) })
	}
	if out.askID {
		l.all.work.Go(l.identify)
	}
	if m.busy() && !l.ticking && !l.stopped {
		l.ticking, l.timer = true, time.AfterFunc(tickInterval, l.tick)
	}
	send := out.send
	clear(out.done)
	*out = output{send: send[:0], done: out.done[:0], attempts: out.attempts[:0]}
	return send
}

func (l *lane) start(flights []*flight) {
	for _, f := range flights {
		l.all.work.Go(func() { l.fly(f) })
	}
}

// fly sends a flight, and goes on with one of those that follow from its landing.
func (l *lane) fly(f *flight) {
	for f != nil {
		if f.waited >= 0 {
			l.all.waits.Observe(f.waited.Seconds())
		}
		outcomes, throttleMillis := produce(f.ctx, l.kafka, f)
		f.cancel()
		for i := range outcomes {
			if outcomes[i].ErrorCode == kerr.TopicAuthorizationFailed.Code {
				l.all.denials.Note(l.all.log, "Write", f.queues[i].Topic)
			}
		}
		f = l.land(f, outcomes, throttleMillis)
	}
}

func (l *lane) land(f *flight, outcomes []outcome, throttleMillis int32) (next *flight) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	l.machine.landed(f, outcomes, throttleMillis, now)
	flights := l.act(now)
	if len(flights) == 0 {
		return nil
	}
	l.start(flights[1:])
	return flights[0]
}

// checkSet gets the verdict of a check.
func (l *lane) checkSet(c check) {
	settings := l.all.kafka.Settings(l.all.ctx, c.topic)[c.topic]
	if settings.Err == kerr.TopicAuthorizationFailed {
		l.all.unsplit.Note(l.all.log, "DescribeConfigs", c.topic, "effect", "a message set above max.message.bytes was refused instead of split")
	}
	verdict := c.verdict(settings, time.Now())

	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	l.machine.checked(c, verdict, now)
	l.start(l.act(now))
}

// identify gets the lane a producer id.
func (l *lane) identify() {
	ctx, cancel := context.WithTimeout(l.all.ctx, idWait)
	defer cancel()
	id, epoch, err := l.all.ProducerID(ctx)

	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now()
	refused := l.machine.identified(producer{id: id, epoch: epoch}, err, now)
	if refused {
		l.all.warnRefusedID(err)
		err = nil // the lane works without an id, and no producer waits for one
	}
	l.all.kafka.NoteAttempt(retrylog.Work("getting a producer id"), err)
	l.start(l.act(now))
}

// warnRefusedID logs once that lanes work without sequences.
func (l *Lanes) warnRefusedID(err error) {
	warned := l.warnedID.Swap(true)
	if !warned {
		l.log.Warn("Kafka refuses a producer id, so old producers get an error when an answer is lost; "+
			"give the daemon's user Write on a topic, or IdempotentWrite on the cluster", "error", err)
	}
}

// ProducerID asks Kafka for a new producer id. Kafka's refusal is a *kerr.Error.
func (l *Lanes) ProducerID(ctx context.Context) (id int64, epoch int16, err error) {
	answer, err := l.kafka.Ask(ctx, kmsg.NewPtrInitProducerIDRequest())
	if err != nil {
		return -1, -1, err
	}
	resp := answer.(*kmsg.InitProducerIDResponse)
	return resp.ProducerID, resp.ProducerEpoch, kerr.ErrorForCode(resp.ErrorCode)
}
