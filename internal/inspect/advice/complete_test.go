package advice

import (
	"testing"

	"github.com/muster-io/muster/internal/base/safetext"
)

func TestUsersTextIsNotCompleted(t *testing.T) {
	c := New(nil, "/prod")
	c.Config = "muster.conf"
	for _, text := range []string{"muster status was red", `"muster status" and muster groups list`, `5" of muster doctor`, `"muster status"`,
		"muster status\tnow", `\" muster status`, `a"b`, "shop."} {
		for _, shown := range []string{safetext.Cite(text), safetext.Name(text)} {
			sentence := "group " + shown + " waits; see: muster groups verify " + safetext.ShellWord(text)
			if got, want := c.Complete(sentence), sentence+" --registry-root /prod"; got != want {
				t.Errorf("got  %s\nwant %s", got, want)
			}
		}
	}
	reason := "paused: " + safetext.Cite("after muster recover")
	if got := c.Complete(reason + "; run muster recover"); got != reason+"; run muster recover --config muster.conf" {
		t.Error(got)
	}
}
