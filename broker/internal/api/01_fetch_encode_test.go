package api

import (
	"bytes"
	"errors"
	"math/rand/v2"
	"os"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/testkit/soak"
)

// memoryRegion counts its releases.
type memoryRegion struct {
	b        []byte
	err      error
	released int
}

func (m *memoryRegion) ReadAt(b []byte, at int64) (int, error) { return copy(b, m.b[at:]), m.err }
func (m *memoryRegion) String() string                         { return "memory" }
func (m *memoryRegion) Size() int                              { return len(m.b) }
func (m *memoryRegion) Compacted() bool                        { return false }
func (m *memoryRegion) Next() int64                            { return 0 }
func (m *memoryRegion) Release()                               { m.released++ }
func (m *memoryRegion) File() (*os.File, int64)                { return nil, 0 }

// whole puts the regions where they belong.
func whole(around []byte, inserts []wire.Insert) []byte {
	var out []byte
	from := 0
	for _, i := range inserts {
		region := i.Region.(*memoryRegion)
		out = append(append(out, around[from:i.At]...), region.b...)
		from = i.At
		region.Release()
	}
	return append(out, around[from:]...)
}

var someBytes = func() []byte {
	b := make([]byte, 4*copyRegionBelow)
	_, _ = rand.NewChaCha8([32]byte{}).Read(b)
	return b
}()

// randomFetch returns a response and the same one with all records in memory.
func randomFetch(rng *rand.Rand, version int16) (scattered *fetchResponse, plain *kmsg.FetchResponse, regions []*memoryRegion) {
	records := func(n int) []byte {
		from := rng.IntN(len(someBytes) - n)
		return bytes.Clone(someBytes[from : from+n])
	}
	sizes := []int{1, 61, 126, 127, 128, 16_383, 16_384, copyRegionBelow - 1, copyRegionBelow, copyRegionBelow + 5}
	scattered = &fetchResponse{FetchResponse: kmsg.NewFetchResponse()}
	r := &scattered.FetchResponse
	r.Version, r.ThrottleMillis, r.ErrorCode, r.SessionID = version, rng.Int32(), int16(rng.Uint32()), rng.Int32()
	number := 0
	for range rng.IntN(4) {
		topic := kmsg.NewFetchResponseTopic()
		topic.Topic = string(records(rng.IntN(300)))
		copy(topic.TopicID[:], records(16))
		for range rng.IntN(4) {
			p := kmsg.NewFetchResponseTopicPartition()
			p.Partition, p.ErrorCode, p.PreferredReadReplica = rng.Int32(), int16(rng.Uint32()), rng.Int32()
			p.HighWatermark, p.LastStableOffset, p.LogStartOffset = rng.Int64(), rng.Int64(), rng.Int64()
			if rng.IntN(2) == 0 {
				p.AbortedTransactions = make([]kmsg.FetchResponseTopicPartitionAbortedTransaction, rng.IntN(3))
				for i := range p.AbortedTransactions {
					p.AbortedTransactions[i].ProducerID, p.AbortedTransactions[i].FirstOffset = rng.Int64(), rng.Int64()
				}
			}
			if rng.IntN(2) == 0 {
				p.DivergingEpoch.Epoch, p.DivergingEpoch.EndOffset = rng.Int32(), rng.Int64()
			}
			if rng.IntN(2) == 0 {
				p.CurrentLeader.LeaderID, p.CurrentLeader.LeaderEpoch = rng.Int32(), rng.Int32()
			}
			if rng.IntN(2) == 0 {
				p.RecordBatches = records(rng.IntN(200))
			}
			for range rng.IntN(3) {
				region := &memoryRegion{b: records(sizes[rng.IntN(len(sizes))])}
				regions = append(regions, region)
				scattered.regions = append(scattered.regions, placedRegion{number: number, Region: region})
			}
			topic.Partitions = append(topic.Partitions, p)
			number++
		}
		r.Topics = append(r.Topics, topic)
	}
	for range rng.IntN(3) {
		b := kmsg.NewFetchResponseBroker()
		b.NodeID, b.Host, b.Port = rng.Int32(), string(records(rng.IntN(200))), rng.Int32()
		if rng.IntN(2) == 0 {
			b.Rack = kmsg.StringPtr("rack")
		}
		r.Brokers = append(r.Brokers, b)
	}
	return scattered, plainFetch(scattered), regions
}

func plainFetch(r *fetchResponse) *kmsg.FetchResponse {
	plain := r.FetchResponse
	plain.Topics = nil
	number := 0
	for _, topic := range r.Topics {
		topic.Partitions = append([]kmsg.FetchResponseTopicPartition(nil), topic.Partitions...)
		for i := range topic.Partitions {
			p := &topic.Partitions[i]
			p.RecordBatches = append([]byte(nil), p.RecordBatches...)
			if r.Topics[len(plain.Topics)].Partitions[i].RecordBatches != nil && p.RecordBatches == nil {
				p.RecordBatches = []byte{}
			}
			for _, region := range r.regions {
				if region.number == number {
					p.RecordBatches = append(p.RecordBatches, region.Region.(*memoryRegion).b...)
				}
			}
			number++
		}
		plain.Topics = append(plain.Topics, topic)
	}
	return &plain
}

func TestFetchResponseIsEncodedAsByKmsg(t *testing.T) {
	seed := soak.Seed(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	for range 20 {
		for version := range int16(fetchMax + 1) {
			scattered, plain, regions := randomFetch(rng, version)
			before := []byte("what was there")
			around, inserts := scattered.AppendAround(bytes.Clone(before))
			got, want := whole(around, inserts), plain.AppendTo(before)
			if !bytes.Equal(got, want) {
				t.Fatalf("version %d: %d bytes, want %d", version, len(got), len(want))
			}
			for _, region := range regions {
				if region.released != 1 {
					t.Fatalf("version %d: a region of %d bytes was released %d times", version, len(region.b), region.released)
				}
			}
		}
	}
}

// What cannot be read leaves an error in its place, and the partitions beside it whole.
func TestFetchResponseWithoutWhatCannotBeRead(t *testing.T) {
	seed := soak.Seed(t)
	rng := rand.New(rand.NewPCG(seed, 0))
	broken := 0
	for range 200 {
		version := int16(rng.IntN(fetchMax + 1))
		scattered, _, regions := randomFetch(rng, version)
		for _, region := range regions {
			if rng.IntN(4) == 0 {
				region.err = errors.New("the disk sings")
			}
		}
		scattered.unreadable = func(int, error) kmsg.FetchResponseTopicPartition {
			broken++
			p := kmsg.NewFetchResponseTopicPartition()
			p.ErrorCode = 56
			return p
		}
		around, inserts := scattered.AppendAround(nil)
		got := whole(around, inserts)
		decoded := kmsg.NewPtrFetchResponse()
		decoded.Version = version
		if err := decoded.ReadFrom(got); err != nil || !bytes.Equal(decoded.AppendTo(nil), got) {
			t.Fatalf("version %d: %v, or bytes that do not belong", version, err)
		}
		for _, region := range regions {
			if region.released != 1 {
				t.Fatalf("version %d: a region of %d bytes was released %d times", version, len(region.b), region.released)
			}
		}
	}
	if broken == 0 {
		t.Error("nothing was broken")
	}
}
