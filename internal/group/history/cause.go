// Package history words the reasons why the partitions of a registry group move.
//
// A member writes only what it knows: that it has "joined", that it is "leaving", or that
// another member "is gone". Readers parse these reasons, add how the member went, and
// format them again. Entries of older members therefore read like new ones.
package history

import (
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/muster-io/muster/internal/safetext"
)

// What a Clause says of a member.
const (
	Joined = "joined"
	Left   = "left"
	Gone   = "is gone" // it left or died

	Died        = "died (its session ended)" // by expiry or revocation
	DiedExpired = "died (its session expired)"
	DiedWatched = "died (seen by the daemon on its host)"
)

// Leaving is the reason that a member writes when it releases its partitions to leave.
const Leaving = "leaving"

// LetGo is the Clause of an older member that had waited for the previous owner.
var LetGo = Clause{Text: "its owner let go of it"}

// Clause is one statement of a reason.
type Clause struct {
	Member string // empty if it is not about a member joining or going
	Text   string
}

// IsDeath reports whether the clause says that a member died.
func (c Clause) IsDeath() bool { return c.Member != "" && strings.HasPrefix(c.Text, "died (") }

// String returns the clause as a sentence.
func (c Clause) String() string { return Format([]Clause{c}) }

// Parse splits a reason that author wrote. Members other than author have the names that
// Short gives them.
func Parse(reason, author string) (list []Clause) {
	for text := range strings.SplitSeq(reason, "; ") {
		if text != "" {
			list = append(list, parseClause(text, author)...)
		}
	}
	return list
}

func parseClause(text, author string) []Clause {
	switch {
	case text == Joined:
		return []Clause{{author, Joined}}
	case text == Leaving:
		return []Clause{{author, Left}}
	case strings.HasPrefix(text, "the owner key of "),
		strings.HasPrefix(text, "owner ") && (strings.HasSuffix(text, " released it") || strings.HasSuffix(text, " is gone")):
		return []Clause{LetGo}
	}
	// Older members wrote "member x left" of a member that had died, too.
	for _, prefix := range []string{"member ", "members "} {
		if rest, old := strings.CutPrefix(text, prefix); old {
			if text = rest; strings.HasSuffix(rest, " left") {
				text = strings.TrimSuffix(rest, Left) + Gone
			}
			break
		}
	}
	for _, verb := range []string{Joined, Left, Gone, "are gone", Died, DiedExpired, DiedWatched} {
		if names, ok := strings.CutSuffix(text, " "+verb); ok {
			return about(names, strings.Replace(verb, "are gone", Gone, 1))
		}
	}
	return []Clause{{Text: text}}
}

// about returns a clause for each of "a", "a and b" or "a, b and 3 more".
func about(names, verb string) (list []Clause) {
	first, last, several := strings.Cut(names, " and ")
	if !several {
		return []Clause{{names, verb}}
	}
	for _, name := range append(strings.Split(first, ", "), last) {
		list = append(list, Clause{name, verb})
	}
	return list
}

// Format joins clauses into a reason that is safe to print. It drops repetitions.
func Format(list []Clause) string {
	var unique []Clause
	for _, c := range list {
		if !slices.Contains(unique, c) {
			unique = append(unique, c)
		}
	}
	var parts []string
	for len(unique) > 0 {
		c, n := unique[0], 1
		for c.Member != "" && !c.IsDeath() && n < len(unique) && unique[n].Member != "" && unique[n].Text == c.Text {
			n++
		}
		parts, unique = append(parts, sentence(unique[:n])), unique[n:]
	}
	return safetext.Escape(strings.Join(parts, "; "))
}

// sentence formats clauses that say the same of different members.
func sentence(same []Clause) string {
	names, verb := same[0].Member, same[0].Text
	if names == "" {
		return verb
	}
	for i, c := range same[1:] {
		if i == len(same)-2 {
			names += " and " + c.Member
		} else {
			names += ", " + c.Member
		}
	}
	if verb == Gone && (len(same) > 1 || strings.HasSuffix(names, " more") && names != "1 more") {
		verb = "are gone"
	}
	return names + " " + verb
}

// OfClaim returns the cause of a claim, given that of the release before it and what the
// claimer wrote.
func OfClaim(release, own []Clause) []Clause {
	other := func(c Clause) bool { return c.Text != Joined }
	switch {
	case len(release) == 0 || len(own) == 0:
		return own
	case !slices.ContainsFunc(release, other) && !slices.ContainsFunc(own, other):
		return release // of members that join together, each names only itself
	case slices.Contains(own, LetGo):
		return slices.Concat(release, slices.DeleteFunc(slices.Clone(own), func(c Clause) bool { return c == LetGo }))
	}
	return own
}

// maxName bounds one name in a stored reason, in bytes.
const maxName = 64

// Short returns a name of any shape as a stored reason has it.
func Short(name string) string {
	if strings.ContainsFunc(name, func(r rune) bool { return r < ' ' || r == utf8.RuneError || r == 0x7f }) {
		name = fmt.Sprintf("%q", name)
	}
	if len(name) <= maxName {
		return name
	}
	cut := maxName - len("…")
	for !utf8.RuneStart(name[cut]) {
		cut--
	}
	return name[:cut] + "…"
}

// Names restores the ids that Short has changed.
type Names map[string]string

// Add makes an id known.
func (n Names) Add(id string) {
	short := Short(id)
	if short == id {
		return
	}
	if other, taken := n[short]; taken && other != id {
		id = short // it could be either
	}
	n[short] = id
}

// Parse is the function Parse with the known ids in full.
func (n Names) Parse(reason, author string) []Clause {
	list := Parse(reason, author)
	for i, c := range list {
		if id, known := n[c.Member]; known {
			list[i].Member = id
		}
	}
	return list
}
