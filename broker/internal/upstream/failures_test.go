package upstream_test

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/broker/internal/upstream"
	"github.com/muster-io/muster/broker/internal/upstream/fetchcache"
	"github.com/muster-io/muster/broker/internal/upstream/produce"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

// A trafficRig adds the parts that write and read the topic orders.
type trafficRig struct {
	*brokersRig
	lanes   *produce.Lanes
	windows *fetchcache.Cache
	clients sync.WaitGroup
}

func withTraffic(t *testing.T, test func(*trafficRig), opts ...kfake.Opt) {
	withBrokers(t, func(b *brokersRig) {
		r, metrics := &trafficRig{brokersRig: b}, prometheus.NewRegistry()
		r.lanes = produce.New(r.Context(), produce.Options{Kafka: r.Cluster, Count: 1, Metrics: metrics, Logger: r.logger})
		r.windows = fetchcache.New(fetchcache.Options{Kafka: r.Cluster, Buffer: 128 << 20, Metrics: metrics, Logger: r.logger})
		r.clients.Go(func() { r.windows.Run(r.Context()) })
		r.Cleanup(r.lanes.Close)
		r.Cleanup(r.clients.Wait)
		test(r)
	}, opts...)
}

// fill writes records directly to Kafka, each in its own batch.
func (r *trafficRig) fill(records int) {
	for range records {
		r.must(r.direct.ProduceSync(r.Context(), &kgo.Record{Topic: "orders", Value: []byte("v")}).FirstErr())
	}
}

// keepWriting sends a record each second.
func (r *trafficRig) keepWriting(acks int16) {
	r.clients.Go(func() {
		for pause.Sleep(r.Context(), time.Second) {
			now := time.Now()
			b := recordbatch.Builder{MaxBytes: 1 << 10}
			b.Add(now.UnixMilli(), nil, []byte("v"))
			req := &produce.Request{Acks: acks, Received: now, Deadline: now.Add(10 * time.Second), ClientDeadline: now.Add(10 * time.Second)}
			if err := r.lanes.AddBatch(req, produce.Partition{Topic: "orders", ID: r.Routes().Topics["orders"].ID}, b.Finish()); err == nil {
				r.lanes.Send(r.Context(), produce.Connection{}, "", req)
			}
		}
	})
}

type patientHolder struct{}

func (patientHolder) Hurry() {}
func (patientHolder) Drop()  {}

// keepReading reads from an offset on, whatever goes wrong. It returns the reader's position.
func (r *trafficRig) keepReading(offset int64, committed bool) *atomic.Int64 {
	position, woken := new(atomic.Int64), make(chan struct{}, 1)
	position.Store(offset)
	waiter := &fetchcache.Waiter{Wake: func() { pause.Signal(woken) }}
	r.clients.Go(func() {
		for r.Context().Err() == nil {
			got := r.windows.Read(&fetchcache.Query{Topic: "orders", Epoch: -1, Offset: position.Load(), Committed: committed,
				Magic: 2, MaxBytes: 1 << 20, Whole: true, Waiter: waiter, Holder: patientHolder{}})
			if got.Region != nil {
				got.Region.Release()
				position.Store(got.Next)
				continue
			}
			select {
			case <-woken:
			case <-time.After(500 * time.Millisecond):
			}
		}
	})
	return position
}

// answerFetches lets a function answer in Kafka's place, unless it returns nil.
func (r *trafficRig) answerFetches(answer func(*kmsg.FetchRequest) *kmsg.FetchResponse) {
	r.kafka.ControlKey(int16(kmsg.Fetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
		r.kafka.KeepControl()
		resp := answer(req.(*kmsg.FetchRequest))
		return resp, nil, resp != nil
	})
}

