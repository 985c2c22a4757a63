package rawfetch

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/locked"
)

// A site is a real client that reads both partitions of topic t, in virtual time.
type site struct {
	cluster *kfake.Cluster
	log     locked.Buffer
	fetches atomic.Int64
	faulty  atomic.Bool // the fault of the test is on
	cut     atomic.Bool // no connection can be opened
}

// inSite runs a test. While the site is faulty, answer changes an idle response to each fetch.
func inSite(t *testing.T, committed bool, answer func(*kmsg.FetchResponse), test func(*testing.T, *site)) {
	bubble.Test(t, func(t *testing.T) {
		var network kfake.VirtualNetwork
		s := &site{}
		var err error
		if s.cluster, err = kfake.NewCluster(kfake.NumBrokers(1), kfake.Ports(9092), kfake.ListenFn(network.Listen), kfake.SeedTopics(2, "t")); err != nil {
			t.Fatal(err)
		}
		defer s.cluster.Close()
		var leftOut atomic.Bool // the client leaves partition 1 out for a while after an error
		s.cluster.ControlKey(int16(kmsg.Fetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
			s.cluster.KeepControl()
			if fetch := req.(*kmsg.FetchRequest); fetch.SessionEpoch <= 0 || len(fetch.ForgottenTopics) > 0 || namesPartition(fetch, 1) {
				leftOut.Store(!namesPartition(fetch, 1))
			}
			if s.fetches.Add(1) > 10_000 { // virtual time would never pass
				s.faulty.Store(false)
			}
			if !s.faulty.Load() {
				return nil, nil, false
			}
			res := idleResponse(req.(*kmsg.FetchRequest), s.cluster.TopicInfo("t").TopicID)
			answer(res)
			if len(res.Topics) > 0 && leftOut.Load() {
				res.Topics[0].Partitions = res.Topics[0].Partitions[:1]
			}
			if len(res.Topics) == 0 || leftOut.Load() || res.Topics[0].Partitions[1].ErrorCode == 0 {
				s.cluster.SleepControl(func() { time.Sleep(time.Duration(req.(*kmsg.FetchRequest).MaxWaitMillis) * time.Millisecond) })
			}
			return res, nil, true
		})
		dialer := client.Dialer{Dial: func(ctx context.Context, address string) (net.Conn, error) {
			if s.cut.Load() {
				return nil, errors.New("no route")
			}
			return network.DialContext(ctx, "tcp", address)
		}}
		links := NewLinks(slog.New(slog.NewTextHandler(&s.log, nil)))
		links.Add("t", 0)
		links.Add("t", 1)
		start := kgo.NewOffset().At(0)
		k, err := kgo.NewClient(append(Options(dialer, NewShelf(), links, committed), kgo.SeedBrokers(s.cluster.ListenAddrs()...),
			kgo.FetchMaxWait(time.Second), kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{"t": {0: start, 1: start}}))...)
		if err != nil {
			t.Fatal(err)
		}
		var polling sync.WaitGroup
		polling.Go(func() {
			for !k.PollFetches(context.Background()).IsClientClosed() {
			}
		})
		time.Sleep(time.Second)
		test(t, s)
		k.Close()
		polling.Wait()
		time.Sleep(time.Minute) // for the goroutines of both
	})
}

func namesPartition(req *kmsg.FetchRequest, number int32) bool {
	return len(req.Topics) > 0 && slices.ContainsFunc(req.Topics[0].Partitions, func(p kmsg.FetchRequestTopicPartition) bool { return p.Partition == number })
}

func idleResponse(req *kmsg.FetchRequest, topic [16]byte) *kmsg.FetchResponse {
	res := req.ResponseKind().(*kmsg.FetchResponse)
	res.SessionID = req.SessionID
	res.Topics = []kmsg.FetchResponseTopic{{Topic: "t", TopicID: topic}}
	for number := range int32(2) {
		p := kmsg.NewFetchResponseTopicPartition()
		p.Partition, p.LastStableOffset = number, 0
		res.Topics[0].Partitions = append(res.Topics[0].Partitions, p)
	}
	return res
}

