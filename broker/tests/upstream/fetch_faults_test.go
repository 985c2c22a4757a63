//go:build integration

package tests

import (
	"net"
	"os"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/login"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
)

func TestFetchOutOfRange(t *testing.T) {
	r := newFetchRig(t, 1, nil)
	c := r.reader(11)
	for n := range 10 { // the daemon's knowledge of the end is always old
		r.write(r.direct, 0, 2*n, 2*n+1, 10)
		r.write(r.direct, 0, 2*n+1, 2*n+2, 10)
		if got := r.send(c, r.request(int64(2*n+2), 1000)); got.ErrorCode != 0 {
			t.Fatalf("error %d at the end", got.ErrorCode)
		}
	}
	r.send(c, r.request(0, 1000))
	var below kadm.Offsets
	below.AddOffset("orders", 0, 5, -1)
	if _, err := kadm.NewClient(c).DeleteRecords(r.ctx, below); err != nil {
		t.Fatal(err)
	}
	for _, offset := range []int64{0, 21} {
		got := r.sendUntil(c, r.request(offset, 1000), func(p *kmsg.FetchResponseTopicPartition) bool { return p.HighWatermark >= 0 })
		if got.ErrorCode != kerr.OffsetOutOfRange.Code || got.LogStartOffset != 5 || got.HighWatermark != 20 {
			t.Errorf("offset %d: error %d, start %d, end %d", offset, got.ErrorCode, got.LogStartOffset, got.HighWatermark)
		}
	}
	// A deposed leader calls an offset out of range that its successor has.
	r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Err: kerr.OffsetOutOfRange, When: func(req kmsg.Request) bool {
		return req.(*kmsg.FetchRequest).IsolationLevel == 1
	}})
	committed, began := r.request(7, 1000), time.Now()
	committed.IsolationLevel = 1 // nothing is buffered for that level
	if got := r.send(c, committed); got.ErrorCode != 0 && time.Since(began) < 2*time.Second {
		t.Errorf("error %d for an offset within the log", got.ErrorCode)
	}
	if err := r.kafka.DeleteRecords("orders", 0, 10); err != nil { // behind the daemon's back
		t.Fatal(err)
	}
	r.sendUntil(c, r.request(5, 1000), fetchCode(kerr.OffsetOutOfRange.Code))
}

func TestFetchWhileLeadersMove(t *testing.T) {
	r := newFetchRig(t, 1, nil)
	old := r.reader(0, kgo.ConsumeTopics("orders"), kgo.FetchMaxWait(time.Minute))
	current := r.reader(18, kgo.ConsumeTopics("orders"), kgo.FetchMaxWait(time.Minute))
	for n := range 3 {
		// Unlike Kafka, kfake knows where an epoch ends only once the next one has a record.
		early := r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.OffsetForLeaderEpoch}, Err: kerr.NotLeaderForPartition, Count: -1})
		if err := r.kafka.MoveTopicPartition("orders", 0, (r.kafka.LeaderFor("orders", 0)+1)%3); err != nil {
			t.Fatal(err)
		}
		r.write(r.direct, 0, n, n+1, 10)
		early.Remove()
		r.expect(old, 1, n, n+1, 10)
		r.expect(current, 1, n, n+1, 10)
	}
	c, req := r.reader(11), r.request(0, 1000)
	for delta, code := range map[int32]int16{-1: kerr.FencedLeaderEpoch.Code, 0: 0, 1: kerr.UnknownLeaderEpoch.Code} {
		req.Topics[0].Partitions[0].CurrentLeaderEpoch = r.kafka.PartitionInfo("orders", 0).Epoch + delta
		if got := r.send(c, req); got.ErrorCode != code {
			t.Errorf("epoch %+d: error %d, want %d", delta, got.ErrorCode, code)
		}
	}
}

