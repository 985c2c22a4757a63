package follower

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// It runs in real time, because the filter is slow by the clock of its library.
func TestSlowGroupMissesNoChange(t *testing.T) {
	st, updates := memory.New(), make(chan Update, 100)
	lease, _ := st.Grant(t.Context(), time.Hour)
	put := func(key, value string) {
		if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, []byte(value), lease.ID)}}); err != nil {
			t.Fatal(err)
		}
	}
	put("/brokers/topics/orders.aaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", `{"version":1,"partitions":{"0":[1]}}`)
	put("/consumers/slow/ids/a", `{"version":1,"subscription":{"(?=o)(.*)*(.*)*x":1},"pattern":"white_list"}`)
	report := func(u Update) { updates <- u }
	f, err := Open(t.Context(), st, Options{slowRest: 500 * time.Millisecond}, report)
	if err != nil {
		t.Fatal(err)
	}
	var running sync.WaitGroup
	running.Go(func() { f.Run(t.Context(), report) })
	t.Cleanup(func() { running.Wait(); f.Close() })
	for i := range 3 {
		put(fmt.Sprint("/consumers/slow/owners/t/1-", i), "a-0")
	}
	put("/consumers/slow/ids/a", `{"version":1,"subscription":{"t":1},"pattern":"static"}`)
	put("/consumers/quick/ids/a", `{"version":1,"subscription":{"t":1},"pattern":"static"}`)
	for claims, quick, cheap := 0, false, false; claims != 3 || !quick || !cheap; {
		select {
		case u := <-updates:
			claims, quick = claims+u.Claims, quick || u.Picture.Group == "quick"
			cheap = cheap || u.Picture.Group == "slow" && u.Picture.TooCostly == nil
		case <-time.After(time.Minute):
			t.Fatalf("%d claims; the quick group is known: %v; the cheap registration: %v", claims, quick, cheap)
		}
	}
}
