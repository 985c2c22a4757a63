package page

import (
	"regexp"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/groups"
)

// maxLabel is the length at which a label still fits into one column of the picture.
const maxLabel = 20

// labels has a short and distinct name for each present and former member, by id.
type labels map[string]text

var uuidTail = regexp.MustCompile(`([[:xdigit:]]{8})(-[[:xdigit:]]{4}){3}-[[:xdigit:]]{12}`)

// allMembers returns those at Muster, and then those at the other addresses.
func allMembers(d *groups.Description) []groups.Member {
	list := slices.Clip(d.Members)
	for _, o := range d.Outside {
		list = append(list, o.Members...)
	}
	return list
}

func labelMembers(d *groups.Description, moves []groups.GroupMove) labels {
	out := labels{}
	for _, m := range allMembers(d) {
		out[m.ID] = ""
	}
	for _, m := range moves {
		for _, h := range m.Handovers {
			out[h.From], out[h.To] = "", ""
		}
	}
	delete(out, "")
	users := map[text]int{}
	for id := range out {
		out[id] = shorten(id)
		users[out[id]]++
	}
	for id, label := range out {
		if users[label] > 1 {
			out[id] = text(safetext.Name(id))
		}
	}
	return out
}

// brief keeps eight digits of each UUID in a sentence. It cuts no other name, because two may differ in any part.
func brief(sentence string) text {
	return text(safetext.Abridge(uuidTail.ReplaceAllString(sentence, "$1"), maxChangeText))
}

// shorten keeps eight digits of a UUID, and then both ends of what is still too long.
func shorten(id string) text {
	return text(cutMiddle(safetext.Name(uuidTail.ReplaceAllString(id, "$1"))))
}

func cutMiddle(word string) string {
	if r := []rune(word); len(r) > maxLabel {
		return string(r[:maxLabel/2-1]) + "…" + string(r[len(r)-maxLabel/2:])
	}
	return word
}

// ofOwner returns the label of a partition's owner, or "" for nobody.
func (l labels) ofOwner(p groups.Row) text {
	if label := l[orZero(p.Member)]; label != "" || p.Owner == nil {
		return label
	}
	return "(not a member)" // its key may hold anything, so the page does not show that
}
