package api_test

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/partition"
	"github.com/muster-io/muster/internal/testkit/wait"
)

// sessionClient goes on with a session as clients do.
type sessionClient struct {
	*rawClient
	version   int16
	topic     api.Topic
	id, epoch int32
}

// beginSession asks for partitions and a session.
func (b *broker) beginSession(t *testing.T, version int16, topic string, from ...fetchFrom) (*sessionClient, *kmsg.FetchResponse) {
	t.Helper()
	c := &sessionClient{rawClient: b.dial(t), version: version, topic: b.topic(topic)}
	resp := c.fetch(0, from...)
	if resp.SessionID <= 0 {
		t.Fatalf("version %d: session %d", version, resp.SessionID)
	}
	c.id = resp.SessionID
	return c, resp
}

func (c *sessionClient) request(waitMillis int32, from ...fetchFrom) *kmsg.FetchRequest {
	req := fetchRequest(c.version, c.topic, from...)
	if len(from) == 0 {
		req.Topics = nil
	}
	req.MaxWaitMillis, req.SessionID, req.SessionEpoch = waitMillis, c.id, c.epoch
	c.epoch++
	return req
}

func (c *sessionClient) fetch(waitMillis int32, from ...fetchFrom) *kmsg.FetchResponse {
	c.t.Helper()
	return ask[*kmsg.FetchResponse](c.rawClient, c.request(waitMillis, from...))
}

// wantNews checks which partitions an answer names, and that those have a record.
func (c *sessionClient) wantNews(what string, resp *kmsg.FetchResponse, want ...int32) {
	c.t.Helper()
	var got []int32
	for _, topic := range resp.Topics {
		if c.version < 13 && topic.Topic != c.topic.Name || c.version >= 13 && topic.TopicID != c.topic.ID {
			c.t.Errorf("%s: topic %q %x", what, topic.Topic, topic.TopicID)
		}
		for _, p := range topic.Partitions {
			got = append(got, p.Partition)
			if p.ErrorCode != 0 || len(p.RecordBatches) == 0 {
				c.t.Errorf("%s: %+v", what, p)
			}
		}
	}
	slices.Sort(got)
	if resp.ErrorCode != 0 || resp.SessionID != c.id || !slices.Equal(got, want) {
		c.t.Fatalf("%s: error %d, session %d, partitions %v, want %v", what, resp.ErrorCode, resp.SessionID, got, want)
	}
}

func TestFetchSession(t *testing.T) {
	b := start(t, api.Options{})
	b.addTopic("orders", 4)
	for i, version := range []int16{7, 12, 13, 18} {
		at := int64(i)
		all := []fetchFrom{{0, 0, 0, -1}, {1, at, 0, -1}, {2, at, 0, -1}}
		if i > 0 {
			all[0].offset = at - 1
		}
		c, resp := b.beginSession(t, version, "orders", all...)
		if named := resp.Topics[0].Partitions; len(named) != 3 {
			t.Fatalf("version %d: the first answer names %d partitions", version, len(named))
		}
		if i == 0 {
			c.wantNews("nothing new", c.fetch(0))
		} else {
			c.wantNews("records that the client did not take yet", c.fetch(0), 0)
			c.wantNews("it took them", c.fetch(0, fetchFrom{0, at, 0, -1}))
		}
		c.wantNews("still nothing", c.fetch(20))

		held := c.request(60_000)
		id := c.send(held)
		b.fill(t, "orders", 1, testBatch(1, 5, "v"))
		c.wantNews("one has grown", c.receive(held, id).(*kmsg.FetchResponse), 1)
		b.fill(t, "orders", 2, testBatch(1, 5, "v"))
		c.wantNews("the next has, too", c.fetch(0), 1, 2)
		c.wantNews("one was read", c.fetch(0, fetchFrom{1, at + 1, 0, -1}), 2)

		forget := c.request(0)
		topic := kmsg.NewFetchRequestForgottenTopic()
		topic.Topic, topic.TopicID, topic.Partitions = c.topic.Name, c.topic.ID, []int32{2, 77}
		forget.ForgottenTopics = append(forget.ForgottenTopics, topic)
		c.wantNews("the other is forgotten", ask[*kmsg.FetchResponse](c.rawClient, forget))
		b.fill(t, "orders", 0, testBatch(1, 5, "v"))
		c.wantNews("another is added", c.fetch(0, fetchFrom{2, at, 0, -1}), 0, 2)

		withError := c.fetch(60_000, fetchFrom{0, at + 1, 0, -1}, fetchFrom{2, at + 1, 0, -1}, fetchFrom{9, 0, 0, -1})
		if got := withError.Topics[0].Partitions; len(got) != 1 || got[0].Partition != 9 || got[0].ErrorCode != 3 {
			t.Fatalf("version %d: a partition that does not exist: %+v", version, got)
		}
		if again := c.fetch(60_000); len(again.Topics) != 1 || again.Topics[0].Partitions[0].ErrorCode != 3 {
			t.Fatalf("version %d: the error is not told again: %+v", version, again)
		}
	}
}

