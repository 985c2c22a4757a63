package doctor_test

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/doctor"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/internal/testkit/churn"
	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
)

// underChurn runs each of the loops until a World has taken 150 random steps.
func underChurn(t *testing.T, brokers bool, loops func(t *testing.T, w *churn.World) []func(context.Context) error) {
	for _, seed := range soak.Seeds(t, soak.Rounds(8, 400)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				w := churn.New(seed)
				w.Brokers = brokers
				var running sync.WaitGroup
				t.Cleanup(running.Wait)
				for _, loop := range loops(t, w) {
					running.Go(func() {
						if err := loop(t.Context()); t.Context().Err() == nil {
							t.Errorf("it has ended: %v", err)
						}
					})
				}
				for range 150 {
					w.Step()
				}
			})
		})
	}
}

func TestDoctorUnderRandomEvents(t *testing.T) {
	underChurn(t, true, func(t *testing.T, w *churn.World) []func(context.Context) error {
		d := doctor.Doctor{Store: w.Store, Root: churn.Root, Ask: func(ctx context.Context, q doctor.Questions) doctor.Probes {
			p := doctor.Probes{Answers: map[int32]string{1: "", 2: "no answer"}, Ends: w.ProbeEnds(ctx, q.Partitions), Starts: w.ProbeEnds(ctx, q.Partitions),
				Classic: w.DescribeClassic(ctx, churn.Groups()...), Committed: map[string]map[registry.TopicPartition]int64{}}
			fetched, _, _ := w.FetchPending(ctx, q.Groups...)
			for group, list := range fetched {
				p.Committed[group] = map[registry.TopicPartition]int64{}
				for partition, o := range list {
					p.Committed[group][partition] = o.Offset
				}
			}
			return p
		}}
		return []func(context.Context) error{func(ctx context.Context) error {
			for ; ctx.Err() == nil; time.Sleep(5 * time.Second) {
				report, err := d.Examine(ctx)
				if err == nil {
					_, err = json.Marshal(report)
				}
				if err != nil {
					return err
				}
			}
			return nil
		}}
	})
}

func TestFollowersUnderRandomEvents(t *testing.T) {
	t.Parallel()
	underChurn(t, false, func(t *testing.T, w *churn.World) []func(context.Context) error {
		emit := func(_ time.Time, l doctor.Line) bool {
			_, err := json.Marshal(l)
			return err == nil
		}
		loops := []func(context.Context) error{func(ctx context.Context) error {
			return (&doctor.Follower{Store: w.Store, Root: churn.Root}).Follow(ctx, emit)
		}}
		for _, name := range churn.Groups() {
			loops = append(loops, func(ctx context.Context) error {
				return (&doctor.GroupFollower{Store: w.Store, Root: churn.Root, Group: name, Offsets: true}).Follow(ctx, emit)
			})
		}
		return loops
	})
}
