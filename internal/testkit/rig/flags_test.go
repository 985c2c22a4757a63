package rig

import (
	"strings"
	"testing"
)

func TestLastFlagsWin(t *testing.T) {
	got := LastFlagsWin(strings.Fields("muster server --id 1 --insecure --set a=1 --set b=1 --topic a --x=1 --id -1 --set a=2 --topic b --x 2 --insecure=false"))
	if want := "muster server --set b=1 --topic a --id -1 --set a=2 --topic b --x 2 --insecure=false"; strings.Join(got, " ") != want {
		t.Errorf("got %q, want %s", got, want)
	}
}