func TestFetchSessionErrors(t *testing.T) {
	b := start(t, api.Options{})
	b.addTopic("orders", 1)
	from := fetchFrom{0, 0, 0, -1}
	c, _ := b.beginSession(t, 12, "orders", from)
	for what, test := range map[string]struct {
		version   int16
		id, epoch int32
		code      int16
	}{
		"no such session":        {12, c.id ^ 1, 1, 70},
		"no session":             {12, 0, 5, 70},
		"an epoch of the future": {12, c.id, 2, 71},
		"ids in place of names":  {13, c.id, 1, 106},
	} {
		req := fetchRequest(test.version, c.topic, from)
		req.SessionID, req.SessionEpoch = test.id, test.epoch
		if resp := ask[*kmsg.FetchResponse](c.rawClient, req); resp.ErrorCode != test.code || resp.SessionID != 0 || len(resp.Topics) != 0 {
			t.Errorf("%s: %+v, want error %d", what, resp, test.code)
		}
	}
	c.wantNews("after all that", c.fetch(0))

	last := c.request(0, from)
	last.SessionEpoch = -1 // the client ends the session, and reads once more
	if resp := ask[*kmsg.FetchResponse](c.rawClient, last); resp.ErrorCode != 0 || resp.SessionID != 0 || len(resp.Topics) != 1 {
		t.Errorf("the last request: %+v", resp)
	}
	if resp := c.fetch(0); resp.ErrorCode != 70 {
		t.Errorf("after the end: %+v", resp)
	}
	wait.Until(t, "an answer without a pause to who only ends his session", func() bool { // as Java's consumer does when it closes
		last, began := c.request(60_000), time.Now()
		last.SessionEpoch = -1
		return ask[*kmsg.FetchResponse](c.rawClient, last).ErrorCode == 0 && time.Since(began) < 100*time.Millisecond
	})

	c, _ = b.beginSession(t, 12, "orders", from)
	forget := c.request(60_000)
	forget.ForgottenTopics = []kmsg.FetchRequestForgottenTopic{{Topic: "orders", Partitions: []int32{0}}}
	if resp := ask[*kmsg.FetchResponse](c.rawClient, forget); resp.ErrorCode != 0 || resp.SessionID != 0 || len(resp.Topics) != 0 {
		t.Errorf("a session without partitions: %+v", resp)
	}
}

