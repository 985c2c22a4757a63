package doctor

import (
	"slices"
	"strings"
)

// Changes is what was written or deleted, from the first look on until after the
// second.
type Changes map[string]int64 // key -> revision of its last change

// changedKeys are sorted, because thousands of findings may each look among thousands of them.
type changedKeys []string

// after returns the keys that changed after a revision. A change past
// the second look counts too: it may hide one before.
func (c Changes) after(revision int64) (keys changedKeys) {
	for key, rev := range c {
		if rev > revision {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

// touch reports whether one of the keys is in one of the spans.
func (keys changedKeys) touch(spans []span) bool {
	return slices.ContainsFunc(spans, func(s span) bool {
		i, found := slices.BinarySearch(keys, s.key)
		return found || s.prefix && i < len(keys) && strings.HasPrefix(keys[i], s.key)
	})
}

// Look is what Check found at a revision.
type Look struct {
	Revision int64
	Findings []Finding
}

// identity is the same if two looks find the same problem.
type identity struct {
	code    Code
	key     string
	episode int64
}

func (f Finding) identity() identity { return identity{f.Code, f.Key, f.episode} }

// Confirm returns the findings of the second look without the suspicions that
// were not there at the first, or around which something moved in between: those
// are how a registry looks that changes. Their number is returned too.
func Confirm(first, second Look, changes Changes) (confirmed []Finding, unsettled int) {
	before, changed := identities(first.Findings), changes.after(first.Revision)
	for _, f := range second.Findings {
		// A broker that was silent and is unregistered now was unavailable at both looks.
		died := f.Code == CodeLeaderNotAlive && before[identity{CodeBrokerSilent, f.Key, 0}]
		if f.suspicion && !died && (f.early || !before[f.identity()] || changed.touch(f.quiet)) {
			unsettled++
			continue
		}
		confirmed = append(confirmed, f)
	}
	return confirmed, unsettled
}
