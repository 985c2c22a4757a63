//go:build integration

package tests

import (
	"context"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
)

// produceRig is a daemon and its Kafka.
type produceRig struct {
	kafka  *kfake.Cluster
	daemon *upstreamtest.Daemon
}

func newProduceRig(t *testing.T, opts ...kfake.Opt) *produceRig {
	kafka := upstreamtest.Kafka(t, opts...)
	cfg := upstreamtest.Config(t, kafka)
	cfg.HTTP = "127.0.0.1:0"
	return &produceRig{kafka, upstreamtest.Start(t, cfg)}
}

// metric returns the value of a series as text.
func (r *produceRig) metric(t *testing.T, series string) string {
	resp, err := http.Get("http://" + r.daemon.HTTPAddress() + "/metrics")
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	page, err := io.ReadAll(resp.Body)
	_, rest, found := strings.Cut(string(page), "\n"+series+" ")
	if !found {
		t.Fatalf("no metric %s (read error: %v)", series, err)
	}
	value, _, _ := strings.Cut(rest, "\n")
	return value
}

// rawProducer writes to partition 0 of its own topic. It sends each request once, as it is.
type rawProducer struct {
	*testing.T
	*produceRig
	topic          string
	conn           net.Conn
	version, acks  int16
	timeoutMillis  int32
	throttleMillis int32 // of the last answer
}

// producer creates a topic that is named after the test, and connects to the daemon.
func (r *produceRig) producer(t *testing.T, version, acks int16, configs map[string]string) *rawProducer {
	p := &rawProducer{T: t, produceRig: r, version: version, acks: acks, timeoutMillis: 120_000,
		topic: fmt.Sprintf("t%x", crc32.ChecksumIEEE([]byte(t.Name())))}
	if err := r.kafka.CreateTopic(p.topic, 1, configs); err != nil {
		t.Fatal(err)
	}
	mirrorTopic(t, r.daemon, p.topic, false)
	p.connect()
	return p
}

func (p *rawProducer) connect() {
	conn, err := net.Dial("tcp", p.daemon.Address())
	if err != nil {
		p.Fatal(err)
	}
	p.Cleanup(func() { conn.Close() })
	_ = conn.SetDeadline(time.Now().Add(upstreamtest.Patience))
	p.conn = conn
}

func (p *rawProducer) frame(records []byte) []byte {
	req := &kmsg.ProduceRequest{Version: p.version, Acks: p.acks, TimeoutMillis: p.timeoutMillis, Topics: []kmsg.ProduceRequestTopic{{
		Topic: p.topic, Partitions: []kmsg.ProduceRequestTopicPartition{{Records: records}}}}}
	if p.version >= 13 {
		req.Topics[0].TopicID = p.kafka.TopicInfo(p.topic).TopicID
	}
	return kmsg.NewRequestFormatter().AppendRequest(nil, req, 1)
}

func (p *rawProducer) sendRaw(records []byte) {
	p.Helper()
	if _, err := p.conn.Write(p.frame(records)); err != nil {
		p.Fatal(err)
	}
}

// send sends values in the format of the producer's version.
func (p *rawProducer) send(values ...string) {
	p.Helper()
	if p.version < 3 {
		p.sendRaw(messageSetOf(int8(p.version/2), values...))
	} else {
		p.sendRaw(plainBatchOf(values...))
	}
}

// receive reads an answer, and checks its code.
func (p *rawProducer) receive(want *kerr.Error) kmsg.ProduceResponseTopicPartition {
	p.Helper()
	var size [4]byte
	if _, err := io.ReadFull(p.conn, size[:]); err != nil {
		p.Fatal(err)
	}
	frame := make([]byte, binary.BigEndian.Uint32(size[:]))
	if _, err := io.ReadFull(p.conn, frame); err != nil {
		p.Fatal(err)
	}
	resp, body := kmsg.ProduceResponse{Version: p.version}, frame[4:]
	if resp.IsFlexible() {
		body = body[1:]
	}
	if err := resp.ReadFrom(body); err != nil {
		p.Fatal(err)
	}
	got := resp.Topics[0].Partitions[0]
	p.throttleMillis = resp.ThrottleMillis
	if err := kerr.TypedErrorForCode(got.ErrorCode); err != want {
		p.Fatalf("the answer is %v, want %v", err, want)
	}
	return got
}

// fault makes Kafka answer count requests for the topic with err; -1 means all.
func (p *rawProducer) fault(err *kerr.Error, count int) *kfake.FaultHandle {
	return p.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: p.topic, Err: err, Count: count})
}

// awaitHits waits until a fault has answered n requests.
func (p *rawProducer) awaitHits(f *kfake.FaultHandle, n int) {
	p.Helper()
	ctx, cancel := context.WithTimeout(p.Context(), upstreamtest.Patience)
	defer cancel()
	if err := f.Wait(ctx, n); err != nil {
		p.Fatal(err)
	}
}

// expect waits until Kafka has as many records as values, and compares them.
func (p *rawProducer) expect(values ...string) (records []*kgo.Record) {
	p.Helper()
	ctx, cancel := context.WithTimeout(p.Context(), upstreamtest.Patience)
	defer cancel()
	reader := upstreamtest.Client(p, p.kafka.ListenAddrs(), kgo.ConsumeTopics(p.topic))
	defer reader.Close()
	var got []string
	for len(got) < len(values) && ctx.Err() == nil {
		for _, r := range reader.PollFetches(ctx).Records() {
			records, got = append(records, r), append(got, string(r.Value))
		}
	}
	if end := p.kafka.PartitionInfo(p.topic, 0).HighWatermark; !slices.Equal(got, values) || end != int64(len(values)) {
		p.Fatalf("Kafka has %d records: %.20q, want %.20q", end, got, values)
	}
	return records
}

func messageOf(magic, codec int8, value []byte) []byte {
	b := append(make([]byte, 16), byte(magic), byte(codec))
	if magic == 1 {
		b = binary.BigEndian.AppendUint64(b, uint64(time.Now().UnixMilli()))
	}
	b = binary.BigEndian.AppendUint32(b, math.MaxUint32) // no key
	b = append(binary.BigEndian.AppendUint32(b, uint32(len(value))), value...)
	binary.BigEndian.PutUint32(b[8:], uint32(len(b)-12))
	binary.BigEndian.PutUint32(b[12:], crc32.ChecksumIEEE(b[16:]))
	return b
}

func messageSetOf(magic int8, values ...string) (set []byte) {
	for _, v := range values {
		set = append(set, messageOf(magic, recordbatch.None, []byte(v))...)
	}
	return set
}

func gzipSetOf(t *testing.T, values ...string) []byte {
	inner, err := recordbatch.Compress(recordbatch.Gzip, 0, messageSetOf(0, values...))
	if err != nil {
		t.Fatal(err)
	}
	return messageOf(0, recordbatch.Gzip, inner)
}

func plainBatchOf(values ...string) []byte {
	b := recordbatch.Builder{MaxBytes: math.MaxInt}
	for _, v := range values {
		b.Add(time.Now().UnixMilli(), nil, []byte(v))
	}
	return b.Finish()
}

// numberedValues returns n different values of about size bytes that compress badly.
func numberedValues(n, size int) (values []string) {
	for i := range n {
		v := fmt.Sprint(i, " ")
		for len(v) < size {
			v += fmt.Sprintf("%x", crc32.ChecksumIEEE([]byte(v)))
		}
		values = append(values, v)
	}
	return values
}
