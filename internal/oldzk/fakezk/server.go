// Package fakezk simulates the old ZooKeeper and a consumer of Kafka 0.8, for muster demo and for tests.
//
// Muster's own port cannot stand in, because etcd does not delete and create a key in one transaction.
// This server keeps its nodes in memory and enforces no ACLs. A session ends with its connection.
package fakezk

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net"
	"path"
	"sync"
	"time"

	"github.com/go-zookeeper/zk"
	"github.com/twmb/franz-go/pkg/kbin"
)

const (
	opCreate, opDelete, opExists, opGet, opSet, opACL = 1, 2, 3, 4, 5, 6
	opPing, opChildren, opCheck, opMulti, opClose     = 11, 12, 13, 14, -11
	opAuth, opSetWatches                              = 100, 101

	errInconsistent, errUnimplemented                    = -2, -6
	errNoNode, errBadVersion, errNodeExists, errNotEmpty = -101, -103, -110, -111

	maxFrame   = 1 << 20
	maxBacklog = 10_000 // frames for one client
)

// A Server is a ZooKeeper.
type Server struct {
	// MaxSessionMs, if set before Serve, replaces the usual maxSessionTimeout.
	MaxSessionMs int32

	mu       sync.Mutex
	nodes    map[string]node
	zxid     int64
	sessions int64
	watches  map[watch]map[*session]bool
	events   []zk.Event // of the request under way
}

type node struct {
	value []byte
	acl   []zk.ACL // nil is open to all
	zk.Stat
}

type watch struct {
	path     string
	children bool
}

type session struct {
	id   int64
	conn net.Conn
	out  chan []byte
}

// New returns the ZooKeeper of a Kafka with one broker, and with topics of the given numbers of partitions.
func New(kafkaID string, topics map[string]int) *Server {
	s := &Server{nodes: map[string]node{"/": {}}, watches: map[watch]map[*session]bool{}}
	s.Put("/cluster/id", fmt.Sprintf(`{"version":"1","id":%q}`, kafkaID))
	s.Put("/brokers/ids/1", "{}")
	for name, n := range topics {
		partitions := map[int][]int{}
		for p := range n {
			partitions[p] = []int{1}
		}
		value, _ := json.Marshal(map[string]any{"version": 3, "topic_id": name, "partitions": partitions}) // text and numbers
		s.Put("/brokers/topics/"+name, string(value))
	}
	return s
}

// Put writes a persistent node, and creates its ancestors.
func (s *Server) Put(name, value string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.zxid++
	for i, c := range name + "/" {
		if c == '/' && i > 0 {
			s.create(name[:i], nil, 0)
		}
	}
	s.change(opSet, name, []byte(value), -1)
	s.notify()
}

// MaskACL makes a node show its ACL as ZooKeeper shows one with a digest to a session without the right ADMIN.
func (s *Server) MaskACL(name string) {
	s.SetACL(name, append(zk.WorldACL(zk.PermAll&^zk.PermAdmin), zk.ACL{Perms: zk.PermAll, Scheme: "digest", ID: "app:x"}))
}

// SetACL sets the ACL that a node shows.
func (s *Server) SetACL(name string, acl []zk.ACL) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.setACL(name, acl)
}

func (s *Server) setACL(name string, acl []zk.ACL) {
	n := s.nodes[name]
	n.acl = acl
	s.nodes[name] = n
}

// Get returns the value of a node, or "".
func (s *Server) Get(name string) string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return string(s.nodes[name].value)
}

// Serve serves clients until ctx ends, and closes ln.
func (s *Server) Serve(ctx context.Context, ln net.Listener) {
	var work sync.WaitGroup
	defer work.Wait()
	defer context.AfterFunc(ctx, func() { ln.Close() })()
	for conn, err := ln.Accept(); err == nil; conn, err = ln.Accept() {
		c := &session{conn: conn, out: make(chan []byte, maxBacklog)}
		work.Go(func() { s.read(c) })
		work.Go(func() {
			defer conn.Close()
			defer context.AfterFunc(ctx, func() { conn.Close() })()
			for frame := range c.out {
				_, _ = conn.Write(frame) // the reader notices a failure too
			}
		})
	}
}

