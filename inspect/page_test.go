package inspect_test

import (
	"fmt"
	"testing"

	"github.com/muster-io/muster/inspect"
	"github.com/muster-io/muster/internal/testkit/pages"
)

func TestGeneratedFindings(t *testing.T) {
	rows := [][]string{{"code", "severity", "what it means", "what to do"}}
	seen := map[inspect.Code]bool{}
	for _, c := range inspect.Codes() {
		e := c.Explain()
		if seen[c] || c != inspect.CodeUnknownKey && e == inspect.CodeUnknownKey.Explain() {
			t.Errorf("%s is listed twice or not explained", c)
		}
		seen[c] = true
		rows = append(rows, []string{"`" + string(c) + "`", fmt.Sprint(e.Severity), pages.Prose(e.Means), pages.Prose(e.Do)})
	}
	pages.Section(t, "reference/findings.md", "findings", pages.Table(rows))
}
