package consumer

import (
	"errors"
	"fmt"
	"strings"

	"github.com/muster-io/muster/rebalance"
	"github.com/muster-io/muster/rebalance/membership"
	"github.com/muster-io/muster/registry"
)

// subscription returns the subscription to register. As in Kafka 0.8, a registration has only
// one regular expression, so Include and Exclude are combined.
func (c *Config) subscription() (membership.Subscription, error) {
	if c.Include == "" && c.Exclude == "" {
		return membership.Subscription{Topics: c.Topics}, nil
	}
	if len(c.Topics) > 0 {
		return membership.Subscription{}, errors.New("a consumer has either topics or include and exclude expressions, not both")
	}
	s := membership.Subscription{Pattern: registry.PatternWhiteList, Filter: c.Include, Streams: c.Streams, IncludeInternal: c.IncludeInternal}
	if s.Streams == 0 {
		s.Streams = 1
	}
	// Parse each expression alone first: two invalid ones can combine into a valid one.
	for what, text := range map[string]string{"include": c.Include, "exclude": c.Exclude} {
		if text == "" {
			continue
		}
		if _, err := rebalance.ParseFilter(registry.PatternWhiteList, text, false); err != nil {
			return s, fmt.Errorf("%s: %w", what, err)
		}
	}
	switch {
	case c.Include == "":
		s.Pattern, s.Filter = registry.PatternBlackList, c.Exclude
	case c.Exclude != "":
		s.Filter = "(?!(?:" + bare(c.Exclude) + ")$)(?:" + bare(c.Include) + ")"
	}
	return s, nil
}

// bare removes the spaces and quotes that may surround a filter, but not a part of one.
func bare(text string) string { return strings.Trim(strings.TrimSpace(text), `"'`) }
