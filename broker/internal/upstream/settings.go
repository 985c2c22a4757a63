package upstream

import (
	"context"
	"math"
	"strconv"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/client"
)

// Settings are those of a topic in Kafka.
type Settings struct {
	Values    map[string]string // by Kafka's names
	Overrides map[string]string // those that are set on the topic
	Err       error             // why they are not known
}

// Limit returns the least of some numeric settings. Those that Kafka lacks set no limit.
func (s Settings) Limit(names ...string) int64 {
	least := int64(math.MaxInt64)
	for _, name := range names {
		if n, err := strconv.ParseInt(s.Values[name], 10, 64); err == nil {
			least = min(least, n)
		}
	}
	return least
}

// Compacted reports whether Kafka compacts the topic.
func (s Settings) Compacted() bool { return strings.Contains(s.Values["cleanup.policy"], "compact") }

// Settings asks Kafka for the settings of some topics. The result has an entry for each.
func (c *Cluster) Settings(ctx context.Context, topics ...string) map[string]Settings {
	ctx, cancel := context.WithTimeout(ctx, metadataLimit)
	defer cancel()
	req, all := kmsg.NewPtrDescribeConfigsRequest(), map[string]Settings{}
	for _, topic := range topics {
		req.Resources = append(req.Resources, kmsg.DescribeConfigsRequestResource{ResourceType: kmsg.ConfigResourceTypeTopic, ResourceName: topic})
		all[topic] = Settings{Err: client.ErrNoAnswer}
	}
	resp, err := c.Ask(ctx, req)
	if err != nil {
		for topic := range all {
			all[topic] = Settings{Err: err}
		}
		return all
	}
	for _, r := range resp.(*kmsg.DescribeConfigsResponse).Resources {
		s := Settings{Values: map[string]string{}, Overrides: map[string]string{}, Err: kerr.ErrorForCode(r.ErrorCode)}
		for _, setting := range r.Configs {
			if setting.Value != nil {
				s.Values[setting.Name] = *setting.Value
			}
			if setting.Value != nil && setting.Source == kmsg.ConfigSourceDynamicTopicConfig {
				s.Overrides[setting.Name] = *setting.Value
			}
		}
		if s.Err == kerr.TopicAuthorizationFailed {
			c.denials.Note(c.opts.Logger, "DescribeConfigs", r.ResourceName)
		}
		all[r.ResourceName] = s
	}
	return all
}
