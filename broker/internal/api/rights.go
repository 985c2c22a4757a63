package api

import (
	"errors"
	"fmt"
	"math"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/access/audit"
)

// Each handler checks rights before it looks a name up, so that a refusal does not show what exists.
// doc.go says which request needs which right.

// rights are those of one client. The zero value allows everything.
type rights struct {
	acls   *access.Authorizer
	client access.Client
}

func (h *handlers) rightsOf(r *wire.Request) rights {
	if h.opts.Access.For(r.Client) == nil {
		return rights{}
	}
	return rights{h.opts.Access, r.Client}
}

// eventOf describes a deletion or reset that the client has had the right to ask for.
func eventOf(r *wire.Request, action, name string, outcome error) audit.Event {
	return audit.Event{Client: r.Client, Remote: r.Remote, Action: action, Name: name, Err: outcome}
}

// need returns a denial, and reports it, unless the client may apply op to a resource that it has named.
func (may rights) need(op access.Operation, r access.Resource) error {
	if may.acls.Authorize(may.client, op, r) {
		return nil
	}
	return denial{op, r.Type}
}

// needTopic is need for a topic that may have been named by an unknown id.
func (may rights) needTopic(op access.Operation, ref topicRef) topicRef {
	if ref.err == nil {
		ref.err = may.need(op, access.Topic(ref.name))
	}
	return ref
}

// needTopics is need for n topics. It returns the denials by name.
func (may rights) needTopics(op access.Operation, n int, name func(i int) string) (denied map[string]error) {
	for i := range n {
		if err := may.need(op, access.Topic(name(i))); err != nil {
			if denied == nil {
				denied = map[string]error{}
			}
			denied[name(i)] = err
		}
	}
	return denied
}

// needCreate is need for a new topic.
func (may rights) needCreate(topic string) error {
	if may.creates(topic) {
		return nil
	}
	return may.need(access.Create, access.Topic(topic))
}

func (may rights) creates(topic string) bool {
	return may.has(access.Create, access.Cluster()) || may.has(access.Create, access.Topic(topic))
}

// needConfigs is need for something that has settings.
func (may rights) needConfigs(op access.Operation, r resource) error {
	switch r.kind {
	case kmsg.ConfigResourceTypeTopic:
		return may.need(op, access.Topic(r.name))
	case kmsg.ConfigResourceTypeGroupConfig:
		return may.need(op, access.Group(r.name))
	}
	return may.need(op, access.Cluster())
}

// needOverview is need for the answers that show other clients, or topics and groups unfiltered.
func (may rights) needOverview() error { return may.need(access.Describe, access.Cluster()) }

// has says what the ACLs say, even if they are not enforced. It is for a right that spares another.
func (may rights) has(op access.Operation, r access.Resource) bool {
	return may.acls.Grants(may.client, op, r)
}

// gets is like need for a part of an answer that the client can do without. It reports nothing.
func (may rights) gets(op access.Operation, r access.Resource) bool {
	return may.acls.Shows(may.client, op, r)
}

// Sees reports whether a topic is listed for the client.
func (may rights) Sees(topic string) bool { return may.gets(access.Describe, access.Topic(topic)) }

// operations returns the field "authorized operations".
func (may rights) operations(asked bool, r access.Resource) int32 {
	switch {
	case !asked:
		return math.MinInt32
	case r.Type == access.TypeCluster && !may.gets(access.Describe, r):
		return 0
	}
	return may.acls.Operations(may.client, r)
}

// version changes whenever the rights may have.
func (may rights) version() uint64 {
	if may.acls == nil {
		return 0
	}
	return may.acls.Table.Version()
}

// A denial is the lack of a right. It omits the resource's name, which the client may know only by id.
type denial struct {
	op   access.Operation
	kind access.ResourceType
}

// Error begins with the words of Kafka's clients, since some show it in place of theirs.
func (d denial) Error() string {
	kind := d.kind.String()
	return fmt.Sprintf("%s authorization failed: the operation %s is not allowed", strings.ToUpper(kind[:1])+kind[1:], d.op)
}

func (d denial) Unwrap() error {
	switch d.kind {
	case access.TypeTopic:
		return kerr.TopicAuthorizationFailed
	case access.TypeGroup:
		return kerr.GroupAuthorizationFailed
	case access.TypeTransactionalID:
		return kerr.TransactionalIDAuthorizationFailed
	}
	return kerr.ClusterAuthorizationFailed
}

// isDenial tells this daemon's refusals from those of the Kafka behind it.
func isDenial(err error) bool {
	_, ok := errors.AsType[denial](err)
	return ok
}
