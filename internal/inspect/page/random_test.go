package page

import (
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"net/url"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/churn"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry/memory"
)

// browse keeps every view of the page open until the test ends.
func browse(t *testing.T, o *fakeObserver) {
	h := New()
	h.Start(Sources{Observer: o, Store: memory.New()})
	queries := []string{"", "view=cluster"}
	for _, name := range churn.Groups() {
		queries = append(queries, "group="+url.QueryEscape(name))
	}
	var streams sync.WaitGroup
	t.Cleanup(streams.Wait)
	for _, query := range queries {
		streams.Go(func() {
			h.ServeHTTP(&httptest.ResponseRecorder{}, httptest.NewRequestWithContext(t.Context(), http.MethodGet, "/events?"+query, nil))
			if t.Context().Err() == nil {
				t.Errorf("the stream of %q has ended", query)
			}
		})
	}
}

// inventProgress adds what an Observer learns from the brokers over time. It need not fit the rows, which may
// be newer.
func inventProgress(r *rand.Rand, f *groups.Facts) {
	trends := []groups.Trend{"", groups.TrendKeepingUp, groups.TrendCatchingUp, groups.TrendFallingBehind, groups.TrendStandingStill}
	f.Trend = trends[r.IntN(len(trends))]
	since := time.Now().Add(-time.Duration(r.IntN(100)) * time.Second)
	f.LagHistory = []groups.LagPoint{{Time: since}, {Time: time.Now(), Lag: f.Lag}}[:r.IntN(3)]
	number := r.Int32N(3)
	switch r.IntN(4) {
	case 0:
		f.Stalls = []groups.Stall{{Topic: "t", Partition: number, Offset: 1, Lag: 1, Member: "a", Since: since, NeverCommitted: r.IntN(2) == 0}}
	case 1:
		f.Unread = []groups.Unread{{Topic: "t", Partition: number, Since: since}}
		f.OldestUnread = &f.Unread[0]
		f.CaughtUpAt = new(time.Now().Add(time.Minute))
	case 2:
		f.Slowest = &groups.Slowest{Topic: "t", Partition: number, Cause: groups.SlowGroup}
		f.Overtaken = map[string][]int32{"t": {number}}
		f.Loss = &groups.Loss{Group: f.Group, Time: since, Ranges: []groups.LostRange{{Topic: "t", Partition: number, To: 9}}}
	}
	kinds := groups.GroupTroubleKinds()
	f.Troubles = append(slices.Clip(f.Troubles), groups.Trouble{Kind: kinds[r.IntN(len(kinds))], Since: since})[:len(f.Troubles)+r.IntN(2)]
}

// An Observer would dial the brokers, so it sees a registry without any. A survey adds their answers.
func TestPageUnderRandomEvents(t *testing.T) {
	t.Parallel()
	for _, seed := range soak.Seeds(t, soak.Rounds(2, 200)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w, r := churn.New(seed), rand.New(rand.NewPCG(seed, 1))
				observer, shown := groups.NewObserver(), observe()
				var running sync.WaitGroup
				t.Cleanup(running.Wait)
				running.Go(func() { observer.Run(t.Context(), groups.ObserverOptions{Store: w.Store, Root: churn.Root}) })
				browse(t, shown)
				for range 150 {
					w.Step()
					surveyed, _, err := groups.Survey(t.Context(), w.Store, churn.Root, w, w)
					must(t, err)
					latest := *observer.Latest()
					observed := latest.Groups
					latest.Groups = nil
					for _, s := range surveyed {
						if i := slices.IndexFunc(observed, func(f *groups.Facts) bool { return f.Group == s.Facts.Group }); i >= 0 {
							s.Facts.Adopt(observed[i])
							s.Facts.Moves = observed[i].Moves
						}
						inventProgress(r, s.Facts)
						latest.Groups = append(latest.Groups, s.Facts)
					}
					shown.set(&latest)
					time.Sleep(heartbeat)
				}
			})
		})
	}
}
