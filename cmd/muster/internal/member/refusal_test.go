package member

import (
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/offsets/groupapi"
)

func TestRefusalStaysOneShortLine(t *testing.T) {
	m := groupapi.ClassicMember{ClientID: "a\n\x1b" + strings.Repeat("x", 30_000), Host: "/10.0.0.7"}
	got := RefusalDetails(groupapi.Classic{Members: slices.Repeat([]groupapi.ClassicMember{m}, 100)})
	if strings.ContainsAny(got, "\n\x1b") || len(got) > 500 || !strings.Contains(got, "on 10.0.0.7 and 97 more") {
		t.Errorf("got %q", got)
	}
}
