package registry_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/soak"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// pagedStore calls each with every page that is read.
type pagedStore struct {
	registry.Store
	each func(registry.RangeResult)
}

func (s pagedStore) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	res, err := s.Store.Range(ctx, r)
	s.each(res)
	return res, err
}

func newFile(t *testing.T) *os.File {
	t.Helper()
	f, err := os.Create(filepath.Join(t.TempDir(), "backup"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { f.Close() })
	return f
}

func TestStreamedBackupHasTheKeysOfBackup(t *testing.T) {
	st := memory.New()
	someKeys(t, st, "/a<&", 500)
	for _, root := range []registry.Root{"/a<&", "/nothing"} {
		f := newFile(t)
		h, err := registry.StreamBackup(t.Context(), st, root, f)
		if err != nil {
			t.Fatal(err)
		}
		read, got, err := registry.ReadBackup("", f)
		_, want, _ := registry.ReadBackup("", strings.NewReader(backUp(t, st, root)))
		if err != nil || read != h || fmt.Sprint(got) != fmt.Sprint(want) {
			t.Errorf("%s: wrote %+v, read %+v with %d keys, want %d; error %v", root, h, read, len(got), len(want), err)
		}
	}
}

func TestStreamedBackupHoldsLittleAndShowsOneRevision(t *testing.T) {
	st, f := memory.New(), newFile(t)
	for i := range 600 {
		txn(t, st, registry.Put(fmt.Sprintf("/consumers/k/%03d", i), []byte(strings.Repeat("x", 20_000)), 0))
	}
	var read, held int64
	h, err := registry.StreamBackup(t.Context(), pagedStore{st, func(res registry.RangeResult) {
		for _, kv := range res.KVs {
			read += int64(len(kv.Value))
		}
		info, _ := f.Stat()
		held = max(held, read-info.Size())
		txn(t, st, registry.Put(fmt.Sprint("/consumers/later/", read), nil, 0))
	}}, "", f)
	if err != nil || h.Keys != 600 || held > 3<<20 {
		t.Errorf("%d keys, with %d of %d bytes in memory at once; error %v", h.Keys, held, read, err)
	}
}

func TestStreamedBackupOfACompactedRevisionIsInvalid(t *testing.T) {
	st, f := memory.New(), newFile(t)
	someKeys(t, st, "", 200)
	_, err := registry.StreamBackup(t.Context(), pagedStore{st, func(registry.RangeResult) {
		txn(t, st, registry.Put("/later", nil, 0))
		st.Compact(st.Revision())
	}}, "", f)
	if _, _, invalid := registry.ReadBackup("", f); !errors.Is(err, registry.ErrCompacted) || invalid == nil {
		t.Errorf("the backup gives %v, and its file %v", err, invalid)
	}
}

// A node and its metadata lie many pages apart, in either order.
func TestBackupOmitsStaleStatsAcrossPages(t *testing.T) {
	st, rnd := memory.New(), rand.New(rand.NewPCG(soak.Seed(t), 0))
	want := map[string]bool{}
	for i := range 1500 {
		path := fmt.Sprint([]string{"a", "consumers/", "zz"}[rnd.IntN(3)], i)
		node, stat := []string{"/", "/zookeeper/nodes/"}[rnd.IntN(2)]+path, "/zookeeper/stats/"+path
		keys := [][]string{{node}, {stat}, {node, stat}, {stat, node}}[rnd.IntN(4)]
		for _, key := range keys {
			txn(t, st, registry.Put("/r"+key, nil, 0))
			want[key] = true
		}
		if len(keys) == 2 && keys[0] == stat {
			delete(want, stat)
		}
	}
	_, kvs, err := registry.ReadBackup("", strings.NewReader(backUp(t, st, "/r")))
	got := map[string]bool{}
	for _, kv := range kvs {
		got[kv.Key] = true
	}
	if err != nil || fmt.Sprint(got) != fmt.Sprint(want) {
		t.Errorf("got %d keys, want %d; error %v", len(got), len(want), err)
	}
}