// emptyAnswer has no records, and says that the log goes from 0 to end.
func emptyAnswer(req *kmsg.FetchRequest, end int64) *kmsg.FetchResponse {
	p := kmsg.NewFetchResponseTopicPartition()
	p.LogStartOffset, p.LastStableOffset, p.HighWatermark = 0, end, end
	return &kmsg.FetchResponse{Version: req.Version,
		Topics: []kmsg.FetchResponseTopic{{TopicID: req.Topics[0].TopicID, Partitions: []kmsg.FetchResponseTopicPartition{p}}}}
}

func asksFor(req *kmsg.FetchRequest, offset int64) bool {
	return len(req.Topics) > 0 && req.Topics[0].Partitions[0].FetchOffset == offset
}

// wantLasting checks that a failure which has just begun is reported in time and once, and that it ends with its cause.
func (r *trafficRig) wantLasting(subject, cause string, mend func()) {
	r.Helper()
	time.Sleep(retrylog.Limit - time.Second)
	r.wantHealthy()
	time.Sleep(retrylog.Limit)
	got := r.Failures()
	if len(got) != 1 || !strings.HasPrefix(got[0], subject+" keeps failing") || !strings.Contains(got[0], cause) {
		r.Fatalf("the failures are %q, want %q with %q", got, subject, cause)
	}
	if strings.Count(r.log.String(), "work keeps failing") != 1 || !r.log.HasLine("work keeps failing", "topic=orders partition=0", cause) {
		r.Fatalf("the log is:\n%s", r.log.String())
	}
	mend()
	time.Sleep(2 * upstream.SilenceLimit)
	if got := r.Failures(); len(got) > 0 || !r.log.Contains("succeeds again") {
		r.Fatalf("after the mend, the failures are %q, and the log is:\n%s", got, r.log.String())
	}
}

func (r *trafficRig) wantHealthy() {
	r.Helper()
	if got := r.Failures(); len(got) > 0 || r.log.Contains("keeps failing") {
		r.Fatalf("the failures are %q, and the log is:\n%s", got, r.log.String())
	}
}

func (r *trafficRig) fail(key kmsg.Key, err *kerr.Error) (mend func()) {
	return r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{key}, Err: err, Count: -1}).Remove
}

func TestWritesThatKeepFailingAreReported(t *testing.T) {
	for _, c := range []struct {
		err  *kerr.Error
		acks int16
	}{{kerr.KafkaStorageError, produce.AcksAll}, {kerr.NotEnoughReplicas, produce.AcksAll}, {kerr.InvalidRecord, produce.AcksNone}} {
		t.Run(c.err.Message, func(t *testing.T) {
			withTraffic(t, func(r *trafficRig) {
				r.keepWriting(c.acks)
				r.wantLasting("writing partition 0 of topic orders", c.err.Message, r.fail(kmsg.Produce, c.err))
			})
		})
	}
}

func TestWritesThatGetNoAnswerAreReported(t *testing.T) {
	withTraffic(t, func(r *trafficRig) {
		var mended atomic.Bool
		r.kafka.ControlKey(int16(kmsg.Produce), func(kmsg.Request) (kmsg.Response, error, bool) {
			r.kafka.KeepControl()
			return nil, errors.New("hang up"), !mended.Load()
		})
		r.keepWriting(produce.AcksNone)
		r.wantLasting("writing partition 0 of topic orders", "the connection was closed", func() { mended.Store(true) })
	})
}

func TestReadsThatKeepFailingAreReported(t *testing.T) {
	for _, err := range []*kerr.Error{kerr.KafkaStorageError, kerr.UnknownTopicID, kerr.UnknownServerError} {
		t.Run(err.Message, func(t *testing.T) {
			withTraffic(t, func(r *trafficRig) {
				r.fill(3)
				mend := r.fail(kmsg.Fetch, err)
				r.keepReading(1, false)
				r.wantLasting("reading partition 0 of topic orders at offset 1", err.Message, mend)
			})
		})
	}
}

