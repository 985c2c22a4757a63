package registry

import (
	"bytes"
	"context"
	"errors"
	"io"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

// compacting is a store whose first reads meet a compaction.
type compacting struct {
	registry.Store
	failures int
}

func (s *compacting) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if s.failures > 0 {
		s.failures--
		return registry.RangeResult{}, registry.ErrCompacted
	}
	return s.Store.Range(ctx, r)
}

func TestBackupTriesAgainAfterACompaction(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		st := memory.New()
		c := &cli.Command{ErrWriter: io.Discard}
		var file bytes.Buffer
		_, err := backUp(t.Context(), c, &compacting{st, backupTries}, "", &file)
		if !errors.Is(err, registry.ErrCompacted) || !strings.Contains(err.Error(), "--auto-compaction-retention") || file.Len() > 0 {
			t.Errorf("a backup that is always too slow: %d bytes, error %v", file.Len(), err)
		}
		_, err = backUp(t.Context(), c, &compacting{st, backupTries - 1}, "", &file)
		if _, _, errRead := registry.ReadBackup("", &file); err != nil || errRead != nil {
			t.Errorf("the last try: %v; its file: %v", err, errRead)
		}
	})
}
