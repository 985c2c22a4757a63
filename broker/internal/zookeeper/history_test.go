package zookeeper_test

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	zk "github.com/muster-io/muster/internal/testkit/zktest"
)

func TestHistoryOfMembers(t *testing.T) {
	inShop(t, func(t *testing.T, s *shop) {
		move := func(c *zk.Client, id string, released, claimed []string) {
			c.Must(zk.GetData(shopTopicPath, true))
			for _, p := range released {
				c.Must(zk.Delete(shopOwners+"/"+p, -1))
			}
			for _, p := range claimed {
				c.Must(zk.Create(shopOwners+"/"+p, id+"-0", zk.Ephemeral))
			}
		}
		a, b := s.join("a", "0", "1"), s.join("b")
		move(a, "a", []string{"1", "0"}, []string{"0"})
		move(b, "b", nil, []string{"1"})
		s.put("/brokers/topics/other", shopTopic)
		b.Must(zk.CloseSession())
		move(a, "a", nil, []string{"1"})
		s.put(shopTopicPath, `{"version":1,"partitions":{"0":[1],"1":[2],"2":[1]}}`)
		a.Must(zk.Sync())
		move(a, "a", nil, []string{"2"})
		time.Sleep(2 * time.Minute)
		move(a, "a", []string{"2"}, nil)
		a.Close()
		time.Sleep(time.Minute)
		s.join("c", "0", "1")

		entries, bad, err := groups.History(t.Context(), s.store, "", "shop", groups.HistoryFilter{})
		if err != nil || len(bad) > 0 {
			t.Fatal(err, bad)
		}
		var got []string
		for _, e := range entries {
			var numbers []int32
			for _, p := range e.Partitions {
				numbers = append(numbers, p.Partition)
			}
			got = append(got, fmt.Sprintf("%s %s %d: %s", e.Member, e.Action, numbers, *e.Reason))
		}
		if want := []string{
			"a claimed [0 1]: a joined",
			"a released [0 1]: b joined",
			"a claimed [0]: b joined",
			"b claimed [1]: b joined",
			"b released [1]: b left",
			"a claimed [1]: b left",
			"a claimed [2]: topic orders has 3 partitions, had 2",
			"a released [2]: its client chose to",
			"a ended [0 1]: a died (its session expired)",
			"c claimed [0 1]: c joined",
		}; !slices.Equal(got, want) {
			t.Errorf("history:\n%q\nwant:\n%q", got, want)
		}
	})
}

func TestOnlyATopicThatAMemberReadsIsACause(t *testing.T) {
	for topic, want := range map[string]string{"other": "b joined", "orders-2": "topic orders-2 was created"} {
		inShop(t, func(t *testing.T, s *shop) {
			s.join("a")
			b := s.client()
			b.Must(zk.Create(shopIDs+"/b", `{"version":1,"subscription":{"orders.*":1},"pattern":"white_list","timestamp":"1"}`, zk.Ephemeral))
			b.Must(zk.GetChildren("/brokers/topics", true))
			s.put("/brokers/topics/"+topic, shopTopic)
			b.Must(zk.Sync())
			b.Must(zk.Create(shopOwners+"/0", "b-0", zk.Ephemeral))
			entries, _, err := groups.History(t.Context(), s.store, "", "shop", groups.HistoryFilter{})
			if err != nil || len(entries) != 1 {
				t.Fatal(entries, err)
			}
			if got := *entries[0].Reason; got != want {
				t.Errorf("the cause is %q, want %q", got, want)
			}
		})
	}
}
