//go:build integration

package tests

import (
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/internal/testkit/wait"
)

func TestProduceInEveryVersion(t *testing.T) {
	t.Parallel()
	for name, versions := range map[string]*kversion.Versions{"by name": kversion.V3_9_0(), "by id": kversion.Stable()} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			began := time.Now().Truncate(time.Millisecond)
			p := newProduceRig(t, kfake.MaxVersions(versions)).producer(t, 0, 0, nil)
			var all []string
			for p.version = 0; p.version <= 13; p.version++ {
				for _, p.acks = range []int16{0, 1, -1, 2} {
					values := []string{fmt.Sprint(p.version, "/", p.acks), "second"}
					p.send(values...)
					if p.acks == 2 && p.version > 0 {
						p.receive(kerr.InvalidRequiredAcks)
						continue
					}
					if p.acks != 0 {
						if got := p.receive(nil).BaseOffset; got != int64(len(all)) {
							t.Fatalf("version %d, acks %d: offset %d, want %d", p.version, p.acks, got, len(all))
						}
					}
					all = append(all, values...)
				}
			}
			for _, r := range p.expect(all...) {
				if r.Timestamp.Before(began) || r.Timestamp.After(time.Now()) {
					t.Errorf("record %s has the time %v", r.Value, r.Timestamp)
				}
			}
			for _, series := range []string{`muster_kafka_converted_bytes_total{direction="produce"}`, "muster_kafka_lane_wait_seconds_count"} {
				if p.metric(t, series) == "0" {
					t.Errorf("%s is 0", series)
				}
			}
		})
	}
}

// The cases share a daemon. Each has its own topic.
func TestProduce(t *testing.T) {
	t.Parallel()
	rig := newProduceRig(t)
	for name, test := range map[string]func(*testing.T, *produceRig){
		"an idempotent client":         produceIdempotently,
		"passing errors":               produceThroughPassingErrors,
		"moving leaders":               produceWhileLeadersMove,
		"no sequence, no repetition":   produceWithoutSequence,
		"several wrappers":             produceSeveralWrappers,
		"a set above the limit":        produceAboveTheLimit,
		"too few replicas":             produceWithFewReplicas,
		"an old message format":        produceToAnOldFormat,
		"refusals":                     produceRefused,
		"acks=0 with an error":         produceUnacknowledgedError,
		"acks=0 with a slow Kafka":     produceUnacknowledgedFlood,
		"a topic that is created anew": produceToARecreatedTopic,
		"the client's time is over":    produceUntilTheTimeout,
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, rig)
		})
	}
}

