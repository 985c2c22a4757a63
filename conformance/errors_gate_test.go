package conformance

import (
	"encoding/binary"
	"io"
	"net"
	"slices"
	"sync"
	"testing"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// offsetGate is a proxy in front of the daemons' Kafka ports. While it is shut, it holds each
// OffsetFetch, and what follows on that connection.
type offsetGate struct {
	t testing.TB

	mu     sync.Mutex
	opened chan struct{}           // nil until it is shut
	groups map[string]offsetsStage // since it was shut
}

// offsetsStage is how far a group has come with its OffsetFetch.
type offsetsStage int

const (
	offsetsAsked offsetsStage = iota + 1
	offsetsAnswered
)

func newOffsetGate(t testing.TB) *offsetGate {
	return &offsetGate{t: t, groups: map[string]offsetsStage{}}
}

func (g *offsetGate) shut() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.opened = make(chan struct{})
}

func (g *offsetGate) open() { close(g.opened) }

// reach notes a stage, and returns a channel that is closed when the gate opens, or nil.
func (g *offsetGate) reach(group string, stage offsetsStage) <-chan struct{} {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.opened != nil {
		g.groups[group] = max(g.groups[group], stage)
	}
	return g.opened
}

func (g *offsetGate) reached(stage offsetsStage, groups ...string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	return !slices.ContainsFunc(groups, func(group string) bool { return g.groups[group] < stage })
}

// behindProxy returns the flags that make a daemon's clients come through a proxy, which calls relay for each connection.
func (c *cluster) behindProxy(relay func(client net.Conn, address string)) []string {
	c.t.Helper()
	ln := must(c.t, func() (net.Listener, error) { return net.Listen("tcp", "127.0.0.1:"+freePorts(c.sandbox, 1)[0]) })
	c.t.Cleanup(func() { ln.Close() })
	go func() {
		for {
			client, err := ln.Accept()
			if err != nil {
				return
			}
			go relay(client, c.kafka)
		}
	}()
	return []string{"--advertise", ln.Addr().String(), "--inner-address", ln.Addr().String()}
}

// relay serves one connection.
func (g *offsetGate) relay(client net.Conn, address string) {
	defer client.Close()
	server, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	var fetches sync.Map // groups, by correlation id
	go func() {
		defer server.Close()
		relayFrames(server, client, func(request []byte) {
			if group, id, ok := fetchedGroup(request); ok {
				fetches.Store(id, group)
				g.hold(group)
			}
		})
	}()
	relayFrames(client, server, func(response []byte) {
		if group, ok := fetches.LoadAndDelete(int32(binary.BigEndian.Uint32(response))); ok {
			g.reach(group.(string), offsetsAnswered)
		}
	})
}

func (g *offsetGate) hold(group string) {
	if opened := g.reach(group, offsetsAsked); opened != nil {
		select {
		case <-opened:
		case <-g.t.Context().Done():
		}
	}
}

// relayFrames copies frames until either side fails, and calls see before it passes each on.
func relayFrames(to io.Writer, from io.Reader, see func([]byte)) {
	for size := make([]byte, 4); ; {
		if _, err := io.ReadFull(from, size); err != nil {
			return
		}
		frame := append(size[:4:4], make([]byte, binary.BigEndian.Uint32(size))...)
		if _, err := io.ReadFull(from, frame[4:]); err != nil {
			return
		}
		see(frame[4:])
		if _, err := to.Write(frame); err != nil {
			return
		}
	}
}

// fetchedGroup returns the group and the correlation id of an OffsetFetch.
func fetchedGroup(request []byte) (group string, id int32, ok bool) {
	r := kbin.Reader{Src: request}
	key, version, id, _ := r.Int16(), r.Int16(), r.Int32(), r.NullableString()
	req := kmsg.OffsetFetchRequest{Version: version}
	if key != req.Key() {
		return "", 0, false
	}
	if req.IsFlexible() {
		kmsg.SkipTags(&r)
	}
	err := req.ReadFrom(r.Src)
	for _, g := range req.Groups {
		req.Group = g.Group
	}
	return req.Group, id, err == nil
}
