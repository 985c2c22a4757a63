//go:build integration

package tests

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

func TestFetchInEveryVersionAndCodec(t *testing.T) {
	codecs := []kgo.CompressionCodec{kgo.NoCompression(), kgo.GzipCompression(), kgo.SnappyCompression(), kgo.Lz4Compression(), kgo.ZstdCompression()}
	r := newFetchRig(t, int32(len(codecs)), nil)
	var producers []*kgo.Client
	for _, codec := range codecs {
		producers = append(producers, r.producer(kgo.ProducerBatchCompression(codec)))
	}
	writeAll := func(first, end int) {
		for i, producer := range producers {
			r.write(producer, int32(i), first, end, 500)
		}
	}
	writeAll(0, 300)
	readers := map[*kgo.Client]int16{}
	for version := range int16(19) {
		opts := []kgo.Opt{kgo.ConsumeTopics("orders"), kgo.FetchMaxPartitionBytes(50_000), kgo.FetchMaxWait(time.Minute)}
		readers[r.reader(version, opts...)] = version
		if version == 7 || version == 13 {
			readers[r.reader(version, append(opts, kgo.DisableFetchSessions())...)] = version
		}
	}
	for c := range readers {
		r.expect(c, len(codecs), 0, 300, 500)
	}
	for n := 300; n < 303; n++ {
		writeAll(n, n+1)
		for c := range readers {
			r.expect(c, len(codecs), n, n+1, 500)
		}
	}
	writeAll(303, 304)
	for c, version := range readers {
		for partition, records := range r.poll(c, len(codecs)) {
			want := uint8(partition) // the number of its codec
			if want == recordbatch.Zstd && version < 10 || want == recordbatch.Lz4 && version < 2 {
				want = recordbatch.None
			}
			if got := records[0]; got.Attrs.CompressionType() != want || (len(got.Headers) > 0) != (version >= 4) {
				t.Errorf("version %d, partition %d: codec %d, headers %v", version, partition, got.Attrs.CompressionType(), got.Headers)
			}
		}
	}
	// 21 readers have each got all of it.
	fetched, served := r.metric(`read_bytes_total{from="kafka"}`), r.metric(`read_bytes_total{from="chunk"}`)+r.metric(`read_bytes_total{from="window"}`)
	if converted := r.metric(`converted_bytes_total{direction="fetch"}`); fetched == 0 || served < 4*fetched || converted == 0 || r.metric("buffer_bytes") == 0 {
		t.Errorf("%d bytes fetched, %d converted, %d served", fetched, converted, served)
	}
}

func TestFetchFromKafka28WithSCRAM(t *testing.T) {
	const password = "secret"
	r := newFetchRig(t, 2, func(cfg *broker.Config) {
		cfg.KafkaCredentials = broker.KafkaCredentials{SASL: "scram-sha-256", User: "muster", PasswordFile: textFile(t, password)}
	}, kfake.MaxVersions(kversion.V2_8_0()), kfake.EnableSASL(), kfake.Superuser("SCRAM-SHA-256", "muster", password))
	producer := r.producer(kgo.SASL(scram.Auth{User: "muster", Pass: password}.AsSha256Mechanism()))
	c := r.reader(0, kgo.ConsumeTopics("orders"))
	for n := range 3 {
		r.write(producer, 0, n, n+1, 10)
		r.write(producer, 1, n, n+1, 10)
		r.expect(c, 2, n, n+1, 10)
	}
}

