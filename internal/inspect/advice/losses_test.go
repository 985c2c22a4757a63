package advice_test

import (
	"testing"

	"github.com/muster-io/muster/internal/inspect/advice"
	"github.com/muster-io/muster/internal/inspect/groups"
)

func TestAdviceForLostRecordsResetsOnlyTheOvertakenPartitions(t *testing.T) {
	const flags = "--topic t:0,3 --topic u:1 --to-earliest --execute --profile prod"
	commands := advice.Commands{}.With("profile", "prod")
	for group, want := range map[string]string{
		"shop": "muster offsets reset shop " + flags,
		"a b":  "muster offsets reset 'a b' " + flags,
		"-x":   "muster offsets reset " + flags + " -- -x",
	} {
		r := groups.Report{Trouble: groups.Trouble{Kind: groups.TroubleRecordsLost}, Group: &group, Overtaken: map[string][]int32{"u": {1}, "t": {0, 3}}}
		if got := commands.For(r); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}
