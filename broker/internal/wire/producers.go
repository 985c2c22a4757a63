package wire

import (
	"math"
	"net"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file recognizes the connections of producers that do not send a failed request again.

// lastOldVersion is the last version of Produce and Metadata that clients before 0.11 send.
const lastOldVersion = 2

// A role says what a connection's requests have shown of its client.
type role = int32

const (
	roleSilent    role = iota // it has sent nothing
	roleUndecided             // it has sent only what an old producer sends first
	roleOther                 // a plain Shutdown costs it nothing
	roleNoRetries             // an old producer that waits for responses
	roleNoAcks                // a producer with acks=0
)

// producer is what the server knows of a connection's client. Other goroutines read it.
type producer struct {
	role     atomic.Int32
	name     atomic.Pointer[string]   // set by the first Produce of an old producer
	lastID   atomic.Int32             // correlation id of its latest Produce
	gap      atomic.Pointer[[2]int32] // the ids of the latest two that were not consecutive
	latest   atomic.Int64             // when the latest request arrived, as the age of the connection
	expected atomic.Pointer[expectation]
	muted    atomic.Bool // responses are dropped
	dropped  atomic.Int32
	hurrying atomic.Bool // the Answers of requests with acks=0 are not run
}

// An expectation is an old client that was told to produce at this server, and may not have begun.
type expectation struct {
	name  string
	until time.Time
}

// firstProduceWithin is how long an expectation lasts.
const firstProduceWithin = 15 * time.Second

// note records a request. Only the reader calls it, before the Handler.
func (p *producer) note(r *Request) {
	was := p.role.Load()
	now := roleOther
	switch body := r.Body.(type) {
	case *kmsg.ProduceRequest:
		r.unacknowledged = body.Acks == 0
		if r.unacknowledged {
			now = roleNoAcks
		} else if r.fromOldClient() {
			now = roleNoRetries
		}
		if r.fromOldClient() {
			p.noteOldProduce(r)
		}
	case *kmsg.MetadataRequest, *kmsg.ApiVersionsRequest:
		if was == roleNoAcks || body.GetVersion() <= lastOldVersion {
			now = max(was, roleUndecided)
		}
	}
	if now != was {
		p.role.Store(now)
	}
	if now != roleOther {
		p.latest.Store(int64(r.Received.Sub(r.Connected)))
	}
}

func (p *producer) noteOldProduce(r *Request) {
	last := p.lastID.Swap(r.correlationID)
	if p.name.Load() == nil {
		name, _ := r.OldProducer()
		p.name.Store(new(name))
	} else if r.correlationID != last+1 {
		p.gap.Store(&[2]int32{last, r.correlationID})
	}
}

// distance returns how many ids lie between a Produce of this connection and a later request that
// took another connection. It is math.MaxInt32 if the id does not fit in.
func (p *producer) distance(id int32) int32 {
	if d := id - p.lastID.Load(); d > 0 { // differences also hold when the ids wrap around
		return d
	}
	if gap := p.gap.Load(); gap != nil && id-gap[0] > 0 && gap[1]-id > 0 {
		return id - gap[0]
	}
	return math.MaxInt32
}

// silence returns the time since the latest request of a connection that may be a producer's.
func (c *conn) silence() time.Duration {
	return time.Since(c.connected) - time.Duration(c.producer.latest.Load())
}

// fromOldClient reports whether a Produce or Metadata request may be from a producer before 0.11
// that does not retry. The default client ids of Kafka's Scala producer, sarama and librdkafka
// show one that does. A withheld response would only make it store its records twice.
func (r *Request) fromOldClient() bool {
	return r.Body.GetVersion() <= lastOldVersion && r.ClientID != "" && r.ClientID != "sarama" && r.ClientID != "rdkafka"
}

// OldProducer returns a name for the client of a Produce or Metadata request, made of its host
// and client id, and the request's correlation id. The name is "" if the client cannot be an old
// producer that does not retry.
func (r *Request) OldProducer() (name string, correlationID int32) {
	if !r.fromOldClient() {
		return "", 0
	}
	host, _, _ := net.SplitHostPort(r.Remote)
	return host + " " + r.ClientID, r.correlationID
}

// ExpectProducer notes that the response to an old client's Metadata request names this server as
// the leader. For a while NearestProducer then finds the client, at the greatest distance.
func (r *Request) ExpectProducer() {
	if name, _ := r.OldProducer(); name != "" && r.conn != nil {
		r.conn.producer.expected.Store(&expectation{name, time.Now().Add(firstProduceWithin)})
	}
}

// NearestProducer reports whether an old producer of that name has produced on an open connection
// of this server, and how closely the correlation id follows such a request.
//
// Several processes of a host often share a name, because the default client id is "producer-1".
// Each numbers the requests of all its connections with one counter, so the least distance among
// all servers shows where it produces.
func (r *Request) NearestProducer(name string, correlationID int32) (distance int32, found bool) {
	if r.conn == nil {
		return 0, false
	}
	s := r.conn.srv
	s.mu.Lock()
	defer s.mu.Unlock()
	distance = math.MaxInt32
	for c := range s.connections {
		if its := c.producer.name.Load(); its != nil && *its == name {
			distance, found = min(distance, c.producer.distance(correlationID)), true
		} else if e := c.producer.expected.Load(); e != nil && e.name == name && time.Now().Before(e.until) {
			found = true
		}
	}
	return distance, found
}
