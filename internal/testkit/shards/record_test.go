package main

import (
	"path/filepath"
	"strings"
	"testing"
)

func TestRecordBeginsWithTheShardThatHasWaitedLongest(t *testing.T) {
	path := filepath.Join(t.TempDir(), "record")
	want := func(rows string) {
		t.Helper()
		var out strings.Builder
		err := printRecord(&out, path, []string{"a", "b", "c"})
		if got := strings.Join(strings.Fields(out.String()), " "); err != nil || got != recordColumns+" "+rows {
			t.Errorf("got %q and %v, want the rows %q", got, err, rows)
		}
	}
	want("a never - - - - - b never - - - - - c never - - - - -")
	writeFiles(t, map[string]string{path: `a 2027-01-01T10:00Z 1111 7 1 passed 60
gone 2027-01-01T11:00Z 1111 7 1 passed 60
b 2027-01-01T12:00Z 1111 7 1 passed 60
a 2027-01-01T09:00Z 2222 8 4 FAILED 61
c 2027-01-01T13:00Z 22`})
	want("c never - - - - - b 2027-01-01T12:00Z 1111 7 1 passed 60 a 2027-01-01T09:00Z 2222 8 4 FAILED 61")
}
