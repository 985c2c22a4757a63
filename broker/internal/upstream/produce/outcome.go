package produce

import (
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/internal/base/pause"
)

const (
	// The delay before a batch is sent to the same broker again lies between these.
	minRetryDelay, maxRetryDelay = 20 * time.Millisecond, 200 * time.Millisecond

	// relaxedFor is how long a lane settles for the leader after Kafka lacked in-sync replicas.
	relaxedFor = 5 * time.Second

	// smallFlightsFor is how long a lane sends smaller requests after a large one got no answer.
	smallFlightsFor = 10 * time.Minute

	// refusedIDDelay is how long a lane does without a producer id after Kafka has refused one.
	refusedIDDelay = time.Minute
)

// Codes for the outcomes that have none of Kafka's.
const (
	notTried = math.MinInt16 + iota
	notSent  // Kafka certainly did not get the request
	noAnswer // Kafka may have got it
)

// outcome is what became of a head.
type outcome = kmsg.ProduceResponseTopicPartition

// reason is why a batch is sent again.
type reason string

const (
	reasonUnreachable reason = "unreachable"
	reasonNoAnswer    reason = "no_answer"
	reasonLeader      reason = "leader"
	reasonReplicas    reason = "replicas"
	reasonSequence    reason = "sequence"
	reasonRefused     reason = "refused"
)

// identified takes Kafka's answer to InitProducerId. It reports whether Kafka has refused for good.
func (m *machine) identified(p producer, err error, now time.Time) (refused bool) {
	m.askingID = false
	switch {
	case err == nil:
		m.producer, m.refusedID = p, false
	case errors.Is(err, kerr.ClusterAuthorizationFailed):
		m.askIDAt, m.refusedID = now.Add(refusedIDDelay), true
		return true
	default:
		m.askIDAt = now.Add(maxRetryDelay)
	}
	return false
}

// landed takes the outcomes of a flight, one for each of its queues.
func (m *machine) landed(f *flight, outcomes []outcome, throttleMillis int32, now time.Time) {
	delete(m.flights, f.broker)
	if throttleMillis > 0 {
		m.throttledUntil[f.broker] = now.Add(time.Duration(throttleMillis) * time.Millisecond)
	}
	if len(f.queues) > 1 && outcomes[0].ErrorCode == noAnswer && f.bytes > maxJoinBytes {
		// Kafka closes the connection at a request above socket.request.max.bytes.
		m.smallFlightBytes, m.smallFlightsUntil = f.bytes/2, now.Add(smallFlightsFor)
	}
	for i, q := range f.queues {
		for _, e := range q.entries[:q.head.count] {
			if !e.part.answered { // otherwise the request may be back with its owner
				e.part.request.ThrottleMillis = max(e.part.request.ThrottleMillis, throttleMillis)
			}
		}
		first := q.entries[0].part
		told := !first.answered && first.request.Acks != AcksNone
		m.settle(q, f.broker, &outcomes[i], now)
		m.noteAttempt(q, f, &outcomes[i], told && first.answered)
		if len(q.entries) > 0 {
			m.waiting = append(m.waiting, q)
		}
	}
}

// noteAttempt tells the driver whether a write has failed. If Kafka refuses records for good and their
// client has been told so, nothing is tried again and nothing vanishes, so that is no failure of the lane.
func (m *machine) noteAttempt(q *queue, f *flight, o *outcome, told bool) {
	var failure error
	switch why, _ := passing(o); {
	case o.ErrorCode == 0, why == "" && told:
	case f.err != nil:
		failure = f.err
	default:
		failure = errorOf(o)
	}
	m.out.attempts = append(m.out.attempts, attempt{q.Partition, failure})
}

// settle decides whether a head is done, is sent again as it is, or is made anew.
func (m *machine) settle(q *queue, broker int32, o *outcome, now time.Time) {
	q.lastCode = o.ErrorCode
	if o.ErrorCode == 0 {
		m.stored(q, o)
		return
	}
	why, appended := passing(o)
	if why == "" {
		m.refused(q, broker, o, now)
		return
	}
	q.head.doubt = q.head.doubt || appended
	switch {
	case why == reasonLeader:
		m.out.delays = append(m.out.delays, delay{upstream.NoLeader, q.Topic})
	case why == reasonReplicas && !q.head.strict:
		m.out.delays = append(m.out.delays, delay{upstream.FewReplicas, q.Topic})
	}
	if q.head.doubt && !q.head.repeatable {
		m.failHead(q, errorOf(o))
		return
	}
	m.out.resent = append(m.out.resent, why)
	patient := o.ErrorCode == kerr.RequestTimedOut.Code && now.Before(relaxAt(q.entries[0].part.request))
	if why == reasonReplicas && q.head.strict && !patient {
		q.relaxedUntil = now.Add(relaxedFor)
		return
	}
	m.postpone(q, broker, now)
}

