package registration

import (
	"strconv"
	"testing"
	"time"

	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestStraysOutlastARestore(t *testing.T) {
	st := memory.New()
	r := newRegistration(t, st)
	if err := r.Identify(t.Context()); err != nil {
		t.Fatal(err)
	}
	if err := r.VerifyStrays(t.Context()); err != nil {
		t.Errorf("without a restore: %v", err)
	}
	for days, stay := range map[int]bool{0: true, 29: true, 31: false} {
		at := strconv.AppendInt(nil, time.Now().AddDate(0, 0, -days).UnixMilli(), 10)
		if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{registry.Put(r.opts.Root.Restored(), at, 0)}}); err != nil {
			t.Fatal(err)
		}
		if err := r.VerifyStrays(t.Context()); (err != nil) != stay {
			t.Errorf("after %d days: %v", days, err)
		}
	}
}