// wantOneReport lets a fault last, and requires one warning with the given words, and one notice of its end.
func (s *site) wantOneReport(t *testing.T, fault *atomic.Bool, words ...string) {
	t.Helper()
	fault.Store(true)
	if time.Sleep(retrylog.Limit - time.Second); s.log.String() != "" {
		t.Errorf("too early:\n%s", s.log.String())
	}
	time.Sleep(retrylog.Limit + time.Second)
	if n := s.fetches.Load(); n > 11*60 {
		t.Errorf("%d fetches in a minute", n)
	}
	fault.Store(false)
	time.Sleep(retrylog.Limit)
	log := s.log.String()
	if !s.log.HasLine(append(words, "WARN")...) || strings.Count(log, "WARN") != 1 || strings.Count(log, "succeeds again") != 1 {
		t.Errorf("want one warning with %q, and its end:\n%s", words, log)
	}
}

func TestPartitionThatKeepsFailingIsPausedAndReported(t *testing.T) {
	for _, cause := range []*kerr.Error{kerr.KafkaStorageError, kerr.NotLeaderForPartition, kerr.TopicAuthorizationFailed, kerr.UnknownServerError} {
		inSite(t, false, func(res *kmsg.FetchResponse) { res.Topics[0].Partitions[1].ErrorCode = cause.Code }, func(t *testing.T, s *site) {
			s.wantOneReport(t, &s.faulty, "topic=t partition=1", cause.Message)
		})
	}
}

// Only the first response of a fetch session names a partition that does not change.
func TestEmptyAnswersBelowTheEndAreReported(t *testing.T) {
	var answers atomic.Int64
	var over atomic.Bool
	inSite(t, false, func(res *kmsg.FetchResponse) {
		if over.Load() {
			return
		}
		res.Topics[0].Partitions[1].HighWatermark = 5
		if answers.Add(1) > 1 {
			res.Topics = nil
		}
	}, func(t *testing.T, s *site) {
		s.faulty.Store(true)
		time.Sleep(2 * retrylog.Limit)
		over.Store(true)
		time.Sleep(retrylog.Limit)
		if !s.log.HasLine("WARN", "topic=t partition=1", retrylog.ErrEmpty.Error()) || !s.log.Contains("succeeds again") {
			t.Errorf("the log is:\n%s", s.log.String())
		}
	})
}

func TestBrokerThatCannotBeReachedIsReported(t *testing.T) {
	inSite(t, false, nil, func(t *testing.T, s *site) {
		s.cluster.ControlKey(int16(kmsg.Fetch), func(kmsg.Request) (kmsg.Response, error, bool) {
			return nil, errors.New("hang up"), s.cut.Load()
		})
		s.wantOneReport(t, &s.cut, "connecting to", "no route")
	})
}

func TestPartitionWithoutALeaderIsReported(t *testing.T) {
	var log locked.Buffer
	links, now := NewLinks(slog.New(slog.NewTextHandler(&log, nil))), time.Now()
	links.Add("read", 1)
	links.Add("partly", 0)
	res := &kmsg.MetadataResponse{}
	for _, name := range []string{"read", "partly", "unread"} {
		res.Topics = append(res.Topics, kmsg.MetadataResponseTopic{Topic: &name, Partitions: []kmsg.MetadataResponseTopicPartition{{Leader: 1}, {Partition: 1, Leader: -1}}})
	}
	links.outcomes.noteMetadata(res, now)
	links.outcomes.noteMetadata(res, now.Add(retrylog.Limit))
	if !log.HasLine("topic=read", "partition 1: LEADER_NOT_AVAILABLE") || strings.Count(log.String(), "WARN") != 1 {
		t.Errorf("the log is:\n%s", log.String())
	}
}

