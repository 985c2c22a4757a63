package groups

import (
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/advice"
	"github.com/muster-io/muster/internal/inspect/groups"
)

func TestAdviceBlamesNoRecordIfTheCulpritIsUnknown(t *testing.T) {
	for why, blamed := range map[string]bool{"no commit": true, "no commit" + keys.CulpritUnknown: false} {
		f := &groups.Facts{Group: "g", Description: &groups.Description{}, Troubles: []groups.Trouble{{Kind: groups.TroubleStalled, Why: why}}}
		f.Stalls = []groups.Stall{{Topic: "t"}, {Topic: "t", Partition: 1}}
		var commands advice.Commands
		var described strings.Builder
		printFacts(&described, f, commands, time.Time{})
		for _, text := range []string{described.String(), commands.For(f.Reports()[0])} {
			if strings.Contains(text, "--offset") != blamed {
				t.Errorf("%s: the advice is %q", why, text)
			}
		}
	}
}
