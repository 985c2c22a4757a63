package consumer

import (
	"slices"
	"strings"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// maxCheckedParts is how many parts of an expression are checked.
const maxCheckedParts = 1000

// warnOfUnmatchedParts logs the parts of Include and Exclude that match no topic. Such a part is mostly misspelt, or
// was meant to match within a name, and the other parts would hide that.
func (d *driver) warnOfUnmatchedParts(view registry.Snapshot) {
	cfg := d.c.cfg
	var topics []string
	for _, kv := range view.Under(membership.ViewTopics) {
		if name := cfg.Root.Locate(kv.Key).Topic; name != "" {
			topics = append(topics, name)
		}
	}
	const advice = "a part must match a whole name, and a comma separates parts"
	selectable := slices.DeleteFunc(slices.Clone(topics), func(name string) bool { return !cfg.IncludeInternal && registry.InternalTopic(name) })
	for _, part := range unmatchedParts(cfg.Include, selectable) {
		if part != bare(cfg.Include) { // the member says that the filter selects no topic
			d.log.Warn("a part of the filter matches no topic", "include", part, "advice", advice)
		}
	}
	for _, part := range unmatchedParts(cfg.Exclude, topics) {
		d.log.Warn("a part of the filter matches no topic, and so leaves none out", "exclude", part, "advice", advice)
	}
}

// unmatchedParts returns the alternatives of an expression, also those in parentheses, by which no topic matches.
func unmatchedParts(text string, topics []string) (unmatched []string) {
	text = bare(text)
	if text == "" {
		return nil
	}
	matched := matching(text, topics)
	var silent []span // these lie in a part that has been named
	checked := 0
	for _, choice := range choicesOf(text) {
		for i, part := range choice {
			name := strings.TrimSpace(text[part.from:part.to])
			if name == "" || slices.ContainsFunc(silent, part.within) {
				continue
			}
			if checked++; checked > maxCheckedParts {
				return unmatched
			}
			// A part stands alone unless it has surroundings, or flags or numbered groups reach across parts.
			alone := name
			if strings.Contains(text, "(") {
				alone = withOnly(text, choice, i)
			}
			if len(matching(alone, matched)) == 0 {
				unmatched = append(unmatched, name)
				silent = append(silent, part)
			}
		}
	}
	return unmatched
}

// matching returns the topics that an expression matches. It returns all of them if it cannot tell.
func matching(text string, topics []string) (matched []string) {
	filter, err := rebalance.ParseFilter(registry.PatternWhiteList, text, false)
	if err != nil {
		return topics
	}
	for _, topic := range topics {
		if allowed, err := filter.Allows(topic); err != nil {
			return topics
		} else if allowed {
			matched = append(matched, topic)
		}
	}
	return matched
}

// A span is a part of an expression's text.
type span struct{ from, to int }

func (s span) within(outer span) bool { return outer.from <= s.from && s.to <= outer.to }

// withOnly returns text, in which all alternatives of a choice but one end in a character that no topic's name has.
func withOnly(text string, choice []span, kept int) string {
	var b strings.Builder
	at := 0
	for i, part := range choice {
		if i != kept {
			b.WriteString(text[at:part.to] + "/")
			at = part.to
		}
	}
	return b.String() + text[at:]
}

// choicesOf returns the alternatives of a valid expression, and then those of its groups, the outer ones first. It
// leaves out a group that repeats, because a name may need several of its alternatives.
func choicesOf(text string) (choices [][]span) {
	open := [][]span{{{}}} // the last alternative of each is not complete
	classes := 0
	for i := 0; i < len(text); i++ {
		choice := &open[len(open)-1]
		switch c := text[i]; {
		case strings.HasPrefix(text[i:], `\Q`):
			quoted, _, _ := strings.Cut(text[i:], `\E`)
			i += len(quoted) + 1
		case c == '\\':
			i++
		case c == '[':
			classes++
		case classes > 0:
			if c == ']' {
				classes--
			}
		case c == '|', c == ',':
			(*choice)[len(*choice)-1].to = i
			*choice = append(*choice, span{from: i + 1})
		case c == '(':
			from := i + 1
			if strings.HasPrefix(text[from:], "?:") {
				from += 2
			}
			open = append(open, []span{{from: from}})
		case c == ')' && len(open) > 1:
			(*choice)[len(*choice)-1].to = i
			repeats := strings.IndexAny(text[i+1:], "*+{") == 0
			if len(*choice) > 1 && !repeats {
				choices = append(choices, *choice)
			}
			open = open[:len(open)-1]
		}
	}
	whole := open[0]
	whole[len(whole)-1].to = len(text)
	choices = append(choices, whole)
	slices.Reverse(choices)
	return choices
}
