//go:build integration

package api_test

import (
	"bytes"
	"fmt"
	"io"
	"net/netip"
	"reflect"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"golang.org/x/time/rate"

	"github.com/muster-io/muster/broker/internal/reqtest"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/daemons"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/registry"
)

// guarded is a whole daemon that enforces ACLs, with a super user and an anonymous one.
type guarded struct {
	*upstreamtest.Daemon
	kafka       *kfake.Cluster // nil with records on disk
	admin, user *reqtest.Conn
	at          reqtest.Target
}

func startGuarded(t *testing.T, inKafka bool) *guarded {
	g := &guarded{kafka: upstreamtest.Kafka(t, kfake.NumBrokers(1), kfake.AllowAutoTopicCreation())}
	cfg := upstreamtest.Config(t, g.kafka)
	cfg.ACLs, cfg.AutoCreateTopics, cfg.OffsetsTopicPartitions = access.ModeEnforce, true, 1
	if !inKafka {
		g.kafka, cfg.Kafka = nil, nil
	}
	g.Daemon = upstreamtest.Start(t, cfg)
	g.addUser(t, "admin", "127.0.0.2")
	g.connect(t)
	g.at = g.admin.Prepare("secret-topic", "secret-group")
	return g
}

func (g *guarded) addUser(t *testing.T, name, address string) {
	editor := access.Editor{Store: g.Registry(), Table: access.NewTable(g.Config.Root)}
	err := editor.ChangeUser(t.Context(), name, func(u *access.User, _ bool) (bool, error) {
		u.Super, u.Networks = name == "admin", []netip.Prefix{netip.MustParsePrefix(address + "/32")}
		return true, nil
	})
	if err != nil {
		t.Fatal(err)
	}
}

func (g *guarded) connect(t *testing.T) {
	g.admin, g.user = reqtest.Dial(t, "127.0.0.2", g.Address()), reqtest.Dial(t, "127.0.0.1", g.Address())
}

func withBothStores(t *testing.T, test func(*testing.T, *guarded)) {
	t.Parallel()
	for name, inKafka := range map[string]bool{"disk": false, "kafka": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, startGuarded(t, inKafka))
		})
	}
}

func allow(op access.Operation, r access.Resource) access.ACL {
	return access.ACL{Principal: access.Everybody, Host: access.Wildcard, Operation: op, Resource: r}
}

func mentions(message interface{ AppendTo([]byte) []byte }, text string) bool {
	return bytes.Contains(message.AppendTo(nil), []byte(text))
}

// refuses reports whether a response shows that one of an example's rights is missing.
func refuses(d reqtest.Example, need reqtest.Need, at reqtest.Target, resp kmsg.Response) bool {
	switch omits := d.Omits && need == d.Needs[len(d.Needs)-1]; {
	case omits && d.Tag != 0:
		tags := reflect.ValueOf(resp).Elem().FieldByName("UnknownTags").Addr().Interface().(*kmsg.Tags)
		if resp.Key() == kmsg.ApiVersions.Int16() { // it has nothing but the mark
			return tags.Len() == 1 && kafkaclient.IsDenied(tags)
		}
		return tags.Len() == 0
	case omits:
		return !mentions(resp, need.ACL(at).Name) && !mentions(resp, string(at.ID[:]))
	case d.Key == kmsg.DescribeLogDirs && resp.GetVersion() < 3: // it has no error code
		return len(resp.(*kmsg.DescribeLogDirsResponse).Dirs) == 0
	}
	code := map[access.ResourceType]int16{access.TypeTopic: 29, access.TypeGroup: 30, access.TypeCluster: 31, access.TypeTransactionalID: 53}[need.Type]
	return slices.Equal(slices.Compact(reqtest.Codes(resp)), []int16{code})
}

// examples returns those that need a right.
func (g *guarded) examples() []reqtest.Example {
	return slices.DeleteFunc(reqtest.All(), func(d reqtest.Example) bool {
		return d.Needs == nil || d.Behind && g.kafka == nil || d.OnDisk && g.kafka != nil
	})
}