func (s *Server) read(c *session) {
	defer s.end(c)
	for open := true; open; {
		var size uint32
		if binary.Read(c.conn, binary.BigEndian, &size) != nil || size > maxFrame {
			return
		}
		frame := make([]byte, size)
		if _, err := io.ReadFull(c.conn, frame); err != nil {
			return
		}
		s.mu.Lock()
		open = s.answer(c, &kbin.Reader{Src: frame})
		s.mu.Unlock()
	}
}

func (s *Server) end(c *session) {
	s.mu.Lock()
	defer s.mu.Unlock()
	maps.DeleteFunc(s.watches, func(_ watch, waiting map[*session]bool) bool {
		delete(waiting, c)
		return len(waiting) == 0
	})
	s.zxid++
	for name, n := range s.nodes {
		if n.EphemeralOwner == c.id && c.id != 0 {
			s.change(opDelete, name, nil, -1)
		}
	}
	s.notify()
	close(c.out)
}

// send encodes a frame. Each int is one of 32 bits.
func (c *session) send(fields ...any) {
	var b []byte
	for _, field := range fields {
		switch v := field.(type) {
		case int:
			b = kbin.AppendInt32(b, int32(v))
		case string:
			b = kbin.AppendBytes(b, []byte(v))
		default:
			b, _ = binary.Append(b, binary.BigEndian, v) // the others have a fixed size
		}
	}
	select {
	case c.out <- kbin.AppendBytes(nil, b):
	default:
		c.conn.Close()
	}
}

// answer reports whether the session goes on.
func (s *Server) answer(c *session, r *kbin.Reader) bool {
	if c.id == 0 {
		_, _, timeout, earlier := r.Int32(), r.Int64(), r.Int32(), r.Int64()
		if earlier == 0 {
			s.sessions++
			c.id = s.sessions
		}
		c.send(0, min(timeout, cmp.Or(s.MaxSessionMs, 40_000)), c.id, string(make([]byte, 16)))
		return c.id != 0
	}
	xid, op := r.Int32(), int(r.Int32())
	var body []any
	var code int
	switch op {
	case opPing, opClose, opAuth, opSetWatches:
	case opExists, opGet, opACL, opChildren:
		body, code = s.look(c, op, string(r.Bytes()), r.Bool())
	case opMulti:
		s.zxid++
		body = s.multi(c, r)
	default:
		s.zxid++
		body, code = s.write(c, op, r)
	}
	s.notify()
	if code != 0 {
		body = nil
	}
	c.send(append([]any{xid, s.zxid, code}, body...)...)
	return op != opClose
}

func (s *Server) look(c *session, op int, name string, watches bool) (body []any, code int) {
	n, exists := s.nodes[name]
	if w := (watch{name, op == opChildren}); watches && (exists || op == opExists) {
		if s.watches[w] == nil {
			s.watches[w] = map[*session]bool{}
		}
		s.watches[w][c] = true
	}
	switch {
	case !exists:
		return nil, errNoNode
	case op == opGet:
		body = []any{string(n.value)}
	case op == opACL && n.acl == nil:
		body = []any{1, zk.PermAll, "world", "anyone"}
	case op == opACL:
		body = []any{len(n.acl)}
		for _, entry := range n.acl {
			body = append(body, entry.Perms, entry.Scheme, entry.ID)
		}
	case op == opChildren:
		body = []any{n.NumChildren}
		for child := range s.nodes {
			if child != "/" && path.Dir(child) == name {
				body = append(body, path.Base(child))
			}
		}
	}
	return append(body, n.Stat), 0
}

