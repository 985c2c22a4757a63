package wire

import (
	"context"
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/pause"
)

// This file ends the connections of producers that would lose records in a plain Shutdown. They
// look for another broker only after an error, and they do not send a failed request again.
//
// The Java producers before 0.11 fail every request that is unanswered when the connection ends,
// also one that they have not written yet. The server therefore withholds its responses, until
// the producer has five requests in flight and cannot make another. It handles them all and then
// closes its side. The producer reports errors for these requests, but their records are stored.
//
// A producer with acks=0 may never read, so it would write its next request into a closed
// connection. A reset makes that write fail instead, and the producer repeats it elsewhere. The
// server resets the connection in a pause between requests. Only a request that crosses the reset
// on the network is lost.

const (
	// quietTime is a silence after which a producer is taken to be blocked or idle.
	quietTime = 500 * time.Millisecond

	// maxUnanswered is the Java producer's default of max.in.flight.requests.per.connection.
	// A client that exceeds it would go on without responses, and repeat all of that later.
	maxUnanswered = 5

	// hurryTime is how long the server waits for a pause in which it has nothing of a producer
	// with acks=0 pending. After that it reads on without waiting for Answers.
	hurryTime = 2 * time.Second

	// watchEvery is the resolution with which pauses are found.
	watchEvery = time.Millisecond

	// lastOldVersion is the last version of Produce and Metadata that clients before 0.11 send.
	lastOldVersion = 2
)

// A role says what a connection's requests have shown of its client.
type role = int32

const (
	roleSilent    role = iota // it has sent nothing
	roleUndecided             // it has sent only what an old producer sends first
	roleOther                 // a plain Shutdown costs it nothing
	roleNoRetries             // an old producer that waits for responses
	roleNoAcks                // a producer with acks=0
)

// producer is the state that a connection shares with DismissProducers.
type producer struct {
	role     atomic.Int32
	latest   atomic.Pointer[time.Time] // when the latest request arrived, once watched is set
	watched  atomic.Bool
	muted    atomic.Bool // responses are dropped
	dropped  atomic.Int32
	hurrying atomic.Bool // the Answers of requests with acks=0 are not run
}

// note records a request. Only the reader calls it, before the Handler.
func (p *producer) note(r *Request) {
	was := p.role.Load()
	now := roleOther
	switch body := r.Body.(type) {
	case *kmsg.ProduceRequest:
		r.unacknowledged = body.Acks == 0
		if r.unacknowledged {
			now = roleNoAcks
		} else if body.Version <= lastOldVersion && !retriesByDefault(r.ClientID) {
			now = roleNoRetries
		}
	case *kmsg.MetadataRequest, *kmsg.ApiVersionsRequest:
		if was == roleNoAcks || body.GetVersion() <= lastOldVersion {
			now = max(was, roleUndecided)
		}
	}
	if now != was {
		p.role.Store(now)
	}
	if p.watched.Load() {
		p.latest.Store(new(r.Received))
	}
}

// retriesByDefault recognizes the default client ids of Kafka's Scala producer, sarama and
// librdkafka. A withheld response would only make them store their records twice.
func retriesByDefault(clientID string) bool {
	return clientID == "" || clientID == "sarama" || clientID == "rdkafka"
}

// DismissProducers prepares a Shutdown after which producers can go on at another server. It stops
// accepting, and ends the connections of producers that do not retry so that all their requests
// reach the Handler. Other connections stay open. It returns when it is done or ctx ends.
//
// The Handler of Produce must take over the records: their Answer may be cancelled or, with
// acks=0, never run.
func (s *Server) DismissProducers(ctx context.Context) {
	s.mu.Lock()
	s.dismissing.Store(true)
	for ln := range s.serving {
		_ = ln.Close()
	}
	connections := slices.Collect(maps.Keys(s.connections))
	s.mu.Unlock()

	var open []*dismissal
	for _, c := range connections {
		c.producer.watched.Store(true)
		open = append(open, &dismissal{conn: c, began: time.Now(), pause: quietTime})
	}
	for {
		open = slices.DeleteFunc(open, (*dismissal).step)
		if len(open) == 0 || !pause.Sleep(ctx, watchEvery) {
			return
		}
	}
}

// dismissal is the progress of DismissProducers with one connection.
type dismissal struct {
	*conn
	began    time.Time
	closed   time.Time // when the server closed its side
	wasReset bool

	// With acks=0 the server measures the pauses in rounds of quietTime. It resets halfway
	// through a pause as long as the longest of the round before.
	round          int
	pause, longest time.Duration
}

// step reports whether the connection is ready for Shutdown.
func (d *dismissal) step() (done bool) {
	now := time.Now()
	silence := now.Sub(d.began)
	if latest := d.producer.latest.Load(); latest != nil {
		silence = now.Sub(*latest)
	}
	role := d.producer.role.Load()
	switch {
	case d.ctx.Err() != nil:
		return true
	case d.wasReset: // the reader still has requests in its buffer
		return false
	case !d.closed.IsZero(): // a request that crossed the close is still handled
		return now.Sub(d.closed) >= quietTime
	case role == roleNoAcks:
		d.resetInPause(now, silence)
		return false
	case role == roleOther || d.window.len()+int(d.producer.dropped.Load()) > maxUnanswered+1: // one may be in both counts
		if d.producer.muted.Load() {
			d.drain()
		}
		return true
	case role == roleSilent && now.Sub(d.connected) >= quietTime: // a probe
		return true
	}
	d.producer.muted.Store(true)
	if silence >= quietTime && d.window.empty() {
		d.closed = now
		if !closeWrite(d.nc) {
			_ = d.nc.Close()
		}
	}
	return false
}

// resetInPause resets the connection if the producer pauses and all its requests are handled.
func (d *dismissal) resetInPause(now time.Time, silence time.Duration) {
	if silence >= d.pause && d.window.empty() {
		d.wasReset = resetIfEmpty(d.nc, d.raw)
	}
	d.longest = max(d.longest, silence)
	elapsed := now.Sub(d.began)
	if round := int(elapsed / quietTime); round > d.round {
		d.round, d.pause, d.longest = round, d.longest/2, 0
	}
	d.producer.hurrying.Store(elapsed >= hurryTime)
}

// skipsAnswer reports whether the Answer of a request is left out, so that the reader catches up
// with a producer that is faster than its records are stored. MaxRequestMemory bounds the sum of
// such requests.
func (c *conn) skipsAnswer(r *Request) bool {
	return r.unacknowledged && c.producer.hurrying.Load() && c.srv.hurried.Add(int64(r.bytes)) <= int64(c.srv.opts.MaxRequestMemory/2)
}
