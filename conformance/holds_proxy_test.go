package conformance

import (
	"encoding/binary"
	"io"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// heldFrom is the time without a response from which a heartbeat counts as held.
const heldFrom = 150 * time.Millisecond

// clientProxy is a TCP proxy in front of a daemon. It watches the heartbeats that pass.
type clientProxy struct {
	*sandbox
	address, daemon string
	stop            func() // closes the listener and all connections

	beats     sync.Map     // an *atomic.Int64 of heartbeats for each client id
	held      atomic.Int64 // heartbeats that were held
	followed  atomic.Int64 // commits that came during a hold
	abandoned atomic.Int64 // holds during which the client closed its connection
}

func (p *clientProxy) listen() {
	p.t.Helper()
	ln := must(p.t, func() (net.Listener, error) { return net.Listen("tcp", p.address) })
	var running sync.WaitGroup
	running.Go(func() {
		for {
			client, err := ln.Accept()
			if err != nil {
				return
			}
			defer client.Close()
			running.Go(func() { p.serve(client) })
		}
	})
	p.stop = func() {
		ln.Close()
		running.Wait()
	}
	p.t.Cleanup(p.stop)
}

func (p *clientProxy) serve(client net.Conn) {
	server, err := net.Dial("tcp", p.daemon)
	for err != nil && p.t.Context().Err() == nil { // franz-go takes a prompt close for a fault of TLS, and leaves its group
		time.Sleep(memberPause)
		server, err = net.Dial("tcp", p.daemon)
	}
	if err != nil {
		client.Close()
		return
	}
	var open sync.Map // when each unanswered heartbeat came, by correlation id
	countHeld := func(n *atomic.Int64) {
		for _, at := range open.Range {
			if time.Since(at.(time.Time)) > heldFrom {
				n.Add(1)
			}
		}
	}
	var responses sync.WaitGroup
	defer responses.Wait()
	responses.Go(func() {
		copyFrames(client, server, func(frame []byte) {
			countHeld(&p.held)
			open.Delete(string(frame[:4]))
		})
	})
	copyFrames(server, client, func(frame []byte) {
		switch kmsg.Key(binary.BigEndian.Uint16(frame)) {
		case kmsg.Heartbeat, kmsg.ConsumerGroupHeartbeat:
			open.Store(string(frame[4:8]), time.Now())
			p.beatsOf(string(frame[10:][:binary.BigEndian.Uint16(frame[8:])])).Add(1)
		case kmsg.OffsetCommit:
			countHeld(&p.followed)
		}
	})
	countHeld(&p.abandoned)
}

func (p *clientProxy) beatsOf(client string) *atomic.Int64 {
	n, _ := p.beats.LoadOrStore(client, new(atomic.Int64))
	return n.(*atomic.Int64)
}

// beatsAgain returns a function that reports whether two more heartbeats of a client have reached
// the daemon, which the third shows.
func (p *clientProxy) beatsAgain(client string) func() bool {
	before := p.beatsOf(client).Load()
	return func() bool { return p.beatsOf(client).Load() >= before+3 }
}

// copyFrames shows each frame to see before it passes it on. It closes both connections.
func copyFrames(to, from net.Conn, see func([]byte)) {
	defer to.Close()
	defer from.Close()
	for size := make([]byte, 4); ; {
		if _, err := io.ReadFull(from, size); err != nil {
			return
		}
		frame := append(size, make([]byte, binary.BigEndian.Uint32(size))...)
		if _, err := io.ReadFull(from, frame[4:]); err != nil {
			return
		}
		see(frame[4:])
		if _, err := to.Write(frame); err != nil {
			return
		}
	}
}
