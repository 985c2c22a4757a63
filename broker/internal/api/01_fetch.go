package api

import (
	"context"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
)

// Fetch (key 1): record batches of many partitions, from given offsets on.
//
// Record bytes are not read: the answer names regions of segment files, which the
// connection sends from there. So nobody here checks the batches against their CRCs,
// which clients do, as with Kafka; a header that cannot be is told as CORRUPT_MESSAGE.
//
// Looks in the order of the request until the response is full. The first batch of
// the response goes out whatever its size, so that a client with small limits gets
// on. While there is less than the minimum and no partition has an error, the
// request is held until partitions grow, and only what they have grown by is read;
// it is answered early when a partition has more than fits, since waiting could
// then not add to it, and when the server shuts down.
//
// Fetch sessions: see 01_fetch_session.go. Clients that have one are answered with the
// partitions that have changed, and idle ones cost nothing. A session ends with the
// connection that used it last; its client is then told FETCH_SESSION_ID_NOT_FOUND and
// begins anew.
//
// Isolation levels: see 01_fetch_committed.go. Versions 0 to 3 have none: they get open
// and aborted records, and no markers.
//
// Topics in Kafka: see upstream_fetch.go. They have Kafka's offsets and aborted transactions.
//
// Not done: fetching from followers (rack), fetching as a follower (replica id and
// state are ignored: everybody reads to the high watermark), diverging epochs.
//
// Versions:
//
//	0    message sets of magic 0: see readOld
//	1    throttle time
//	2    message sets of magic 1
//	3    a limit for the whole response; its first message is not cut
//	4    record batches (magic 2), isolation level, last stable offset
//	5    log start offset; an empty batch at the end of a log, after the wait: see 01_fetch_convert.go
//	6    KAFKA_STORAGE_ERROR may be told
//	7    fetch sessions
//	9    the client's leader epoch is checked
//	10   zstd; earlier versions get such batches uncompressed
//	11   rack
//	12   flexible; the current leader is told with NOT_LEADER_OR_FOLLOWER and
//	     FENCED_LEADER_EPOCH; that empty batch comes without the wait
//	13   topic ids in place of names; UNKNOWN_TOPIC_ID
//	15   replica state in place of replica id
//	16   addresses of the leaders told
//	17   directory id, 18 high watermark: of followers
const (
	fetchMin           = 0
	fetchMagic1        = 2
	fetchWholeMessages = 3
	fetchRecordBatches = 4
	fetchEmptyBatch    = 5
	fetchMax           = 18
	fetchSessions      = 7
	fetchZstd          = 10
	fetchCurrentLeader = 12
	fetchEmptyAtOnce   = 12
	fetchTopicID       = 13
	fetchLeaderAddress = 16
)

func (h *handlers) registerFetch(srv *wire.Server) {
	srv.Register(int16(kmsg.Fetch), fetchMin, fetchMax, h.fetch)
}

func (h *handlers) fetch(_ context.Context, r *wire.Request) wire.Answer {
	req := r.Body.(*kmsg.FetchRequest)
	return func(ctx context.Context) (kmsg.Response, error) {
		f := h.newFetching(r, req)
		run := f.run
		if h.opts.Kafka.Fetcher != nil {
			f.kafka, run = &kafkaFetch{request: r}, f.runKafka
			f.findFetched(ctx, req)
		}
		if err := f.begin(ctx, req); err != nil {
			resp := kmsg.NewPtrFetchResponse()
			resp.ErrorCode = err.Code
			return resp, nil
		}
		wait := min(max(time.Duration(req.MaxWaitMillis)*time.Millisecond, 0), h.opts.FetchMaxWait)
		if err := run(ctx, wait, r.Draining); err != nil {
			f.abandon()
			return nil, err
		}
		return f.finish(ctx), nil
	}
}

// fetchWants is what a request says of its partitions.
func fetchWants(req *kmsg.FetchRequest) []fetchWant {
	n := 0
	for i := range req.Topics {
		n += len(req.Topics[i].Partitions)
	}
	wants := make([]fetchWant, 0, n)
	for i := range req.Topics {
		t := &req.Topics[i]
		for j := range t.Partitions {
			p := &t.Partitions[j]
			wants = append(wants, fetchWant{
				fetchKey: fetchKey{topic: keptName(t.Topic), id: t.TopicID, number: p.Partition},
				offset:   p.FetchOffset, maxBytes: p.PartitionMaxBytes, epoch: p.CurrentLeaderEpoch,
			})
		}
	}
	return wants
}

// keptName is what a session keeps of a name: no topic has a longer one, and a thousand
// sessions of the longest names would be gigabytes.
func keptName(name string) string {
	if len(name) > maxTopicName {
		return strings.Clone(name[:maxTopicName+1])
	}
	return name
}

func fetchForgotten(req *kmsg.FetchRequest) []fetchKey {
	var keys []fetchKey
	for i := range req.ForgottenTopics {
		t := &req.ForgottenTopics[i]
		for _, number := range t.Partitions {
			keys = append(keys, fetchKey{topic: keptName(t.Topic), id: t.TopicID, number: number})
		}
	}
	return keys
}
