package admin

import (
	"strconv"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/muster-io/muster/internal/testkit/bubble"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// Each life of the registry begins with the same counter, as after a restore.
func TestProducerIDsOutliveTheirCounter(t *testing.T) {
	for name, counter := range map[string]string{
		"no backup":                 "",
		"backup of an older daemon": "7000",
		"clock was far ahead":       strconv.FormatInt(time.Date(2100, 1, 1, 0, 0, 0, 0, time.UTC).UnixMicro(), 10),
	} {
		t.Run(name, func(t *testing.T) {
			bubble.Test(t, func(t *testing.T) {
				seen := map[int64]bool{}
				for life := range 3 {
					st, root := memory.New(), registry.Root("")
					if counter != "" {
						if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(root.ProducerIDs(), []byte(counter), 0)}}); err != nil {
							t.Fatal(err)
						}
					}
					ids := NewProducerIDs(st, root, func() error { return nil }, prometheus.NewRegistry())
					for range 2*producerBlock + 1 {
						id, err := ids.ProducerID(t.Context())
						if err != nil || seen[id] || id < 0 || id >= 1<<53 {
							t.Fatalf("life %d: id %d, seen before: %v, error %v", life, id, seen[id], err)
						}
						seen[id] = true
					}
					time.Sleep(time.Second)
				}
			})
		})
	}
}
