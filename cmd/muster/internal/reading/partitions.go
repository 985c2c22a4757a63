package reading

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/rebalance/consumer"
)

// NamedTopics returns the topics of the arguments and of --topic. It passes one such as orders:3 on to --partition.
// Without any, it takes those of --partition.
func NamedTopics(c *cli.Command) (topics []string, _ error) {
	given := slices.Concat(c.StringSlice("topic"), c.Args().Slice())
	fromFlag := len(given) == 0
	if fromFlag {
		given = c.StringSlice("partition")
	}
	for _, text := range given {
		if !strings.ContainsAny(text, ":/") {
			if !fromFlag {
				topics = append(topics, text)
			}
			continue
		}
		names, err := cmdline.ParsePartitions("topic", text)
		if err == nil && !fromFlag {
			err = c.Set("partition", text)
		}
		if err != nil {
			return nil, err
		}
		for _, n := range names {
			topics = append(topics, n.Topic())
		}
	}
	return topics, nil
}

// Resolve finds out what the names of partitions mean, for a reader without a group. It replaces a topic such as
// orders-3 that does not exist by that partition. place may be nil, and so may the result.
func (place *Place) Resolve(ctx context.Context, cl *connect.Client, cfg *consumer.Config) (*Place, error) {
	var chosen []cmdline.Partitions
	for _, topic := range slices.Sorted(maps.Keys(cfg.Topics)) {
		p, err := cmdline.ResolveTopic(topic, cl.Topics(ctx, nil))
		if err != nil {
			return nil, err
		}
		if p.Topic != topic {
			cfg.Topics[p.Topic] = cfg.Topics[topic]
			delete(cfg.Topics, topic)
			chosen, place = append(chosen, p), cmp.Or(place, &Place{})
		}
	}
	if place == nil {
		return nil, nil
	}
	for _, n := range place.names {
		var found []cmdline.Partitions
		for topic := range cfg.Topics { // a bare number counts for each
			p, err := n.Resolve(cl.Topics(ctx, []string{topic}))
			if err != nil {
				return nil, err
			}
			if p.Topic == topic && len(p.Numbers) > 0 {
				found = append(found, p)
			}
		}
		if len(found) == 0 {
			return nil, cmdline.WrongUse("--partition %s: want the number of a partition, from 0, or a partition of one of the topics", n)
		}
		chosen = append(chosen, found...)
	}
	place.partitions = cmdline.ByTopic(chosen)
	return place, nil
}
