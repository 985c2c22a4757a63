package history

import (
	"slices"
	"strconv"
	"strings"

	"github.com/muster-io/muster/registry"
)

// Read returns the causes of a member's entry, with the known ids in full. known may be nil.
// The caller owns the list.
func Read(rec registry.HistoryRecord, known Names) []Cause {
	list := slices.Clone(rec.Causes)
	switch {
	case rec.Departure != "" && (len(rec.Partitions) == 0 || rec.StandIn):
		return Of(rec.Member, rec.Departure)
	case len(list) == 0 || slices.ContainsFunc(list, isForeign):
		list = parse(rec.Reason, rec.Member, known)
	}
	author := stored(rec.Member)
	return rename(list, func(name string) string {
		if name == author {
			return rec.Member
		}
		return known.restore(name)
	})
}

// isForeign reports whether a cause cannot be worded, as when a later version wrote it.
func isForeign(c Cause) bool {
	p, known := phrases[c.Event]
	return !known || strings.Contains(p.one, "@") && c.Member == "" && len(c.Names) == 0 && c.More <= 0
}

// rename replaces the names in a list that the caller owns.
func rename(list []Cause, replace func(string) string) []Cause {
	for i := range list {
		c := &list[i]
		if c.Member != "" {
			c.Member = replace(c.Member)
		}
		c.Names = slices.Clone(c.Names)
		for j, name := range c.Names {
			c.Names[j] = replace(name)
		}
	}
	return list
}

// parse finds the causes in the reason of an entry that has no others. It recognizes the
// events of sessions, and keeps all other sentences as they are.
//
// An id may contain the words that separate names and sentences, so a known id wins over them.
func parse(reason, author string, known Names) (list []Cause) {
	if subject, event, _ := cutVerb(reason); known[subject] != "" {
		return Of(subject, event)
	}
	for text := range strings.SplitSeq(reason, separator) {
		if text != "" {
			list = append(list, parseSentence(text, author, known)...)
		}
	}
	return list
}

func parseSentence(text, author string, known Names) []Cause {
	subject, event, several := cutVerb(text)
	switch {
	case text == Joined:
		return Of(author, Joined)
	case text == leaving:
		return Of(author, Left)
	case known[subject] != "":
		return Of(subject, event)
	case strings.HasPrefix(text, "the owner key of "),
		strings.HasPrefix(text, "owner ") && (event == Gone || strings.HasSuffix(text, " released it")):
		return About(LetGo)
	}
	// The first release wrote "member x left", also of a member that had died.
	if noun, rest, _ := strings.Cut(text, " "); noun == "member" || noun == "members" {
		text = rest
		subject, event, _ = cutVerb(text)
		several = noun == "members"
		if event == Left {
			event = Gone
		}
	}
	if subject == "" {
		return About(verbatim, text)
	}
	return parseSubject(subject, event, several)
}

// cutVerb splits a sentence about sessions. several reports whether the verb allows more
// than one member. The subject is empty if the sentence is of another kind.
func cutVerb(text string) (subject, event string, several bool) {
	for _, v := range []struct {
		verb, event string
		several     bool
	}{
		{Joined, Joined, true}, {Left, Left, true}, {"is gone", Gone, false}, {"are gone", Gone, true},
		{LostSession, LostSession, false}, {rejoined, Rejoined, false}, {allRejoined, Rejoined, true},
		{Died, Died, false}, {DiedExpired, DiedExpired, false}, {DiedWatched, DiedWatched, false}, {DiedDisconnected, DiedDisconnected, false},
	} {
		if subject, ok := strings.CutSuffix(text, " "+v.verb); ok {
			return subject, v.event, v.several
		}
	}
	return "", "", false
}

// parseSubject is the reverse of enumerate.
func parseSubject(subject, event string, several bool) (list []Cause) {
	if first, last, ok := strings.Cut(subject, " and "); ok && several {
		for name := range strings.SplitSeq(first, ", ") {
			list = append(list, Cause{Event: event, Member: name})
		}
		subject = last
	}
	if count, ok := strings.CutSuffix(subject, " more"); ok {
		if n, err := strconv.Atoi(count); err == nil && n > 0 {
			return append(list, Cause{Event: event, More: n})
		}
	}
	return append(list, Cause{Event: event, Member: subject})
}
