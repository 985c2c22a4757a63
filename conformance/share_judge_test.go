package conformance

import (
	"encoding/binary"
	"fmt"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A shareTap is a proxy that sees the requests of share consumers before the daemon does. The
// function that it returns sees the response before the client does, and may change its numbers.
type shareTap func(client string, request kmsg.Request) func(kmsg.Response)

func (tap shareTap) relay(client net.Conn, address string) {
	defer client.Close()
	server, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	var awaited sync.Map // functions that take a response's body, by correlation id
	go func() {
		defer server.Close()
		relayFrames(server, client, func(frame []byte) {
			r := kbin.Reader{Src: frame}
			key, version, id, name := kmsg.Key(r.Int16()), r.Int16(), r.Uint32(), r.NullableString()
			if key != kmsg.ShareGroupHeartbeat && key != kmsg.ShareFetch && key != kmsg.ShareAcknowledge {
				return
			}
			kmsg.SkipTags(&r)
			request := key.Request()
			request.SetVersion(version)
			if request.ReadFrom(r.Src) != nil {
				return
			}
			see, response := tap(*name, request), request.ResponseKind()
			awaited.Store(id, func(body []byte) {
				if response.ReadFrom(body) == nil {
					see(response)
					copy(body, response.AppendTo(nil))
				}
			})
		})
	}()
	relayFrames(client, server, func(frame []byte) {
		if take, ok := awaited.LoadAndDelete(binary.BigEndian.Uint32(frame)); ok {
			take.(func([]byte))(frame[5:]) // after the id and the header's tags
		}
	})
}

// acceptsIn returns the offsets that a request accepts, by partition.
func acceptsIn(request kmsg.Request) map[int32][]int64 {
	accepts := map[int32][]int64{}
	add := func(partition int32, first, last int64, types []int8) {
		for offset := first; offset <= last; offset++ {
			if types[int(offset-first)%len(types)] == int8(kgo.AckAccept) {
				accepts[partition] = append(accepts[partition], offset)
			}
		}
	}
	switch r := request.(type) {
	case *kmsg.ShareFetchRequest:
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				for _, b := range p.AcknowledgementBatches {
					add(p.Partition, b.FirstOffset, b.LastOffset, b.AcknowledgeTypes)
				}
			}
		}
	case *kmsg.ShareAcknowledgeRequest:
		for _, t := range r.Topics {
			for _, p := range t.Partitions {
				for _, b := range p.AcknowledgementBatches {
					add(p.Partition, b.FirstOffset, b.LastOffset, b.AcknowledgeTypes)
				}
			}
		}
	}
	return accepts
}

type shareRecord struct {
	partition int32
	offset    int64
}

// shareJudge follows one group on one topic through a tap. The workers' output would not do: a
// client may hand out a record long after it has fetched it.
type shareJudge struct {
	mu        sync.Mutex
	delivered map[shareRecord]int
	accepted  map[shareRecord]bool      // a request said so; a kill may have taken its response
	confirmed map[shareRecord]time.Time // when a response first said so
	byClient  map[string]int            // confirmed accepts
	faults    []string
}

func newShareJudge() *shareJudge {
	return &shareJudge{delivered: map[shareRecord]int{}, accepted: map[shareRecord]bool{}, confirmed: map[shareRecord]time.Time{}, byClient: map[string]int{}}
}

func (j *shareJudge) tap(client string, request kmsg.Request) func(kmsg.Response) {
	j.mu.Lock()
	defer j.mu.Unlock()
	asked, accepts := time.Now(), acceptsIn(request)
	for partition, offsets := range accepts {
		for _, offset := range offsets {
			j.accepted[shareRecord{partition, offset}] = true
		}
	}
	return func(response kmsg.Response) {
		j.mu.Lock()
		defer j.mu.Unlock()
		switch r := response.(type) {
		case *kmsg.ShareFetchResponse:
			for _, t := range r.Topics {
				for _, p := range t.Partitions {
					j.confirm(client, p.Partition, accepts, p.AcknowledgeErrorCode)
					j.deliver(client, p, asked)
				}
			}
		case *kmsg.ShareAcknowledgeResponse:
			for _, t := range r.Topics {
				for _, p := range t.Partitions {
					j.confirm(client, p.Partition, accepts, p.ErrorCode)
				}
			}
		}
	}
}

func (j *shareJudge) confirm(client string, partition int32, accepts map[int32][]int64, code int16) {
	for _, offset := range accepts[partition] {
		if record := (shareRecord{partition, offset}); code == 0 && j.confirmed[record].IsZero() {
			j.confirmed[record] = time.Now()
			j.byClient[client]++
		}
	}
}

func (j *shareJudge) deliver(client string, p kmsg.ShareFetchResponseTopicPartition, asked time.Time) {
	for _, a := range p.AcquiredRecords {
		for record := (shareRecord{p.Partition, a.FirstOffset}); record.offset <= a.LastOffset; record.offset++ {
			j.delivered[record]++
			if at, done := j.confirmed[record]; done && !at.After(asked) {
				j.faults = append(j.faults, fmt.Sprintf("%s got %+v, whose accept was confirmed %v before it asked", client, record, asked.Sub(at)))
			}
		}
	}
}

func TestShareJudgeFindsARecordThatComesAgain(t *testing.T) {
	for code, faults := range map[int16]int{0: 1, 121: 0} {
		j := newShareJudge()
		j.confirm("a", 0, map[int32][]int64{0: {1}}, code)
		j.deliver("b", kmsg.ShareFetchResponseTopicPartition{AcquiredRecords: []kmsg.ShareFetchResponseTopicPartitionAcquiredRecord{{LastOffset: 2}}}, time.Now())
		if len(j.faults) != faults {
			t.Errorf("after an accept with code %d: %q", code, j.faults)
		}
	}
}
