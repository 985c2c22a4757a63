package retry

import (
	"strings"
	"testing"

	"github.com/muster-io/muster/registry"
)

func TestRecordNamesAllPartitionsThatFit(t *testing.T) {
	for _, c := range []struct {
		topic          string
		failing, named int
	}{{"shards", 1000, 1000}, {strings.Repeat("t", 249), 1000, 64}} {
		failing := map[registry.Partition]string{}
		for n := range c.failing {
			failing[registry.Partition{Topic: c.topic, Number: int32(n)}] = "broken"
		}
		b := NewBoard()
		b.Replace(failing)
		rec, err := registry.ParseFailing(registry.KV{Value: []byte(b.Record())})
		if err != nil || len(rec.Partitions) != c.named || rec.More != c.failing-c.named {
			t.Errorf("%d are named and %d counted, want %d of %d named: %v", len(rec.Partitions), rec.More, c.named, c.failing, err)
		}
	}
}
