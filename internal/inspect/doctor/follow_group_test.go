package doctor

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

const watchedGroup = "g"

func put(t *testing.T, st registry.Store, key, value string, lease registry.LeaseID) {
	t.Helper()
	if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, []byte(value), lease)}}); err != nil {
		t.Error(err)
	}
}

// watchable is a group with one member, and a topic of so many partitions.
func watchable(t *testing.T, partitions int) (st registry.Store, claim func(n int)) {
	t.Helper()
	st = memory.New()
	lease, err := st.Grant(t.Context(), time.Hour)
	if err != nil {
		t.Fatal(err)
	}
	var list []string
	for n := range partitions {
		list = append(list, fmt.Sprintf(`"%d":[1]`, n))
	}
	put(t, st, registry.Root("").Topic("t"), `{"version":1,"partitions":{`+strings.Join(list, ",")+`}}`, 0)
	paths := registry.Root("").Group(watchedGroup)
	put(t, st, paths.ID("a"), `{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1","strategy":["range"]}`, lease.ID)
	return st, func(n int) {
		put(t, st, paths.Owner(registry.Partition{Topic: "t", Home: 1, Number: int32(n)}), "a-0", lease.ID)
	}
}

// A change that arrives before the first line is out is still reported after it.
func TestInitialStateComesFirst(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		st, claim := watchable(t, 3)
		f := GroupFollower{Store: st, Group: watchedGroup, Started: func(int64) { claim(0); synctest.Wait() }}
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		var got []string
		err := f.Follow(ctx, func(_ time.Time, l Line) bool {
			text, _, _ := strings.Cut(strings.ReplaceAll(l.Text, "group=g ", ""), " (lease")
			got = append(got, text)
			if l.Kind == "group-"+string(groups.ChangeOwnerless) {
				claim(2)
			} else if len(got) == 3 {
				claim(1)
			}
			return true
		})
		want := `ownerless: 1 member, strategy range, 0 of 3 partitions owned
rebalancing: it was under way
topic=t partition=1-0 claimed by a-0
topic=t partition=1-1 claimed by a-0
topic=t partitions=2 ownerless for 1 s: a-0 is assigned but has not claimed it
topic=t partition=1-2 claimed by a-0
topic=t partitions=2 owned again after 1 s
stable after 1 s: 3 of 3 partitions changed owners`
		if got := strings.Join(got, "\n"); err != nil || got != want {
			t.Errorf("error %v, got\n%s\nwant\n%s", err, got, want)
		}
	})
}

// However fast a big group changes, how it stands in the end is told.
func TestTheEndOfAStormIsTold(t *testing.T) {
	const partitions = 1000
	st, claim := watchable(t, partitions)
	ctx, cancel := context.WithTimeout(t.Context(), 5*time.Minute)
	defer cancel()
	f := GroupFollower{Store: st, Group: watchedGroup, Started: func(int64) {
		go func() {
			for n := range partitions {
				claim(n)
			}
		}()
	}}
	claimed, stable := 0, 0
	err := f.Follow(ctx, func(_ time.Time, l Line) bool {
		if l.Kind == KindClaimed {
			claimed++
		}
		if l.Kind == "group-"+string(groups.ChangeStable) {
			stable++
		}
		return stable == 0
	})
	if err != nil || claimed != partitions || stable != 1 {
		t.Errorf("%d claims told, stable %d times, error %v", claimed, stable, err)
	}
}
