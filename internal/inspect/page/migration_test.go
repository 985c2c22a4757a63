package page

import (
	"testing"

	"github.com/muster-io/muster/offsets/migrate"
)

func TestMigrationCommandsQuoteTheGroup(t *testing.T) {
	for group, want := range map[string]string{"a; rollback": "'a; rollback'", "rollback": "-- rollback"} {
		v := &groupView{site: &site{}, group: group}
		m := v.describeMigration(&migrate.Status{Next: []migrate.Next{
			{Words: "offsets migrate", Missing: []string{`offset /k: record cannot be parsed: "a raw value"`}},
			{Words: "offsets migrate rollback", Back: true}}})
		if m.Steps[0].Command != "muster offsets migrate "+want || m.Steps[0].Back || m.Steps[1].Command != "muster offsets migrate rollback "+want || !m.Steps[1].Back {
			t.Errorf("%q: %+v", group, m.Steps)
		}
		if shown, _ := m.Steps[0].Missing[0].MarshalText(); string(shown) != "offset /k: record cannot be parsed" {
			t.Errorf("missing: %s", shown)
		}
	}
}