// A session takes memory, and its client begins anew with a new connection anyway.
func TestFetchSessionEndsWithItsConnection(t *testing.T) {
	b := start(t, api.Options{})
	b.addTopic("orders", 1)
	first, _ := b.beginSession(t, 12, "orders", fetchFrom{0, 0, 0, -1})
	moved := *first
	moved.rawClient = b.dial(t)
	moved.wantNews("from another connection", moved.fetch(0))
	_ = first.nc.Close()
	<-b.gone
	moved.wantNews("the first one has ended", moved.fetch(0))
	_ = moved.nc.Close()
	<-b.gone
	other := b.dial(t)
	wait.Until(t, "the end of the session", func() bool {
		req := fetchRequest(12, first.topic)
		req.Topics, req.SessionID, req.SessionEpoch = nil, first.id, 77
		return ask[*kmsg.FetchResponse](other, req).ErrorCode == 70
	})
}

// lookedPartition counts how often it is looked at.
type lookedPartition struct {
	partition.Partition
	looks *atomic.Int64
}

func (p lookedPartition) Region(offset int64, maxBytes int) (partition.Region, error) {
	p.looks.Add(1)
	return p.Partition.Region(offset, maxBytes)
}

func (p lookedPartition) HighWatermark() int64 {
	p.looks.Add(1)
	return p.Partition.HighWatermark()
}

func TestIdlePartitionsOfASessionAreNotLookedAt(t *testing.T) {
	const n = 30
	b := start(t, api.Options{})
	b.addTopic("orders", n)
	var looks atomic.Int64
	var all []fetchFrom
	for i := range n {
		b.replace("orders", i, func(p partition.Partition) partition.Partition { return lookedPartition{p, &looks} })
		all = append(all, fetchFrom{int32(i), 0, 0, -1})
	}
	c, _ := b.beginSession(t, 12, "orders", all...)
	c.wantNews("nothing", c.fetch(0)) // the session gets to know them
	looks.Store(0)
	for range 3 {
		c.wantNews("nothing", c.fetch(1))
	}
	if got := looks.Load(); got != 0 {
		t.Errorf("idle partitions were looked at %d times", got)
	}
	held := c.request(60_000)
	id := c.send(held)
	b.fill(t, "orders", 23, testBatch(1, 5, "v"))
	c.wantNews("one of many", c.receive(held, id).(*kmsg.FetchResponse), 23)
	if got := looks.Load(); got > 10 {
		t.Errorf("for news of one partition there were %d looks", got)
	}
}

// A partition that is closed while its session is held is told at once.
func TestFetchSessionOfAPartitionThatCloses(t *testing.T) {
	b := start(t, api.Options{})
	b.addTopic("orders", 2)
	c, _ := b.beginSession(t, 12, "orders", fetchFrom{0, 0, 0, -1}, fetchFrom{1, 0, 0, -1})
	c.wantNews("nothing", c.fetch(0))
	held := c.request(60_000)
	id := c.send(held)
	p, _ := b.Partition("orders", 1)
	if err := p.Close(); err != nil {
		t.Fatal(err)
	}
	resp := c.receive(held, id).(*kmsg.FetchResponse)
	if got := resp.Topics[0].Partitions; len(got) != 1 || got[0].Partition != 1 || got[0].ErrorCode != 6 {
		t.Errorf("%+v", got)
	}
}

// Where a partition begins is told with the next answer, also if nothing else has changed.
func TestFetchSessionHearsOfDeletedRecords(t *testing.T) {
	b := start(t, api.Options{})
	b.addTopic("orders", 2)
	b.fill(t, "orders", 1, testBatch(3, 5, "v"))
	c, _ := b.beginSession(t, 12, "orders", fetchFrom{0, 0, 0, -1}, fetchFrom{1, 3, 0, -1})
	c.wantNews("nothing", c.fetch(0))
	p, _ := b.Partition("orders", 1)
	if _, err := p.DeleteRecords(2); err != nil {
		t.Fatal(err)
	}
	resp := c.fetch(0)
	if len(resp.Topics) != 1 || len(resp.Topics[0].Partitions) != 1 || resp.Topics[0].Partitions[0].LogStartOffset != 2 {
		t.Fatalf("after records were deleted: %+v", resp)
	}
	c.wantNews("it was told", c.fetch(0))
}