func produceIdempotently(t *testing.T, rig *produceRig) {
	p := rig.producer(t, 0, 0, nil)
	p.fault(kerr.RequestTimedOut, 2)
	client, values := upstreamtest.Client(t, []string{rig.daemon.Address()}, kgo.DefaultProduceTopic(p.topic), kgo.ProduceRequestTimeout(upstreamtest.Patience)), numberedValues(5, 2000)
	for _, v := range values {
		if err := client.ProduceSync(t.Context(), kgo.StringRecord(v)).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
	id, _, err := client.ProducerID(t.Context())
	if got := p.expect(values...)[0].ProducerID; err != nil || id < 0 || got != id {
		t.Errorf("Kafka has producer %d, and the client is %d (%v)", got, id, err)
	}
}

func produceThroughPassingErrors(t *testing.T, rig *produceRig) {
	p := rig.producer(t, 0, -1, nil)
	var all []string
	for _, err := range []*kerr.Error{kerr.NotLeaderForPartition, kerr.LeaderNotAvailable, kerr.RequestTimedOut, kerr.NotEnoughReplicas,
		kerr.NotEnoughReplicasAfterAppend, kerr.UnknownTopicID, kerr.KafkaStorageError, kerr.OutOfOrderSequenceNumber, kerr.UnknownProducerID} {
		p.fault(err, 2)
		all = append(all, err.Message, "later")
		p.send(err.Message)
		p.send("later")
		if first, second := p.receive(nil).BaseOffset, p.receive(nil).BaseOffset; first != int64(len(all)-2) || second != first+1 {
			t.Fatalf("after %v the offsets are %d and %d", err, first, second)
		}
	}
	p.expect(all...)
	if p.metric(t, `muster_kafka_resent_total{reason="leader"}`) == "0" {
		t.Error("no repetition is counted")
	}
}

func produceWhileLeadersMove(t *testing.T, rig *produceRig) {
	p, values := rig.producer(t, 2, 1, nil), numberedValues(500, 10)
	for round := range 10 {
		for i, v := range values[50*round:][:50] {
			p.send(v)
			if i == 25 {
				if err := rig.kafka.MoveTopicPartition(p.topic, 0, int32(round%3)); err != nil {
					t.Fatal(err)
				}
			}
		}
		for i := range 50 {
			if got := p.receive(nil).BaseOffset; got != int64(50*round+i) {
				t.Fatalf("record %d has offset %d", 50*round+i, got)
			}
		}
	}
	p.expect(values...)
}

func produceWithoutSequence(t *testing.T, rig *produceRig) {
	p := rig.producer(t, 7, -1, nil)
	p.fault(kerr.NotLeaderForPartition, 1)
	p.send("refused at first")
	p.receive(nil)
	p.fault(kerr.RequestTimedOut, 1)
	p.send("stored")
	p.receive(kerr.RequestTimedOut)
	p.expect("refused at first", "stored")
}

func produceSeveralWrappers(t *testing.T, rig *produceRig) {
	p := rig.producer(t, 0, 1, nil)
	p.sendRaw(slices.Concat(messageSetOf(0, "a"), gzipSetOf(t, "b", "c"), gzipSetOf(t, "d")))
	p.sendRaw(nil)
	p.receive(nil)
	p.receive(nil)
	if got := p.expect("a", "b", "c", "d")[0].Attrs.CompressionType(); got != recordbatch.Gzip {
		t.Errorf("the batch has codec %d", got)
	}
}

func produceAboveTheLimit(t *testing.T, rig *produceRig) {
	p, values := rig.producer(t, 0, 1, map[string]string{"max.message.bytes": "1000"}), numberedValues(60, 300)
	p.send(values[:20]...)
	p.sendRaw(gzipSetOf(t, values[20:40]...))
	p.send(strings.Repeat("x", 1000))
	for _, v := range values[40:] { // they fit, but not together
		p.send(v)
	}
	if first, second := p.receive(nil).BaseOffset, p.receive(nil).BaseOffset; first != 0 || second != 20 {
		t.Errorf("the offsets are %d and %d", first, second)
	}
	p.receive(kerr.MessageTooLarge)
	for range values[40:] {
		p.receive(nil)
	}
	p.expect(values...)
}

// An old producer gets all replicas if they are there, and does not need them.
func produceWithFewReplicas(t *testing.T, rig *produceRig) {
	p := rig.producer(t, 1, 1, nil)
	strict := rig.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Topic: p.topic, Err: kerr.NotEnoughReplicas, Count: -1,
		When: func(r kmsg.Request) bool { return r.(*kmsg.ProduceRequest).Acks == -1 }})
	p.send("a")
	p.receive(nil)
	p.expect("a")
	if strict.Hits() != 1 {
		t.Errorf("%d requests asked for all replicas, want 1", strict.Hits())
	}
}

func produceToAnOldFormat(t *testing.T, rig *produceRig) {
	p := rig.producer(t, 0, 1, nil)
	p.fault(kerr.UnsupportedForMessageFormat, 1)
	p.send("a")
	p.receive(nil)
	if id := p.expect("a")[0].ProducerID; id != -1 {
		t.Errorf("the record has producer %d", id)
	}
}

func produceRefused(t *testing.T, rig *produceRig) {
	p := rig.producer(t, 0, 1, nil)
	transactional := plainBatchOf("x")
	transactional[22] |= recordbatch.Transactional
	for _, c := range []struct {
		version     int16
		records     []byte
		kafka, want *kerr.Error
	}{
		{0, messageSetOf(0, "no key"), kerr.InvalidRecord, kerr.CorruptMessage},
		{2, messageSetOf(1, "x"), kerr.TopicAuthorizationFailed, kerr.TopicAuthorizationFailed},
		{3, plainBatchOf("x"), kerr.KafkaStorageError, kerr.NotLeaderForPartition},
		{8, plainBatchOf("x"), kerr.InvalidRecord, kerr.InvalidRecord},
		{0, messageSetOf(0, "x")[:20], nil, kerr.CorruptMessage},
		{3, messageSetOf(1, "x"), nil, kerr.InvalidRecord},
		{3, nil, nil, kerr.CorruptMessage},
		{3, append(plainBatchOf("x"), plainBatchOf("y")...), nil, kerr.InvalidRecord},
		{3, transactional, nil, kerr.InvalidTxnState},
	} {
		if c.kafka != nil {
			p.fault(c.kafka, 1)
		}
		p.version = c.version
		p.sendRaw(c.records)
		p.receive(c.want)
	}
	p.version = 0
	p.send("a")
	p.receive(nil)
	p.expect("a")
	p.topic = "missing"
	p.send("a")
	p.receive(kerr.UnknownTopicOrPartition)
}

