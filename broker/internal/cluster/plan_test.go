package cluster

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/logs"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

func put(key, value string) registry.Event {
	return registry.Event{KV: registry.KV{Key: key, Value: []byte(value), CreateRevision: 2, ModRevision: 3}}
}

// topicRecord is a record of topic t whose partitions are all on broker 9.
func topicRecord(id string, partitions int) registry.Event {
	list := make([]string, partitions)
	for p := range list {
		list[p] = fmt.Sprintf(`"%d":[9]`, p)
	}
	return put("/brokers/topics/t", fmt.Sprintf(`{"version":1,"partitions":{%s},"topic_id":%q}`, strings.Join(list, ","), id))
}

func leader(partition, broker, epoch int) registry.Event {
	return put(fmt.Sprintf("/brokers/topics/t/partitions/%d/state", partition),
		fmt.Sprintf(`{"controller_epoch":0,"leader":%d,"version":1,"leader_epoch":%d,"isr":[%[1]d]}`, broker, epoch))
}

func describe(steps []step) string {
	names := make([]string, len(steps))
	for i, s := range steps {
		names[i] = reflect.TypeOf(s).Name()
		if r, ok := s.(retireLogs); ok {
			names[i] += [...]string{logs.LeaderChanged: "(leader)", logs.Vanished: "(vanished)", logs.Deleted: "(deleted)"}[r[0].Reason]
		}
	}
	return strings.Join(names, " ")
}

// The order of the steps keeps requests and coordinators away from closed logs.
func TestPlan(t *testing.T) {
	const show, end = "publish syncCoordinator ", "setCount scheduleAdoption"
	gone := registry.Event{KV: registry.KV{Key: "/brokers/topics/t"}, Deleted: true}
	marker := put("/admin/delete_topics/t", `{"version":1,"topic_id":"`+someID+`"}`)
	type events = []registry.Event
	for _, c := range []struct {
		name   string
		events events
		want   string
	}{
		{"no change", events{topicRecord(someID, 1)}, show + end},
		{"unreadable record", events{put("/brokers/topics/t", "{")}, "reportInvalid " + show + end},
		{"few new partitions", events{topicRecord(someID, 3)}, "enqueueLogs openBatch " + show + end},
		{"many new partitions", events{topicRecord(someID, 100)}, "enqueueLogs " + show + end},
		{"settings", events{put("/config/topics/t", `{"version":1,"config":{"retention.ms":"5"}}`)}, "reconfigureLogs " + show + end},
		{"new epoch", events{leader(0, 9, 1)}, show + "retireLogs(leader) enqueueLogs openBatch " + show + end},
		{"new leader", events{leader(0, 1, 1)}, show + "retireLogs(leader) " + show + end},
		{"record lost", events{gone}, show + "retireLogs(vanished) " + show + end},
		{"deleted", events{marker, gone}, "blockCommits " + show + "retireLogs(deleted) " + show + "purgeCommits " + end + " scheduleDeletion"},
		{"replaced", events{topicRecord(uuid.NewString(), 1)},
			"blockCommits " + show + "retireLogs(vanished) enqueueLogs openBatch " + show + "purgeCommits " + end},
	} {
		nd := newNode(t)
		nd.apply(t.Context(), events{topicRecord(someID, 1)})
		if got := describe(nd.planner.plan(nd.state.Snapshot(), nd.planner.catalog.Apply(c.events))); got != c.want {
			t.Errorf("%s:\n got %s\nwant %s", c.name, got, c.want)
		}
	}
}

// After any changes, with the backlog and the limit of open files in the way, the node
// serves exactly the partitions that it leads, in their current epochs.
func TestLogsFollowRandomChanges(t *testing.T) {
	const most = logs.BatchSize + 10
	seed := soak.Seed(t)
	r := rand.New(rand.NewPCG(seed, 0))
	nd := newNode(t, func(o *logs.Options) { o.MaxOpen = 4 })
	id := someID
	for round := range soak.Rounds(20, 300) {
		for range 1 + r.IntN(8) {
			switch r.IntN(7) {
			case 0:
				id = uuid.NewString()
			case 1:
				nd.apply(t.Context(), []registry.Event{topicRecord(id, []int{1, 3, most}[r.IntN(3)])})
			case 2:
				nd.apply(t.Context(), []registry.Event{{KV: registry.KV{Key: "/brokers/topics/t"}, Deleted: true}})
			case 3:
				nd.apply(t.Context(), []registry.Event{leader(r.IntN(4), 8+r.IntN(2), round)})
			case 4:
				nd.apply(t.Context(), []registry.Event{put("/config/topics/t", fmt.Sprintf(`{"version":1,"config":{"retention.ms":"%d"}}`, round))})
			case 5:
				nd.logs.Retry(time.Now().Add(time.Hour))
			case 6:
				nd.execute(t.Context(), planBacklog())
			}
		}
		nd.apply(t.Context(), []registry.Event{topicRecord(id, 4)})
		nd.logs.Retry(time.Now().Add(time.Hour))
		nd.execute(t.Context(), planBacklog())
		topic, _ := nd.state.Snapshot().Topics.Get("t")
		for number := range int32(most) {
			info, _ := topic.Partition(number)
			e := nd.logs.Get(registry.TopicPartition{Topic: "t", Number: number})
			if (e != nil) != (info.Leader == 9) || e != nil && (e.Log == nil || e.Log.LeaderEpoch() != info.LeaderEpoch || nd.logs.StoredTopicID(e.TopicPartition) != id) {
				t.Fatalf("seed %d, round %d: partition %d is %+v, its log %+v", seed, round, number, info, e)
			}
		}
		if _, retry := nd.logs.NextRetry(); retry || nd.logs.Backlog() > 0 {
			t.Fatalf("seed %d, round %d: work is left behind", seed, round)
		}
	}
}