func TestFetchWithSmallLimits(t *testing.T) {
	r := newFetchRig(t, 1, nil)
	random := rand.NewChaCha8([32]byte{})
	var records []*kgo.Record
	for range 100 { // one compressed batch of over 50 KB
		records = append(records, &kgo.Record{Value: make([]byte, 1000)})
		_, _ = random.Read(records[len(records)-1].Value[:500])
	}
	producer := r.producer(kgo.ProducerBatchCompression(kgo.GzipCompression()), kgo.ManualFlushing())
	for _, record := range records {
		producer.Produce(r.ctx, record, nil)
	}
	if err := producer.Flush(r.ctx); err != nil {
		t.Fatal(err)
	}
	for version := range int16(5) {
		c := r.reader(version)
		got := r.send(c, r.request(40, 3000))
		read := fetchRecords(got, 40, kgo.ReadUncommitted())
		if len(read) < 2 || read[0].Offset != 40 || !slices.Equal(read[0].Value, records[40].Value) || got.HighWatermark != 100 || version < 3 && len(got.RecordBatches) > 3000 {
			t.Errorf("version %d: %d records in %d bytes, end %d", version, len(read), len(got.RecordBatches), got.HighWatermark)
		}
		// Before version 3, a piece of a message tells the client that its limit is too small.
		got = r.send(c, r.request(40, 100))
		if read = fetchRecords(got, 40, kgo.ReadUncommitted()); version < 3 && len(got.RecordBatches) != 100 || version >= 3 && len(read) == 0 {
			t.Errorf("version %d: %d records in %d bytes for a limit of 100", version, len(read), len(got.RecordBatches))
		}
	}
}

func TestFetchFromSegmentsInOldFormats(t *testing.T) {
	r := newFetchRig(t, 1, nil)
	seal := func(b []byte) []byte {
		binary.BigEndian.PutUint32(b[8:], uint32(len(b)-12))
		binary.BigEndian.PutUint32(b[12:], crc32.ChecksumIEEE(b[16:]))
		return b
	}
	inner := seal((&kmsg.MessageV1{Offset: 0, Magic: 1, Timestamp: 7, Value: []byte("11")}).AppendTo(nil))
	inner = append(inner, seal((&kmsg.MessageV1{Offset: 2, Magic: 1, Timestamp: 7, Value: []byte("13")}).AppendTo(nil))...)
	packed, _ := recordbatch.Compress(recordbatch.Gzip, 0, inner)
	batch := recordbatch.Header{BaseOffset: 14, NumRecords: 1, ProducerID: -1}
	log := slices.Concat(seal((&kmsg.MessageV0{Offset: 10, Value: []byte("10")}).AppendTo(nil)),
		seal((&kmsg.MessageV1{Offset: 13, Magic: 1, Attributes: recordbatch.Gzip, Timestamp: 7, Value: packed}).AppendTo(nil)),
		batch.Encode((&recordbatch.Record{Value: []byte("14")}).Append(nil)))
	r.kafka.ControlKey(kmsg.Fetch.Int16(), func(in kmsg.Request) (kmsg.Response, error, bool) {
		r.kafka.KeepControl()
		req, resp := in.(*kmsg.FetchRequest), in.ResponseKind().(*kmsg.FetchResponse)
		p := kmsg.NewFetchResponseTopicPartition()
		p.HighWatermark, p.LastStableOffset, p.LogStartOffset, p.RecordBatches = 100, 100, 10, append(slices.Clip(log), log[:30]...)
		resp.Topics = []kmsg.FetchResponseTopic{{TopicID: req.Topics[0].TopicID, Partitions: []kmsg.FetchResponseTopicPartition{p}}}
		return resp, nil, true
	})
	for version, magic := range map[int16]byte{0: 0, 2: 1, 4: 2, 12: 2} {
		got := r.send(r.reader(version), r.request(10, 1<<20))
		var read []string
		for _, record := range fetchRecords(got, 10, kgo.ReadUncommitted()) {
			read = append(read, fmt.Sprintf("%d=%s", record.Offset, record.Value))
		}
		if !slices.Equal(read, []string{"10=10", "11=11", "13=13", "14=14"}) || got.RecordBatches[16] != magic {
			t.Errorf("version %d: %v, error %d", version, read, got.ErrorCode)
		}
	}
}

