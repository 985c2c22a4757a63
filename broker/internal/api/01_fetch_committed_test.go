package api_test

import (
	"errors"
	"fmt"
	"reflect"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/internal/testkit/mutate"
)

// markedLog is the partition of the topic "orders". Tests write transactions straight into it.
type markedLog struct {
	*partition.Local
	t                *testing.T
	sequence, number [3]int32   // by producer
	awaited          chan int64 // the offsets that fetches wait for
}

func startMarked(t *testing.T) (*broker, *markedLog) {
	b, l := start(t, api.Options{}), &markedLog{t: t, awaited: make(chan int64, 100)}
	b.addTopic("orders", 1)
	b.replace("orders", 0, func(p partition.Partition) partition.Partition { l.Local = p.(*partition.Local); return l })
	return b, l
}

func (l *markedLog) Grown(offset int64) <-chan struct{} {
	l.awaited <- offset
	return l.Local.Grown(offset)
}

// write appends a record of 1,000 bytes, compressed with zstd. Its timestamp is its offset.
func (l *markedLog) write(id int64) {
	batch, _, _ := recordbatch.Cut(testBatch(1, l.End(), strings.Repeat("v", 1000)))
	batch.Attributes = recordbatch.Transactional | recordbatch.Zstd
	batch.ProducerID, batch.ProducerEpoch, batch.BaseSequence = id, 0, l.sequence[id]
	l.sequence[id]++
	body, _ := recordbatch.Compress(recordbatch.Zstd, 0, batch.Body)
	a, err := l.AppendInTransaction(batch.Encode(body), partition.Verification{Verified: true, Number: l.number[id]})
	l.synced(a.Next, err)
}

func (l *markedLog) finish(id int64, commit bool) {
	l.synced(l.AppendMarker(partition.Marker{ProducerID: id, Commit: commit, Number: l.number[id]}))
	l.number[id]++
}

func (l *markedLog) synced(next int64, err error) {
	if err = errors.Join(err, l.AwaitSynced(l.t.Context(), next)); err != nil {
		l.t.Fatal(err)
	}
}

// writeMixed commits offsets 0 and 4, aborts 2, and leaves 6 open.
func (l *markedLog) writeMixed() {
	for _, commit := range []bool{true, false, true} {
		l.write(1)
		l.finish(1, commit)
	}
	l.write(2)
}

// wantFetched compares a response's offsets, its list, and the records that franz-go takes from it.
func wantFetched(t *testing.T, resp kmsg.Response, want string) {
	t.Helper()
	p := &resp.(*kmsg.FetchResponse).Topics[0].Partitions[0]
	var aborted, records []int64
	for _, a := range p.AbortedTransactions {
		aborted = append(aborted, a.FirstOffset)
	}
	read, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{IsolationLevel: kgo.ReadCommitted()}, p, kgo.DefaultDecompressor(), nil)
	for _, r := range read.Records {
		records = append(records, r.Offset)
	}
	if got := fmt.Sprintf("stable %d of %d, aborted %v, records %v", p.LastStableOffset, p.HighWatermark, aborted, records); got != want || read.Err != nil {
		t.Fatalf("version %d: %s, want %s (error %v)", resp.GetVersion(), got, want, read.Err)
	}
}

func isolated(req *kmsg.FetchRequest) *kmsg.FetchRequest {
	req.IsolationLevel = 1
	return req
}

func TestIsolationInEveryVersion(t *testing.T) {
	b, l := startMarked(t)
	l.writeMixed()
	c := b.dial(t)
	for version := int16(0); version <= 18; version++ {
		from := func(offset int64, maxBytes int32) *kmsg.FetchRequest {
			return fetchRequest(version, b.topic("orders"), fetchFrom{0, offset, maxBytes, -1})
		}
		if version < 4 {
			wantFetched(t, ask[kmsg.Response](c, from(0, 0)), "stable -1 of 7, aborted [], records [0 2 4 6]")
			continue
		}
		wantFetched(t, ask[kmsg.Response](c, from(0, 0)), "stable 6 of 7, aborted [], records [0 2 4 6]")
		wantFetched(t, ask[kmsg.Response](c, isolated(from(0, 0))), "stable 6 of 7, aborted [2], records [0 4]")
		wantFetched(t, ask[kmsg.Response](c, isolated(from(4, 0))), "stable 6 of 7, aborted [], records [4]")
		wantFetched(t, ask[kmsg.Response](c, isolated(from(7, 0))), "stable 6 of 7, aborted [], records []")
		if version < 10 { // all batches fit, but only the first does uncompressed
			wantFetched(t, ask[kmsg.Response](c, isolated(from(0, 1500))), "stable 6 of 7, aborted [], records [0]")
		}
	}
}

