package groups_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
	"github.com/muster-io/muster/registry/memory"
)

func TestMovesOfACoordinator(t *testing.T) {
	const target = `"consumer":true,"moved":2,"moves":[{"topic":"t","partitions":[0,1],"from":"a","to":"b"}]`
	const transfer = `"transfers":[{"topic":"t","partitions":[1],"from":"a","to":"b","stopped":"6","resumed":"8"}]`
	for what, c := range map[string]struct {
		entries []string
		rows    int
		want    []string
	}{
		"older daemon":         {[]string{`"strategy":"range"`, target}, 2, []string{"e0 at 9 partial", "e1 at 9: [0 1] a>b ?-?"}},
		"target under way":     {[]string{`"started":"5",` + target}, 1, []string{"e0 at 5: [0 1] a>b ?-?"}},
		"target overtaken":     {[]string{`"started":"5","transfers":[],` + target}, 1, []string{"e0 at 5"}},
		"transfers omitted":    {[]string{`"started":"5","partial":true,` + target + "," + transfer}, 1, []string{"e0 at 5 partial: [1] a>b 6-8: [0] a>b ?-?"}},
		"moves omitted":        {[]string{`"started":"5","consumer":true,"moved":2`}, 1, []string{"e0 at 5 partial"}},
		"two rounds":           {[]string{`"started":"5"`, `"started":"6","continues":true,` + transfer}, 2, []string{"e0 at 5: [1] a>b 6-8"}},
		"first round is gone":  {[]string{`"started":"6","continues":true,` + transfer}, 1, []string{"e0 at 6: [1] a>b 6-8"}},
		"restart":              {[]string{`"started":"5"`, `"started":"8","restart":true,` + transfer}, 1, []string{"e0 at 5", "e1 at 8: [1] a>b 6-8"}},
		"only restarts remain": {[]string{`"started":"7","restart":true`, `"started":"8","restart":true`}, 1, []string{"e0 at 7", "e1 at 8"}},
	} {
		st := memory.New()
		for i, fields := range c.entries {
			value := fmt.Sprintf(`{"version":1,"timestamp":"9","member":"b","action":"claimed","reason":"e%d","generation":1,"members":2,%s}`, i, fields)
			put := registry.Put(fmt.Sprint(registry.Root("").Group("g").History(), "c", i), []byte(value), 0)
			if _, err := st.Txn(t.Context(), registry.Txn{Then: []registry.Op{put}}); err != nil {
				t.Fatal(err)
			}
		}
		history, bad, err := groups.History(t.Context(), st, "", "g", groups.HistoryFilter{})
		if err != nil || bad != nil {
			t.Fatal(err, bad)
		}
		at := func(t *time.Time) any {
			if t == nil {
				return "?"
			}
			return t.UnixMilli()
		}
		var got []string
		for _, m := range groups.MovesOf(history) {
			text := fmt.Sprint(m.Cause, " at ", m.Time.UnixMilli())
			if m.Partial {
				text += " partial"
			}
			for _, h := range m.Handovers {
				text += fmt.Sprintf(": %v %s>%s %v-%v", h.Partitions, h.From, h.To, at(h.Stopped), at(h.Resumed))
			}
			got = append(got, text)
		}
		if len(history) != c.rows || !slices.Equal(got, c.want) {
			t.Errorf("%s: %d rows, and the moves\n%s", what, len(history), strings.Join(got, "\n"))
		}
	}
}