func TestFetchCommittedRecords(t *testing.T) {
	r := newFetchRig(t, 1, nil)
	producer := r.producer(kgo.TransactionalID("t"), kgo.TransactionTimeout(5*time.Minute))
	transaction := func(n int) {
		if err := producer.BeginTransaction(); err != nil {
			t.Fatal(err)
		}
		r.write(producer, 0, n, n+1, 0)
	}
	for n, commit := range []kgo.TransactionEndTry{kgo.TryCommit, kgo.TryAbort, kgo.TryCommit} { // offsets 0, 2 and 4
		transaction(n)
		if err := producer.EndTransaction(r.ctx, commit); err != nil {
			t.Fatal(err)
		}
	}
	transaction(3) // offset 6 stays open
	c := r.reader(11)
	offsets := func(records []*kgo.Record) (list []int64) {
		for _, record := range records {
			list = append(list, record.Offset)
		}
		return list
	}
	// The second begins behind the abort marker, in the same chunk.
	for _, want := range [][]int64{{0, 4}, {4}} {
		req := r.request(want[0], 1<<20)
		req.IsolationLevel = 1
		got := r.send(c, req)
		if read := offsets(fetchRecords(got, want[0], kgo.ReadCommitted())); !slices.Equal(read, want) || got.LastStableOffset != 6 || got.HighWatermark != 7 {
			t.Errorf("offsets %v, want %v; stable end %d, end %d", read, want, got.LastStableOffset, got.HighWatermark)
		}
	}
	if read := offsets(fetchRecords(r.send(r.reader(0), r.request(0, 1<<20)), 0, kgo.ReadUncommitted())); !slices.Equal(read, []int64{0, 2, 4, 6}) {
		t.Errorf("an old client reads offsets %v", read)
	}
	consumer := r.reader(12, kgo.ConsumeTopics("orders"), kgo.FetchIsolationLevel(kgo.ReadCommitted()), kgo.FetchMaxWait(time.Minute))
	r.poll(consumer, 2)
	if err := producer.EndTransaction(r.ctx, kgo.TryAbort); err != nil {
		t.Fatal(err)
	}
	r.write(r.direct, 0, 4, 5, 0)
	if read := offsets(r.poll(consumer, 1)[0]); read[0] != 8 {
		t.Errorf("offset %d follows a transaction that was aborted at the end of the log", read[0])
	}
	transaction(5) // offset 9
	if err := producer.EndTransaction(r.ctx, kgo.TryCommit); err != nil {
		t.Fatal(err)
	}
	r.poll(consumer, 1)
	// An old client that reads to the end stops before the last marker.
	if got := r.send(r.reader(1), r.request(10, 1000)); got.HighWatermark != 10 {
		t.Errorf("an old client is told that the log ends at %d", got.HighWatermark)
	}
}

// The partitions have more than one response may take.
func TestFetchServesEveryPartitionInTurn(t *testing.T) {
	const partitions, records, size = 30, 20, 10_000
	r := newFetchRig(t, partitions, func(cfg *broker.Config) { cfg.KafkaBuffer = 16 << 20 })
	for partition := range int32(partitions) {
		r.write(r.direct, partition, 0, records, size)
	}
	for _, version := range []int16{0, 3, 4, 12} {
		r.expect(r.reader(version, kgo.ConsumeTopics("orders"), kgo.FetchMaxWait(time.Minute)), partitions, 0, records, size)
	}
}

// Partition 1 is in the buffer and fills the response at once. Partition 0 is not, but is the first.
func TestFetchServesTheFirstPartitionThoughItComesLast(t *testing.T) {
	r := newFetchRig(t, 2, nil)
	r.write(r.direct, 0, 0, 1, 5000)
	r.write(r.direct, 1, 0, 1, 5000)
	c, req := r.reader(11), r.request(0, 100)
	first := req.Topics[0].Partitions[0]
	req.MaxBytes, req.Topics[0].Partitions[0].Partition = 100, 1
	r.send(c, req)
	req.Topics[0].Partitions = []kmsg.FetchRequestTopicPartition{first, req.Topics[0].Partitions[0]}
	began := time.Now()
	if got := r.send(c, req); len(got.RecordBatches) == 0 && time.Since(began) < 2*time.Second {
		t.Errorf("no records, and error %d", got.ErrorCode)
	}
}
