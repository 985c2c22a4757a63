package consumer

import (
	"slices"
	"testing"
)

func TestUnmatchedPartsOfAFilter(t *testing.T) {
	topics := []string{"app.web", "app.dlq", "ab"}
	for text, want := range map[string][]string{
		`app\..*`:               nil,
		`'app.web, app.dlq,'`:   nil,
		`\.dlq$`:                {`\.dlq$`},
		`app.web,app.sceret`:    {"app.sceret"},
		`x|app.web|y`:           {"x", "y"},
		`app.web app.dlq`:       {"app.web app.dlq"},
		`app\.(web|sceret)`:     {"sceret"},
		`app\.(?:x|web),z(a|b)`: {"z(a|b)", "x"},
		`(?i)AB,APP.WEB`:        nil,
		`(a|b)+`:                nil,
		`a[|b],\Qapp.web\E`:     nil,
		`(?!ab|x).*`:            nil,
	} {
		if got := unmatchedParts(text, topics); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", text, got, want)
		}
	}
}
