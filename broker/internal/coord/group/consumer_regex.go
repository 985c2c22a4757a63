package group

import (
	"errors"
	"maps"
	"regexp"
	"regexp/syntax"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/grouprecord"
)

// Matching takes as long as clients and the number of topics make it, so the driver does it on
// another goroutine: Output.Resolve asks for it, and Resolved takes the result.

// Limits of a regular expression. They bound the time that matching one topic takes.
const (
	maxRegexBytes        = 16 << 10
	maxRegexInstructions = 20_000
)

// regex is a regular expression that members subscribe to.
type regex struct {
	grouprecord.Regex
	subscriptions int
	resolved      bool
	replaces      bool  // a member has given up another one for it
	problem       error // why the latest matches were not taken

	lender          string // the member whose rights apply
	viewer, matched Viewer // its rights at its last heartbeat, and at the last matching
}

// A Viewer says which topics a client may see. It is comparable, and differs after a change of the
// client's rights. Only the driver calls it.
type Viewer interface{ Sees(topic string) bool }

// lendRights gives a member's expression the member's rights, unless another member has done so and
// still subscribes to it. Members with different rights would otherwise cause a rebalance in turn.
func (c *consumerGroup) lendRights(mb *consumer, v Viewer) {
	rx := c.regexes[mb.sub.regex]
	if rx == nil || v == nil {
		return
	}
	if other := c.member(rx.lender); other == nil || other == mb || other.sub.regex != mb.sub.regex || !other.sendsHeartbeats() {
		rx.lender, rx.viewer = mb.id, v
	}
}

// matches returns the topics that are known to match. rx may be nil.
func (rx *regex) matches() []string {
	if rx == nil {
		return nil
	}
	return rx.Topics
}

// CompileRegex compiles a subscription's regular expression to match whole topic names.
func CompileRegex(expr string) (*regexp.Regexp, error) {
	if len(expr) > maxRegexBytes {
		return nil, refusal(kerr.InvalidRegularExpression, "the regular expression has %d bytes; the limit is %d", len(expr), maxRegexBytes)
	}
	tree, err := syntax.Parse(expr, syntax.Perl)
	if err == nil && instructions(tree) > maxRegexInstructions {
		err = &syntax.Error{Code: syntax.ErrLarge}
	}
	var re *regexp.Regexp
	if err == nil {
		if re, err = regexp.Compile(`^(?:` + expr + `)$`); err != nil { // expr may end within \Q
			re, err = regexp.Compile(`^(?:` + expr + `\E)$`)
		}
	}
	if cause, ok := errors.AsType[*syntax.Error](err); ok {
		return nil, refusal(kerr.InvalidRegularExpression, "regular expression %.256q is invalid in RE2 syntax: %s", expr, cause.Code)
	}
	return re, err
}

// instructions estimates the size of a compiled expression, without compiling it.
func instructions(tree *syntax.Regexp) int {
	n := 1
	if tree.Op == syntax.OpLiteral {
		n = len(tree.Rune)
	}
	for _, sub := range tree.Sub {
		n += instructions(sub)
	}
	if tree.Op == syntax.OpRepeat {
		n *= max(tree.Min, tree.Max, 1)
	}
	return n
}

// useRegex counts n more subscriptions with an expression, which may be empty.
func (s *step) useRegex(expr string, n int) {
	c := s.g.consumer
	if expr == "" {
		return
	}
	if c.regexes[expr] == nil {
		c.regexes[expr] = &regex{}
	}
	rx := c.regexes[expr]
	rx.subscriptions += n
	if rx.subscriptions == 0 {
		delete(c.regexes, expr)
		s.touch(grouprecord.TypeRegex, expr)
	}
}

// unresolved reports whether a regular expression has not been matched yet.
func (c *consumerGroup) unresolved() bool {
	for _, rx := range c.regexes {
		if !rx.resolved {
			return true
		}
	}
	return false
}

// Resolution is the matching of a group's regular expressions with the daemon's topics.
type Resolution struct {
	Regexes []string
	Viewers []Viewer   // for each; nil sees all topics
	Matches [][]string // the driver adds the sorted topic names for each

	version uint64
	of      *consumerGroup
}

