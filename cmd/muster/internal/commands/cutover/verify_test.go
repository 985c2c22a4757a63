package cutover

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/inspect/survey"
)

func TestVerifyShowsWhichMovesFailAndPrintsWholeCommands(t *testing.T) {
	move := func(group string, cause cutover.Cause, fails bool) survey.GroupMove {
		h := cutover.Handover{Time: time.Unix(1, 0), From: cutover.Muster, To: cutover.Kafka}
		h.Add(cutover.Range{Topic: "orders", Cause: cause})
		return survey.GroupMove{Group: group, Move: survey.Move{Handover: h, Result: h.Result(), Fails: fails}}
	}
	moves := []survey.GroupMove{move("shop", cutover.NoOffset, true), move("job", cutover.Unseen, false)}
	var out strings.Builder
	printMoves(&out, moves, moves)
	for _, want := range []string{`shop.*unknown\s+yes`, `job.*unknown\s+no`, `muster cutover accept --former-topic orders shop`} {
		if !regexp.MustCompile(want).MatchString(out.String()) {
			t.Errorf("%q is not in:\n%s", want, &out)
		}
	}
}

func TestVerifyPrintsAResetOnlyForRecordsThatAreLost(t *testing.T) {
	for cause, want := range map[cutover.Cause]bool{cutover.OutsideLog: true, cutover.NoCopy: false} {
		m := survey.GroupMove{Group: "shop", Move: survey.Move{Possible: true}}
		m.Add(cutover.Range{Topic: "orders", From: 20, To: -1, Cause: cause})
		var out strings.Builder
		printFindings(&out, []survey.GroupMove{m})
		if got := strings.Contains(out.String(), "muster offsets reset"); got != want {
			t.Errorf("a start that has not happened, with %s: got a reset %t, want %t:\n%s", cause, got, want, &out)
		}
	}
}

func TestVerifyCountsNoStartThatHasNotHappenedAsAMove(t *testing.T) {
	moves := []survey.GroupMove{
		{Group: "job", Move: survey.Move{Result: cutover.Intact}},
		{Group: "job", Move: survey.Move{Result: cutover.Unknown, Possible: true}},
	}
	var out strings.Builder
	printMoves(&out, nil, moves)
	if want := "1 move: 1 intact, 0 with a gap, 0 unknown; 1 warning about a next start\n"; out.String() != want {
		t.Errorf("got %q, want %q", &out, want)
	}
}
