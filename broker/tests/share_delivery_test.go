//go:build integration

package tests

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker"
	"github.com/muster-io/muster/broker/internal/reqtest"
	"github.com/muster-io/muster/broker/internal/share"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/race"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

// initializeShares returns the request that lets a group read the first n partitions from offset 0.
func initializeShares(name string, id uuid.UUID, n int32) kmsg.Request {
	t := kmsg.InitializeShareGroupStateRequestTopic{TopicID: id}
	for p := range n {
		t.Partitions = append(t.Partitions, kmsg.InitializeShareGroupStateRequestTopicPartition{Partition: p, StateEpoch: 1})
	}
	return &kmsg.InitializeShareGroupStateRequest{GroupID: name, Topics: []kmsg.InitializeShareGroupStateRequestTopic{t}}
}

// fetchShares returns a request for the first n partitions, which acknowledges the same in each.
func fetchShares(name, member string, epoch int32, id uuid.UUID, n int32, acks ...share.Acknowledgement) *kmsg.ShareFetchRequest {
	t := kmsg.ShareFetchRequestTopic{TopicID: id}
	for p := range n {
		t.Partitions = append(t.Partitions, kmsg.ShareFetchRequestTopicPartition{Partition: p, AcknowledgementBatches: acks})
	}
	return &kmsg.ShareFetchRequest{Version: 2, GroupID: &name, MemberID: &member, ShareSessionEpoch: epoch, MaxBytes: 50 << 20, MaxRecords: 1e6, BatchSize: 1e6,
		Topics: []kmsg.ShareFetchRequestTopic{t}}
}

func TestShareStateTopicMayBeAnOrdinaryOne(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, config(t))
	st, s, k := openStore(t, d), dial(t, d), producer(t, d)
	s.until(&kmsg.MetadataRequest{Version: 4, AllowAutoTopicCreation: true, Topics: []kmsg.MetadataRequestTopic{{Topic: new(registry.ShareStateTopic)}}}, kerr.UnknownTopicOrPartition)
	id := create(t, st, "t", 1, 1).ID()
	create(t, st, registry.ShareStateTopic, 1, 1)
	produce(t, k, registry.ShareStateTopic, 0, "a compacted topic would refuse a record without a key")
	refused := s.until(initializeShares("g", id, 1), kerr.CoordinatorNotAvailable).(*kmsg.InitializeShareGroupStateResponse)
	if message := refused.Topics[0].Partitions[0].ErrorMessage; message == nil || !strings.Contains(*message, "ordinary topic") {
		t.Errorf("the refusal does not name its cause: %+v", refused)
	}

	deleteTopic(t, st, registry.ShareStateTopic)
	s.until(initializeShares("g", id, 1), nil)
	if _, err := registry.DeleteTopic(t.Context(), st, "", registry.ShareStateTopic, registry.DeleteOptions{}); !errors.Is(err, registry.ErrInternalTopic) {
		t.Errorf("deleting the internal topic: %v", err)
	}
	s.until(reqtest.Usual(kmsg.Produce, 9, reqtest.Target{Topic: registry.ShareStateTopic}), kerr.InvalidTopicException)
	put(t, st, registry.Root("").TopicConfig(registry.ShareStateTopic), `{"version":1,"config":{"cleanup.policy":"delete"}}`)
	described := s.until(&kmsg.DescribeConfigsRequest{Version: 4, Resources: []kmsg.DescribeConfigsRequestResource{{
		ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: registry.ShareStateTopic, ConfigNames: []string{"cleanup.policy"}}}}, nil)
	if policy := *described.(*kmsg.DescribeConfigsResponse).Resources[0].Configs[0].Value; policy != "compact" {
		t.Errorf("the internal topic has the policy %s", policy)
	}
}

func TestShareSessionLimits(t *testing.T) {
	t.Parallel()
	cfg := config(t)
	cfg.GroupShareMaxShareSessions = 2
	d := daemontest.Start(t, cfg)
	s, id := dial(t, d), create(t, openStore(t, d), "t", 1, 1).ID()
	s.until(initializeShares("g", id, 1), nil)
	for _, step := range []struct {
		member            string
		epoch, partitions int32
		want              error
	}{
		{"a", 0, 1, nil}, {"b", 0, 1, nil}, {"c", 0, 1, kerr.ShareSessionLimitReached}, {"c", 1, 1, kerr.ShareSessionNotFound},
		{"b", 0, 1, nil}, {"a", 1, 20_001, kerr.ShareSessionLimitReached}, {"a", 1, 1, nil}, {"b", -1, 1, nil}, {"c", 0, 1, nil},
	} {
		s.wantCode(fetchShares("g", step.member, step.epoch, id, step.partitions), step.want)
	}
}

func TestShareFetchDoesNotWaitForItsOwnAcknowledgements(t *testing.T) {
	t.Parallel()
	d := daemontest.Start(t, config(t))
	s, id, k := dial(t, d), create(t, openStore(t, d), "t", 1, 1).ID(), producer(t, d)
	for range 2000 {
		k.Produce(t.Context(), &kgo.Record{Topic: "t"}, nil)
	}
	must(t, k.Flush(t.Context()))
	produce(t, k, "t", 0, "beyond the window")
	s.until(initializeShares("g", id, 1), nil)
	s.wantCode(fetchShares("g", "m", 0, id, 1), nil)
	ahead := fetchShares("g", "m", 1, id, 1)
	ahead.MinBytes, ahead.MaxWaitMillis = 1, math.MaxInt32
	if topics := s.ask(ahead).(*kmsg.ShareFetchResponse).Topics; len(topics) > 0 {
		t.Error("the fetch has waited until the member's locks ran out")
	}
}

