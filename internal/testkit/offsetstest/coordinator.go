// Package offsetstest provides a fake group coordinator whose answers a test controls.
package offsetstest

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"sync"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Answer is how one request is answered, in place of what it deserves.
type Answer struct {
	// Code, if not 0, is that of all its partitions, and nothing is done. Codes has
	// those of single ones.
	Code  int16
	Codes map[registry.TopicPartition]int16
	// Cut closes the connection: without a look at the request, or with Done after it has
	// taken effect.
	Cut, Done bool
	// Hold, if not nil, keeps the answer back until it is closed. Held, if not nil, is
	// closed when that begins.
	Hold, Held chan struct{}
}

// Coordinator keeps offsets in memory, and is the coordinator of every group that it is
// asked for. It has one set of offsets.
type Coordinator struct {
	mu      sync.Mutex
	table   map[registry.TopicPartition]int64
	floors  map[registry.TopicPartition]offsets.Fence
	scripts map[int16][]Answer
	counts  map[int16]int // requests by key
	dials   int
	commits []Committed
	conns   map[net.Conn]struct{}
	closed  bool
	host    string
	port    int32
	serving sync.WaitGroup
}

// Committed is one partition of a commit that came.
type Committed struct {
	registry.TopicPartition
	Offset int64
	Member string
	Fence  offsets.Fence // zero without one
	Code   int16         // what it was answered
}

// New returns a coordinator that is reached by Dial. Close it in the end.
func New() *Coordinator {
	return &Coordinator{table: map[registry.TopicPartition]int64{}, floors: map[registry.TopicPartition]offsets.Fence{}, scripts: map[int16][]Answer{},
		counts: map[int16]int{}, conns: map[net.Conn]struct{}{}, host: "coordinator", port: 9092}
}

// Brokers is the Brokers of offsets.TopicOptions.
func (c *Coordinator) Brokers(context.Context) ([]string, error) {
	return []string{"coordinator:9092"}, nil
}

// Dial is the Dial of offsets.TopicOptions: a connection within the process, so that it
// can be had on a virtual clock.
func (c *Coordinator) Dial(context.Context, string) (net.Conn, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, errors.New("connection refused in this test")
	}
	mine, theirs := net.Pipe()
	c.dials++
	c.conns[mine] = struct{}{}
	c.serving.Go(func() { c.serve(mine) })
	return theirs, nil
}

// Close ends all connections, and waits until they are served no more.
func (c *Coordinator) Close() {
	c.mu.Lock()
	c.closed = true
	for nc := range c.conns {
		_ = nc.Close()
	}
	c.mu.Unlock()
	c.serving.Wait()
}

// Script says how the next requests with a key are answered, one after the other.
func (c *Coordinator) Script(key kmsg.Key, answers ...Answer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.scripts[int16(key)] = append(c.scripts[int16(key)], answers...)
}

// Unscript has requests with a key answered as they deserve again.
func (c *Coordinator) Unscript(key kmsg.Key) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.scripts, int16(key))
}

// Codes makes answers of error codes.
func Codes(codes ...int16) []Answer {
	list := make([]Answer, len(codes))
	for i, code := range codes {
		list[i].Code = code
	}
	return list
}

// Requests counts those that came with a key; Dials the connections.
func (c *Coordinator) Requests(key kmsg.Key) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.counts[int16(key)]
}

func (c *Coordinator) Dials() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.dials
}

// Set has an offset stand there, offsets.None none.
func (c *Coordinator) Set(topic string, partition int32, offset int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.table, registry.TopicPartition{Topic: topic, Number: partition})
	if offset != offsets.None {
		c.table[registry.TopicPartition{Topic: topic, Number: partition}] = offset
	}
}

// Offset is what stands there; offsets.None if nothing does.
func (c *Coordinator) Offset(topic string, partition int32) int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	if offset, there := c.table[registry.TopicPartition{Topic: topic, Number: partition}]; there {
		return offset
	}
	return offsets.None
}

// Commits lists what came, in order, refused or not.
func (c *Coordinator) Commits() []Committed {
	c.mu.Lock()
	defer c.mu.Unlock()
	return append([]Committed(nil), c.commits...)
}

func (c *Coordinator) serve(nc net.Conn) {
	defer func() {
		_ = nc.Close()
		c.mu.Lock()
		delete(c.conns, nc)
		c.mu.Unlock()
	}()
	for {
		req, id, err := read(nc)
		if err != nil {
			return
		}
		a := c.next(req.Key())
		if a.Cut && !a.Done {
			return
		}
		res := c.answer(req, a)
		if a.Cut {
			return
		}
		if a.Held != nil {
			close(a.Held)
		}
		if a.Hold != nil {
			<-a.Hold
		}
		b := binary.BigEndian.AppendUint32(make([]byte, 4), uint32(id))
		if res.IsFlexible() {
			b = append(b, 0)
		}
		b = res.AppendTo(b)
		binary.BigEndian.PutUint32(b, uint32(len(b)-4))
		if _, err := nc.Write(b); err != nil {
			return
		}
	}
}

