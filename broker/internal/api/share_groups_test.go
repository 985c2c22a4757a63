//go:build integration

package api_test

import (
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/reqtest"
	"github.com/muster-io/muster/internal/access"
)

func TestShareConsumerIsSentToKafka(t *testing.T) {
	t.Parallel()
	g := startGuarded(t, true)
	for _, key := range []kmsg.Key{kmsg.ShareGroupHeartbeat, kmsg.ShareFetch, kmsg.ShareAcknowledge} {
		if resp := g.admin.Ask(reqtest.Usual(key, 1, g.at)); !slices.Equal(reqtest.Codes(resp), []int16{42}) || !mentions(resp, "to Kafka itself") {
			t.Errorf("%s gets %+v", key.Name(), resp)
		}
	}
}

func TestShareGroupWithAHiddenTopic(t *testing.T) {
	t.Parallel()
	g := startGuarded(t, false)
	at := g.at
	at.Group = "jobs"
	alter := &kmsg.AlterShareGroupOffsetsRequest{GroupID: at.Group,
		Topics: []kmsg.AlterShareGroupOffsetsRequestTopic{{Topic: at.Topic, Partitions: make([]kmsg.AlterShareGroupOffsetsRequestTopicPartition, 1)}}}
	remove := &kmsg.DeleteShareGroupOffsetsRequest{GroupID: at.Group, Topics: []kmsg.DeleteShareGroupOffsetsRequestTopic{{Topic: at.Topic}}}
	all := &kmsg.DescribeShareGroupOffsetsRequest{Groups: []kmsg.DescribeShareGroupOffsetsRequestGroup{{GroupID: at.Group}}}
	start := func(resp kmsg.Response) int64 {
		return resp.(*kmsg.DescribeShareGroupOffsetsResponse).Groups[0].Topics[0].Partitions[0].StartOffset
	}
	g.admin.Must(alter)
	alter.Topics[0].Partitions[0].StartOffset = 1

	g.admin.SetACLs(allow(access.All, access.Group(at.Group)))
	if resp := g.user.Must(all); mentions(resp, at.Topic) {
		t.Errorf("all offsets are %+v", resp)
	}
	if resp := g.user.Ask(reqtest.Usual(kmsg.DescribeShareGroupOffsets, 1, at)); start(resp) != -1 || mentions(resp, string(at.ID[:])) {
		t.Errorf("the topic's offsets are %+v", resp)
	}
	beat := &kmsg.ShareGroupHeartbeatRequest{Version: 1, GroupID: at.Group, MemberID: "a", SubscribedTopicNames: []string{at.Topic}}
	g.admin.Must(beat)
	wantCodes(t, "describe", g.user.Ask(reqtest.Usual(kmsg.ShareGroupDescribe, 1, at)), 29)
	beat.MemberEpoch = -1
	g.admin.Must(beat)

	g.admin.AddACLs(allow(access.Describe, access.Topic(at.Topic)))
	wantCodes(t, "alter", g.user.Ask(alter), 29)
	wantCodes(t, "delete", g.user.Ask(remove), 29)
	if got := start(g.user.Must(all)); got != 0 {
		t.Errorf("the start offset is %d after the refusals", got)
	}
	g.admin.AddACLs(allow(access.Read, access.Topic(at.Topic)))
	g.user.Must(alter)
	g.user.Must(remove)
}
