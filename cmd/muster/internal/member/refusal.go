package member

import (
	"fmt"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/offsets/groupapi"
)

// refusalMembers is how many members a refusal names.
const refusalMembers = 3

// RefusalDetails names the members that keep a consumer out of g, and the way out.
func RefusalDetails(g groupapi.Classic) string {
	switch {
	case g.Err != nil:
		return " (its coordinator does not answer); stop them while the coordinator runs, or use another --group"
	case len(g.Members) == 0:
		return " (they are just joining or leaving); try again, use another --group, or see: muster registry doctor"
	}
	var names []string
	for _, m := range g.Members[:min(len(g.Members), refusalMembers)] {
		names = append(names, safetext.Name(fmt.Sprintf("%.80s", m.ClientID))+" on "+safetext.Name(strings.TrimPrefix(m.Host, "/")))
	}
	return " (" + safetext.More(strings.Join(names, ", "), len(g.Members)-len(names)) + "); stop them, or use another --group"
}
