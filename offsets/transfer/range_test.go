package transfer_test

import (
	"errors"
	"testing"

	"github.com/muster-io/muster/offsets/transfer"
)

func TestImportOutOfRange(t *testing.T) {
	for _, c := range []struct {
		stored, line string
		choice       transfer.OutOfRange
		want         string // none if refused
		noted        bool
	}{
		{"", "10", "", "10", false},
		{"", "20", "", "20", false},
		{"", "9", "", "none", false},
		{"", "21", "", "none", false},
		{"", "21", transfer.UseEarliest, "10", true},
		{"", "9", transfer.UseLatest, "20", true},
		{"", "9", transfer.UseNearest, "10", true},
		{"", "21", transfer.UseAsGiven, "21", true},
		{"15", "9", "", "15", false},
		{"15", "9", transfer.UseLatest, "15", false},
		{"15", "21", transfer.UseEarliest, "15", true},
		{"21", "21", "", "21", true},
		{"21", "21", transfer.UseEarliest, "10", true},
	} {
		w := newWorld(t)
		if c.stored != "" {
			w.commit("g", partition(1, 0), c.stored)
		}
		result, err := w.Import(t.Context(), transfer.Import{Lines: lines(t, "g,orders,0,"+c.line), Logs: logs{"orders/0": {10, 20}}, OutOfRange: c.choice})
		refused := errors.Is(err, transfer.ErrRefused) && errors.Is(err, transfer.ErrOutOfRange)
		if got := w.orders("g"); got != c.want+" none none" || refused != (c.want == "none") || err == nil && (result[0].Note != "") != c.noted {
			t.Errorf("%+v: stored %s, %#v, %v", c, got, result, err)
		}
	}
}

func TestImportWithoutALog(t *testing.T) {
	w := newWorld(t)
	w.put(root.Topic("jobs"), `{"version":1,"partitions":{"0":[1]},"no_log":true}`)
	for _, asker := range []transfer.Asker{nil, logs{"jobs/0": {0, 0}}} {
		got, err := w.Import(t.Context(), transfer.Import{Lines: lines(t, "g,jobs,0,9\ng,orders,0,9"), Logs: asker, DryRun: true})
		if err != nil || got[0].Unchecked || !got[1].Unchecked || got[0].Action != transfer.Written || got[1].Action != transfer.Written {
			t.Errorf("%#v, %v", got, err)
		}
		in := transfer.Import{Lines: lines(t, "g,orders,0,9"), Logs: asker, OutOfRange: transfer.UseEarliest}
		if _, err := w.Import(t.Context(), in); !errors.Is(err, transfer.ErrRefused) {
			t.Errorf("earliest of an unknown log: %v", err)
		}
	}
}
