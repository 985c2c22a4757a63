//go:build integration

package tests

import (
	"fmt"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/testkit/wait"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

func TestExpiredOffsetGivesWayToAKeyThatWasNotAhead(t *testing.T) {
	t.Parallel()
	const key = 10
	for _, c := range []struct {
		name              string
		record            string
		expired           int64
		member, zooKeeper int64
	}{
		{"visited", `{"version":1,"phase":"topic","timestamp":"1","automatic":true}`, key, key, key},
		{"migrated", `{"version":1,"phase":"topic","timestamp":"1"}`, 30, key, key},
		{"rewound", `{"version":1,"phase":"topic","timestamp":"1"}`, 4, offsets.None, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			cfg := few(t, onePromptCoordinator, listenForZooKeeper(t))
			cfg.OffsetsRetention, cfg.OffsetsRetentionCheck = time.Hour, 20*time.Millisecond
			d, st, s := coordinating(t, cfg, map[string]int32{"t": 1})
			paths, p := registry.Root("").Group("g"), registry.Partition{Topic: "t", Home: cfg.ID}
			put(t, st, paths.Offset(p), fmt.Sprint(key))
			same(t, "commit", s.commit(8, "g", at{topic: "t", offset: key}), map[string]int16{"t-0": 0})
			put(t, st, paths.Migration(), c.record)
			s.fetch(8, "g") // the daemon learns of the record
			old := commitRequest(2, "g", at{topic: "t", offset: c.expired})
			old.RetentionTimeMillis = 1
			s.wantCode(old, nil)
			wait.Until(t, "the offset expires", func() bool { got, _ := s.fetch(1, "g", at{topic: "t"}); return got["t-0"].offset == offsets.None })

			manual, err := offsets.NewManual(offsets.InRegistry, offsets.TopicOptions{Store: st, Group: "g"})
			must(t, err)
			defer manual.Close()
			resumed, err := manual.Resume(t.Context(), offsets.Claim{Partition: p})
			must(t, err)

			client := &oldClient{resumingClient{t: t, address: d.ZooKeeperAddress()}}
			client.want(zk.Sync(), zk.OK)
			read := client.read(0)

			s.formGroup(newJoin(3, "g", "t"))
			got, _ := s.fetch(8, "g", at{topic: "t"})
			same(t, "starts", map[string]int64{"member": resumed[p], "old consumer": read, "Kafka member": got["t-0"].offset},
				map[string]int64{"member": c.member, "old consumer": c.zooKeeper, "Kafka member": c.member})
		})
	}
}

func TestVisitLeavesAMigratedGroupMigrated(t *testing.T) {
	t.Parallel()
	_, st, s := coordinating(t, few(t, onePromptCoordinator), map[string]int32{"t": 1})
	const record = `{"version":1,"phase":"topic","timestamp":"1"}`
	key := registry.Root("").Group("g").Migration()
	put(t, st, key, record)
	m := s.formGroup(newJoin(3, "g", "t"))
	s.wantCode(&kmsg.LeaveGroupRequest{Group: "g", MemberID: m.id}, nil)
	kv, _, err := registry.GetKey(t.Context(), st, key)
	if err != nil || string(kv.Value) != record {
		t.Errorf("the record is %v, %v", kv, err)
	}
}

func TestVisitByAKafkaClientKeepsTheEpoch(t *testing.T) {
	t.Parallel()
	for _, store := range []offsets.Storage{offsets.InRegistry, offsets.InTopic} {
		t.Run(string(store), func(t *testing.T) {
			t.Parallel()
			cfg := few(t, onePromptCoordinator)
			_, st, s := coordinating(t, cfg, map[string]int32{"t": 1})
			kv, _, err := registry.GetKey(t.Context(), st, registry.Root("").Topic("t"))
			must(t, err)
			_, rec, _, err := registry.Root("").ParseTopic(*kv)
			must(t, err)
			topic := offsets.NewTopic(offsets.TopicOptions{Store: st, Group: "g"})
			defer topic.Close()
			stores := map[offsets.Storage]offsets.Store{offsets.InTopic: topic, offsets.InRegistry: offsets.NewRegistry(st, registry.Root("").Group("g"))}
			p := registry.Partition{Topic: "t", Home: cfg.ID}
			outcomes, err := stores[store].Commit(t.Context(), []offsets.Commit{{Partition: p, TopicID: rec.ID(), Offset: 10, Epoch: offsets.EpochOf(3)}})
			must(t, err)
			must(t, outcomes[0].Err)

			m := s.formGroup(newJoin(3, "g", "t"))
			s.wantCode(m.commit(at{topic: "t", offset: 10}), nil)
			s.wantCode(&kmsg.LeaveGroupRequest{Group: "g", MemberID: m.id}, nil)
			for _, name := range []offsets.Storage{store, offsets.InTopic} {
				found, err := stores[name].Fetch(t.Context(), []offsets.Claim{{Partition: p, TopicID: rec.ID()}})
				if err != nil || found[0].Offset != 10 || found[0].Epoch != offsets.EpochOf(3) {
					t.Errorf("the %s has %+v, %v", name, found, err)
				}
			}
		})
	}
}
