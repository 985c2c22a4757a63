package rebalance

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode/utf16"

	"github.com/muster-io/muster/internal/base/safetext"
)

// ErrNotUniform means that roundrobin cannot divide a group. It needs all members to
// subscribe to the same topics, and each member to use one number of streams for all of them.
var ErrNotUniform = errors.New("roundrobin needs members that all subscribe to the same topics, each with one number of streams for all of them")

// divideByTurns implements the round robin of Kafka 0.8.2. It sorts the partitions of all
// topics by the hashes of their names, and deals them to the sorted threads in turn. Every
// thread must subscribe to every topic, so one list of threads serves all topics. Partitions
// with equal hashes, whose order 0.8.2 left open, are sorted by topic and number.
func (l *lineup) divideByTurns() (*Assignment, error) {
	if err := l.uniform(); err != nil {
		return nil, err
	}
	type entry struct{ hash, topic, place int32 }
	var all []entry
	var taken class
	for _, class := range l.classes {
		if len(class.consumers) > 0 {
			taken = class
		}
		for _, t := range class.topics {
			list := l.shares[t].Partitions
			l.shares[t].Owners = nobody(len(list))
			if len(class.consumers) == 0 {
				continue
			}
			prefix := javaHash(0, "["+l.topics[t]+",")
			for i, p := range list {
				all = append(all, entry{javaHash(prefix, strconv.Itoa(int(p.Number))+"]"), t, int32(i)})
			}
		}
	}
	slices.SortFunc(all, func(a, b entry) int {
		return cmp.Or(cmp.Compare(a.hash, b.hash), cmp.Compare(a.topic, b.topic), cmp.Compare(a.place, b.place))
	})
	threads := l.firstThreads(taken, len(all))
	for i, e := range all {
		l.shares[e.topic].Owners[e.place] = threads[i%len(threads)]
	}
	return l.assignment(StrategyRoundRobin), nil
}

// uniform checks that all members subscribe alike, as round robin requires. If not, it returns
// an ErrNotUniform that names the first few members that differ. As in Kafka 0.8.2, it ignores
// members without a subscription, and compares even topics that do not exist.
func (l *lineup) uniform() error {
	var usual *subscription // the most common subscription
	for i := range l.subs {
		sub := &l.subs[i]
		if len(sub.streams) > 0 && (usual == nil || len(sub.members) > len(usual.members)) {
			usual = sub
		}
	}
	const most = 3 // keep the message short
	var found []string
	for _, sub := range l.subs {
		if len(sub.streams) == 0 || len(found) > most {
			continue
		}
		if text := topicsApart(sub.streams, usual.streams); text != "" {
			found = append(found, l.names(sub)+text+", unlike "+l.names(*usual))
		}
		if text := streamsApart(sub.streams); text != "" {
			found = append(found, l.names(sub)+text)
		}
	}
	if len(found) == 0 {
		return nil
	}
	if len(found) > most {
		found = append(found[:most], "and others")
	}
	return fmt.Errorf("%w: %s", ErrNotUniform, strings.Join(found, "; "))
}

func (l *lineup) names(sub subscription) string {
	ids := make([]string, len(sub.members))
	for i, m := range sub.members {
		ids[i] = l.ids[m]
	}
	return safetext.List(ids, 3)
}

// topicsApart describes, for an error message, which topics the subscription streams lacks or
// adds, compared with usual, the group's most common subscription.
func topicsApart(streams, usual map[string]int32) (text string) {
	if topics := missing(usual, streams); len(topics) > 0 {
		text += " without " + safetext.List(topics, 3)
	}
	if topics := missing(streams, usual); len(topics) > 0 {
		text += " with " + safetext.List(topics, 3) + " besides"
	}
	return text
}

func missing(of, in map[string]int32) []string {
	var topics []string
	for _, topic := range slices.Sorted(maps.Keys(of)) {
		if _, found := in[topic]; !found {
			topics = append(topics, topic)
		}
	}
	return topics
}

// streamsApart describes two topics for which a subscription has different numbers of
// streams, or returns "".
func streamsApart(streams map[string]int32) string {
	topics := slices.Sorted(maps.Keys(streams))
	for _, topic := range topics {
		if a, b := streams[topics[0]], streams[topic]; a != b {
			return fmt.Sprintf(" with streams %d of %s, but %d of %s", a, topics[0], b, topic)
		}
	}
	return ""
}

// javaHash continues Java's String.hashCode from h over the UTF-16 code units of s.
func javaHash(h int32, s string) int32 {
	if ascii(s) {
		for i := range len(s) {
			h = 31*h + int32(s[i])
		}
		return h
	}
	for _, unit := range utf16.Encode([]rune(s)) {
		h = 31*h + int32(unit)
	}
	return h
}