// Far more groups than fit acquire all records, and leave each in another state than its neighbours.
// The test is not parallel, because it measures the heap.
func TestShareMemoryIsBounded(t *testing.T) {
	const partitions, records = 50, 200
	cfg := withHTTP(t)
	cfg.GroupMaxMemoryBytes = soak.Choose[int64](8<<20, 256<<20)
	if race.Enabled {
		cfg.GroupMaxMemoryBytes = 8 << 20 // with the detector, deleting the full size takes several sweeps
	}
	d := daemontest.Start(t, cfg)
	s, st, k := dial(t, d), openStore(t, d), producer(t, d)
	id := create(t, st, "t", partitions, 1).ID()
	var all []*kgo.Record
	for i := range int32(partitions * records) {
		all = append(all, &kgo.Record{Topic: "t", Partition: i % partitions})
	}
	must(t, k.ProduceSync(t.Context(), all...).FirstErr())
	s.until(initializeShares("0", id, partitions), nil)
	heap := func() int64 {
		var stats runtime.MemStats
		runtime.GC()
		runtime.GC()
		runtime.ReadMemStats(&stats)
		return int64(stats.HeapAlloc)
	}
	before, admitted := heap(), 0
	for ; reqtest.Codes(s.ask(initializeShares(fmt.Sprint(admitted), id, partitions))) == nil; admitted++ {
		if int64(admitted*partitions*100) > cfg.GroupMaxMemoryBytes {
			t.Fatal("no share-partition is refused")
		}
	}
	pieces := share.Acknowledgement{LastOffset: records - 1, AcknowledgeTypes: slices.Repeat([]int8{share.Release, share.Reject}, records/2)}
	for epoch, acks := range [][]share.Acknowledgement{nil, {pieces}} {
		for i := range admitted {
			s.wantCode(fetchShares(fmt.Sprint(i), uuid.Nil.String(), int32(epoch), id, partitions, acks...), nil)
		}
	}
	for i := 0; s.ask(fetchShares(fmt.Sprint("invented", i), "m", 0, id, partitions)).(*kmsg.ShareFetchResponse).ErrorCode == 0; i++ {
		if i > 100*admitted {
			t.Fatal("no session is refused")
		}
	}
	counted, _ := sample(t, d.HTTPAddress(), "muster_group_memory_bytes")
	grown := heap() - before
	t.Logf("%d share-partitions: the heap has grown by %d bytes, and %.0f are counted", admitted*partitions, grown, counted)
	if max(grown, int64(counted)) > cfg.GroupMaxMemoryBytes {
		t.Errorf("the limit is %d bytes", cfg.GroupMaxMemoryBytes)
	}
	s.nc.Close()
	deleteTopic(t, st, "t")
	showing(t, d.HTTPAddress(), map[string]float64{"muster_group_memory_bytes": 0, "muster_share_sessions": 0, "muster_share_partitions": 0})
}

func TestShareGroupOnASecuredCluster(t *testing.T) {
	t.Parallel()
	c := startThree(t, func(c *broker.Config) { c.ACLs, c.OffsetsTopicPartitions = access.ModeEnforce, 3 })
	put(t, c.st, registry.Root("").GroupConfig("g"), `{"version":1,"config":{"share.auto.offset.reset":"earliest",
		"errors.deadletterqueue.topic.name":"dlq.t","errors.deadletterqueue.copy.record.enable":"true"}}`)
	withSettings(t, c.live[1], "dlq.t", map[string]string{"errors.deadletterqueue.group.enable": "true"})
	secret := create(t, c.st, "secret", 1, 1).ID()
	create(t, c.st, "t", 3, 1, 2, 3)
	acls := []access.ACL{{Operation: access.All, Resource: access.Topic("t")}, {Operation: access.Read, Resource: access.Topic("dlq.t")}, {Operation: access.Read, Resource: access.Group("g")}}
	for i := range acls {
		acls[i].Principal, acls[i].Host = access.Everybody, access.Wildcard
	}
	for _, d := range c.live {
		must(t, accessEditor(t, d).CreateACLs(t.Context(), acls))
		shown(t, d, "t")
	}
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	k := producer(t, c.live[1], kgo.ConsumeTopics("dlq.t"))
	for p := range int32(3) {
		produce(t, k, "t", p, fmt.Sprint(p))
	}
	member := newClient(t, c.live[1], kgo.ShareGroup("g"), kgo.ConsumeTopics("t"))
	for n := 0; n < 3; {
		member.PollFetches(ctx).EachRecord(func(r *kgo.Record) { r.Ack(kgo.AckReject); n++ })
		must(t, cmp.Or(member.FlushAcks(ctx), ctx.Err()))
	}
	for missing := map[string]bool{"0": true, "1": true, "2": true}; len(missing) > 0; {
		k.PollFetches(ctx).EachRecord(func(r *kgo.Record) { delete(missing, string(r.Value)) })
		must(t, ctx.Err())
	}

	s := dial(t, c.live[1])
	s.wantCode(fetchShares("g", "m", 0, secret, 1), kerr.TopicAuthorizationFailed)
	resp := s.ask(fetchShares("g", "m", 1, secret, 1, share.Acknowledgement{AcknowledgeTypes: []int8{share.Accept}})).(*kmsg.ShareFetchResponse)
	if code := resp.Topics[0].Partitions[0].AcknowledgeErrorCode; code != kerr.TopicAuthorizationFailed.Code {
		t.Errorf("an acknowledgement without the right gets error %d", code)
	}
}