func produceUnacknowledgedError(t *testing.T, rig *produceRig) {
	p := rig.producer(t, 0, 0, nil)
	p.fault(kerr.TopicAuthorizationFailed, 1)
	p.send("a")
	if n, err := p.conn.Read(make([]byte, 1)); n > 0 || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the connection goes on: %d bytes, %v", n, err)
	}
}

func produceUnacknowledgedFlood(t *testing.T, rig *produceRig) {
	p := rig.producer(t, 0, 0, nil)
	away := p.fault(kerr.LeaderNotAvailable, -1)
	frame, sent := p.frame(messageSetOf(0, strings.Repeat("x", 16<<10))), 0
	rest := frame
	for blocked := false; !blocked; {
		if sent*len(frame) > 100<<20 {
			t.Fatal("the daemon has read 100 MiB that it cannot store")
		}
		_ = p.conn.SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
		n, err := p.conn.Write(frame)
		sent, rest, blocked = sent+1, frame[n:], err != nil
	}
	away.Remove()
	_ = p.conn.SetWriteDeadline(time.Now().Add(upstreamtest.Patience))
	if _, err := p.conn.Write(rest); err != nil {
		t.Fatal(err)
	}
	p.acks = 1
	p.send("last")
	if got := p.receive(nil).BaseOffset; got != int64(sent) {
		t.Errorf("Kafka has %d of %d records", got, sent)
	}
}

// hangUp ends the connection, and waits until the daemon has done so, too.
func (p *rawProducer) hangUp() {
	_ = p.conn.(*net.TCPConn).CloseWrite()
	_, _ = io.Copy(io.Discard, p.conn)
}

func TestProduceKeepsItsOrderAfterReconnecting(t *testing.T) {
	t.Parallel()
	rig := newProduceRig(t)
	p := rig.producer(t, 0, 0, nil)
	away := p.fault(kerr.LeaderNotAvailable, -1)
	for _, v := range []string{"a", "b", "c"} {
		p.send(v)
		p.hangUp()
		p.connect()
	}
	p.awaitHits(away, 3)
	away.Remove()
	if records := p.expect("a", "b", "c"); records[0].ProducerID != records[2].ProducerID {
		t.Error("the client has changed its lane")
	}
}

func produceToARecreatedTopic(t *testing.T, rig *produceRig) {
	p := rig.producer(t, 0, 1, nil)
	away := p.fault(kerr.LeaderNotAvailable, -1)
	p.send("for the old topic")
	p.awaitHits(away, 1)
	if err := errors.Join(rig.kafka.DeleteTopic(p.topic), rig.kafka.CreateTopic(p.topic, 1, nil)); err != nil {
		t.Fatal(err)
	}
	away.Remove()
	p.receive(kerr.UnknownTopicOrPartition)
	wait.Until(t, "the new topic", func() bool {
		return mirrorTopic(t, rig.daemon, p.topic, false).TopicID == rig.kafka.TopicInfo(p.topic).TopicID
	})
	p.send("new")
	p.receive(nil)
	p.expect("new")
}

func produceUntilTheTimeout(t *testing.T, rig *produceRig) {
	soak.Only(t, "it waits for a client's timeout")
	p := rig.producer(t, 0, 1, nil)
	away, began := p.fault(kerr.LeaderNotAvailable, -1), time.Now()
	p.timeoutMillis = 1000
	p.send("late")
	p.receive(kerr.RequestTimedOut)
	if took := time.Since(began); took < 9*time.Second {
		t.Errorf("the daemon gave up after %v", took)
	}
	away.Remove()
}

