//go:build integration

package tests

import (
	"strings"
	"sync/atomic"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/survey"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/testkit/upstreamtest"
	"github.com/muster-io/muster/registry"
)

// otherType is a group in Kafka that is neither a classic group nor a consumer group. The fake Kafka
// has no such type, so a classic group has the offsets and the member, and DescribeGroups denies it.
type otherType struct {
	*holdsRig
	hidden  atomic.Bool
	running atomic.Bool // StreamsGroupDescribe shows a member
}

// startOtherType starts a daemon that has taken the group, and has migrated it at offset 40. With
// streams, Kafka answers StreamsGroupDescribe.
func startOtherType(t *testing.T, streams bool) *otherType {
	// Groups are listed by the leaders of the offsets topic, which are the coordinators only if there is one broker.
	g, kafka := &otherType{}, upstreamtest.Kafka(t, kfake.NumBrokers(1), kfake.SeedTopics(2, "t", "u", client.OffsetsTopic))
	answer := func(key kmsg.Key, respond func(kmsg.Request) kmsg.Response) {
		kafka.ControlKey(key.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
			kafka.KeepControl()
			resp := respond(req)
			if resp != nil {
				resp.SetVersion(req.GetVersion())
			}
			return resp, nil, resp != nil
		})
	}
	if streams {
		versions, err := kmsg.NewPtrApiVersionsRequest().RequestWith(t.Context(), upstreamtest.Client(t, kafka.ListenAddrs()))
		if err != nil {
			t.Fatal(err)
		}
		versions.ApiKeys = append(versions.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: kmsg.StreamsGroupDescribe.Int16()})
		answer(kmsg.ApiVersions, func(kmsg.Request) kmsg.Response { return new(*versions) })
		answer(kmsg.StreamsGroupDescribe, func(req kmsg.Request) kmsg.Response {
			resp := kmsg.NewPtrStreamsGroupDescribeResponse()
			for _, name := range req.(*kmsg.StreamsGroupDescribeRequest).Groups {
				described := kmsg.StreamsGroupDescribeResponseGroup{Group: name, State: "Empty"}
				if !g.hidden.Load() {
					described.ErrorCode = kerr.GroupIDNotFound.Code
				} else if g.running.Load() {
					described.State = "Stable"
					described.Members = []kmsg.StreamsGroupDescribeResponseGroupMember{{MemberID: "m", ClientID: "app", ClientHost: "/10.0.0.1"}}
				}
				resp.Groups = append(resp.Groups, described)
			}
			return resp
		})
	}
	answer(kmsg.DescribeGroups, func(req kmsg.Request) kmsg.Response {
		if !g.hidden.Load() {
			return nil
		}
		resp := kmsg.NewPtrDescribeGroupsResponse()
		for _, name := range req.(*kmsg.DescribeGroupsRequest).Groups {
			resp.Groups = append(resp.Groups, kmsg.DescribeGroupsResponseGroup{Group: name, ErrorCode: kerr.GroupIDNotFound.Code})
		}
		return resp
	})
	g.holdsRig = (&holdsRig{kafka: kafka, daemon: upstreamtest.Start(t, upstreamtest.Config(t, kafka))}).with(t, "g")
	g.hold()
	group := registry.Root("").Group(g.group)
	_, err := g.daemon.Registry().Txn(t.Context(), registry.Txn{Then: []registry.Op{
		registry.Put(group.Offset(registry.Partition{Topic: "t"}), []byte("40"), 0),
		registry.Put(group.Migration(), []byte(`{"version":1,"phase":"dual"}`), 0),
		registry.Put(cutover.In("").Record(g.group), []byte(`{"version":1,"state":"here"}`), 0),
	}})
	g.must(err)
	return g
}

// run makes the group's application at Kafka read up to offset 100.
func (g *otherType) run() holdsMember {
	member, err := g.joinKafka()
	g.must(err)
	g.running.Store(true)
	g.hidden.Store(true)
	g.commitAtKafka(member, 100)
	return member
}