func TestQuestionsBesideTheRecordsThatKeepFailingAreReported(t *testing.T) {
	for key, want := range map[kmsg.Key]string{kmsg.DescribeConfigs: "reading the settings of topic orders", kmsg.InitProducerID: "getting a producer id"} {
		t.Run(key.Name(), func(t *testing.T) {
			withTraffic(t, func(r *trafficRig) {
				r.fail(key, kerr.UnknownServerError)
				r.keepReading(0, false)
				// This message of format 0 has neither a key nor a value. Only old producers need the daemon's producer id.
				set, _ := hex.DecodeString("0000000000000000" + "0000000e" + "a7ec6803" + "0000" + "ffffffff" + "ffffffff")
				for range 4 {
					now := time.Now()
					req := &produce.Request{Acks: produce.AcksLeader, Received: now, Deadline: now.Add(time.Minute), ClientDeadline: now.Add(time.Minute)}
					r.must(r.lanes.AddSet(req, produce.Partition{Topic: "orders", ID: r.Routes().Topics["orders"].ID}, set))
					r.lanes.Send(r.Context(), produce.Connection{}, "", req)
					time.Sleep(retrylog.Limit / 2)
				}
				if got := r.Failures(); len(got) != 1 || !strings.HasPrefix(got[0], want+" keeps failing: UNKNOWN_SERVER_ERROR") {
					r.Errorf("the failures are %q", got)
				}
			})
		})
	}
}

func TestEmptyAnswersBelowTheEndAreReportedBesideAReaderAtTheEnd(t *testing.T) {
	withTraffic(t, func(r *trafficRig) {
		r.fill(3)
		var mended atomic.Bool
		r.answerFetches(func(req *kmsg.FetchRequest) *kmsg.FetchResponse {
			if mended.Load() || !asksFor(req, 0) {
				return nil
			}
			return emptyAnswer(req, 3)
		})
		r.keepReading(0, false)
		r.keepReading(3, false)
		r.keepWriting(produce.AcksAll)
		r.wantLasting("reading partition 0 of topic orders at offset 0", retrylog.ErrEmpty.Error(), func() { mended.Store(true) })
	})
}

// Kafka 3.6 and 3.7 cancel the read of a remote segment when the request's wait ends, which damages the broker's cache.
func TestColdRecordsArriveWithoutACancelledRead(t *testing.T) {
	withTraffic(t, func(r *trafficRig) {
		r.fill(3)
		r.answerFetches(func(req *kmsg.FetchRequest) *kmsg.FetchResponse {
			if asksFor(req, 0) && req.MaxWaitMillis < 2000 {
				r.Errorf("a read of 2 s is cancelled after %d ms", req.MaxWaitMillis)
				r.kafka.DropControl()
				return emptyAnswer(req, 3)
			}
			return nil
		})
		position := r.keepReading(0, false)
		time.Sleep(time.Second)
		if position.Load() != 3 {
			r.Errorf("the reader is at offset %d", position.Load())
		}
	})
}

func TestColdRecordsArriveFromABrokerThatWaitsOnlyForMinBytes(t *testing.T) {
	withTraffic(t, func(r *trafficRig) {
		r.fill(3)
		r.answerFetches(func(req *kmsg.FetchRequest) *kmsg.FetchResponse {
			if asksFor(req, 0) && (req.MinBytes == 0 || req.MaxWaitMillis < 2000) {
				return emptyAnswer(req, 3)
			}
			return nil
		})
		position := r.keepReading(0, false)
		time.Sleep(time.Second)
		if position.Load() != 3 {
			r.Errorf("the reader is at offset %d", position.Load())
		}
	})
}

func TestAReaderLearnsAtOnceThatItIsAtTheEnd(t *testing.T) {
	withTraffic(t, func(r *trafficRig) {
		r.fill(3)
		woken, began := make(chan struct{}, 1), time.Now()
		q := &fetchcache.Query{Topic: "orders", Epoch: -1, Offset: 3, Magic: 2, MaxBytes: 1000, Waiter: &fetchcache.Waiter{Wake: func() { pause.Signal(woken) }}}
		for r.windows.Read(q).State != fetchcache.AtEnd {
			<-woken
		}
		if waited := time.Since(began); waited > 0 {
			r.Errorf("it has waited for %v", waited)
		}
	})
}

