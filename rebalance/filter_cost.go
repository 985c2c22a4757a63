package rebalance

import (
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"time"

	"github.com/muster-io/muster/rebalance/internal/javaregexp"
	"github.com/muster-io/muster/registry"
)

// These limits bound what one group's filters may cost a program that only observes the
// group.
const (
	// maxFilterSize limits the total length of a group's distinct topic filters, with repetitions
	// such as a{3} written out. It bounds their memory and the time to compile them.
	maxFilterSize = 200_000
	// maxFilterTopics limits the size of the subscriptions that a group's topic filters expand
	// to: the number of topics times the number of distinct (filter, stream count) pairs.
	maxFilterTopics = 1_000_000
	// maxFilterTime limits the total time that one ReadInTime spends matching topic names against
	// filters. The limit is on time because the cost of a match is not known in advance.
	maxFilterTime = 250 * time.Millisecond
	// A match that takes longer than doubtfulMatch is run again and the shorter time counts, so
	// that a pause of the process does not make a filter look too costly.
	doubtfulMatch = time.Millisecond
)

// CheckFilters returns an [ErrTooCostly] if the topic filters in a group's registrations are
// too large, or too many for that number of topics. It does not compile the filters.
func CheckFilters(records []registry.ConsumerRecord, topics int) error {
	type expanded struct {
		filterID
		streams int32
	}
	filters, expansions, size := map[filterID]bool{}, map[expanded]bool{}, 0
	for _, rec := range records {
		if !hasFilter(rec) {
			continue
		}
		for text, streams := range rec.Subscription {
			id := filterID{rec.Pattern, text, rec.ExcludesInternal()}
			if !filters[id] {
				size += filterSize(text)
			}
			filters[id], expansions[expanded{id, streams}] = true, true
		}
		if size > maxFilterSize {
			return fmt.Errorf("%w: its filters have more than %d characters, with their repetitions written out", ErrTooCostly, maxFilterSize)
		}
	}
	if len(expansions)*topics > maxFilterTopics {
		return fmt.Errorf("%w: %d different filters or numbers of streams times %d topics are more than %d", ErrTooCostly, len(expansions), topics, maxFilterTopics)
	}
	return nil
}

func hasFilter(rec registry.ConsumerRecord) bool {
	return (rec.Pattern == registry.PatternWhiteList || rec.Pattern == registry.PatternBlackList) && len(rec.Subscription) == 1
}

// filterSize estimates the size of a topic filter: the length of its text or, if greater, its
// approximate length with repetitions such as a{3} written out. It stops counting just above
// maxFilterSize.
func filterSize(text string) int {
	translated, _, err := javaregexp.Translate(filterRegex(text))
	if err != nil {
		return min(len(text), javaregexp.MaxLength)
	}
	sizes, closed := []int64{0}, int64(0) // sizes of the open parenthesized groups, and of the last closed one
	for _, token := range translationToken.FindAllString(translated, -1) {
		size := int64(1)
		switch token[0] {
		case '(':
			sizes = append(sizes, 0)
			continue
		case ')':
			closed, sizes = max(sizes[len(sizes)-1], 1), sizes[:len(sizes)-1]
			size = closed
		case '{':
			n, _ := strconv.ParseInt(strings.Trim(token, "{}"), 10, 32) // javaregexp.Translate has checked the number
			size = closed * max(n-1, 0)
		}
		sizes[len(sizes)-1] = min(sizes[len(sizes)-1]+size, maxFilterSize+1)
	}
	return max(int(sizes[0]), len(text))
}

// translationToken matches one token of an expression that javaregexp.Translate has translated. It can be
// this simple because such an expression has no literal brackets, and a count such as {3}
// always follows a parenthesized group.
var translationToken = regexp.MustCompile(`\(\?:|\[[^]]*]|\{\d+}|\\x..|.`)

// ReadInTime is like [Reader.Read], for programs that only observe a group. It returns
// [ErrTooCostly] if the filters take too long to match. The Reader must not be used after
// that.
func (r *Reader) ReadInTime(revision int64, ids, topics []registry.KV, target *registry.KV) (Snapshot, []error, error) {
	var spent time.Duration
	var tooCostly error
	r.allows = func(f *Filter, topic string) (allowed bool, err error) {
		if tooCostly != nil {
			return false, tooCostly
		}
		timed := func() time.Duration {
			began := time.Now()
			allowed, err = f.allows(topic, f.matchOnce)
			return time.Since(began)
		}
		took := timed()
		if took > doubtfulMatch {
			took = min(took, timed())
		}
		spent += took
		if spent > maxFilterTime || err != nil {
			tooCostly = fmt.Errorf("%w: its filters, such as %.80s, take longer than %v for all topics, or %v for one", ErrTooCostly, f.text, maxFilterTime, matchTimeout)
		}
		return allowed, tooCostly
	}
	defer func() { r.allows = (*Filter).Allows }()
	s, bad := r.Read(revision, ids, topics, target)
	if tooCostly != nil {
		return Snapshot{}, nil, tooCostly
	}
	return s, bad, nil
}
