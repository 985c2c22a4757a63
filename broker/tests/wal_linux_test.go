//go:build integration

package tests

import (
	"bytes"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/muster-io/muster/internal/base/diskspace"
	"github.com/muster-io/muster/internal/testkit/daemontest"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry"
)

// The daemon creates the next files of etcd's write-ahead log while etcd writes the current one.
func TestRegistrySurvivesZeroedSegments(t *testing.T) {
	t.Parallel()
	cfg := withHTTP(t)
	if diskspace.ReallocationNeedsSpace(filepath.Dir(cfg.DataDir)) {
		t.Skip("the daemon prepares no segments on this file system")
	}
	d := daemontest.Start(t, cfg)
	st, dir := openStore(t, d), filepath.Join(cfg.DataDir, "etcd", "member", "wal")
	var keys []string
	value := func(key string) []byte { return bytes.Repeat([]byte(key), 100_000) }
	fillSegment := func() {
		for range 9 {
			key := fmt.Sprintf("/big/%04d", len(keys))
			wait.For(t, func() string {
				if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(key, value(key), 0)}}); err != nil {
					return err.Error()
				}
				return ""
			})
			keys = append(keys, key)
		}
	}
	// etcd extends the one file that it has opened. The other has a length only if it has zeros.
	zeroed := func() bool {
		return !slices.ContainsFunc([]string{"0.tmp", "1.tmp"}, func(name string) bool {
			info, err := os.Stat(filepath.Join(dir, name))
			return err != nil || info.Size() == 0
		})
	}
	for rounds := 0; !zeroed(); rounds++ {
		if rounds == 10 {
			t.Fatal("no segment was filled with zeros")
		}
		fillSegment()
		wait.For(t, func() string {
			if files, _ := filepath.Glob(filepath.Join(dir, "[01].tmp")); len(files) < 2 {
				return "the next segments are not prepared"
			}
			return ""
		})
	}
	fillSegment()
	fillSegment()
	must(t, d.Close())

	st = openStore(t, daemontest.Start(t, cfg))
	for _, key := range keys {
		kv, _, err := registry.GetKey(t.Context(), st, key)
		if must(t, err); kv == nil || !bytes.Equal(kv.Value, value(key)) {
			t.Fatalf("%s is lost or has changed", key)
		}
	}
}