// startResolution asks the driver to match the group's expressions, if any result may be stale.
func (s *step) startResolution() {
	c := s.g.consumer
	if len(c.regexes) == 0 || c.resolving {
		return
	}
	// The log has no rights. After a load, an expression keeps its matches until a member is heard.
	ready := func(rx *regex) bool { return rx.viewer != nil || !s.cfg.HidesTopics }
	version, stale := s.env.TopicsVersion(), false
	for _, rx := range c.regexes {
		stale = stale || ready(rx) && (version != c.regexVersion || !rx.resolved || rx.viewer != rx.matched)
	}
	if !stale {
		return
	}
	r := &Resolution{version: version, of: c}
	for _, expr := range slices.Sorted(maps.Keys(c.regexes)) {
		if rx := c.regexes[expr]; ready(rx) {
			r.Regexes, r.Viewers = append(r.Regexes, expr), append(r.Viewers, rx.viewer)
		}
	}
	c.resolving, s.out.Resolve = true, r
}

// Resolved takes the result of an Output.Resolve.
func (m *Machine) Resolved(name string, r *Resolution, now time.Time) Output {
	s := m.begin(name, now)
	if s.g == nil || s.g.consumer != r.of {
		return s.finish()
	}
	c := r.of
	c.resolving, c.regexVersion = false, r.version
	if len(c.members) == 0 {
		return s.finish()
	}
	s.refreshTopics() // it notices the matches that were deleted
	subscriptions, first := map[string][]*subscription{}, map[string]string{}
	for _, sub := range c.subscriptions {
		subscriptions[sub.regex] = append(subscriptions[sub.regex], sub)
	}
	for _, mb := range slices.Backward(c.members) {
		first[mb.sub.regex] = mb.id
	}
	for i, expr := range r.Regexes {
		if rx := c.regexes[expr]; rx != nil {
			rx.matched = r.Viewers[i]
			s.setMatches(expr, grouprecord.Regex{Topics: r.Matches[i], Version: int64(r.version), Time: now.UnixMilli()}, subscriptions[expr], first[expr])
		}
	}
	return s.finish()
}

// setMatches gives the subscriptions with an expression its matches, if the group can hold them.
// member is one that has the expression.
func (s *step) setMatches(expr string, found grouprecord.Regex, subscriptions []*subscription, member string) {
	rx := s.g.consumer.regexes[expr]
	old := *rx
	rx.resolved, rx.replaces, rx.problem = true, false, nil
	if old.resolved && slices.Equal(old.Topics, found.Topics) {
		return
	}
	rx.problem = s.checkMatches(expr, rx, found.Topics)
	if rx.problem != nil {
		s.out.Problem, found = rx.problem, old.Regex
	}
	rx.Regex = found
	s.touch(grouprecord.TypeRegex, expr)
	for _, sub := range subscriptions {
		s.setTopics(sub, slices.Concat(sub.names, rx.Topics))
	}
	isNew := func(name string) bool { _, known := slices.BinarySearch(old.Topics, name); return !known }
	isHidden := func(name string) bool {
		_, kept := slices.BinarySearch(found.Topics, name)
		_, exists := s.env.Topic(name)
		return exists && !kept
	}
	host := ""
	if mb := s.g.consumer.member(member); mb != nil {
		host = mb.host
	}
	switch i := slices.IndexFunc(found.Topics, isNew); {
	case old.replaces:
		s.bump(CauseRejoined, member, onHost(eventResubscribed+" to "+safetext.Clip(expr, maxClientText), host))
	case s.cfg.HidesTopics && slices.ContainsFunc(old.Topics, isHidden):
		s.bump(CauseTopics, "", "the ACLs now hide a topic that matches "+safetext.Clip(expr, maxClientText))
	case i < 0:
	case old.resolved && s.cfg.HidesTopics:
		s.bump(CauseTopics, "", "topic "+found.Topics[i]+" was created or allowed, and matches "+safetext.Clip(expr, maxClientText))
	case old.resolved:
		s.bump(CauseTopics, "", "topic "+found.Topics[i]+" was created and matches "+safetext.Clip(expr, maxClientText))
	default:
		s.bump(CauseJoined, member, onHost("subscribed to "+safetext.Clip(expr, maxClientText), host))
	}
}