// state returns what the requests could change.
func (g *guarded) state(t *testing.T) (lines []string) {
	kvs, _, err := registry.List(t.Context(), g.Registry(), "/", 0)
	if err != nil {
		t.Fatal(err)
	}
	// The daemon writes these keys a moment after the test's own changes. The second is the record of the admin's client.
	late := []string{daemons.ConfirmationKey("", g.Config.ID), "/cluster/clients/reqtest%40127.0.0.2"}
	for _, kv := range kvs {
		if !slices.Contains(late, kv.Key) {
			lines = append(lines, fmt.Sprint(kv.Key, " ", kv.ModRevision))
		}
	}
	ends := reqtest.Usual(kmsg.ListOffsets, 1, reqtest.Target{Topic: registry.OffsetsTopic})
	for _, req := range []kmsg.Request{ends, reqtest.Usual(kmsg.ListOffsets, 1, g.at), reqtest.Usual(kmsg.Fetch, 5, g.at), reqtest.Usual(kmsg.OffsetFetch, 2, g.at)} {
		lines = append(lines, fmt.Sprintf("%x", g.admin.Must(req).AppendTo(nil)))
	}
	return lines
}

func TestEveryRequestChecksRights(t *testing.T) {
	withBothStores(t, func(t *testing.T, g *guarded) {
		served := g.user.Versions()
		for key := range served {
			if !slices.ContainsFunc(reqtest.All(), func(d reqtest.Example) bool { return d.Key == key && d.Has(served[key][0]) }) {
				t.Errorf("%s is served: check its rights, and add it to package reqtest", key.Name())
			}
		}
		g.admin.Must(reqtest.Usual(kmsg.CreateACLs, 3, reqtest.Target{Topic: "secret-acl"}))
		before, relayed := g.state(t), g.watchKafka()
		absent := reqtest.Target{Topic: "absent-topic", Group: "absent-group", ID: g.at.ID}
		for _, g.user.ClientID = range []string{"app", private.ClientConsumer, private.ClientDaemon, private.ClientMigrate, private.ClientOffsets} {
			for _, d := range g.examples() {
				for _, version := range d.Versions(served) {
					resp, other := g.user.Ask(d.Request(version, g.at)), g.user.Ask(d.Request(version, absent))
					if !refuses(d, d.Needs[0], g.at, resp) || mentions(resp, reqtest.Value) {
						t.Errorf("%s %d from %s is served: %+v", d, version, g.user.ClientID, resp)
					}
					if !bytes.Equal(bytes.ReplaceAll(resp.AppendTo(nil), []byte("secret"), []byte("absent")), other.AppendTo(nil)) {
						t.Errorf("%s %d shows what exists: %+v, and else %+v", d, version, resp, other)
					}
				}
			}
		}
		for _, version := range served[kmsg.Produce] {
			c, req := reqtest.Dial(t, "127.0.0.1", g.Address()), reqtest.Usual(kmsg.Produce, version, g.at).(*kmsg.ProduceRequest)
			req.Acks = 0
			c.Send(req)
			if _, err := c.Read(make([]byte, 1)); err != io.EOF {
				t.Errorf("Produce %d with acks=0: %v, want the end of the connection", version, err)
			}
		}
		if req := relayed.Load(); req != nil {
			t.Errorf("Kafka has got %#v", *req)
		}
		if after := g.state(t); !slices.Equal(before, after) {
			t.Errorf("the state was\n%q\nand is\n%q", before, after)
		}
	})
}

