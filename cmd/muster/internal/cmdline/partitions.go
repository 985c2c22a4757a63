package cmdline

import (
	"strconv"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/registry"
)

// PartitionsFlag returns the --topic that EachPartitions reads.
func PartitionsFlag() cli.Flag {
	return &cli.StringSliceFlag{Name: "topic", Config: Trimmed(), Usage: "only this `TOPIC[:PARTITION,…]`; may be given more than once"}
}

// EachPartitions calls f for each --topic. numbers is empty for a whole topic.
func EachPartitions(c *cli.Command, f func(topic string, numbers []int32)) error {
	for _, text := range c.StringSlice("topic") {
		topic, numbers, err := ParsePartitions(text)
		if err != nil {
			return err
		}
		f(topic, numbers)
	}
	return nil
}

// ParsePartitions reads one value of --topic: TOPIC or TOPIC:PARTITION,….
func ParsePartitions(text string) (topic string, numbers []int32, err error) {
	topic, list, given := strings.Cut(text, ":")
	if err := registry.ValidateTopicName(topic); err != nil {
		return "", nil, WrongUse("--topic: %w", err)
	}
	if !given {
		return topic, nil, nil
	}
	for n := range strings.SplitSeq(list, ",") {
		number, err := strconv.ParseInt(n, 10, 32)
		if err != nil || number < 0 {
			return "", nil, WrongUse("--topic %q: want TOPIC or TOPIC:PARTITION,…", text)
		}
		numbers = append(numbers, int32(number))
	}
	return topic, numbers, nil
}