func TestHealthyBrokerIsNotReported(t *testing.T) {
	for name, answer := range map[string]func(*kmsg.FetchResponse){
		"idle":                func(*kmsg.FetchResponse) {},
		"an open transaction": func(res *kmsg.FetchResponse) { res.Topics[0].Partitions[1].HighWatermark = 5 },
		"throttling": func(res *kmsg.FetchResponse) {
			res.Topics[0].Partitions[1].HighWatermark, res.Topics[0].Partitions[1].LastStableOffset = 5, 5
			res.ThrottleMillis = 500
		},
	} {
		inSite(t, true, answer, func(t *testing.T, s *site) {
			s.faulty.Store(true)
			if time.Sleep(4 * retrylog.Limit); s.log.String() != "" || !s.faulty.Load() {
				t.Errorf("%s: the log is:\n%s", name, s.log.String())
			}
		})
	}
}

func TestShortFailuresAreNotReported(t *testing.T) {
	inSite(t, false, func(res *kmsg.FetchResponse) { res.Topics[0].Partitions[1].ErrorCode = kerr.NotLeaderForPartition.Code }, func(t *testing.T, s *site) {
		for range 6 {
			s.faulty.Store(!s.faulty.Load())
			time.Sleep(retrylog.Limit / 2)
		}
		if s.log.String() != "" {
			t.Errorf("the log is:\n%s", s.log.String())
		}
	})
}

// A slow consumer asks for small responses, which have room for only one batch.
func TestSmallResponsesAreNotReported(t *testing.T) {
	for limit, reported := range map[int32]bool{4 << 10: false, 8 << 20: true} {
		var log locked.Buffer
		links, now := NewLinks(slog.New(slog.NewTextHandler(&log, nil))), time.Now()
		links.Add("t", 0)
		links.Add("t", 1)
		links.outcomes.noteRequest("b", &kmsg.FetchRequest{MaxBytes: limit, Topics: []kmsg.FetchRequestTopic{{Topic: "t", Partitions: []kmsg.FetchRequestTopicPartition{
			{Partition: 0, PartitionMaxBytes: 1 << 20}, {Partition: 1, PartitionMaxBytes: 1 << 20}}}}})
		res := &kmsg.FetchResponse{Topics: []kmsg.FetchResponseTopic{{Topic: "t", Partitions: []kmsg.FetchResponseTopicPartition{
			{Partition: 0, HighWatermark: 100, RecordBatches: batchOf(90, 0, 0)}, {Partition: 1, HighWatermark: 100}}}}}
		links.outcomes.noteResponse("b", res, false, now)
		links.outcomes.noteResponse("b", res, false, now.Add(retrylog.Limit))
		if log.Contains(retrylog.ErrEmpty.Error()) != reported {
			t.Errorf("with responses of %d bytes, the log is:\n%s", limit, log.String())
		}
	}
}

// A compacted log has gaps, and a response that is full has no room for the batches of all partitions.
func TestGapsAndFullResponsesAreNotReported(t *testing.T) {
	var log locked.Buffer
	links, now := NewLinks(slog.New(slog.NewTextHandler(&log, nil))), time.Now()
	links.Add("t", 0)
	links.Add("t", 1)
	batch := batchOf(90, 0, 0)
	links.outcomes.noteRequest("b", &kmsg.FetchRequest{Topics: []kmsg.FetchRequestTopic{{Topic: "t", Partitions: []kmsg.FetchRequestTopicPartition{
		{Partition: 0, PartitionMaxBytes: int32(len(batch))}, {Partition: 1, PartitionMaxBytes: int32(len(batch))}}}}})
	res := &kmsg.FetchResponse{Topics: []kmsg.FetchResponseTopic{{Topic: "t", Partitions: []kmsg.FetchResponseTopicPartition{
		{Partition: 0, HighWatermark: 100, RecordBatches: batch}, {Partition: 1, HighWatermark: 100}}}}}
	for _, at := range []time.Time{now, now.Add(retrylog.Limit)} {
		if pause := links.outcomes.noteResponse("b", res, false, at); pause != 0 || log.String() != "" {
			t.Errorf("the pause is %v, and the log is:\n%s", pause, log.String())
		}
	}
}