// watchKafka notes a request to Kafka that the daemon would not send by itself.
func (g *guarded) watchKafka() *atomic.Pointer[kmsg.Request] {
	var relayed atomic.Pointer[kmsg.Request]
	own := []kmsg.Key{kmsg.ApiVersions, kmsg.Metadata, kmsg.Fetch, kmsg.ListOffsets, kmsg.FindCoordinator, kmsg.OffsetFetch, kmsg.ListGroups,
		kmsg.DescribeGroups, kmsg.ConsumerGroupDescribe, kmsg.JoinGroup, kmsg.SyncGroup, kmsg.Heartbeat, kmsg.LeaveGroup}
	if g.kafka != nil {
		// The daemon refreshes a topic's settings now and then. Relayed requests would come in a burst.
		refreshes := rate.NewLimiter(rate.Every(10*time.Second), 2)
		g.kafka.Control(func(req kmsg.Request) (kmsg.Response, error, bool) {
			key := kmsg.Key(req.Key())
			isRefresh := key == kmsg.DescribeConfigs && refreshes.Allow()
			isOwn := isRefresh || slices.Contains(own, key)
			if mentions(req, "absent") || !isOwn {
				relayed.Store(&req)
			}
			return nil, nil, false
		})
	}
	return &relayed
}

func TestEachRequestNeedsExactlyItsRights(t *testing.T) {
	withBothStores(t, func(t *testing.T, g *guarded) {
		served := g.user.Versions()
		for i, d := range g.examples() {
			at := g.at
			if d.Creates {
				at.Topic = fmt.Sprint("new-", i)
			} else if d.Key == kmsg.DeleteTopics {
				at = g.admin.Prepare(fmt.Sprint("old-", i), "old")
			}
			var exact, all []access.ACL
			for _, need := range d.Needs {
				exact, all = append(exact, need.ACL(at)), append(all, allow(access.All, need.ACL(at).Resource))
			}
			for _, need := range d.Needs {
				deny := need.ACL(at)
				deny.Deny = true
				g.admin.SetACLs(append(all, deny)...)
				for _, version := range d.Versions(served) {
					if resp := g.user.Ask(d.Request(version, at)); !refuses(d, need, at, resp) {
						t.Errorf("%s %d is served without %v: %+v", d, version, need, resp)
					}
				}
			}
			g.admin.SetACLs(exact...)
			for _, version := range d.Versions(served) {
				resp := g.user.Ask(d.Request(version, at))
				if slices.ContainsFunc(d.Needs, func(n reqtest.Need) bool { return refuses(d, n, at, resp) }) ||
					slices.ContainsFunc(reqtest.Codes(resp), func(code int16) bool { return code >= 29 && code <= 31 }) {
					t.Errorf("%s %d is refused with %v: %+v", d, version, d.Needs, resp)
				}
			}
		}
	})
}

func wantCodes(t *testing.T, what string, resp kmsg.Response, want ...int16) {
	t.Helper()
	if got := reqtest.Codes(resp); !slices.Equal(got, want) {
		t.Errorf("%s: codes %v, want %v", what, got, want)
	}
}

// Kafka asks for describe only if the request has the topic's name.
func TestDeleteTopicsAndDescribe(t *testing.T) {
	withBothStores(t, func(t *testing.T, g *guarded) {
		describe := allow(access.Describe, access.Topic(g.at.Topic))
		byID := &kmsg.DeleteTopicsRequest{Version: 6, TimeoutMillis: 60_000, Topics: []kmsg.DeleteTopicsRequestTopic{{TopicID: g.at.ID}}}
		g.admin.SetACLs(describe)
		resp := g.user.Ask(byID)
		wantCodes(t, "with only describe", resp, 29)
		if !mentions(resp, g.at.Topic) {
			t.Errorf("the refusal does not name the topic: %+v", resp)
		}
		describe.Deny = true
		g.admin.SetACLs(describe, allow(access.Delete, describe.Resource))
		wantCodes(t, "by name without describe", g.user.Ask(reqtest.Usual(kmsg.DeleteTopics, 6, g.at)), 29)
		wantCodes(t, "by id without describe", g.user.Ask(byID))
	})
}

func TestRightsWithinARequestAndOverTime(t *testing.T) {
	withBothStores(t, func(t *testing.T, g *guarded) {
		open := g.admin.Prepare("open-topic", g.at.Group)
		g.testSession(t)
		g.testWaitingFetch(t)
		g.testRegex(t, open)
	})
}