func (g *otherType) askCopier(action string) error {
	return cutover.AskCopier(g.Context(), g.daemon.Registry(), "", upstreamtest.Patience, action, g.group)
}

func (g *otherType) survey(o survey.Options) survey.Group {
	g.Helper()
	o.Groups, o.IdleAfter = []string{g.group}, survey.DefaultIdleAfter
	found, err := survey.Run(g.Context(), o)
	g.must(err)
	return found.Groups[0]
}

func (g *otherType) wantNothingPending() {
	g.Helper()
	kv, _, err := registry.GetKey(g.Context(), g.daemon.Registry(), cutover.In("").Copies(g.group))
	g.must(err)
	g.want("saved offsets", kv != nil && len(cutover.ParseCopies(*kv).Saved) > 0, false)
}

func TestStreamsGroupHasItsMembersAtKafka(t *testing.T) {
	t.Parallel()
	g := startOtherType(t, true)
	g.run()
	hold := g.hold()
	g.want("known and taken", hold.Known && hold.Taken(), true)
	for name, o := range map[string]survey.Options{"the daemons": {Store: g.daemon.Registry()}, "Kafka": {Kafka: g.kafka.ListenAddrs()}} {
		row := g.survey(o)
		g.want("place, according to "+name, row.At, survey.AtKafka)
		g.want("hosts, according to "+name, strings.Join(row.Kafka.Hosts, " "), "10.0.0.1")
		g.want("missing offsets, according to "+name, row.Has(survey.MissingAtKafka), false)
	}
}

func TestOffsetsOfAnUnknownTypeOfGroupAreNotMissing(t *testing.T) {
	t.Parallel()
	g := startOtherType(t, false)
	member := g.run()
	hold := g.hold()
	g.want("problem", hold.Problem, "")
	g.want("known", hold.Known, true)
	g.must(g.askCopier(cutover.ActionCopy))
	row := g.survey(survey.Options{Store: g.daemon.Registry()})
	g.want("missing offsets", row.Has(survey.MissingAtKafka), false)
	g.want("place, according to Kafka", g.survey(survey.Options{Kafka: g.kafka.ListenAddrs()}).At, survey.AtKafka)

	g.want("a recommit beside the member fails", g.askCopier(cutover.ActionRecommit) != nil, true)
	g.wantNothingPending()
	g.leaveKafka(member)
	g.must(g.askCopier(cutover.ActionCopy))
	g.want("offset", g.inKafka("t").Offset, int64(100))
}

func TestRefusedDeletionLeavesNoRecommitPending(t *testing.T) {
	t.Parallel()
	g := startOtherType(t, true)
	g.leaveKafka(g.run())
	g.running.Store(false)
	g.kafka.ControlKey(kmsg.DeleteGroups.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
		g.kafka.KeepControl()
		resp := req.ResponseKind().(*kmsg.DeleteGroupsResponse)
		resp.Groups = []kmsg.DeleteGroupsResponseGroup{{Group: g.group, ErrorCode: kerr.GroupAuthorizationFailed.Code}}
		// From now on the copier cannot finish a pending recommit, and so cannot hide one.
		g.kafka.ControlKey(kmsg.OffsetFetch.Int16(), func(req kmsg.Request) (kmsg.Response, error, bool) {
			g.kafka.KeepControl()
			resp := req.ResponseKind().(*kmsg.OffsetFetchResponse)
			resp.Groups = []kmsg.OffsetFetchResponseGroup{{Group: g.group, ErrorCode: kerr.GroupAuthorizationFailed.Code}}
			return resp, nil, true
		})
		return resp, nil, true
	})
	err := g.askCopier(cutover.ActionRecommit)
	g.want("the deletion is refused", err != nil && strings.Contains(err.Error(), "delete the upstream group"), true)
	g.wantNothingPending()
}
