// Package history writes, reads and words the causes for which a group's partitions move.
//
// A cause is data from the member that notices it to the tool that prints it. A member
// records only what it knows: that it has joined, that it is leaving, or that another member
// is gone. A reader adds how that member went, and calls Format last.
//
// An entry also has its causes as a sentence, for readers that know no other field. Read
// parses that sentence if the entry comes from a writer of that age.
package history

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// Cause is one thing that has moved partitions. Its Event is one of the constants below.
type Cause = registry.HistoryCause

// Events that begin or end the session of a Cause's Member. All but Joined, Gone and Rejoined
// are also the values of an entry's Departure.
const (
	Joined = "joined"
	Left   = "left"
	Gone   = "gone" // it left or died

	LostSession = "lost its session" // its process went on, and has recorded that
	Rejoined    = "rejoined"         // what readers make of Joined after LostSession

	Died        = "died (its session ended)" // by expiry or revocation
	DiedExpired = "died (its session expired)"
	DiedWatched = "died (seen by the daemon on its host)"

	DiedDisconnected = "died (its connection closed)" // of a Kafka client

	Reserved = "reserved" // it left, and its registration waits for a successor
	// The member replaces its registration, and its session goes on.
	Drained   = "drained"
	Undrained = "undrained"
)

// Other events that entries record. The table phrases says what each means.
const (
	StrategyChanged     = "strategy_changed"
	SubscriptionChanged = "subscription_changed"
	TargetChanged       = "target_changed"
	Paused              = "paused"
	Resumed             = "resumed"
	TopicCreated        = "topic_created"
	TopicDeleted        = "topic_deleted"
	TopicRecreated      = "topic_recreated"
	TopicResized        = "topic_resized"
	TopicMoved          = "topic_moved"
	TopicChanged        = "topic_changed"
	KeyDeleted          = "key_deleted"
	Fenced              = "fenced"
	Unreadable          = "unreadable"
	ClientChose         = "client_chose"
	Failed              = "failed"
	FailedWith          = "failed_with"
	Omitted             = "omitted" // the entry had no room for More further sentences
)

// Events that only readers find.
const (
	LostKey       = "lost_key"
	OwnersChanged = "owners_changed"
	UnderWay      = "under_way"
	LetGo         = "let_go"     // an older member had waited for the previous owner
	Unreserved    = "unreserved" // a member's reservation has expired, or was ended
	verbatim      = "verbatim"
)

// Of returns the single cause that is an event of one member's session.
func Of(member, event string) []Cause { return []Cause{{Event: event, Member: member}} }

// About returns the single cause that is any other event.
func About(event string, names ...string) []Cause { return []Cause{{Event: event, Names: names}} }

// OfFailure returns the causes for an error of a member's application. offset is negative if the
// work is not on records.
func OfFailure(p registry.Partition, offset int64, err error) []Cause {
	const most = 200 // bytes of a text, so that a stored entry has all of it
	where := safetext.Partition(safetext.Abridge(p.Topic, most), p.Number)
	if offset >= 0 {
		where += fmt.Sprint(" at offset ", offset)
	}
	// Older readers split a reason at the separator.
	text := strings.ReplaceAll(strings.ToValidUTF8(err.Error(), "?"), separator, ", ")
	return append(About(Failed, where), About(FailedWith, safetext.Abridge(text, most))...)
}

// mostNames is how many names of a list an entry has. It counts the others.
const mostNames = 2

// OfAll returns the causes for an event of the sessions of any number of members.
func OfAll(members []string, event string) []Cause {
	return each(members, func(member string) Cause { return Cause{Event: event, Member: member} })
}

// AboutEach is like AboutAll for an event that needs a cause for each name.
func AboutEach(event string, names []string) []Cause {
	return each(names, func(name string) Cause { return Cause{Event: event, Names: []string{name}} })
}

func each(names []string, of func(name string) Cause) (list []Cause) {
	for i, name := range names {
		if i == mostNames {
			return append(list, Cause{Event: list[0].Event, More: len(names) - i})
		}
		list = append(list, of(name))
	}
	return list
}

// AboutAll returns the cause for another event of any number of topics or members.
func AboutAll(event string, names []string) []Cause {
	if len(names) == 0 {
		return nil
	}
	n := min(len(names), mostNames)
	return []Cause{{Event: event, Names: slices.Clone(names[:n]), More: len(names) - n}}
}

// IsDeath reports whether c says that a member died, or that only its session did. For the
// group, both end its ownerships without a release.
func IsDeath(c Cause) bool { return c.Event == LostSession || strings.HasPrefix(c.Event, "died (") }

// IsOfSession reports whether c says that members came or went.
func IsOfSession(c Cause) bool {
	return c.Member != "" || c.Event == Joined || c.Event == Left || c.Event == Gone
}

// Says reports whether one of the causes is that event of that member. The member of an
// event that is not of a session is empty.
func Says(list []Cause, member, event string) bool {
	return slices.ContainsFunc(list, func(c Cause) bool { return c.Event == event && c.Member == member })
}

// Equal reports whether two causes say the same.
func Equal(a, b Cause) bool {
	return a.Event == b.Event && a.Member == b.Member && slices.Equal(a.Names, b.Names) &&
		a.More == b.More && a.Partitions == b.Partitions && a.Had == b.Had
}

// OfClaim returns the causes of a claim, given those of the release before it and those
// that the claimer wrote.
func OfClaim(release, own []Cause) []Cause {
	other := func(c Cause) bool { return c.Event != Joined && c.Event != Rejoined }
	switch {
	case len(release) == 0 || len(own) == 0:
		return own
	case !slices.ContainsFunc(release, other) && !slices.ContainsFunc(own, other):
		return release // of members that join together, each names only itself
	case Says(own, "", LetGo):
		return slices.Concat(release, slices.DeleteFunc(slices.Clone(own), func(c Cause) bool { return c.Event == LetGo }))
	}
	return own
}

// Evidence is what a reader knows about the end of a member's session. A reader of the
// history gathers it from entries and owner keys, and a follower from the deletions it sees.
type Evidence struct {
	Departure string // of the entry that records the end, if there is one
	LostKeys  bool   // its keys went with its lease
	Leaving   bool   // it had begun to leave in order
}

// Fate returns the event that ended the session. It is Gone if the evidence does not tell.
func (e Evidence) Fate() string {
	switch {
	case e.LostKeys:
		return cmp.Or(e.Departure, Died)
	case e.Leaving:
		return cmp.Or(e.Departure, Left)
	}
	return cmp.Or(e.Departure, Gone)
}

// AfterGone returns the event that explains why others have found a member gone, given its fate.
// They see no change while its place is reserved.
func AfterGone(fate string) string {
	if fate == Reserved {
		return Unreserved
	}
	return fate
}

// IsDrain reports whether an event is the beginning or the end of a drain.
func IsDrain(event string) bool { return event == Drained || event == Undrained }
