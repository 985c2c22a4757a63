package fetchcache

import (
	"bytes"
	"io"
	"reflect"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/messageset"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
)

func sampleResponse(version int16) []byte {
	full, failed := kmsg.NewFetchResponseTopicPartition(), kmsg.NewFetchResponseTopicPartition()
	full.Partition, full.HighWatermark, full.LastStableOffset, full.LogStartOffset = 3, 9, 8, 1
	full.AbortedTransactions = []kmsg.FetchResponseTopicPartitionAbortedTransaction{{ProducerID: 7, FirstOffset: 2}}
	full.RecordBatches = (&recordbatch.Header{NumRecords: 1}).Encode((&recordbatch.Record{Value: []byte("v")}).Append(nil))
	failed.ErrorCode, failed.CurrentLeader.LeaderID = kerr.NotLeaderForPartition.Code, 2
	resp := kmsg.FetchResponse{Version: version, ThrottleMillis: 5, SessionID: 6,
		Topics: []kmsg.FetchResponseTopic{{Topic: "orders", TopicID: modelID, Partitions: []kmsg.FetchResponseTopicPartition{failed, full}}}}
	return resp.AppendTo([]byte{0})
}

func decoderOf(b []byte, byID bool) *decoder {
	return &decoder{in: &client.Body{LimitedReader: io.LimitedReader{R: bytes.NewReader(b), N: int64(len(b))}}, byID: byID}
}

func TestDecoder(t *testing.T) {
	for version, topic := range map[int16]answer{minVersion: {topic: "orders"}, maxVersion: {id: modelID}} {
		b, want := sampleResponse(version), topic
		want.number, want.Bounds = 3, Bounds{1, 8, 9}
		var answers []answer
		var aborted []Transaction
		head, err := decoderOf(b, version == maxVersion).response(func(a *answer, list []Transaction, _ int) error {
			answers, aborted = append(answers, *a), append(aborted, list...)
			return nil
		})
		if err != nil || head != (responseHead{5 * time.Millisecond, 0, 6}) || len(answers) != 2 || answers[0].err != kerr.NotLeaderForPartition ||
			answers[1] != want || !reflect.DeepEqual(aborted, []Transaction{{7, 2}}) {
			t.Errorf("version %d: %+v, %+v, %v, %v", version, head, answers, aborted, err)
		}
		for n := range len(b) - 1 {
			if _, err := decoderOf(b[:n], version == maxVersion).response(func(*answer, []Transaction, int) error { return nil }); err == nil {
				t.Errorf("version %d: no error for %d of %d bytes", version, n, len(b))
			}
		}
	}
}

// Nothing that Kafka sends may cause a panic.
func FuzzResponse(f *testing.F) {
	f.Add(sampleResponse(maxVersion))
	f.Fuzz(func(_ *testing.T, b []byte) {
		d := decoderOf(b, true)
		_, _ = d.response(func(_ *answer, aborted []Transaction, size int) error {
			records := &block{bytes: make([]byte, size)}
			d.read(records.bytes)
			c, _ := newChunk(records, 0, aborted)
			start := c.seek(0)
			c.fit(start, 70)
			conversion := conversion{job: &job{jobKey: jobKey{form: asMagic0}}, source: c, start: start}
			conversion.result(&block{bytes: conversion.run(new(messageset.Converter), nil)})
			return d.err
		})
	})
}
