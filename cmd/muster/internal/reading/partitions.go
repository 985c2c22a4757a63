package reading

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/rebalance/consumer"
)

// NamedTopics returns the topics of the arguments and of --topic, also of one such as orders:3.
// Without any, it takes those of --partition.
func NamedTopics(c *cli.Command) ([]string, error) {
	given := topicArguments(c)
	topics, names, err := splitNames(given)
	if len(given) == 0 {
		_, names, err = splitNames(c.StringSlice("partition"))
	}
	for _, n := range names {
		topics = append(topics, n.Topic())
	}
	return topics, err
}

func topicArguments(c *cli.Command) []string {
	return slices.Concat(c.StringSlice("topic"), c.Args().Slice())
}

// splitNames separates the plain names from those such as orders:3.
func splitNames(given []string) (plain []string, partitions []cmdline.PartitionName, _ error) {
	for _, text := range given {
		if !strings.ContainsAny(text, ":/") {
			plain = append(plain, text)
			continue
		}
		names, err := cmdline.ParsePartitions("topic", text)
		if err != nil {
			return nil, nil, err
		}
		partitions = append(partitions, names...)
	}
	return plain, partitions, nil
}

// Resolve finds out what the names of partitions mean, for a reader without a group. It replaces a topic such as
// orders-3 that does not exist by that partition. The arguments add up, and only --partition narrows a topic that
// is named as a whole. place may be nil, and so may the result.
func (place *Place) Resolve(ctx context.Context, c *cli.Command, cl *connect.Client, cfg *consumer.Config) (*Place, error) {
	plain, names, err := splitNames(topicArguments(c))
	if err != nil {
		return nil, err
	}
	chosen, err := cmdline.ResolveAll(names, cl.Topics(ctx))
	if err != nil {
		return nil, err
	}
	var whole []cmdline.Partitions
	for _, topic := range slices.Compact(slices.Sorted(slices.Values(plain))) {
		p, err := cmdline.ResolveTopic(topic, cl.Topics(ctx))
		if err != nil {
			return nil, err
		}
		if p.Topic == topic {
			whole = append(whole, p)
			continue
		}
		cfg.Topics[p.Topic] = cfg.Topics[topic]
		delete(cfg.Topics, topic)
		chosen, place = append(chosen, p), cmp.Or(place, &Place{})
	}
	if place == nil {
		return nil, nil
	}
	narrowing, err := place.resolveFlag(ctx, cl, cfg.Topics)
	if err != nil {
		return nil, err
	}
	narrowed := cmdline.ByTopic(narrowing)
	whole = slices.DeleteFunc(whole, func(p cmdline.Partitions) bool { return narrowed[p.Topic] != nil })
	place.partitions = cmdline.ByTopic(slices.Concat(chosen, narrowing, whole))
	return place, nil
}

// resolveFlag returns the partitions that --partition names in the topics.
func (place *Place) resolveFlag(ctx context.Context, cl *connect.Client, topics map[string]int32) (chosen []cmdline.Partitions, _ error) {
	for _, n := range place.names {
		before := len(chosen)
		for topic := range topics { // a bare number counts for each
			p, err := n.Resolve(cmdline.OnlyTopic(topic, cl.Topics(ctx)))
			if err != nil {
				return nil, err
			}
			if p.Topic == topic && len(p.Numbers) > 0 {
				chosen = append(chosen, p)
			}
		}
		if len(chosen) == before {
			return nil, cmdline.WrongUse("--partition %s: want the number of a partition, from 0, or a partition of one of the topics", n)
		}
	}
	return chosen, nil
}