// passing returns why an outcome is worth another attempt, or "" if it is a refusal. It also
// reports whether Kafka may have appended the batch.
func passing(o *outcome) (why reason, appended bool) {
	switch o.ErrorCode {
	case notSent:
		return reasonUnreachable, false
	case noAnswer, kerr.NetworkException.Code:
		return reasonNoAnswer, true
	case kerr.NotLeaderForPartition.Code, kerr.LeaderNotAvailable.Code, kerr.ReplicaNotAvailable.Code,
		kerr.UnknownTopicOrPartition.Code, kerr.UnknownTopicID.Code: // the routes tell whether the topic is gone
		// A broker that loses the lead while it waits for followers tells where it put the batch.
		return reasonLeader, o.BaseOffset >= 0 && o.LogStartOffset >= 0
	case kerr.KafkaStorageError.Code:
		return reasonLeader, true
	case kerr.NotEnoughReplicas.Code:
		return reasonReplicas, false
	case kerr.RequestTimedOut.Code, kerr.NotEnoughReplicasAfterAppend.Code:
		return reasonReplicas, true
	}
	return "", false
}

func errorOf(o *outcome) error {
	if o.ErrorCode == noAnswer {
		return fmt.Errorf("no answer from Kafka, which may have stored the records: %w", kerr.RequestTimedOut)
	}
	err := kerr.ErrorForCode(o.ErrorCode)
	if o.ErrorMessage != nil && *o.ErrorMessage != "" {
		return fmt.Errorf("%s: %w", *o.ErrorMessage, err)
	}
	return err
}

// postpone delays a queue's next attempt at a broker, and asks for its route.
func (m *machine) postpone(q *queue, broker int32, now time.Time) {
	q.delay = pause.Backoff{Min: minRetryDelay, Max: maxRetryDelay}.After(q.delay)
	q.retryAt, q.failedAt = now.Add(q.delay), broker
	m.out.stale = append(m.out.stale, q.Topic)
}

// stored answers the entries of a head that Kafka has acknowledged.
func (m *machine) stored(q *queue, o *outcome) {
	offset := o.BaseOffset
	for _, e := range q.entries[:q.head.count] {
		p, records := e.part, headerOf(e.bytes).NumRecords
		if !p.answered && !p.placed {
			p.Result, p.placed = Result{Offset: offset, AppendTime: o.LogAppendTime, LogStart: o.LogStartOffset}, true
		}
		p.pieces--
		if p.pieces == 0 {
			m.answer(p, nil)
		}
		if q.head.stamped {
			q.sequence = (q.sequence + records) & math.MaxInt32 // it wraps to 0
		}
		offset += int64(records)
		m.memory.put(e.bytes)
	}
	if q.head.count > 1 { // otherwise its bytes are those of the entry
		m.memory.put(q.head.bytes)
	}
	q.entries = slices.Delete(q.entries, 0, q.head.count)
	q.head, q.delay, q.retryAt = head{}, 0, time.Time{}
}

// refused handles a head that Kafka will never take as it is. Where the lane's own changes to
// the batch may be the cause, it tries without them.
func (m *machine) refused(q *queue, broker int32, o *outcome, now time.Time) {
	code, first := kerr.TypedErrorForCode(o.ErrorCode), q.entries[0]
	tooLarge := code == kerr.MessageTooLarge || code == kerr.RecordListTooLarge
	switch {
	case !first.converted:
		if !first.part.answered {
			first.part.Result.BadRecords = o.ErrorRecords
		}
		m.failHead(q, errorOf(o))
		return
	case q.head.stamped && code == kerr.OutOfOrderSequenceNumber:
		// The leader knows the producer but not the head, so its log lacks that, whatever
		// an earlier attempt did.
		m.restamp(q, broker, now)
		return
	case q.head.doubt && !tooLarge && code != kerr.InvalidRecord && code != kerr.UnsupportedForMessageFormat:
		// Those three are about the bytes, so they also hold for an earlier attempt. After another
		// code, a changed head could be stored beside the first.
		m.failHead(q, errorOf(&outcome{ErrorCode: noAnswer}))
		return
	case q.head.stamped && (code == kerr.UnknownProducerID || code == kerr.InvalidProducerEpoch):
		m.restamp(q, broker, now)
		return
	case q.head.stamped && code == kerr.UnsupportedForMessageFormat:
		q.noStamps = true
	case q.head.count > 1:
		for i := range q.head.count {
			q.entries[i].alone = true
		}
		if tooLarge {
			q.joinBytes = len(q.head.bytes) / 2
		}
	case tooLarge && headerOf(first.bytes).NumRecords > 1:
		q.failedAt = broker
		m.splitFirst(q)
	default:
		m.failHead(q, errorOf(o))
		return
	}
	m.out.resent = append(m.out.resent, reasonRefused)
	m.unseal(q)
}

// restamp makes a queue begin again at sequence 0.
func (m *machine) restamp(q *queue, broker int32, now time.Time) {
	m.out.resent = append(m.out.resent, reasonSequence)
	m.unseal(q)
	m.postpone(q, broker, now)
}

func (m *machine) failHead(q *queue, err error) {
	for _, e := range q.entries[:q.head.count] {
		m.answer(e.part, err)
	}
	m.dropAnswered(q)
}