func TestProduceWhenConnectionsToKafkaEnd(t *testing.T) {
	t.Parallel()
	p := newProduceRig(t).producer(t, 0, 1, nil)
	hangUp := func(kmsg.Request) (kmsg.Response, error, bool) { return nil, io.EOF, true }
	p.kafka.ControlKey(int16(kmsg.Produce), hangUp)
	p.send("old")
	p.receive(nil)

	p.kafka.ControlKey(int16(kmsg.Produce), hangUp)
	p.version = 3
	p.send("without a sequence")
	p.receive(kerr.RequestTimedOut)

	p.version = 0
	if err := p.kafka.RemoveNode(p.kafka.LeaderFor(p.topic, 0)); err != nil {
		t.Fatal(err)
	}
	p.send("at the next leader")
	p.receive(nil)
	p.expect("old", "at the next leader")
}

func TestProducePassesOnKafkasAnswer(t *testing.T) {
	t.Parallel()
	p := newProduceRig(t).producer(t, 8, 1, nil)
	answer := func(edit func(*kmsg.ProduceResponseTopicPartition)) {
		p.kafka.ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
			resp, topic := r.ResponseKind().(*kmsg.ProduceResponse), r.(*kmsg.ProduceRequest).Topics[0]
			resp.Topics = []kmsg.ProduceResponseTopic{{TopicID: topic.TopicID, Partitions: make([]kmsg.ProduceResponseTopicPartition, 1)}}
			resp.ThrottleMillis = 3
			edit(&resp.Topics[0].Partitions[0])
			return resp, nil, true
		})
		p.send("x")
	}
	answer(func(o *kmsg.ProduceResponseTopicPartition) { o.BaseOffset, o.LogAppendTime, o.LogStartOffset = 7, 8, 6 })
	if got := p.receive(nil); got.BaseOffset != 7 || got.LogAppendTime != 8 || got.LogStartOffset != 6 || p.throttleMillis != 3 {
		t.Errorf("the answer is %+v", got)
	}
	answer(func(o *kmsg.ProduceResponseTopicPartition) {
		o.ErrorCode, o.ErrorMessage = kerr.InvalidRecord.Code, kmsg.StringPtr("no key")
		o.ErrorRecords = make([]kmsg.ProduceResponseTopicPartitionErrorRecord, 1)
	})
	if got := p.receive(kerr.InvalidRecord); got.ErrorMessage == nil || !strings.Contains(*got.ErrorMessage, "no key") || len(got.ErrorRecords) != 1 {
		t.Errorf("the answer is %+v", got)
	}
	answer(func(o *kmsg.ProduceResponseTopicPartition) { o.Partition = 99 })
	p.receive(kerr.RequestTimedOut)
}

func TestProduceWithoutTheRightToAProducerID(t *testing.T) {
	t.Parallel()
	p := newProduceRig(t).producer(t, 0, 1, nil)
	p.kafka.ControlKey(int16(kmsg.InitProducerID), func(r kmsg.Request) (kmsg.Response, error, bool) {
		p.kafka.KeepControl()
		resp := r.ResponseKind().(*kmsg.InitProducerIDResponse)
		resp.ErrorCode = kerr.ClusterAuthorizationFailed.Code
		return resp, nil, true
	})
	p.send("a")
	p.receive(nil)
	p.fault(kerr.RequestTimedOut, 1)
	p.send("b")
	p.receive(kerr.RequestTimedOut)
	p.expect("a", "b")
	if got := mirrorAsk[*kmsg.InitProducerIDResponse](t, p.daemon, kmsg.NewPtrInitProducerIDRequest()); got.ErrorCode != kerr.ClusterAuthorizationFailed.Code {
		t.Errorf("a client that asks for an id gets code %d", got.ErrorCode)
	}
}

func TestProduceReachesKafkaBeforeTheDaemonStops(t *testing.T) {
	t.Parallel()
	p, values := newProduceRig(t).producer(t, 0, 0, nil), numberedValues(20, 10)
	away := p.fault(kerr.LeaderNotAvailable, -1)
	for _, v := range values {
		p.send(v)
	}
	p.hangUp()
	stopped := make(chan struct{})
	go func() { p.daemon.Stop(); close(stopped) }()
	wait.Until(t, "the listener to close", func() bool {
		conn, err := net.Dial("tcp", p.daemon.Address())
		if err == nil {
			conn.Close()
		}
		return err != nil
	})
	p.awaitHits(away, away.Hits()+2)
	away.Remove()
	<-stopped
	p.expect(values...)
}
