//go:build integration

package tests

import (
	"crypto/tls"
	"errors"
	"io"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/login"
	"github.com/muster-io/muster/internal/testkit/certs"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
)

// These tests have a Kafka that is slow, starts, or does not have its default settings.

func TestARefusedSetLeavesNothingInKafka(t *testing.T) {
	t.Parallel()
	p := newProduceRig(t).producer(t, 0, 1, map[string]string{"max.message.bytes": "1000"})
	values := []string{"a", "b", "c", numberedValues(1, 3000)[0], "d"}
	for _, set := range [][]byte{messageSetOf(0, values...), gzipSetOf(t, values...), slices.Concat(gzipSetOf(t, "a"), messageSetOf(0, values...))} {
		p.sendRaw(set)
		p.receive(kerr.MessageTooLarge)
	}
	p.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.DescribeConfigs}, Err: kerr.TopicAuthorizationFailed, Count: -1})
	p.send(values...)
	p.receive(kerr.MessageTooLarge)
	p.send("last")
	p.receive(nil)
	p.expect("last")
}

// A closingListener can close the connections that it has accepted.
type closingListener struct {
	net.Listener
	conns sync.Map
}

func (l *closingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err == nil {
		l.conns.Store(conn, nil)
	}
	return conn, err
}

func TestAConnectionThatKafkaHasClosedCostsNoRequest(t *testing.T) {
	t.Parallel()
	if runtime.GOOS != "linux" {
		t.Skip("other systems notice the close only after a pause")
	}
	server := certs.New(t, "kafka")
	for _, credentials := range []login.Kafka{{}, {CACert: server.Cert}} {
		listener := new(closingListener)
		kafka := upstreamtest.Kafka(t, kfake.NumBrokers(1), kfake.ListenFn(func(network, address string) (_ net.Listener, err error) {
			listener.Listener, err = net.Listen(network, address)
			if credentials.CACert != "" {
				listener.Listener = tls.NewListener(listener.Listener, server.Server())
			}
			return listener, err
		}))
		c, err := connectTo(t, kafka.ListenAddrs(), credentials)
		if err != nil {
			t.Fatal(err)
		}
		member, lane := c.NewClient(), c.NewProducer()
		t.Cleanup(member.Close)
		t.Cleanup(lane.Close)
		for range 3 {
			_, produceErr := lane.Produce(t.Context(), 0, &kmsg.ProduceRequest{Acks: -1})
			_, commitErr := member.Send(t.Context(), 0, &kmsg.OffsetCommitRequest{Group: "g"})
			if err := errors.Join(produceErr, commitErr); err != nil {
				t.Fatal(err)
			}
			for conn := range listener.conns.Range {
				conn.(net.Conn).Close()
			}
		}
	}
}

func TestAKafkaThatStartsLosesNoTopicAndNoRecord(t *testing.T) {
	t.Parallel()
	p := newProduceRig(t, kfake.NumBrokers(1)).producer(t, 0, 0, nil)
	p.kafka.ControlKey(int16(kmsg.Metadata), func(kmsg.Request) (kmsg.Response, error, bool) { return nil, io.EOF, true })
	starting := p.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Metadata, kmsg.Produce}, Topic: p.topic, Err: kerr.UnknownTopicOrPartition, Count: -1})
	ask := func() kmsg.MetadataResponseTopic {
		return mirrorAsk[*kmsg.MetadataResponse](t, p.daemon, &kmsg.MetadataRequest{Topics: []kmsg.MetadataRequestTopic{{Topic: &p.topic}}}).Topics[0]
	}
	p.send("kept")
	p.awaitHits(starting, 18) // more than a lane asks about a topic that is gone
	if got := ask(); got.ErrorCode != 0 || got.Partitions[0].Leader < 0 {
		t.Fatalf("while Kafka starts: %+v", got)
	}
	starting.Remove()
	p.expect("kept")
}

func TestATopicThatIsNotMirroredIsLookedUp(t *testing.T) {
	r := newFetchRig(t, 1, nil, kfake.AllowAutoTopicCreation())
	p, c := (&produceRig{r.kafka, r.daemon}).producer(t, 0, 1, nil), r.reader(0)
	r.kafka.Fault(kfake.Fault{Topic: "hidden", Err: kerr.TopicAuthorizationFailed, Count: -1})
	if err := r.kafka.CreateTopic("new", 1, nil); err != nil {
		t.Fatal(err)
	}
	for topic, want := range map[string]*kerr.Error{"new": nil, "hidden": kerr.TopicAuthorizationFailed, "missing": kerr.UnknownTopicOrPartition} {
		req := r.request(0, 1000)
		req.Topics[0].Topic, p.topic = topic, topic
		if got := r.sendUntil(c, req, isAnswer); kerr.TypedErrorForCode(got.ErrorCode) != want {
			t.Errorf("fetch from %s: error %d, want %v", topic, got.ErrorCode, want)
		}
		p.send("a")
		p.receive(want)
	}
	if r.kafka.TopicInfo("missing") != nil {
		t.Error("a topic was created")
	}
}

