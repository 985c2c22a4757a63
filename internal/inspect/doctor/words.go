package doctor

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/safetext"
)

// Name returns the name of the finding's problem, as the status prints it and the manual lists it. Several codes may share one.
func (f Finding) Name() string { return cmp.Or(f.problem, f.Code.row().Name(), string(f.Code)) }

// Verdict returns "healthy" or "not healthy".
func (r *Report) Verdict() string {
	if r.Healthy {
		return "healthy"
	}
	return "not healthy"
}

// Examined counts the keys and findings.
func (r *Report) Examined() string {
	return fmt.Sprintf("%s examined at revision %d, %s", safetext.Count(r.Keys, "key"), r.Revision, safetext.Count(len(r.Findings), "finding"))
}

// Settings returns one sentence for each way in which the daemons admit clients. It leaves out the listeners'
// addresses, which no two daemons share.
func (r *Report) Settings() (lines []string) {
	daemons := map[string][]int32{}
	for _, id := range slices.Sorted(maps.Keys(r.Security)) {
		s := r.Security[id]
		if s.ACLs == "" && s.Listeners == nil { // with only --listen-allow, "--acls off" would describe a port that is more closed than an open one
			continue
		}
		parts := []string{"--acls " + cmp.Or(s.ACLs, access.ModeOff)}
		for _, name := range slices.Sorted(maps.Keys(s.Listeners.All())) {
			parts = append(parts, fmt.Sprintf("listener %s (%s)", name, s.Listeners.All()[name].Protocol))
		}
		text := strings.Join(parts, ", ")
		if daemons[text] == nil {
			lines = append(lines, text)
		}
		daemons[text] = append(daemons[text], id)
	}
	for i, text := range lines {
		format := "daemons %s have %s"
		if len(daemons[text]) == 1 {
			format = "daemon %s has %s"
		}
		lines[i] = fmt.Sprintf(format, safetext.Ranges(daemons[text]), text)
	}
	return lines
}