func TestLackingVersionsAreNamed(t *testing.T) {
	for key, want := range map[kmsg.Key]string{kmsg.Produce: "Produce 9", kmsg.Fetch: "Fetch 12", kmsg.JoinGroup: "JoinGroup 5"} {
		versions := kversion.Stable()
		versions.SetMaxKeyVersion(key.Int16(), map[kmsg.Key]int16{kmsg.Produce: 7, kmsg.Fetch: 11, kmsg.JoinGroup: 4}[key])
		t.Run(want, func(t *testing.T) {
			withTraffic(t, func(r *trafficRig) {
				if got := r.Failures(); len(got) != 1 || !strings.HasSuffix(got[0], "needs: "+want) {
					r.Errorf("at the start, the failures are %q", got)
				}
				r.fill(1)
				r.keepWriting(produce.AcksNone)
				position := r.keepReading(0, false)
				time.Sleep(2 * retrylog.Limit)
				if got := r.Delays(); len(got) > 0 {
					r.Errorf("the daemon blames another cause: %v", got)
				}
				if got := r.Failures(); key != kmsg.JoinGroup && (len(got) != 2 || !strings.Contains(got[1], "topic orders") || !strings.HasSuffix(got[1], want)) {
					r.Errorf("the failures are %q", got)
				}
				if lines := strings.Count(r.log.String(), "serves what it can"); lines != len(r.Routes().Brokers) {
					r.Errorf("the log is:\n%s", r.log.String())
				}
				if key != kmsg.Fetch && position.Load() == 0 {
					r.Error("the daemon serves no reader")
				}
			}, kfake.MaxVersions(versions))
		})
	}
}

func TestHealthyKafkaHasNoFailures(t *testing.T) {
	const long = 2 * retrylog.Gap
	for name, scene := range map[string]func(*trafficRig){
		"an idle topic": func(r *trafficRig) {
			r.fill(3)
			r.keepReading(0, false)
			time.Sleep(long)
		},
		"a rolling restart": func(r *trafficRig) {
			r.keepWriting(produce.AcksNone)
			position := r.keepReading(0, false)
			for broker := range 4 {
				r.frozen[broker%2].Store(true)
				time.Sleep(upstream.SilenceLimit) // until Kafka notices
				r.must(r.kafka.MoveTopicPartition("orders", 0, int32(1-broker%2)))
				time.Sleep(retrylog.Limit)
				r.frozen[broker%2].Store(false)
				time.Sleep(5 * time.Second)
			}
			if position.Load() < 100 {
				r.Errorf("only %d records have passed", position.Load())
			}
		},
		"a log whose last records are compacted away": func(r *trafficRig) {
			alter := &kmsg.IncrementalAlterConfigsRequest{Resources: []kmsg.IncrementalAlterConfigsRequestResource{{ResourceType: kmsg.ConfigResourceTypeTopic,
				ResourceName: "orders", Configs: []kmsg.IncrementalAlterConfigsRequestResourceConfig{{Name: "cleanup.policy", Value: new("compact")}}}}}
			_, err := alter.RequestWith(r.Context(), r.direct)
			r.must(err)
			r.answerFetches(func(req *kmsg.FetchRequest) *kmsg.FetchResponse { return emptyAnswer(req, 3) })
			r.keepReading(0, false)
			time.Sleep(long)
		},
		"an open transaction": func(r *trafficRig) {
			r.fill(3)
			open, err := kgo.NewClient(append(r.direct.Opts(), kgo.TransactionalID("open"), kgo.TransactionTimeout(2*long))...)
			r.must(err)
			defer open.Close()
			r.must(open.BeginTransaction())
			r.must(open.ProduceSync(context.Background(), &kgo.Record{Topic: "orders"}).FirstErr())
			r.keepWriting(produce.AcksAll)
			position := r.keepReading(0, true)
			time.Sleep(long)
			if position.Load() != 3 {
				r.Errorf("the reader is at offset %d", position.Load())
			}
		},
		"throttling": func(r *trafficRig) {
			r.fill(3)
			r.kafka.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Fetch}, Err: kerr.NotLeaderForPartition})
			r.keepReading(0, false)
			time.Sleep(time.Millisecond) // one failure precedes the throttling
			r.answerFetches(func(req *kmsg.FetchRequest) *kmsg.FetchResponse {
				return &kmsg.FetchResponse{Version: req.Version, ThrottleMillis: 11_000}
			})
			r.kafka.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
				r.kafka.KeepControl()
				stored := kmsg.ProduceResponseTopic{Topic: "orders", Partitions: []kmsg.ProduceResponseTopicPartition{{}}}
				stored.TopicID = req.(*kmsg.ProduceRequest).Topics[0].TopicID
				return &kmsg.ProduceResponse{Version: req.GetVersion(), ThrottleMillis: 45_000, Topics: []kmsg.ProduceResponseTopic{stored}}, nil, true
			})
			r.keepWriting(produce.AcksNone)
			time.Sleep(long)
		},
		"a producer that is told of its own bad records": func(r *trafficRig) {
			r.fail(kmsg.Produce, kerr.InvalidRecord)
			r.keepWriting(produce.AcksLeader)
			time.Sleep(long)
		},
	} {
		t.Run(name, func(t *testing.T) {
			withTraffic(t, func(r *trafficRig) {
				scene(r)
				r.wantHealthy()
			})
		})
	}
}

