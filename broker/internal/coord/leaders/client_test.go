package leaders_test

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/kafka/recordbatch"
	"github.com/muster-io/muster/internal/testkit/anyreq"
	"github.com/muster-io/muster/offsets"
)

const requestTimeout = 10 * time.Second

// groupIn returns the ith group whose records are in a partition.
func (w *world) groupIn(p int32, i int) string {
	for n := 0; ; n++ {
		if name := fmt.Sprint("g", n); offsets.PartitionOf(name, w.partitions) == p {
			if i--; i < 0 {
				return name
			}
		}
	}
}

// coordinator asks any daemon for a group's coordinator, and returns it if it runs.
func (w *world) coordinator(group string) *node {
	if n := w.node(w.anyID()); n != nil {
		if b, err := n.host.Coordinator(w.ctx, group); err == nil {
			return w.node(b.ID)
		}
	}
	return nil
}

// leader returns the daemon that a partition's state names.
func (w *world) leader(p int32) *node {
	w.t.Helper()
	n := w.node(w.state(p).Leader)
	if n == nil {
		w.t.Fatalf("partition %d has no running leader: %+v", p, w.state(p))
	}
	return n
}

// commit commits an offset for the first partitions of topic t.
func (n *node) commit(group string, partitions int, offset int64, metadata string) error {
	if n == nil {
		return kerr.CoordinatorNotAvailable
	}
	ctx, cancel := context.WithTimeout(n.link.w.ctx, requestTimeout)
	defer cancel()
	topic, _ := n.state.Snapshot().Topics.Get("t")
	req := &api.OffsetCommitRequest{Group: group, Version: 8, Generation: -1, Retention: -1, Echo: true}
	for p := range int32(partitions) {
		req.Commits = append(req.Commits, api.OffsetCommit{Topic: "t", TopicID: topic.ID, Partition: p, Offset: offset, Metadata: metadata, Epoch: -1, Timestamp: -1})
	}
	if err := n.offsets.Commit(req)(ctx); err != nil {
		return err
	}
	var err error
	for _, c := range req.Commits {
		err = errors.Join(err, c.Err)
	}
	return err
}

// ask sends a request through the daemon's handlers, as one of Muster's tools. The error is that of
// the first code in the response.
func (n *node) ask(req kmsg.Request) (kmsg.Response, error) {
	if n == nil {
		return nil, kerr.CoordinatorNotAvailable
	}
	ctx, cancel := context.WithTimeout(n.link.w.ctx, requestTimeout)
	defer cancel()
	resp, err := n.server.Do(ctx, anyreq.Frame(req, "muster-offsets", 1), "test")
	api.ErrorCodes(resp, func(code int16) { err = cmp.Or(err, kerr.ErrorForCode(code)) })
	return resp, err
}

// fetch returns a group's offset in a partition of topic t.
func (n *node) fetch(group string, partition int32) (int64, error) {
	resp, err := n.ask(&kmsg.OffsetFetchRequest{Version: 2, Group: group, Topics: []kmsg.OffsetFetchRequestTopic{{Topic: "t", Partitions: []int32{partition}}}})
	if err != nil {
		return 0, err
	}
	return resp.(*kmsg.OffsetFetchResponse).Topics[0].Partitions[0].Offset, nil
}

func (n *node) deleteGroup(group string) error {
	if n == nil {
		return kerr.CoordinatorNotAvailable
	}
	ctx, cancel := context.WithTimeout(n.link.w.ctx, requestTimeout)
	defer cancel()
	if err := n.groups.DeleteGroup(ctx, group); !errors.Is(err, kerr.GroupIDNotFound) {
		return err
	}
	return nil
}

// log returns a partition of the offsets topic as the daemon serves it to readers, or nil.
func (n *node) log(p int32) partition.Partition {
	if n != nil {
		if log, err := n.state.Partition(offsetsTopic, p); err == nil {
			return log
		}
	}
	return nil
}

// record is one that a reader of the offsets topic has got.
type record struct {
	offset     int64
	key, value []byte
}

// read returns the records of one fetch, and the offset to go on from.
func read(log partition.Partition, offset int64, maxBytes int) (records []record, next int64, err error) {
	b, err := log.Read(offset, maxBytes)
	for next = offset; err == nil && len(b) > 0; {
		batch, rest, err := recordbatch.Cut(b)
		if err != nil || batch.CRC != recordbatch.Checksum(b[:batch.Size()]) || batch.Next() <= next {
			return nil, 0, fmt.Errorf("%w: batch %+v after offset %d: %v", errBadBatch, batch.Header, next, err)
		}
		body := batch.Body
		for range batch.NumRecords {
			var r recordbatch.Record
			if body, err = r.Parse(body); err != nil || r.OffsetDelta > batch.LastOffsetDelta {
				return nil, 0, fmt.Errorf("%w: a record of %+v: %v", errBadBatch, batch.Header, err)
			}
			if at := batch.BaseOffset + int64(r.OffsetDelta); at >= offset {
				records = append(records, record{at, r.Key, r.Value})
			}
		}
		b, next = rest, batch.Next()
	}
	return records, next, err
}

var errBadBatch = errors.New("bad batch")

// readAll returns what a new reader of a partition knows of offsets at its end.
func (w *world) readAll(p int32) map[offsets.Key]int64 {
	w.t.Helper()
	found, log := map[offsets.Key]int64{}, w.leader(p).log(p)
	for offset := log.Start(); offset < log.HighWatermark(); {
		records, next, err := read(log, offset, 1000)
		w.must(err)
		if next == offset {
			w.t.Fatalf("partition %d has nothing at offset %d, and ends at %d", p, offset, log.HighWatermark())
		}
		for _, r := range records {
			if key, err := offsets.ReadKey(r.key); err == nil && r.value == nil {
				delete(found, key)
			} else if err == nil {
				value, err := offsets.ReadValue(r.value)
				w.must(err)
				found[key] = value.Offset
			}
		}
		offset = next
	}
	return found
}
