package inspect

import (
	"os"
	"regexp"
	"slices"
	"testing"
)

func TestEveryCodeHasOneRow(t *testing.T) {
	source, err := os.ReadFile("codes.go")
	if err != nil {
		t.Fatal(err)
	}
	var want []Code
	for _, m := range regexp.MustCompile(`Code = "(.*)"`).FindAllSubmatch(source, -1) {
		want = append(want, Code(m[1]))
	}
	slices.Sort(want)
	if got := slices.Sorted(slices.Values(Codes())); !slices.Equal(got, want) {
		t.Errorf("the table has\n%v\nwant\n%v", got, want)
	}
}
