package wire

import (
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
	name     atomic.Pointer[string] // set by the first Produce of an old producer
	latest   atomic.Int64           // when the latest request arrived, as the age of the connection
	muted    atomic.Bool            // responses are dropped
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
		} else if r.fromOldClient() {
			now = roleNoRetries
		}
		if p.name.Load() == nil && r.fromOldClient() {
			p.name.Store(new(r.OldProducer()))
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
// and client id, or "" if the client cannot be an old producer that does not retry.
func (r *Request) OldProducer() string {
	if !r.fromOldClient() {
		return ""
	}
	host, _, _ := net.SplitHostPort(r.Remote)
	return host + " " + r.ClientID
}

// ProducerSilence returns the time since this server last heard from the old producer of that
// name, on a connection that is still open and has produced.
func (r *Request) ProducerSilence(name string) (silence time.Duration, connected bool) {
	if r.conn == nil {
		return 0, false
	}
	s := r.conn.srv
	s.mu.Lock()
	defer s.mu.Unlock()
	for c := range s.connections {
		if its := c.producer.name.Load(); its != nil && *its == name && (!connected || c.silence() < silence) {
			silence, connected = c.silence(), true
		}
	}
	return silence, connected
}
