package datadir

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestEachVersionOpensAndIsRaised(t *testing.T) {
	for stored := 1; stored <= version+1; stored++ {
		path := t.TempDir()
		file := filepath.Join(path, "muster.json")
		if err := os.WriteFile(file, fmt.Appendf(nil, `{"version":%d,"broker_id":7,"cluster_id":"c","lease":"1"}`, stored), 0o600); err != nil {
			t.Fatal(err)
		}
		d, err := Open(t.Context(), path, 7)
		if stored > version {
			if err == nil || !strings.Contains(err.Error(), "use a newer one") {
				t.Errorf("version %d: got %v", stored, err)
			}
			continue
		}
		if err != nil {
			t.Fatalf("version %d: %v", stored, err)
		}
		errLease := d.SetLease(2)
		text, _ := os.ReadFile(file)
		if want := `{"version":4,"broker_id":7,"cluster_id":"c","lease":"2"}` + "\n"; string(text) != want {
			t.Errorf("version %d has become %s: %v", stored, text, errLease)
		}
		if err := d.Close(); err != nil {
			t.Error(err)
		}
	}
}
