package groups

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

func TestFailingWorkNamesItsRecord(t *testing.T) {
	for value, want := range map[string]*RecordName{
		`["t/2","t/0"],"failure":"at offset 3: the handler hangs"`:                                   {"t", 2, 3, nil},
		`["t/2"],"failure":"at offset 3: batch of offsets 3 to 9: no"`:                               {"t", 2, 3, &Batch{new(int64(9)), 7, false}},
		`["t/2"],"failure":"at offset 3: batch of offsets 3 to 9 (2 records): no"`:                   {"t", 2, 3, &Batch{new(int64(9)), 2, false}},
		`["t/2"],"failure":"at offset 3: batch of offsets 3 to 9 (7 records, read_uncommitted): no"`: {"t", 2, 3, &Batch{new(int64(9)), 7, true}},
		`["t/2"],"failure":"at offset 3: batch of offsets 1 to 9: of another log"`:                   {"t", 2, 3, nil},
		`["t/2"],"failure":"at offset 3: batch of offsets 3 to 1: nonsense"`:                         {"t", 2, 3, nil},
		`["t/2"],"failure":"exit status 1"`:                                                          nil,
		`["shards/0"],"failure":"at offset 3: of a file"`:                                            nil,
		`[],"failure":"at offset 3: no"`:                                                             nil,
	} {
		kv := registry.KV{Key: registry.Root("").Group("g").Failing("a"), Lease: 1, Value: []byte(`{"version":1,"partitions":` + value + `}`)}
		d := &Description{Partitions: []Row{{Topic: "shards", NoLog: true}, {Topic: "t"}, {Topic: "t", Partition: 2}}}
		d.failing, d.failingAt = failingWork(keys.Parse("", "g", []registry.KV{kv}))
		found := new(troubles).step(time.Unix(1e9, 0), &Facts{Description: d}, symptoms())
		if got := found[0].Record; !reflect.DeepEqual(got, want) {
			t.Errorf("%s: the record is %v, want %v", value, got, want)
		}
		if advised, isBatch := strings.Contains(found[0].Why, "--batch 1"), want != nil && want.Batch != nil; advised != isBatch {
			t.Errorf("%s: the reason is %q", value, found[0].Why)
		}
	}
}

func TestEveryFailingPartitionIsMarked(t *testing.T) {
	for _, c := range []struct {
		name, record string
		leased       bool
		rows         string
		count        int
	}{
		{"all are named", `["t/3","t/0"]`, true, "0 3:broken", 2},
		{"those not named are unknown", `["t/1"],"more":1`, true, "1:broken", 2},
		{"the names are nonsense", `["t","t/x","u/0","t/9"]`, true, "", 4},
		{"the record has outlived its member", `["t/1"]`, false, "", 0},
	} {
		g := registry.Root("").Group("g")
		kvs := []registry.KV{{Key: g.Failing("a"), Value: []byte(`{"version":1,"failure":"broken","partitions":` + c.record + `}`)}}
		if c.leased {
			kvs[0].Lease = 1
		}
		for _, id := range []string{"a", "b"} {
			kvs = append(kvs, registry.KV{Key: g.ID(id), Lease: 1, Value: []byte(`{"version":1,"subscription":{"t":1},"pattern":"static","timestamp":"1"}`)})
		}
		for n, id := range []string{"a", "a", "b", "a"} {
			kvs = append(kvs, registry.KV{Key: g.Owner(registry.Partition{Topic: "t", Home: 1, Number: int32(n)}), Lease: 1, Value: []byte(id + "-0")})
		}
		topics := IndexTopics("", []registry.KV{{Key: "/brokers/topics/t", Value: []byte(`{"version":1,"partitions":{"0":[1],"1":[1],"2":[1],"3":[1]}}`)}})
		l, _ := Read("", "g", 1, kvs, topics, groupapi.Classic{})
		var marked []string
		for _, r := range l.Partitions {
			if r.Failing {
				marked = append(marked, strings.TrimSuffix(fmt.Sprint(r.Partition, ":", r.Failure), ":"))
			}
		}
		if got := strings.Join(marked, " "); got != c.rows || l.Members[0].Failing != c.count || l.Members[1].Failing != 0 {
			t.Errorf("%s: the rows %q are marked, want %q; members %+v", c.name, got, c.rows, l.Members)
		}
	}
}
