//go:build integration

package tests

import (
	"strings"
	"testing"
)

// A spreadsheet has capitalized the first cell.
func TestFileWithOtherGroups(t *testing.T) {
	takeLive(t)
	if status, _, stderr := ask(t, "", "topics", "create", "sheet", "--partitions", "3", "--no-log"); status != 0 {
		t.Fatal(stderr)
	}
	defer ask(t, "", "topics", "delete", "sheet")
	const sheet = "GROUP,TOPIC,PARTITION,OFFSET\nReports,sheet,0,5\nreports,sheet,1,5\nreports,sheet,2,5\n"
	for args, want := range map[string][]string{
		"reset reports --from-file -":        {"ignored 1 offset of other groups: Reports (1)"},
		"reset report --from-file -":         {"no line of group report, only of Reports (1), reports (2)"},
		"import - --dry-run --group reports": {"ignored 1 offset of other groups: Reports (1)", "2 offsets would be written"},
		"import - --dry-run":                 {`"Reports" and "reports" are different groups`, "would write offsets of 2 groups: Reports (1), reports (2)"},
	} {
		_, out, stderr := ask(t, sheet, strings.Fields("offsets "+args+" --store registry")...)
		says(t, out+stderr, want...)
	}
}
