package rawfetch

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"sync"

	"github.com/twmb/franz-go/pkg/kgo"
)

// A Shelf keeps the batches of fetch responses while their envelopes pass through the client. An
// envelope has only a receipt for its batches, so the client neither copies nor decodes them.
// A Shelf is safe for concurrent use.
type Shelf struct {
	mark []byte // begins each receipt; it is random, so no other value does

	mu        sync.Mutex
	serial    uint64
	responses map[uint64][][]byte // by serial number: the batches of each partition, until they are taken
	newest    map[string][keptResponses]uint64
}

// keptResponses is how many responses of one broker a Shelf keeps. The client does not say when it
// drops a response, so the oldest makes room. The client buffers one response for each broker, and
// asks for the next as soon as that one is polled.
const keptResponses = 2

// NewShelf returns an empty Shelf.
func NewShelf() *Shelf {
	return &Shelf{mark: []byte(rand.Text()), responses: map[uint64][][]byte{}, newest: map[string][keptResponses]uint64{}}
}

// receipt follows the mark in the value of an envelope.
type receipt struct {
	Serial uint64
	Index  uint32
	First  int64 // the first offset of the batches
}

// keep stores the batches of a broker's response, and returns a receipt for each element.
func (s *Shelf) keep(broker string, batches [][]byte) (receipts [][]byte) {
	if len(batches) == 0 {
		return nil
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.serial++
	newest := s.newest[broker]
	delete(s.responses, newest[0])
	copy(newest[:], newest[1:])
	newest[keptResponses-1] = s.serial
	s.newest[broker], s.responses[s.serial] = newest, batches
	for i, data := range batches {
		value, _ := binary.Append(bytes.Clone(s.mark), binary.BigEndian, receipt{s.serial, uint32(i), Batch(data).First()}) // its size is fixed
		receipts = append(receipts, value)
	}
	return receipts
}

// A DroppedError means that a Shelf no longer has the batches of an envelope. The client has moved
// past them, so the caller must fetch the partition again, and ignore its envelopes until then.
type DroppedError struct {
	First int64 // the first offset of the batches
}

func (e *DroppedError) Error() string {
	return fmt.Sprintf("the batches from offset %d on were dropped before they were polled", e.First)
}

// Redeem replaces the receipts in a poll's envelopes by their batches. Call it once for each poll. A
// partition whose batches are gone has no records afterwards, and a [*DroppedError].
func (s *Shelf) Redeem(fetches kgo.Fetches) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, f := range fetches {
		for _, t := range f.Topics {
			for i := range t.Partitions {
				s.redeem(&t.Partitions[i])
			}
		}
	}
}

func (s *Shelf) redeem(p *kgo.FetchPartition) {
	for _, envelope := range p.Records {
		fields, marked := bytes.CutPrefix(envelope.Value, s.mark)
		var r receipt
		if _, err := binary.Decode(fields, binary.BigEndian, &r); !marked || err != nil {
			continue
		}
		batches := s.responses[r.Serial]
		if int(r.Index) >= len(batches) || batches[r.Index] == nil {
			p.Records, p.Err = nil, &DroppedError{r.First}
			return
		}
		envelope.Value, batches[r.Index] = batches[r.Index], nil
	}
}