// isAnswer reports whether a response says more than that the client should ask again.
func isAnswer(p *kmsg.FetchResponseTopicPartition) bool {
	return p.ErrorCode != kerr.NotLeaderForPartition.Code
}

// withholdFetches makes Kafka answer some Fetch requests as a quota does, or as if nothing were new.
func (r *fetchRig) withholdFetches(throttleMillis int32, applies func(*kmsg.FetchRequest) bool) {
	r.kafka.ControlKey(int16(kmsg.Fetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
		r.kafka.KeepControl()
		return &kmsg.FetchResponse{Version: req.GetVersion(), ThrottleMillis: throttleMillis}, nil, applies(req.(*kmsg.FetchRequest))
	})
}

func TestABacklogIsReadUnderAQuota(t *testing.T) {
	r := newFetchRig(t, 1, nil)
	r.withholdFetches(5, func(req *kmsg.FetchRequest) bool { return req.MaxBytes > 100_000 })
	c := r.reader(2, kgo.ConsumeTopics("orders"))
	for first := 0; first < 20; first += 10 { // a backlog, and then the end of the log
		for n := first; n < first+10; n++ {
			r.write(r.direct, 0, n, n+1, 30_000)
		}
		r.expect(c, 1, first, first+10, 30_000)
	}
}

func TestAFetchFindsWhatTheWindowLacks(t *testing.T) {
	r := newFetchRig(t, 1, nil)
	// The polls of the window have a short wait, and the requests for chunks a long one.
	r.withholdFetches(0, func(req *kmsg.FetchRequest) bool { return req.MaxWaitMillis < 1000 })
	offset := 0
	for version := range int16(19) {
		c := r.reader(version)
		for _, wait := range []int32{0, 100} {
			r.write(r.direct, 0, offset, offset+1, 10)
			req := r.request(int64(offset), 1000)
			req.Topics[0].TopicID, req.MaxWaitMillis, req.MinBytes = r.kafka.TopicInfo("orders").TopicID, wait, 1
			if wait > 0 {
				mirrorOffsets(t, r.daemon, 1, -1, 1)
			}
			offset++
			if got := r.sendUntil(c, req, isAnswer); len(got.RecordBatches) == 0 || got.HighWatermark != int64(offset) {
				t.Fatalf("version %d, wait %d: %+v", version, wait, got)
			}
		}
	}
}

func TestAFetchIsNotEmptyWhileKafkaStandsStill(t *testing.T) {
	r := newFetchRig(t, 1, nil)
	r.write(r.direct, 0, 0, 1, 10)
	asked, thawed := make(chan struct{}), make(chan struct{})
	var once atomic.Bool
	r.kafka.ControlKey(int16(kmsg.Fetch), func(kmsg.Request) (kmsg.Response, error, bool) {
		if once.CompareAndSwap(false, true) {
			close(asked)
		}
		r.kafka.SleepControl(func() { <-thawed })
		return nil, nil, false
	})
	var simple, pollers sync.WaitGroup
	simple.Go(func() {
		if got := r.send(r.reader(0, kgo.RequestTimeoutOverhead(time.Minute)), r.request(0, 1000)); len(got.RecordBatches) == 0 {
			t.Errorf("a fetch without a wait: %+v", got)
		}
	})
	<-asked
	for _, version := range []int16{0, 3, 12} {
		pollers.Go(func() {
			req := r.request(0, 1000)
			req.MaxWaitMillis, req.MinBytes = 100, 1
			if got := r.send(r.reader(version), req); isAnswer(got) {
				t.Errorf("a poll in version %d: %+v", version, got)
			}
		})
	}
	pollers.Wait()
	close(thawed)
	simple.Wait()
}

func TestListOffsetsWaitsWhileKafkaStandsStill(t *testing.T) {
	r := newFetchRig(t, 1, nil)
	thawed := time.Now().Add(6 * time.Second) // other relayed requests give up after 5 s
	r.kafka.ControlKey(int16(kmsg.ListOffsets), func(kmsg.Request) (kmsg.Response, error, bool) {
		r.kafka.SleepControl(func() { time.Sleep(time.Until(thawed)) })
		return nil, nil, false
	})
	var clients sync.WaitGroup
	for _, version := range []int16{0, 1, 7} {
		clients.Go(func() {
			if got := mirrorOffsets(t, r.daemon, version, -1, 1); got.ErrorCode != 0 {
				t.Errorf("version %d: error %d", version, got.ErrorCode)
			}
		})
	}
	clients.Wait()
}
