package api

import (
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/clients"
	"github.com/muster-io/muster/broker/internal/drops"
	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/usage"
)

// SenderOf returns the client of a request.
func SenderOf(r *wire.Request) clients.Sender {
	return clients.Sender{ID: r.ClientID, Host: withoutPort(r.Remote)}
}

// UseOf returns what a request shows of its client's need for the daemons. Muster's consumers, "muster consume" and "muster produce"
// need them as any other client does. The other commands, the daemons, and a consumer's requests to its coordinator do not count.
func UseOf(r *wire.Request) clients.Use {
	u := clients.Use{Old: usage.Refused(r.Body.Key(), r.Body.GetVersion())}
	switch req := r.Body.(type) {
	case *kmsg.ProduceRequest:
		u.Wrote = true
	case *kmsg.FetchRequest:
		u.Read = callerOf(r) != CallerTool // the tools read the times of records
	case *kmsg.OffsetCommitRequest:
		u.Group = req.Group
	case *kmsg.JoinGroupRequest:
		u.Group = req.Group
	case *kmsg.HeartbeatRequest:
		u.Group = req.Group
	case *kmsg.ConsumerGroupHeartbeatRequest:
		u.Group = req.Group
	}
	// Any program may have the id of one of Muster's clients, so its records count all the same.
	if !u.Wrote && !u.Read && callerOf(r) != CallerKafkaClient {
		return clients.Use{}
	}
	return u
}

// Drops hears of the refusals that a producer cannot notice.
type Drops interface {
	Note(d drops.Drop, now time.Time)
}

// A dropNoter notes the drops of one client. It outlasts the wire.Request, which the server reuses.
type dropNoter struct {
	h        *handlers
	clientID string
	client   access.Client
	remote   string
	produces bool // the request is a Produce
}

func (h *handlers) dropsOf(r *wire.Request) dropNoter {
	return dropNoter{h, r.ClientID, r.Client, r.Remote, r.Body.Key() == int16(kmsg.Produce)}
}

func (n dropNoter) note(topic string, err error) {
	if n.h.opts.Drops == nil {
		return
	}
	d := drops.Drop{ClientID: n.clientID, Host: access.ClientAt(n.remote).Address.String(), Topic: topic, Err: err}
	d.Persists = n.produces && !n.h.opts.Access.IsStranger(n.client)
	if isDenial(err) && validTopic(topic) {
		d.Cure = n.grantCommand(topic, d.Host)
	}
	n.h.opts.Drops.Note(d, time.Now())
}

// grantCommand says how the client gets the right to write.
func (n dropNoter) grantCommand(topic, host string) string {
	d := n.h.opts.Access.Table.Decide(n.client, access.Write, access.Topic(topic))
	user := safetext.ShellWord(strings.TrimPrefix(d.Principal, access.UserPrefix))
	const request = "--user %s --operation write --topic %s"
	switch {
	case d.ACL != nil || d.Unreadable || d.Allowed: // a deny, or another right than write
		return fmt.Sprintf("to see which ACL refuses it, run: muster acls check "+request+" --host %s", user, topic, host)
	case d.Principal == access.Anonymous:
		return fmt.Sprintf("its address had no user, so run: muster users create %s --network %s, and muster acls create "+request,
			access.SuggestedUser, host, access.SuggestedUser, topic)
	}
	return fmt.Sprintf("run: muster acls create "+request, user, topic)
}

// noteDeniedTopics is for version 0 of Metadata. A producer of Kafka 0.8 does not know the error, and
// drops its records without ever sending them. The request does not tell a producer from a consumer.
func (h *handlers) noteDeniedTopics(r *wire.Request, resp *kmsg.MetadataResponse) {
	for _, t := range resp.Topics {
		if t.Topic == nil || t.ErrorCode != kerr.TopicAuthorizationFailed.Code {
			continue
		}
		var cause error = kerr.TopicAuthorizationFailed // by Kafka, or for the creation of a missing topic
		if !h.rightsOf(r).Sees(*t.Topic) {
			cause = denial{access.Describe, access.TypeTopic}
		}
		h.dropsOf(r).note(*t.Topic, fmt.Errorf("it is refused the topic's metadata, so a producer drops its records: %w", cause))
	}
}