func (s *Server) multi(c *session, r *kbin.Reader) (body []any) {
	before := maps.Clone(s.nodes)
	var failures []any
	failed := false
	for {
		op, done, _ := int(r.Int32()), r.Bool(), r.Int32()
		if done || !r.Ok() {
			break
		}
		result, code := s.write(c, op, r)
		if failed {
			code = errInconsistent
		}
		failed = code != 0
		body, failures = append(append(body, op, false, 0), result...), append(failures, -1, false, code, code)
	}
	if failed {
		s.nodes, s.events, body = before, nil, failures
	}
	return append(body, -1, true, -1)
}

func (s *Server) write(c *session, op int, r *kbin.Reader) (body []any, code int) {
	switch name := path.Clean("/" + string(r.Bytes())); op {
	case opCreate:
		value := r.NullableBytes()
		var acl []zk.ACL
		for range r.ArrayLen() {
			acl = append(acl, zk.ACL{Perms: r.Int32(), Scheme: string(r.Bytes()), ID: string(r.Bytes())})
		}
		code = s.create(name, value, c.id*int64(r.Int32()&zk.FlagEphemeral))
		if code == 0 {
			s.setACL(name, acl)
		}
		return []any{name}, code
	case opSet:
		code = s.change(op, name, r.NullableBytes(), r.Int32())
		return []any{s.nodes[name].Stat}, code
	case opDelete, opCheck:
		return nil, s.change(op, name, nil, r.Int32())
	}
	return nil, errUnimplemented
}

func (s *Server) create(name string, value []byte, owner int64) (code int) {
	if _, exists := s.nodes[name]; exists {
		return errNodeExists
	}
	if _, exists := s.nodes[path.Dir(name)]; !exists {
		return errNoNode
	}
	now := time.Now().UnixMilli()
	s.nodes[name] = node{value: value, Stat: zk.Stat{Czxid: s.zxid, Mzxid: s.zxid, Pzxid: s.zxid, Ctime: now, Mtime: now, EphemeralOwner: owner, DataLength: int32(len(value))}}
	s.countChild(name, 1, zk.EventNodeCreated)
	return 0
}

// change sets, deletes or checks a node.
func (s *Server) change(op int, name string, value []byte, version int32) (code int) {
	switch n, exists := s.nodes[name]; {
	case !exists:
		return errNoNode
	case version != -1 && version != n.Version:
		return errBadVersion
	case op == opSet:
		n.Version++
		n.value, n.DataLength = value, int32(len(value))
		n.Mzxid, n.Mtime = s.zxid, time.Now().UnixMilli()
		s.nodes[name] = n
		s.events = append(s.events, zk.Event{Type: zk.EventNodeDataChanged, Path: name})
	case op == opDelete && n.NumChildren > 0:
		return errNotEmpty
	case op == opDelete:
		delete(s.nodes, name)
		s.countChild(name, -1, zk.EventNodeDeleted)
	}
	return 0
}

func (s *Server) countChild(name string, more int32, kind zk.EventType) {
	parent := s.nodes[path.Dir(name)]
	parent.NumChildren += more
	parent.Cversion++
	parent.Pzxid = s.zxid
	s.nodes[path.Dir(name)] = parent
	s.events = append(s.events, zk.Event{Type: kind, Path: name}, zk.Event{Type: zk.EventNodeChildrenChanged, Path: path.Dir(name)})
}

func (s *Server) notify() {
	for _, e := range s.events {
		ofChildren := e.Type == zk.EventNodeChildrenChanged
		for _, w := range []watch{{e.Path, ofChildren}, {e.Path, ofChildren || e.Type == zk.EventNodeDeleted}} {
			for c := range s.watches[w] {
				c.send(-1, int64(-1), 0, e.Type, zk.StateSyncConnected, e.Path)
			}
			delete(s.watches, w)
		}
	}
	s.events = nil
}
