package leaders_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

func TestSlowEtcdSendsNoFetchElsewhere(t *testing.T) {
	inEtcd(t, func(w *world) {
		n, group := w.leader(0), w.groupIn(0, 0)
		w.must(n.commit(group, 1, 7, ""))
		n.link.cut.Store(true)
		_, err := n.fetch(group, 0)
		w.wantError("a fetch without a confirmation", err, kerr.CoordinatorLoadInProgress)
		n.link.cut.Store(false)
		time.Sleep(time.Second)
		w.wantOffset(0, group, 7)
	})
}

// commitEverywhere creates one group in each partition.
func (w *world) commitEverywhere() {
	for p := range w.partitions {
		w.must(w.leader(p).commit(w.groupIn(p, 0), 1, 1, ""))
	}
}

// listGroups does as Java's Admin: it asks each daemon once, at slightly different times, and asks
// again only the one that says 14. It returns the number of groups.
func (w *world) listGroups() int {
	var mu sync.Mutex
	var asking sync.WaitGroup
	found := map[string]bool{}
	for id := range int32(3) {
		asking.Go(func() {
			time.Sleep(w.upTo(100 * time.Millisecond))
			resp, err := w.node(id + 1).ask(&kmsg.ListGroupsRequest{})
			for errors.Is(err, kerr.CoordinatorLoadInProgress) {
				time.Sleep(100 * time.Millisecond)
				resp, err = w.node(id + 1).ask(&kmsg.ListGroupsRequest{})
			}
			if err != nil {
				w.t.Errorf("daemon %d lists no groups: %v", id+1, err)
				return
			}
			mu.Lock()
			defer mu.Unlock()
			for _, g := range resp.(*kmsg.ListGroupsResponse).Groups {
				found[g.Group] = true
			}
		})
	}
	asking.Wait()
	return len(found)
}

func TestListsAreCompleteDuringTheBalance(t *testing.T) {
	inEtcd(t, func(w *world) {
		w.commitEverywhere()
		w.stop(1)
		time.Sleep(time.Second)
		w.start(1)
		time.Sleep(29 * time.Second)
		var clients sync.WaitGroup
		for range 600 {
			clients.Go(func() {
				if n := w.listGroups(); n != int(w.partitions) {
					t.Errorf("%d groups of %d are listed", n, w.partitions)
				}
			})
			time.Sleep(5 * time.Millisecond)
		}
		clients.Wait()
		w.wantCounts(map[int32]int{1: 2, 2: 2, 3: 2})

		time.Sleep(time.Minute)
		for id := range int32(3) {
			resp, err := w.node(id + 1).ask(&kmsg.ListGroupsRequest{})
			w.must(err)
			if groups := resp.(*kmsg.ListGroupsResponse).Groups; len(groups) != 2 {
				t.Errorf("long after the balance, daemon %d lists %v", id+1, groups)
			}
		}
	})
}

func TestNoListWhileAPartitionIsVacant(t *testing.T) {
	inEtcd(t, func(w *world) {
		w.commitEverywhere()
		w.node(2).link.full.Store(true)
		w.node(3).link.full.Store(true)
		w.kill(1)
		time.Sleep(time.Second)
		_, err := w.node(2).ask(&kmsg.ListGroupsRequest{})
		w.wantError("a list without the groups of a dead daemon", err, kerr.CoordinatorLoadInProgress)
		w.node(2).link.full.Store(false)
		resp, err := w.node(2).ask(&kmsg.ListGroupsRequest{}) // it waits for the takeover
		w.must(err)
		if groups := resp.(*kmsg.ListGroupsResponse).Groups; len(groups) != 4 { // daemon 3 keeps its two
			t.Errorf("the new leader lists %v", groups)
		}
	})
}