func (c *Coordinator) next(key int16) (a Answer) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[key]++
	if list := c.scripts[key]; len(list) > 0 {
		a, c.scripts[key] = list[0], list[1:]
	}
	return a
}

// read reads a request with a header that has the tags of a flexible version.
func read(nc net.Conn) (kmsg.Request, int32, error) {
	var size [4]byte
	if _, err := io.ReadFull(nc, size[:]); err != nil {
		return nil, 0, err
	}
	frame := make([]byte, binary.BigEndian.Uint32(size[:]))
	if _, err := io.ReadFull(nc, frame); err != nil {
		return nil, 0, err
	}
	r := kbin.Reader{Src: frame}
	key, version, id := r.Int16(), r.Int16(), r.Int32()
	r.NullableString()
	req := kmsg.RequestForKey(key)
	if req == nil {
		return nil, 0, errors.New("a request of an unknown kind")
	}
	req.SetVersion(version)
	if req.IsFlexible() {
		kmsg.SkipTags(&r)
	}
	return req, id, req.ReadFrom(r.Src)
}

func (c *Coordinator) answer(req kmsg.Request, a Answer) kmsg.Response {
	c.mu.Lock()
	defer c.mu.Unlock()
	res := req.ResponseKind()
	res.SetVersion(req.GetVersion())
	switch req := req.(type) {
	case *kmsg.FindCoordinatorRequest:
		res := res.(*kmsg.FindCoordinatorResponse)
		res.ErrorCode, res.NodeID, res.Host, res.Port = a.Code, 1, c.host, c.port
	case *kmsg.OffsetFetchRequest:
		c.fetch(req, res.(*kmsg.OffsetFetchResponse), a)
	case *kmsg.OffsetCommitRequest:
		c.commit(req, res.(*kmsg.OffsetCommitResponse), a)
	}
	return res
}

func (a Answer) code(p registry.TopicPartition) int16 {
	if code, there := a.Codes[p]; there {
		return code
	}
	return a.Code
}

func (c *Coordinator) fetch(req *kmsg.OffsetFetchRequest, res *kmsg.OffsetFetchResponse, a Answer) {
	for _, g := range req.Groups {
		rg := kmsg.OffsetFetchResponseGroup{Group: g.Group}
		for _, t := range g.Topics {
			rt := kmsg.OffsetFetchResponseGroupTopic{Topic: t.Topic}
			fences, _ := offsets.Fences(&t.UnknownTags, len(t.Partitions))
			for i, n := range t.Partitions {
				p := registry.TopicPartition{Topic: t.Topic, Number: n}
				rp := kmsg.OffsetFetchResponseGroupTopicPartition{Partition: n, Offset: offsets.None, LeaderEpoch: -1, Metadata: new(string), ErrorCode: a.code(p)}
				if offset, there := c.table[p]; there && rp.ErrorCode == 0 {
					rp.Offset = offset
				}
				if rp.ErrorCode == 0 && fences != nil && c.floors[p].Before(fences[i]) {
					c.floors[p] = fences[i]
				}
				rt.Partitions = append(rt.Partitions, rp)
			}
			rg.Topics = append(rg.Topics, rt)
		}
		res.Groups = append(res.Groups, rg)
	}
}

func (c *Coordinator) commit(req *kmsg.OffsetCommitRequest, res *kmsg.OffsetCommitResponse, a Answer) {
	for _, t := range req.Topics {
		rt := kmsg.OffsetCommitResponseTopic{Topic: t.Topic}
		for i := range t.Partitions {
			rp := &t.Partitions[i]
			p := registry.TopicPartition{Topic: t.Topic, Number: rp.Partition}
			came := Committed{TopicPartition: p, Offset: rp.Offset, Member: req.MemberID, Code: a.code(p)}
			if fences, _ := offsets.Fences(&rp.UnknownTags, 1); fences != nil {
				came.Fence = fences[0]
			}
			if came.Code == 0 && came.Fence != (offsets.Fence{}) {
				if came.Fence.Before(c.floors[p]) {
					came.Code = 22 // ILLEGAL_GENERATION
				} else {
					c.floors[p] = came.Fence
				}
			}
			if came.Code == 0 {
				c.table[p] = rp.Offset
			}
			c.commits = append(c.commits, came)
			rt.Partitions = append(rt.Partitions, kmsg.OffsetCommitResponseTopicPartition{Partition: rp.Partition, ErrorCode: came.Code})
		}
		res.Topics = append(res.Topics, rt)
	}
}
