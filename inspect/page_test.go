package inspect_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/inspect"
	"github.com/muster-io/muster/internal/testkit/pages"
	"github.com/muster-io/muster/rebalance/groups"
)

// The page has a row for each finding. Those of problems without a finding are written by hand.
func TestGeneratedFindings(t *testing.T) {
	rows := [][]string{{"code", "severity", "what it means", "what to do"}}
	kinds := slices.Concat(groups.ClusterTroubleKinds(), groups.GroupTroubleKinds())
	seen, listed := map[inspect.Code]bool{}, map[groups.TroubleKind]bool{}
	for _, c := range inspect.Codes() {
		e := c.Explain()
		if seen[c] || c != inspect.CodeUnknownKey && e == inspect.CodeUnknownKey.Explain() {
			t.Errorf("%s is listed twice or not explained", c)
		}
		seen[c] = true
		var same []string
		for _, kind := range kinds {
			var problem groups.Report
			problem.Kind = kind
			if (inspect.Finding{Code: c}).IsToldBy(problem) {
				same = append(same, string(kind))
				listed[kind] = true
			}
		}
		name := "`" + string(c) + "`"
		if same != nil {
			name += " (`" + strings.Join(same, "`, `") + "`)"
		}
		rows = append(rows, []string{name, fmt.Sprint(e.Severity), pages.Prose(e.Means), pages.Prose(e.Do)})
	}
	for _, kind := range kinds {
		if !listed[kind] {
			rows = append(rows, []string{"`" + string(kind) + "`", "problem"})
		}
	}
	pages.AnnotatedTable(t, "docs/problems.md", "findings", rows)
}