func (g *guarded) testSession(t *testing.T) {
	g.admin.SetACLs(allow(access.Read, access.Topic(g.at.Topic)))
	req := reqtest.Usual(kmsg.Fetch, 12, g.at).(*kmsg.FetchRequest)
	req.SessionEpoch, req.Topics[0].Partitions[0].FetchOffset = 0, 1
	req.SessionID = g.user.Must(req).(*kmsg.FetchResponse).SessionID
	next := func() kmsg.Response {
		req.Topics, req.SessionEpoch = nil, req.SessionEpoch+1
		return g.user.Ask(req)
	}
	wantCodes(t, "an idle session", next())
	wantCodes(t, "another client's session", g.admin.Ask(req), 70)
	g.admin.SetACLs()
	wantCodes(t, "an idle session after a revocation", next(), 29)
	wantCodes(t, "its next request", next(), 29)
	g.admin.SetACLs(allow(access.Read, access.Topic(g.at.Topic)))
	wantCodes(t, "the session after a grant", next())
}

// If a fetch is slow to arrive, it is refused at once; the registry's writes make that rare.
func (g *guarded) testWaitingFetch(t *testing.T) {
	for i, version := range []int16{0, 3, 6, 12, 18} {
		g.admin.SetACLs(allow(access.Read, access.Topic(g.at.Topic)))
		req := reqtest.Usual(kmsg.Fetch, version, g.at).(*kmsg.FetchRequest)
		req.SessionEpoch, req.Topics[0].Partitions[0].FetchOffset = 0, int64(1+i)
		req.SessionID = g.user.Must(req).(*kmsg.FetchResponse).SessionID
		req.SessionEpoch, req.MinBytes, req.MaxWaitMillis = 1, 1, 60_000
		receive := g.user.Send(req)
		g.admin.SetACLs()
		g.admin.Must(reqtest.Usual(kmsg.Produce, 9, g.at))
		resp := receive()
		wantCodes(t, "a waiting fetch", resp, 29)
		if mentions(resp, reqtest.Value) {
			t.Errorf("Fetch %d has a record from after the revocation", version)
		}
	}
}

func (g *guarded) testRegex(t *testing.T, open reqtest.Target) {
	at := reqtest.Target{Group: "pattern"}
	join := reqtest.Join(at.Group, "member", ".*-topic")
	g.admin.SetACLs(allow(access.Read, access.Group(at.Group)), allow(access.Describe, access.Topic(open.Topic)))
	g.user.Until(join, reqtest.Assigns(open))
	g.admin.AddACLs(allow(access.Describe, access.Topic(g.at.Topic)))
	g.user.Until(join, reqtest.Assigns(open, g.at))
	deny := allow(access.Describe, access.Topic(open.Topic))
	deny.Deny = true
	g.admin.AddACLs(deny)
	wantCodes(t, "a group with a hidden topic", g.user.Ask(reqtest.Usual(kmsg.ConsumerGroupDescribe, 1, at)), 29)
	g.user.ClientID = private.ClientOffsets
	wantCodes(t, "its own view", g.user.Ask(reqtest.Usual(kmsg.DescribeGroups, 5, at)), 31)
	g.user.Until(join, reqtest.Assigns(g.at))

	// The log does not say whose rights apply.
	g.Stop()
	g.Daemon = upstreamtest.Start(t, g.Config)
	g.connect(t)
	later := g.admin.Prepare("later-topic", "later")
	g.admin.Must(reqtest.Join(at.Group, "other", "none"))
	g.admin.AddACLs(allow(access.Describe, access.Topic(later.Topic)))
	g.admin.ClientID = private.ClientOffsets // its view has the matches
	if resp := g.admin.Must(reqtest.Usual(kmsg.DescribeGroups, 5, at)); mentions(resp, open.Topic) || !mentions(resp, g.at.Topic) {
		t.Errorf("a restart has changed the matches: %+v", resp)
	}
	g.user.Until(join, reqtest.Assigns(g.at, later))
}