func TestIsolationWaitsForTheMarker(t *testing.T) {
	b, l := startMarked(t)
	c, req := b.dial(t), isolated(fetchRequest(12, b.topic("orders"), fetchFrom{epoch: -1}))
	req.MaxWaitMillis = 60_000
	id := c.send(req)
	for range 3 {
		select {
		case offset := <-l.awaited:
			if offset != l.End() {
				t.Fatalf("the fetch waits for offset %d of %d", offset, l.End())
			}
		case <-b.done:
			t.Fatal("the fetch is answered before the marker")
		}
		l.write(1)
	}
	l.finish(1, true)
	wantFetched(t, c.receive(req, id), "stable 4 of 4, aborted [], records [0 1 2]")
}

func TestIsolationInASession(t *testing.T) {
	b, l := startMarked(t)
	c, _ := b.beginSession(t, 12, "orders", fetchFrom{epoch: -1})
	l.write(1)
	l.write(2)
	l.finish(2, false)
	wantFetched(t, ask[kmsg.Response](c.rawClient, isolated(c.request(0))), "stable 0 of 3, aborted [], records []")
	c.wantNews("the transaction is still open", ask[*kmsg.FetchResponse](c.rawClient, isolated(c.request(0))))
	req := isolated(c.request(60_000))
	id := c.send(req)
	l.finish(1, true)
	wantFetched(t, c.receive(req, id), "stable 4 of 4, aborted [1], records [0]")
}

func TestIsolationListsAnAbortOnce(t *testing.T) {
	b, l := startMarked(t)
	l.write(1)
	l.synced(1, l.Roll())
	l.finish(1, false)
	l.write(1)
	l.finish(1, true)
	req := isolated(fetchRequest(12, b.topic("orders"), fetchFrom{epoch: -1}))
	req.MinBytes, req.MaxWaitMillis = 200, 60_000 // more than the first segment has
	wantFetched(t, ask[kmsg.Response](b.dial(t), req), "stable 4 of 4, aborted [0], records []")
}

func TestIsolationInListOffsets(t *testing.T) {
	b, l := startMarked(t)
	l.writeMixed()
	c := b.dial(t)
	for question, byLevel := range map[int64][2]int64{-1: {7, 6}, -2: {0, 0}, 3: {4, 4}, 5: {6, -1}} {
		for level, want := range byLevel {
			req := listRequest(7, "orders", 0, question, -1)
			req.IsolationLevel = int8(level)
			if got := ask[*kmsg.ListOffsetsResponse](c, req).Topics[0].Partitions[0]; got.Offset != want || got.ErrorCode != 0 || got.UnknownTags.Len() > 0 {
				t.Errorf("time %d at level %d: %+v, want offset %d", question, level, got, want)
			}
		}
	}
}

func TestDescribeProducersWithTransactions(t *testing.T) {
	b, l := startMarked(t)
	l.writeMixed()
	l.finish(0, false)
	req := &kmsg.DescribeProducersRequest{Topics: []kmsg.DescribeProducersRequestTopic{{Topic: "orders", Partitions: []int32{0}}}}
	var got [][3]int64
	for _, p := range ask[*kmsg.DescribeProducersResponse](b.dial(t), req).Topics[0].Partitions[0].ActiveProducers {
		got = append(got, [3]int64{p.ProducerID, int64(p.LastSequence), p.CurrentTxnStartOffset})
	}
	if want := [][3]int64{{0, -1, -1}, {1, 2, -1}, {2, 0, 6}}; !reflect.DeepEqual(got, want) {
		t.Errorf("id, last sequence and start: %v, want %v", got, want)
	}
}

func TestMutantsOfIsolation(t *testing.T) {
	type mutant mutate.Mutant
	mutants := []mutant{
		{"an abort is listed twice", "01_fetch_read.go", " || part.midAbort {", " {"},
		{"an abort beyond the response is listed", "01_fetch_committed.go", "a.First >= part.next", "false"},
		{"a fetch waits for records that are there", "01_fetch_committed.go", "max(part.next, part.held)", "part.next"},
		{"open records end the wait", "01_fetch_read.go", "part.awaited() > awaited", "awaited < 0"},
		{"a time finds an open record", "02_list_offsets.go", "ok && at.Offset < partition.ReadableEnd(p, committed)", "ok"},
	}
	mutate.Run(t, mutate.CaughtBy("TestIsolation.*", mutants), `--- FAIL: \w+`)
}
