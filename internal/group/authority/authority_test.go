package authority

import (
	"strings"
	"testing"

	"github.com/muster-io/muster/internal/testkit/pages"
	"github.com/muster-io/muster/registry"
)

// opNames has the manual's name of each operation, in the order of their bits.
var opNames = []string{"reset", "import", "import backwards", "delete", "delete in the registry", "migrate", "advance", "rollback to `dual`",
	"rollback to `registry`", "migrate to a name", "release", "take", "return", "return for a stray", "join", "a Kafka client's join",
	"commit without membership", "hold", "read"}

func (op Op) names() string {
	var names []string
	for i, name := range opNames {
		if op&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return strings.Join(names, ", ")
}

func TestGeneratedTable(t *testing.T) {
	table := [][]string{{"if", "these are refused", "these wait"}}
	var decided Op
	for _, r := range rows {
		decided |= r.refuse | r.wait
		if last := table[len(table)-1]; last[0] == r.when {
			last[1] += ", " + r.refuse.names()
		} else {
			table = append(table, []string{r.when, r.refuse.names(), (r.wait &^ Read).names()})
		}
	}
	if decided != allOps || allOps != 1<<len(opNames)-1 {
		t.Errorf("an operation lacks a name or a row: %b", allOps&^decided)
	}
	pages.Section(t, "docs/how-it-works.md", "who has a group", pages.Table(table))
}

func TestDecide(t *testing.T) {
	side, members := registry.Absent("record"), registry.Absent("ids")
	f := Facts{Group: "{reader} x", Reader: "a job", Guards: map[Cause][]registry.Cond{ByCutover: {side}, ByMembers: {members}}}
	if _, o := f.Decide(Reset); o == nil || o.Cause != ByReaders {
		t.Errorf("a reset beside a reader: %v", o)
	}
	if conds, o := f.Decide(Reset, ByReaders); o != nil || len(conds) != 1 || conds[0].Key != side.Key {
		t.Errorf("a forced reset: %v, %v", conds, o)
	}
	f.InZooKeeper = true
	if _, o := f.Decide(Commit); o == nil || !o.Wait || !strings.HasSuffix(o.Text, "take '{reader} x'") {
		t.Errorf("a commit to an idle group: %+v", o)
	}
	f.OldConsumers = 1
	if _, o := f.Decide(Commit); o == nil || o.Wait {
		t.Errorf("a commit to a group that runs in ZooKeeper: %+v", o)
	}
}

func TestSummary(t *testing.T) {
	one := []string{"m"}
	for want, f := range map[string]Facts{
		"nobody":                    {},
		"the old ZooKeeper":         {InZooKeeper: true, Members: one},
		"Muster, with 1 member":     {Members: one, Upstream: "kcat", Held: true},
		"Muster, with a reader":     {Reader: "a job"},
		"Muster, which still holds": {Held: true, Upstream: "kcat"},
		"Kafka":                     {Members: one, Migrating: true, Upstream: "kcat"},
		"both":                      {Members: one, Upstream: "kcat"},
	} {
		if got := f.Summary(); !strings.HasPrefix(got, want) {
			t.Errorf("%+v: got %q, want %q", f, got, want)
		}
	}
}
