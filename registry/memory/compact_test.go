package memory

import (
	"testing"

	"github.com/muster-io/muster/registry"
)

// muster consume compacts after the commit of each partition.
func TestCompactionDoesNotCopyTheHistory(t *testing.T) {
	s := New()
	for range 1000 {
		if _, err := s.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put("/a", nil, 0)}}); err != nil {
			t.Fatal(err)
		}
	}
	var revision int64
	if n := testing.AllocsPerRun(100, func() { revision++; s.Compact(revision) }); n > 0 {
		t.Errorf("%v allocations for each compaction", n)
	}
}
