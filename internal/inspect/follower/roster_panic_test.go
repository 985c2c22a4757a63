package follower

import (
	"log/slog"
	"maps"
	"sync"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestRosterStartsOverAfterAPanic(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		var mu sync.Mutex
		st, members, armed := memory.New(), map[string]int{}, true
		r := NewRoster(st, "", registry.ViewOptions{}, func(u Update) {
			mu.Lock()
			defer mu.Unlock()
			if armed {
				armed = false
				panic(contain.Drill)
			}
			members[u.Picture.Group] = len(u.Picture.Members)
		})
		r.Guard = contain.New(prometheus.NewRegistry(), slog.New(slog.DiscardHandler))
		lease, _ := st.Grant(t.Context(), time.Hour)
		join := func(group string) registry.Op {
			return registry.Put("/consumers/"+group+"/ids/a", []byte(`{"version":1,"subscription":{"t":1},"pattern":"static"}`), lease.ID)
		}
		go r.Run(t.Context())
		for _, step := range []struct {
			ops  []registry.Op
			want map[string]int
		}{
			{[]registry.Op{join("g"), join("h")}, map[string]int{"g": 1, "h": 1}}, // it panics while it opens
			{[]registry.Op{registry.Delete(join("g").Key), join("i")}, map[string]int{"g": 0, "h": 1, "i": 1}},
		} {
			if _, err := st.Txn(t.Context(), registry.Txn{Then: step.ops}); err != nil {
				t.Fatal(err)
			}
			if active, err := r.Active(t.Context()); err != nil || len(active) != 2 {
				t.Errorf("during the pause: %v, %v", active, err)
			}
			time.Sleep(10 * time.Second)
			mu.Lock()
			if armed || !maps.Equal(members, step.want) {
				t.Errorf("members %v, want %v after a panic", members, step.want)
			}
			armed = true
			mu.Unlock()
		}
	})
}
