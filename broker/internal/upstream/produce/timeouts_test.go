package produce

import (
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// stalled is a machine whose only broker waits for a follower.
type stalled struct {
	*machine
	now time.Time
}

func newStalled() *stalled {
	s := &stalled{newMachine(new(memory)), time.Unix(1e9, 0)}
	s.identified(producer{id: 1}, nil, s.now)
	return s
}

func (s *stalled) write(partition int32, acks int16, converted bool, timeout time.Duration) {
	b := recordbatch.Builder{MaxBytes: 1 << 10}
	b.Add(s.now.UnixMilli(), nil, []byte("v"))
	bytes := b.Finish()
	stamp(bytes, noProducer, -1)
	r := &Request{Acks: acks, Received: s.now, Deadline: s.now.Add(timeout), ClientDeadline: s.now.Add(timeout), sender: &sender{}}
	_ = r.add(Partition{Topic: "t", Number: partition}, batch{bytes, converted})
	s.submit(r)
}

// fly returns the next flight, which has timed out by then.
func (s *stalled) fly() *flight {
	s.out = output{}
	s.dispatch(func(Partition) (int32, error) { return 1, nil }, s.now)
	f := s.out.send[0]
	outcomes := make([]outcome, len(f.queues))
	for i := range outcomes {
		outcomes[i].ErrorCode = kerr.RequestTimedOut.Code
	}
	s.now = s.now.Add(f.timeout)
	s.landed(f, outcomes, 0, s.now)
	s.now = s.now.Add(maxRetryDelay)
	return f
}

func TestARepeatableBatchDoesNotHoldItsLane(t *testing.T) {
	s := newStalled()
	s.write(0, AcksAll, true, 27*time.Second)
	if f := s.fly(); f.timeout > 2*time.Second {
		t.Errorf("Kafka may wait for %v", f.timeout)
	}
}

func TestABatchWithoutSequenceKeepsItsTimeout(t *testing.T) {
	s := newStalled()
	s.write(0, AcksAll, false, 27*time.Second)
	s.write(1, AcksLeader, true, 9*time.Second)
	s.write(2, AcksAll, false, 9*time.Second)
	if f := s.fly(); len(f.queues) != 3 || f.timeout != 27*time.Second {
		t.Errorf("Kafka may wait for %v, for %d partitions", f.timeout, len(f.queues))
	}
}

func TestAnOldProducerWaitsForReplicasHalfItsTime(t *testing.T) {
	s := newStalled()
	s.write(0, AcksLeader, true, 28*time.Second)
	began, asked := s.now, s.now
	for s.fly().acks == AcksAll {
		asked = s.now
	}
	if waited := asked.Sub(began); waited < 14*time.Second || waited > 16*time.Second {
		t.Errorf("the lane settled for the leader after %v", waited)
	}
}

// leaving returns the flights that start after some time.
func (s *stalled) leaving(after time.Duration) []*flight {
	route := func(Partition) (int32, error) { return 1, nil }
	s.out, s.now = output{}, s.now.Add(after)
	s.tick(route, s.now)
	s.dispatch(route, s.now)
	return s.out.send
}

func TestTheWaitForAQuotaIsNoTimeout(t *testing.T) {
	for _, clientLeaves := range []bool{false, true} {
		s, gone := newStalled(), make(chan struct{})
		s.write(0, AcksLeader, true, 9*time.Second)
		s.landed(s.leaving(0)[0], make([]outcome, 1), 20_000, s.now)
		s.write(0, AcksLeader, true, 9*time.Second)
		part := s.waiting[0].entries[0].part
		part.request.sender.gone = gone
		if len(s.leaving(0))+len(s.leaving(19*time.Second)) > 0 || part.answered {
			t.Fatalf("the batch has not waited for the quota: %v", part.Result.Err)
		}
		if clientLeaves {
			close(gone)
		}
		if sent := len(s.leaving(time.Second)) > 0; sent == clientLeaves || part.answered != clientLeaves {
			t.Errorf("client leaves: %v, sent: %v, error: %v", clientLeaves, sent, part.Result.Err)
		}
	}
}

func TestARequestThatKafkaDoesNotTakeGetsSmaller(t *testing.T) {
	s := newStalled()
	for partition := range int32(2) {
		s.write(partition, AcksAll, true, time.Minute)
		first := &s.waiting[partition].entries[0]
		first.bytes = append(first.bytes, make([]byte, 1<<20)...)
	}
	s.landed(s.leaving(0)[0], []outcome{{ErrorCode: noAnswer}, {ErrorCode: noAnswer}}, 0, s.now)
	if f := s.leaving(time.Second)[0]; len(f.queues) != 1 {
		t.Errorf("the next request has %d batches", len(f.queues))
	}
}
