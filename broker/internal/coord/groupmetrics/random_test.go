package groupmetrics

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/inspect/follower"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/churn"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

func TestScrapesUnderRandomEvents(t *testing.T) {
	for _, seed := range soak.Seeds(t, soak.Rounds(4, 200)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w, r, latest := churn.New(seed), prometheus.NewRegistry(), &groups.Observation{At: time.Now()}
				RegisterLag(r, func() *groups.Observation { return latest })
				allGroups := follower.NewRoster(w.Store, churn.Root, registry.ViewOptions{}, New(r).Observe)
				allGroups.Start()
				var running sync.WaitGroup
				running.Go(func() { allGroups.Run(t.Context()) })
				t.Cleanup(running.Wait)
				for step := range 150 {
					w.Step()
					surveyed, _, err := groups.Survey(t.Context(), w.Store, churn.Root, w, w)
					if err != nil {
						t.Fatal(err)
					}
					latest.Groups = nil
					for _, s := range surveyed {
						latest.Groups = append(latest.Groups, s.Facts)
					}
					if _, err := r.Gather(); err != nil {
						t.Fatalf("step %d: %v", step, err)
					}
				}
			})
		})
	}
}
