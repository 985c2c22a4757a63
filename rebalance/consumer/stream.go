package consumer

import (
	"context"
	"errors"
	"io"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/rebalance/membership"
)

// A Stream delivers records one at a time, from its share of one topic's partitions or, with
// a filter, of all selected topics. It is not safe for concurrent use; read each Stream from
// its own goroutine.
//
// A record counts as consumed when the caller asks for the next one. Until then the consumer
// neither commits it nor releases its partition, and so a stop does not end.
type Stream struct {
	Topic  string // empty if a filter selects the topics
	Number int32

	offers chan *offer
	inHand *offer        // the record that was taken last, if it is not finished
	ended  chan struct{} // closed when the consumer has stopped
}

// offer is a record that waits to be taken, and then to be finished.
type offer struct {
	record   *Record
	ticket   *ticket
	finished chan bool // receives false if the record was returned unfinished
}

var (
	// errNotTaken means that the partition was revoked before the application took the
	// record.
	errNotTaken = errors.New("record was not taken")
	// errPutBack means that there was a pause or seek before the application took the record.
	errPutBack = errors.New("record is put back")
)

func newStreams(s membership.Subscription) map[streamID]*Stream {
	streams := map[streamID]*Stream{}
	add := func(topic string, n int32) {
		for i := range n {
			streams[streamID{topic, i}] = &Stream{Topic: topic, Number: i, offers: make(chan *offer), ended: make(chan struct{})}
		}
	}
	if s.Pattern != "" {
		add("", s.Streams)
	}
	for topic, n := range s.Topics {
		add(topic, n)
	}
	return streams
}

// Streams returns the streams of a consumer without a handler, sorted by topic and number.
// The caller must read all of them, or their partitions make no progress.
func (c *Consumer) Streams() []*Stream {
	return slices.SortedFunc(maps.Values(c.streams), func(a, b *Stream) int {
		if a.Topic != b.Topic {
			return strings.Compare(a.Topic, b.Topic)
		}
		return int(a.Number - b.Number)
	})
}

// Next finishes the record that it returned last, and waits for the next one. It
// returns io.EOF once the consumer has stopped, and the error of ctx when that ends. A caller
// that may leave its loop with a record should defer [Stream.Unread].
func (s *Stream) Next(ctx context.Context) (*Record, error) {
	s.answer(true)
	for {
		select {
		case o := <-s.offers:
			// The partition may have been lost, paused or moved while the record waited.
			if !o.record.Owned() || !o.ticket.stands() {
				o.finished <- false
				continue
			}
			s.inHand = o
			return o.record, nil
		case <-s.ended:
			return nil, io.EOF
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

// All iterates over the records until ctx ends or the consumer stops. A record counts as
// consumed when its iteration completes. If the loop exits early, the current record is not
// consumed, and the Stream delivers it again.
func (s *Stream) All(ctx context.Context) iter.Seq[*Record] {
	return func(yield func(*Record) bool) {
		for {
			r, err := s.Next(ctx)
			if err != nil {
				return
			}
			if !yield(r) {
				s.Unread()
				return
			}
		}
	}
}

// Unread gives back the record that Next returned last, unless it is finished. The record is
// delivered again, and no longer delays a release or a stop.
func (s *Stream) Unread() { s.answer(false) }

func (s *Stream) answer(finished bool) {
	if s.inHand != nil {
		s.inHand.finished <- finished
		s.inHand = nil
	}
}

// hand offers a record to the stream's reader, and returns when the record is finished.
func (s *Stream) hand(ctx context.Context, t *ticket, r *Record) error {
	for {
		if !t.stands() {
			return errPutBack
		}
		o := &offer{record: r, ticket: t, finished: make(chan bool, 1)}
		t.o.calling.Store(false) // a record that nobody has taken is not at fault
		select {
		case s.offers <- o:
			t.o.calling.Store(true)
		case <-t.o.Revoked():
			return errNotTaken
		case <-ctx.Done():
			return ErrNotOwned
		}
		select {
		case finished := <-o.finished:
			if finished {
				return nil
			}
		case <-ctx.Done():
			t.o.kept = o
			return ErrNotOwned
		}
	}
}