// The daemon does not repeat these for long, but its clients do, and they get only an error code.
func TestRelayedLookupsThatKeepFailingAreReported(t *testing.T) {
	ends := kmsg.NewPtrListOffsetsRequest()
	ends.ReplicaID = -1
	ends.Topics = []kmsg.ListOffsetsRequestTopic{{Topic: "orders", Partitions: []kmsg.ListOffsetsRequestTopicPartition{{CurrentLeaderEpoch: -1, Timestamp: -1}}}}
	commits := kmsg.NewPtrOffsetFetchRequest()
	commits.Groups = []kmsg.OffsetFetchRequestGroup{{Group: "g", MemberEpoch: -1}}
	for want, req := range map[string]kmsg.Request{"looking up offsets in partition 0 of topic orders": ends, "fetching the offsets of group g": commits} {
		for cause, reported := range map[*kerr.Error]bool{nil: true, kerr.UnknownServerError: true, kerr.TopicAuthorizationFailed: false} {
			t.Run(fmt.Sprint(want, "/", cause), func(t *testing.T) {
				withTraffic(t, func(r *trafficRig) {
					var mended atomic.Bool
					mend := func() { mended.Store(true) }
					if cause != nil {
						mend = r.fail(kmsg.Key(req.Key()), cause)
					} else {
						r.kafka.ControlKey(req.Key(), func(kmsg.Request) (kmsg.Response, error, bool) {
							r.kafka.KeepControl()
							return nil, errors.New("hang up"), !mended.Load()
						})
					}
					c := r.NewClient()
					defer c.Close()
					for end := time.Now().Add(2 * retrylog.Limit); time.Now().Before(end); time.Sleep(time.Second) {
						c.AskSharded(r.Context(), req)
					}
					if got := r.Failures(); (len(got) == 1 && strings.HasPrefix(got[0], want+" keeps failing")) != reported {
						r.Errorf("the failures are %q", got)
					}
					mend()
					c.AskSharded(r.Context(), req)
					if got := r.Failures(); len(got) > 0 {
						r.Errorf("after the mend, the failures are %q", got)
					}
				})
			})
		}
	}
}
