package rebalance

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/dlclark/regexp2/v2"

	"github.com/muster-io/muster/rebalance/internal/javaregexp"
	"github.com/muster-io/muster/registry"
)

// ErrFilter means that a topic filter is invalid.
var ErrFilter = errors.New("invalid topic filter")

// matchTimeout bounds one match of an expression that needs backtracking, which could
// otherwise take years.
const matchTimeout = 100 * time.Millisecond

// A Filter selects topics by name, for a member that subscribes by regular expression. A white
// list selects the topics whose whole name matches the expression, and a black list selects the
// others. A Filter is safe for concurrent use.
type Filter struct {
	text            string
	regex           string // text without quotes and spaces, and with | for commas
	black           bool
	excludeInternal bool
	backtracks      bool
	matches         func(topic string) (bool, error) // matchOnce, retried after a timeout
	matchOnce       func(topic string) (bool, error)
}

// ParseFilter parses the filter of a registration. pattern is [registry.PatternWhiteList] or
// [registry.PatternBlackList]. text is a regular expression in Java's syntax, in which a
// comma means "or", and spaces and surrounding quotes are ignored. With excludeInternal the
// filter never selects an internal topic; a [Reader] also omits that of share groups. The error
// wraps [ErrFilter].
func ParseFilter(pattern, text string, excludeInternal bool) (*Filter, error) {
	f := &Filter{text: text, regex: filterRegex(text), black: pattern == registry.PatternBlackList, excludeInternal: excludeInternal}
	if !f.black && pattern != registry.PatternWhiteList {
		return nil, fmt.Errorf("%w: pattern is %q, want %s or %s", ErrFilter, pattern, registry.PatternWhiteList, registry.PatternBlackList)
	}
	var err error
	if f.matchOnce, f.backtracks, err = compileJava(f.regex); err != nil {
		return nil, fmt.Errorf("%w: %s is an invalid regex: %w", ErrFilter, f.regex, err)
	}
	f.matches = repeated(f.matchOnce)
	return f, nil
}

// compileJava compiles a Java regular expression into a function that matches whole topic
// names. Most expressions need no backtracking. For those it uses package regexp, which runs in
// linear time and needs no timeout.
func compileJava(regex string) (match func(topic string) (bool, error), backtracks bool, err error) {
	translated, linear, err := javaregexp.Translate(regex)
	if err != nil {
		return nil, false, err
	}
	translated = `\A(?:` + translated + `)\z`
	if linear {
		// Package regexp has its own limits, such as 1,000 repetitions. Beyond them use
		// regexp2.
		if re, err := regexp.Compile(translated); err == nil {
			return func(topic string) (bool, error) { return re.MatchString(topic), nil }, false, nil
		}
	}
	// Only the timeout ends a match, as in Muster 0.9, so that all members of a group select the same topics.
	re, err := regexp2.Compile(translated, regexp2.OptionMaxBacktrackingStackSize(-1))
	if err != nil {
		return nil, false, err
	}
	// Tests on a fake clock cannot use a filter that reaches this point: regexp2 enforces the
	// timeout with a background goroutine, which lives for a second after the last match.
	re.MatchTimeout = matchTimeout
	return re.MatchString, true, nil
}

// matchAttempts is how often a match that times out is tried.
const matchAttempts = 3

// repeated wraps match so that it is retried after a timeout, which may only mean that the
// process was suspended. Giving up at once would make this member treat the filter as selecting
// nothing, and so disagree with the other members.
func repeated(match func(topic string) (bool, error)) func(topic string) (bool, error) {
	return func(topic string) (matched bool, err error) {
		for range matchAttempts {
			if matched, err = match(topic); err == nil {
				break
			}
		}
		return matched, err
	}
}

// filterRegex turns the text of a filter into a regular expression.
func filterRegex(text string) string {
	text = strings.TrimFunc(text, func(r rune) bool { return r <= ' ' })
	text = strings.ReplaceAll(strings.ReplaceAll(text, ",", "|"), " ", "")
	return strings.Trim(text, `"'`)
}

// Text returns the text that was passed to [ParseFilter].
func (f *Filter) Text() string { return f.text }

// Backtracks reports whether the expression needs backtracking. Only then can Allows take long
// or fail.
func (f *Filter) Backtracks() bool { return f.backtracks }

// Allows reports whether the filter selects the topic. It never selects an invalid topic
// name. Allows returns an error if the match takes too long.
func (f *Filter) Allows(topic string) (bool, error) { return f.allows(topic, f.matches) }

func (f *Filter) allows(topic string, matches func(string) (bool, error)) (bool, error) {
	if f.excludeInternal && registry.InternalTopic(topic) || registry.ValidateTopicName(topic) != nil {
		return false, nil
	}
	matched, err := matches(topic)
	if err != nil {
		return false, fmt.Errorf("filter %s: topic %s: %w", f.regex, topic, err)
	}
	return matched != f.black, nil
}
