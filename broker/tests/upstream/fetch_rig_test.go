//go:build integration

package tests

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
)

// A fetchRig is a daemon in front of a fake Kafka with one topic, "orders".
type fetchRig struct {
	t      *testing.T
	ctx    context.Context
	kafka  *kfake.Cluster
	daemon *upstreamtest.Daemon
	direct *kgo.Client
}

func newFetchRig(t *testing.T, partitions int32, change func(*broker.Config), opts ...kfake.Opt) *fetchRig {
	t.Parallel()
	kafka := upstreamtest.Kafka(t, append(opts, kfake.SeedTopics(partitions, "orders"))...)
	cfg := upstreamtest.Config(t, kafka)
	cfg.HTTP = "127.0.0.1:0"
	if change != nil {
		change(&cfg)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 2*upstreamtest.Patience)
	t.Cleanup(cancel)
	r := &fetchRig{t: t, ctx: ctx, kafka: kafka, daemon: upstreamtest.Start(t, cfg)}
	r.direct = r.producer(kgo.ProducerBatchCompression(kgo.NoCompression()))
	return r
}

// producer returns a client of Kafka itself.
func (r *fetchRig) producer(opts ...kgo.Opt) *kgo.Client {
	return upstreamtest.Client(r.t, r.kafka.ListenAddrs(), append(opts, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.DefaultProduceTopic("orders"))...)
}

func fetchValue(partition int32, n, size int) []byte {
	return fmt.Appendf(nil, "%d/%d %s", partition, n, strings.Repeat("x", size))
}

// write adds the values with the numbers from first up to end.
func (r *fetchRig) write(c *kgo.Client, partition int32, first, end, size int) {
	r.t.Helper()
	var records []*kgo.Record
	for n := first; n < end; n++ {
		records = append(records, &kgo.Record{Partition: partition, Value: fetchValue(partition, n, size), Headers: []kgo.RecordHeader{{Key: "h"}}})
	}
	if err := c.ProduceSync(r.ctx, records...).FirstErr(); err != nil {
		r.t.Fatal(err)
	}
}

// reader returns a client of the daemon that uses one version of Fetch.
func (r *fetchRig) reader(version int16, opts ...kgo.Opt) *kgo.Client {
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(kmsg.Fetch.Int16(), version)
	return upstreamtest.Client(r.t, []string{r.daemon.Address()}, append(opts, kgo.MaxVersions(versions))...)
}

// poll returns the next n records of a consumer, by partition.
func (r *fetchRig) poll(c *kgo.Client, n int) map[int32][]*kgo.Record {
	r.t.Helper()
	got := map[int32][]*kgo.Record{}
	for n > 0 {
		fetches := c.PollRecords(r.ctx, n)
		if err := fetches.Err(); err != nil {
			r.t.Fatalf("with %d records to go: %v", n, err)
		}
		fetches.EachRecord(func(record *kgo.Record) { got[record.Partition], n = append(got[record.Partition], record), n-1 })
	}
	return got
}

// expect checks that the next records of a consumer are those that write has added to each partition.
func (r *fetchRig) expect(c *kgo.Client, partitions, first, end, size int) {
	r.t.Helper()
	for partition, records := range r.poll(c, partitions*(end-first)) {
		for i, record := range records {
			if record.Offset != int64(first+i) || string(record.Value) != string(fetchValue(partition, first+i, size)) {
				r.t.Fatalf("partition %d: record %d has offset %d and value %.20q", partition, first+i, record.Offset, record.Value)
			}
		}
	}
}

// request returns a Fetch of partition 0 that does not wait.
func (r *fetchRig) request(offset int64, maxBytes int32) *kmsg.FetchRequest {
	req, p := kmsg.NewPtrFetchRequest(), kmsg.NewFetchRequestTopicPartition()
	p.FetchOffset, p.PartitionMaxBytes = offset, maxBytes
	req.Topics = []kmsg.FetchRequestTopic{{Topic: "orders", Partitions: []kmsg.FetchRequestTopicPartition{p}}}
	return req
}

func (r *fetchRig) send(c *kgo.Client, req *kmsg.FetchRequest) *kmsg.FetchResponseTopicPartition {
	r.t.Helper()
	resp, err := c.SeedBrokers()[0].Request(r.ctx, req)
	if err != nil {
		r.t.Fatal(err)
	}
	return &resp.(*kmsg.FetchResponse).Topics[0].Partitions[0]
}

// sendUntil repeats a request until its response is the expected one.
func (r *fetchRig) sendUntil(c *kgo.Client, req *kmsg.FetchRequest, expected func(*kmsg.FetchResponseTopicPartition) bool) *kmsg.FetchResponseTopicPartition {
	r.t.Helper()
	for {
		if got := r.send(c, req); expected(got) {
			return got
		}
	}
}

func fetchCode(code int16) func(*kmsg.FetchResponseTopicPartition) bool {
	return func(p *kmsg.FetchResponseTopicPartition) bool { return p.ErrorCode == code }
}

func fetchRecords(p *kmsg.FetchResponseTopicPartition, offset int64, level kgo.IsolationLevel) []*kgo.Record {
	got, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{Offset: offset, IsolationLevel: level}, p, kgo.DefaultDecompressor(), nil)
	return got.Records
}

func (r *fetchRig) metric(series string) int {
	r.t.Helper()
	resp, err := http.Get("http://" + r.daemon.HTTPAddress() + "/metrics")
	if err != nil {
		r.t.Fatal(err)
	}
	defer resp.Body.Close()
	page, _ := io.ReadAll(resp.Body)
	match := regexp.MustCompile(`(?m)^muster_kafka_` + regexp.QuoteMeta(series) + ` (.*)$`).FindSubmatch(page)
	if match == nil {
		r.t.Fatalf("no metric %s", series)
	}
	value, _ := strconv.ParseFloat(string(match[1]), 64)
	return int(value)
}