func TestFetchFromARecreatedTopic(t *testing.T) {
	r := newFetchRig(t, 1, nil)
	r.write(r.direct, 0, 0, 1, 10)
	byName, byID, req := r.reader(11), r.reader(13), r.request(0, 1000)
	req.Topics[0].TopicID = r.kafka.TopicInfo("orders").TopicID
	r.send(byName, req)
	if err := r.kafka.DeleteTopic("orders"); err != nil {
		t.Fatal(err)
	}
	if err := r.kafka.CreateTopic("orders", 1, nil); err != nil {
		t.Fatal(err)
	}
	r.write(r.producer(), 0, 7, 8, 10)
	r.sendUntil(byName, req, func(p *kmsg.FetchResponseTopicPartition) bool {
		if p.ErrorCode == kerr.UnknownTopicID.Code {
			t.Fatal("this version does not know error 100")
		}
		records := fetchRecords(p, 0, kgo.ReadUncommitted())
		return len(records) == 1 && string(records[0].Value) == string(fetchValue(0, 7, 10))
	})
	if got := r.send(byID, req); got.ErrorCode != kerr.UnknownTopicID.Code {
		t.Errorf("error %d for the old id", got.ErrorCode)
	}
}

func TestFetchWithoutTheRight(t *testing.T) {
	r := newFetchRig(t, 1, nil)
	r.write(r.direct, 0, 0, 1, 10)
	c, req := r.reader(2), r.request(0, 1000)
	r.send(c, req)
	refusal := r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Err: kerr.TopicAuthorizationFailed, Count: -1})
	r.sendUntil(c, req, fetchCode(kerr.TopicAuthorizationFailed.Code))
	refusal.Remove()
	r.sendUntil(c, req, func(p *kmsg.FetchResponseTopicPartition) bool { return len(p.RecordBatches) > 0 })
}

func TestFetchWithoutKafka(t *testing.T) {
	r := newFetchRig(t, 1, nil)
	r.write(r.direct, 0, 0, 3, 10)
	c := r.reader(2)
	r.send(c, r.request(0, 1000))
	r.kafka.Close()
	// Java's consumer fails on error 5 in a fetch.
	r.sendUntil(c, r.request(3, 1000), fetchCode(kerr.NotLeaderForPartition.Code))
	if got := r.send(r.reader(0), r.request(1, 1000)); len(fetchRecords(got, 1, kgo.ReadUncommitted())) != 2 {
		t.Errorf("error %d and %d bytes for records that the daemon has", got.ErrorCode, len(got.RecordBatches))
	}
}

func TestFetchConnectionsLogInWithTheCurrentPassword(t *testing.T) {
	t.Parallel()
	kafka := upstreamtest.Kafka(t, kfake.EnableSASL(), kfake.Superuser("PLAIN", "muster", "secret"))
	file := textFile(t, "secret")
	cluster, err := connectTo(t, kafka.ListenAddrs(), login.Kafka{SASL: "plain", User: "muster", PasswordFile: file})
	if err != nil {
		t.Fatal(err)
	}
	raw, err := cluster.Dial(t.Context(), 0)
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()
	if _, err := raw.Send(&kmsg.MetadataRequest{Version: 1}, upstreamtest.Patience); err != nil {
		t.Error(err)
	}
	if err := os.WriteFile(file, []byte("wrong"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := cluster.Dial(t.Context(), 0); err == nil {
		t.Error("the wrong password was accepted")
	}
}

// Clients that never take their responses hold the whole buffer.
func TestFetchBesideClientsThatDoNotRead(t *testing.T) {
	soak.Only(t, "each group of such clients takes 5 s")
	const buffer, size, records = 16 << 20, 100_000, 600
	r := newFetchRig(t, 1, func(cfg *broker.Config) { cfg.KafkaBuffer = buffer })
	r.write(r.direct, 0, 0, records, size)
	for i := range 20 {
		conn, err := net.Dial("tcp", r.daemon.Address())
		if err != nil {
			t.Fatal(err)
		}
		defer conn.Close()
		req := r.request(int64(i*30), 2<<20)
		req.Version = 4
		for id := range int32(20) { // more than the sockets hold
			if _, err := conn.Write(new(kmsg.RequestFormatter).AppendRequest(nil, req, id)); err != nil {
				t.Fatal(err)
			}
		}
	}
	r.expect(r.reader(0, kgo.ConsumeTopics("orders")), 1, 0, records, size)
	if used := r.metric("buffer_bytes"); used > buffer {
		t.Errorf("%d bytes in use", used)
	}
}
