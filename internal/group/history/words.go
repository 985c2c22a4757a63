package history

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// A phrase words an event, for one name and for several. The names replace its @.
type phrase struct{ one, several string }

// phrases has every event but the deaths and LostSession, which are their own words.
var phrases = map[string]phrase{
	Joined:              {one: "@ joined"},
	Rejoined:            {"@ " + rejoined, "@ " + allRejoined},
	Left:                {one: "@ left"},
	Gone:                {"@ is gone", "@ are gone"},
	Reserved:            {"@ left and reserved its place", "@ left and reserved their places"},
	Unreserved:          {"the reservation of @ ended", "the reservations of @ ended"},
	Drained:             {"@ was drained", "@ were drained"},
	Undrained:           {"@ is no longer drained", "@ are no longer drained"},
	Paused:              {one: "paused by an operator"},
	Resumed:             {one: "resumed by an operator"},
	StrategyChanged:     {one: "strategy changed to @"},
	SubscriptionChanged: {"@ changed its subscription", "@ changed their subscriptions"},
	TargetChanged:       {one: "target was written anew"},
	TopicCreated:        {"topic @ was created", "topics @ were created"},
	TopicDeleted:        {"topic @ was deleted", "topics @ were deleted"},
	TopicRecreated:      {"topic @ was deleted and created again", "topics @ were deleted and created again"},
	TopicResized:        {"topic @ has %d partitions, had %d", "@ topics have other partitions"},
	TopicMoved:          {"topic @ has other partitions", "topics @ have other partitions"},
	TopicChanged:        {one: "topic @ has changed"},
	KeyDeleted:          {one: "owner key was deleted"},
	Fenced:              {one: "commit was fenced"},
	Unreadable:          {one: "registration cannot be read"},
	ClientChose:         {one: "its client chose to"},
	Failed:              {one: "work failed on @"},
	FailedWith:          {one: `error "@"`},
	Omitted:             {one: "and @"},
	LostKey:             {one: "@ lost its owner key"},
	OwnersChanged:       {one: "owner keys changed"},
	UnderWay:            {one: "it was under way"},
	LetGo:               {one: "its owner let go of it"},
	verbatim:            {one: "@"},
}

const (
	separator = "; "

	rejoined    = "lost its session and joined again"
	allRejoined = "lost their sessions and joined again"

	// leaving is the reason of a member that releases its partitions to leave.
	leaving = "leaving"
	// maxReason is about the most bytes of a reason. It also bounds the number of causes.
	maxReason = 240
)

// Format words causes for people. It drops repetitions, and its result is safe to print.
func Format(list []Cause) string {
	var unique []Cause
	seen := map[string]bool{}
	for i, c := range list {
		if text := sentence(list[i:i+1], "", inFull); !seen[text] {
			seen[text], unique = true, append(unique, c)
		}
	}
	return safetext.Escape(word(unique, "", inFull))
}

// FormatOrder words an operator's order, such as "orders:7 paused by ops@node-a: bad record". Its
// result is safe to print.
func FormatOrder(o registry.HistoryOrder) string {
	text := fmt.Sprintf("%s %s by %s", o.Subject, o.Event, cmp.Or(o.By, "an operator"))
	if o.Reason != "" {
		text += ": " + o.Reason
	}
	return safetext.Escape(text)
}

// Reason words causes as the reason of an entry that author writes. It shortens long names.
func Reason(author string, list []Cause) string { return word(list, author, short) }

// ZooKeeperReason is Reason for the entry of a ZooKeeper member, which has whole names.
func ZooKeeperReason(author string, list []Cause) string { return word(list, author, inFull) }

// Limit returns the first causes that fit into a reason, and then one that counts the rest.
func Limit(list []Cause) []Cause {
	causes, _ := Join("", slices.Collect(safetext.Runs(list, shareSentence)))
	return causes
}

// Join returns the causes and the reason of an entry whose partitions have different
// causes. It takes as many of the lists as fit, and at least one.
func Join(author string, lists [][]Cause) (causes []Cause, reason string) {
	for i, list := range lists {
		text := Reason(author, list)
		if i == 0 {
			causes, reason = slices.Clip(list), text
			continue
		}
		rest := []Cause{{Event: Omitted, More: len(lists) - i}}
		ending := separator + Reason(author, rest)
		if len(reason)+len(separator)+len(text)+len(ending) > maxReason {
			return append(causes, rest...), reason + ending
		}
		causes, reason = append(causes, list...), reason+separator+text
	}
	return causes, reason
}

func inFull(name string) string { return name }

func word(list []Cause, author string, name func(string) string) string {
	var sentences []string
	for same := range safetext.Runs(list, shareSentence) {
		sentences = append(sentences, sentence(same, author, name))
	}
	return strings.Join(sentences, separator)
}

// shareSentence reports whether two causes read like "a and b joined".
func shareSentence(a, b Cause) bool { return a.Event == b.Event && a.Member != "" && !IsDeath(a) }

// sentence words one cause, or the same event of several members.
func sentence(same []Cause, author string, name func(string) string) string {
	var names []string
	for _, c := range same {
		if c.Member != "" {
			names = append(names, name(c.Member))
		}
		for _, n := range c.Names {
			names = append(names, name(n))
		}
	}
	c := same[len(same)-1]
	own := author != "" && len(same) == 1 && c.Member == author
	p, known := phrases[c.Event]
	text := p.one
	switch {
	case own && c.Event == Joined:
		return Joined
	case own && c.Event == Left:
		return leaving
	case !known:
		text = "@ " + c.Event
	case c.Event == TopicResized && c.More <= 0:
		text = fmt.Sprintf(p.one, c.Partitions, c.Had)
	case c.Event == TopicResized, len(names)+c.More > 1:
		text = cmp.Or(p.several, p.one)
	}
	return strings.Replace(text, "@", enumerate(names, c.More), 1)
}

// enumerate returns "a", "a, b and c", "a, b and 3 more" or "3 more".
func enumerate(names []string, more int) string {
	switch last := len(names) - 1; {
	case last < 0:
		return fmt.Sprint(more, " more")
	case more > 0 || last == 0:
		return safetext.More(strings.Join(names, ", "), more)
	default:
		return strings.Join(names[:last], ", ") + " and " + names[last]
	}
}
