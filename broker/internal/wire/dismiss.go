package wire

import (
	"context"
	"slices"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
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
)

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
	var all []*dismissal
	for c := range s.connections {
		all = append(all, &dismissal{conn: c, began: time.Now(), pause: quietTime})
	}
	s.mu.Unlock()

	for {
		ready := true
		for _, d := range all {
			ready = d.step() && ready
		}
		all = slices.DeleteFunc(all, func(d *dismissal) bool { return d.over })
		if ready || !pause.Sleep(ctx, watchEvery) {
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
	over     bool // it needs no more steps

	// With acks=0 the server measures the pauses in rounds of quietTime. It resets halfway
	// through a pause as long as the longest of the round before.
	round          int
	pause, longest time.Duration
}

// step reports whether the connection is ready for Shutdown now.
func (d *dismissal) step() (ready bool) {
	now := time.Now()
	silence := min(d.silence(), now.Sub(d.began)) // the client may just have got a response
	switch role := d.producer.role.Load(); {
	case d.ctx.Err() != nil:
		d.over = true
	case d.wasReset: // the reader still has requests in its buffer
	case !d.closed.IsZero(): // a request that crossed the close is still handled
		d.over = now.Sub(d.closed) >= quietTime
	case role == roleNoAcks:
		d.resetInPause(now, silence)
	case role == roleOther || d.pipeline.len()+int(d.producer.dropped.Load()) > maxUnanswered+1: // one may be in both counts
		if d.producer.muted.Load() {
			d.drain()
		}
		d.over = true
	case role == roleSilent:
		return d.silence() >= quietTime
	case role == roleUndecided:
		// It stays open. Its end would send a producer elsewhere before its records here are stored.
		d.producer.muted.Store(true)
		return silence >= quietTime
	default:
		d.closeWhenBlocked(now, silence)
	}
	return d.over
}

// closeWhenBlocked withholds responses, and closes the server's side once all requests are handled.
func (d *dismissal) closeWhenBlocked(now time.Time, silence time.Duration) {
	d.producer.muted.Store(true)
	if silence >= quietTime && d.pipeline.empty() {
		d.closed = now
		if !closeWrite(d.nc) {
			_ = d.nc.Close()
		}
	}
}

// resetInPause resets the connection if the producer pauses and all its requests are handled.
func (d *dismissal) resetInPause(now time.Time, silence time.Duration) {
	if silence >= d.pause && d.pipeline.empty() {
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
