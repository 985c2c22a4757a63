package kafkagroup_test

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/groupkind"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

type (
	answer  = groupapi.Classic
	members = []groupapi.ClassicMember
)

func partitions(topic string, numbers ...int32) (list []registry.TopicPartition) {
	for _, n := range numbers {
		list = append(list, registry.TopicPartition{Topic: topic, Number: n})
	}
	return list
}

func TestKind(t *testing.T) {
	paths := registry.Root("").Group("g")
	entry := func(n int64, fields string) [2]string {
		return [2]string{paths.HistoryEntry(n, "a", 0), `{"version":1,"timestamp":"1","member":"a","partitions":{},` + fields + `}`}
	}
	claim, member := [2]string{paths.Protocol(), `{"version":1,"type":"classic"}`}, [2]string{paths.ID("a"), "{}"}
	byRegistry, byClassic := entry(1, `"action":"claimed"`), entry(2, `"action":"claimed","generation":1`)
	byConsumer := entry(3, `"action":"claimed","generation":2,"consumer":true`)
	rollback := [2]string{paths.Migration(), `{"version":1,"phase":"registry"}`}
	silent, empty := answer{Err: errors.New("no answer")}, answer{ProtocolType: groupapi.ConsumerProtocol}
	for name, c := range map[string]struct {
		keys   [][2]string // oldest first
		answer answer
		want   groupkind.Kind
	}{
		"only offsets":              {nil, answer{}, groupkind.Registry},
		"no keys and no answer":     {nil, silent, groupkind.Registry},
		"registered member":         {[][2]string{byClassic, member}, empty, groupkind.Registry},
		"Kafka members":             {nil, answer{Members: members{{}}}, groupkind.Classic},
		"Kafka members and another": {[][2]string{member}, answer{Consumer: true, Members: members{{}}}, groupkind.Consumer},
		"first join":                {[][2]string{claim}, answer{}, groupkind.Classic},
		"stale claim":               {[][2]string{claim, member}, empty, groupkind.Registry},
		"claim and no answer":       {[][2]string{claim, member}, silent, groupkind.Classic},
		"history and no answer":     {[][2]string{byClassic, byConsumer}, silent, groupkind.Consumer},
		"answer outranks history":   {[][2]string{byConsumer}, empty, groupkind.Classic},
		"empty without history":     {nil, empty, groupkind.Classic},
		"registered members last":   {[][2]string{byClassic, byRegistry}, empty, groupkind.Registry},
		"rolled back":               {[][2]string{byClassic, rollback}, empty, groupkind.Registry},
		"joined after a rollback":   {[][2]string{rollback, byClassic}, empty, groupkind.Classic},
	} {
		var kvs []registry.KV
		for i, kv := range c.keys {
			kvs = append(kvs, registry.KV{Key: kv[0], Value: []byte(kv[1]), CreateRevision: int64(i + 1), ModRevision: int64(i + 1)})
		}
		if got := kafkagroup.ReadTraces("", kvs).Kind(c.answer); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestAssigned(t *testing.T) {
	topics := map[string]map[int32]int32{"t": {0: 1, 1: 1}, "tt": {0: 1}}
	for name, c := range map[string]struct {
		members members
		want    string // the owners, the unreadable members and the missing topics
	}{
		"divided": {members{{ID: "a", Topics: []string{"t"}, Assigned: partitions("t", 0)}, {ID: "b", Assigned: partitions("t", 1)}},
			"map[t/0:[a] t/1:[b]] [] []"},
		"two owners and none": {members{{ID: "a", Topics: []string{"t"}, Assigned: partitions("t", 0)}, {ID: "b", Assigned: partitions("t", 0)}},
			"map[t/0:[a b] t/1:[]] [] []"},
		"deleted topic":      {members{{ID: "a", Assigned: partitions("x", 0)}}, "map[x/0:[a]] [] []"},
		"unreadable":         {members{{ID: "a", BadAssignment: true}}, "map[] [a] []"},
		"one topic missing":  {members{{ID: "a", Topics: []string{"tt", "x"}}}, "map[tt/0:[]] [] [{topic x does not exist x a false}]"},
		"idle member named":  {members{{ID: "a", Topics: []string{"x"}}, {ID: "b", Topics: []string{"tt", "x"}}}, "map[tt/0:[]] [] [{topic x does not exist x a true}]"},
		"regex of one name":  {members{{ID: "a", Regex: "t"}}, "map[t/0:[] t/1:[]] [] []"},
		"regex with choices": {members{{ID: "a", Regex: "t|tt"}}, "map[t/0:[] t/1:[] tt/0:[]] [] []"},
		"invalid regex":      {members{{ID: "a", Regex: "("}}, "map[] [] [{regex ( matches no topic  a true}]"},
	} {
		a := kafkagroup.Assigned(answer{Members: c.members}, topics)
		if got := fmt.Sprint(a.Owners, a.Unreadable, a.Missing); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func TestProgress(t *testing.T) {
	const preparing, reconciling = groupapi.StatePreparing, groupapi.StateReconciling
	one := partitions("t", 0)
	for want, c := range map[string]answer{
		"waiting for more members to join":                    {State: preparing},
		"waiting for a client that has asked for a member id": {State: preparing, Joining: 1},
		"b joined; waiting for a to join again":               {State: preparing, Reason: "b joined", Awaited: []string{"a"}},
		"waiting for a, b, c and others to join again":        {State: preparing, Awaited: []string{"a", "b", "c", "d"}},
		"waiting for the assignment from the leader a":        {State: groupapi.StateCompleting, Leader: "a"},
		"waiting for the next target":                         {Consumer: true, State: groupapi.StateAssigning},
		"the next target cannot be stored: too large":         {Consumer: true, State: groupapi.StateAssigning, Problem: "too large"},
		"waiting for heartbeats":                              {Consumer: true, State: reconciling},
		"waiting for a to send a heartbeat": { // b cannot take the partition yet
			Consumer: true, State: reconciling, Members: members{{ID: "a", Assigned: one}, {ID: "b", Target: one}}},
		"waiting for a to revoke partitions, and for b to join again, and for c to return": {
			Consumer: true, State: reconciling, Members: members{{ID: "a", Revoking: one}, {ID: "b", Since: time.Unix(1, 0)}, {ID: "c", Epoch: groupapi.EpochAway}}},
	} {
		if got := kafkagroup.Progress(c); got != want || !kafkagroup.Rebalancing(c) {
			t.Errorf("got %q, want a rebalance with %q", got, want)
		}
	}
}

func TestReadersHaveTheTopicsOfADrainedMember(t *testing.T) {
	const drained = `{"version":1,"subscription":{},"pattern":"static","timestamp":"1","obeys":true,` +
		`"drained":{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1"}}`
	g := keys.Parse("", "g", []registry.KV{
		{Key: "/consumers/g/ids/a", Value: []byte(drained)},
		{Key: "/consumers/g/ids/b", Value: []byte(`{"version":1,"subscription":{"u":1},"pattern":"static","timestamp":"1"}`)},
	})
	hold := groupapi.Hold{Held: true, Others: make([]groupapi.KafkaMember, 1), Topics: []string{"t", "u", "v"}}
	if got := kafkagroup.ReadersOf(g, answer{}).Unread(hold); fmt.Sprint(got) != "[v]" {
		t.Errorf("unread: %v", got)
	}
}

// The daemon stops the members of a group that Kafka refuses it, and a release would then hand their records to the waiting client.
func TestNoReleaseIsAdvisedWhileAHoldHasAProblem(t *testing.T) {
	hold := groupapi.Hold{Held: true, Others: []groupapi.KafkaMember{{ClientID: "new"}}}
	for problem, advised := range map[string]bool{"": true, "commit to the upstream group: refused": false} {
		hold.Problem = problem
		if _, why := (kafkagroup.Readers{}).Conflict(hold); strings.Contains(why, "offsets release") != advised {
			t.Errorf("with the problem %q, the conflict is %q", problem, why)
		}
	}
}
