package reqtest

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/testkit/wait"
)

const patience = time.Minute

// A Conn sends requests in exactly their versions, to Muster or to Kafka. An error fails the test.
type Conn struct {
	net.Conn
	ClientID string
	t        testing.TB
}

// Dial connects from an address of the loopback network. It skips the test where that is missing.
func Dial(t testing.TB, from, address string) *Conn {
	t.Helper()
	nc, err := (&net.Dialer{LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}).Dial("tcp", address)
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		t.Skip(err)
	} else if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { nc.Close() })
	c := &Conn{nc, "reqtest", t}
	c.Ask(Usual(kmsg.ApiVersions, 3, Target{}))
	return c
}

func (c *Conn) check(req kmsg.Request, err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatalf("%s %d to %s: %v", kmsg.NameForKey(req.Key()), req.GetVersion(), c.RemoteAddr(), err)
	}
}

// Send sends a request, and returns a function that reads its response.
func (c *Conn) Send(req kmsg.Request) (receive func() kmsg.Response) {
	c.t.Helper()
	c.check(req, c.SetDeadline(time.Now().Add(patience)))
	_, err := c.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID(c.ClientID)).AppendRequest(nil, req, 1))
	c.check(req, err)
	return func() kmsg.Response {
		c.t.Helper()
		var size uint32
		c.check(req, binary.Read(c, binary.BigEndian, &size))
		frame, resp, header := make([]byte, size), req.ResponseKind(), 4
		_, err := io.ReadFull(c, frame)
		c.check(req, err)
		if resp.IsFlexible() && req.Key() != int16(kmsg.ApiVersions) {
			header++
		}
		c.check(req, resp.ReadFrom(frame[header:]))
		return resp
	}
}

// Ask returns the response to a request.
func (c *Conn) Ask(req kmsg.Request) kmsg.Response {
	c.t.Helper()
	return c.Send(req)()
}

// Until repeats a request until its response is as wanted.
func (c *Conn) Until(req kmsg.Request, wanted func(kmsg.Response) bool) kmsg.Response {
	c.t.Helper()
	var resp kmsg.Response
	wait.For(c.t, func() string {
		resp = c.Ask(req)
		if !wanted(resp) {
			return fmt.Sprintf("the response to %s %d stays %+v", kmsg.NameForKey(req.Key()), req.GetVersion(), resp)
		}
		return ""
	})
	return resp
}

// Must repeats a request until its response has no error.
func (c *Conn) Must(req kmsg.Request) kmsg.Response {
	c.t.Helper()
	return c.Until(req, func(resp kmsg.Response) bool { return Codes(resp) == nil })
}

// Codes returns the error codes of a response.
func Codes(resp kmsg.Response) (codes []int16) {
	api.ErrorCodes(resp, func(code int16) { codes = append(codes, code) })
	return codes
}

// Versions returns the versions that are served.
func (c *Conn) Versions() map[kmsg.Key][]int16 {
	all := map[kmsg.Key][]int16{}
	for _, k := range c.Must(kmsg.NewPtrApiVersionsRequest()).(*kmsg.ApiVersionsResponse).ApiKeys {
		for v := k.MinVersion; v <= k.MaxVersion; v++ {
			all[kmsg.Key(k.ApiKey)] = append(all[kmsg.Key(k.ApiKey)], v)
		}
	}
	return all
}

// Prepare creates a topic with a record, and a group with an offset in it.
func (c *Conn) Prepare(topic, group string) Target {
	c.t.Helper()
	at := Target{Topic: topic, Group: group}
	at.ID = c.Must(Usual(kmsg.CreateTopics, 7, at)).(*kmsg.CreateTopicsResponse).Topics[0].TopicID
	c.Must(Usual(kmsg.Produce, 9, at))
	c.Must(Usual(kmsg.FindCoordinator, 3, at))
	c.Must(Usual(kmsg.OffsetCommit, 8, at))
	return at
}

// SetACLs replaces all ACLs.
func (c *Conn) SetACLs(acls ...access.ACL) {
	c.t.Helper()
	c.Must(&kmsg.DeleteACLsRequest{Version: 3, Filters: []kmsg.DeleteACLsRequestFilter{AnyACL()}})
	c.AddACLs(acls...)
}

// AddACLs creates ACLs.
func (c *Conn) AddACLs(acls ...access.ACL) {
	c.t.Helper()
	req := &kmsg.CreateACLsRequest{Version: 3}
	for _, a := range acls {
		req.Creations = append(req.Creations, Creation(a))
	}
	c.Must(req)
}

// AnyACL returns the filter that matches all.
func AnyACL() kmsg.DeleteACLsRequestFilter {
	return kmsg.DeleteACLsRequestFilter{ResourceType: kmsg.ACLResourceTypeAny, ResourcePatternType: kmsg.ACLResourcePatternTypeAny,
		Operation: kmsg.ACLOperationAny, PermissionType: kmsg.ACLPermissionTypeAny}
}

// Creation returns an ACL in the form of CreateAcls.
func Creation(a access.ACL) kmsg.CreateACLsRequestCreation {
	c := kmsg.CreateACLsRequestCreation{ResourceType: kmsg.ACLResourceType(a.Type), ResourceName: a.Name, Principal: a.Principal, Host: a.Host,
		Operation: kmsg.ACLOperation(a.Operation), ResourcePatternType: kmsg.ACLResourcePatternTypeLiteral, PermissionType: kmsg.ACLPermissionTypeAllow}
	if a.Prefixed {
		c.ResourcePatternType = kmsg.ACLResourcePatternTypePrefixed
	}
	if a.Deny {
		c.PermissionType = kmsg.ACLPermissionTypeDeny
	}
	return c
}

// Join returns the heartbeat with which a member joins a consumer-protocol group. It may be repeated.
func Join(group, member, regex string, topics ...string) kmsg.Request {
	return &kmsg.ConsumerGroupHeartbeatRequest{Version: 1, Group: group, MemberID: member, RebalanceTimeoutMillis: 60_000,
		SubscribedTopicNames: topics, SubscribedTopicRegex: &regex, Topics: []kmsg.ConsumerGroupHeartbeatRequestTopic{}}
}

// Assigns returns a test for a response to Join that assigns exactly these topics.
func Assigns(topics ...Target) func(kmsg.Response) bool {
	return func(resp kmsg.Response) bool {
		a := resp.(*kmsg.ConsumerGroupHeartbeatResponse).Assignment
		return a != nil && len(a.Topics) == len(topics) && !slices.ContainsFunc(a.Topics, func(t kmsg.ConsumerGroupHeartbeatResponseAssignmentTopic) bool {
			return !slices.ContainsFunc(topics, func(at Target) bool { return at.ID == t.TopicID })
		})
	}
}
