package groups

import (
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

func TestFailingWorkNamesItsRecord(t *testing.T) {
	for value, want := range map[string]*RecordName{
		`["t/2","t/0"],"failure":"at offset 3: the handler hangs"`: {"t", 2, 3},
		`["t/2"],"failure":"exit status 1"`:                        nil,
		`["shards/0"],"failure":"at offset 3: of a file"`:          nil,
		`[],"failure":"at offset 3: no"`:                           nil,
	} {
		kv := registry.KV{Key: registry.Root("").Group("g").Failing("a"), Lease: 1, Value: []byte(`{"version":1,"partitions":` + value + `}`)}
		d := &Description{Partitions: []Row{{Topic: "shards", NoLog: true}, {Topic: "t"}, {Topic: "t", Partition: 2}}}
		d.failing, d.failingAt = failingWork(keys.Parse("", "g", []registry.KV{kv}))
		found := new(troubles).step(time.Unix(1e9, 0), &Facts{Description: d}, symptoms())
		if got := found[0].Record; !equal(got, want) {
			t.Errorf("%s: the record is %v, want %v", value, got, want)
		}
	}
}
