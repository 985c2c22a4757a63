package lanes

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
