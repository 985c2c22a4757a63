// Package reading finds where muster consume begins and ends in each partition, and lets it read
// without a group.
package reading

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/member"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/waits"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
)

// boundsPause is the pause between attempts to learn where the logs begin and end.
const boundsPause = 250 * time.Millisecond

// Place is where consume without a group reads. A nil one means everywhere.
type Place struct {
	names      []cmdline.PartitionName // of --partition
	partitions map[string][]int32      // what those and the arguments mean; a topic without numbers is read whole
	// At most one of these is set.
	offset, tail *int64
	period       *Period // it has no start if one of those is set
}

// Period returns the times between which the place lies, or nil.
func (place *Place) Period() *Period {
	if place == nil {
		return nil
	}
	return place.period
}

// An option is a value from the command line. Its name is how the user has given it, or empty if not at all.
type option struct{ name, value string }

// kcatTime matches the values of -o with which kcat starts and ends at a time in milliseconds.
var kcatTime = regexp.MustCompile(`^[se]@`)

// time returns nil for an option that is not given.
func (o option) time(c *cli.Command, now time.Time) (*time.Time, error) {
	switch {
	case o.name == "":
		return nil, nil
	case strings.HasPrefix(o.name, "--"):
		at, err := output.ReadTime(c, o.name, o.value, now)
		return &at, err
	}
	n, err := strconv.ParseUint(kcatTime.ReplaceAllString(o.value, ""), 10, 63)
	if err != nil {
		return nil, cmdline.WrongUse("%s: want milliseconds since 1970; --since and --until take other times", o.name)
	}
	return new(time.UnixMilli(int64(n))), nil
}

// OutputFormat returns the value of -o that is no place. kcat's users give places with the same flag.
func OutputFormat(c *cli.Command) string {
	format := OutputText
	for _, value := range c.StringSlice("output") {
		if !isOffset(value) && !kcatTime.MatchString(value) {
			format = value
		}
	}
	return format
}

// CheckOutput refuses two values of -o of one kind, since only one of them could count.
func CheckOutput(c *cli.Command) error {
	kinds := map[string]string{}
	for _, value := range c.StringSlice("output") {
		kind := cmp.Or(kcatTime.FindString(value), strconv.FormatBool(isOffset(value)))
		if earlier, seen := kinds[kind]; seen && earlier != value {
			return cmdline.WrongUse("%w", cmdline.Contradiction("-o "+earlier, "-o "+value))
		}
		kinds[kind] = value
	}
	return nil
}

func isOffset(value string) bool {
	_, err := strconv.ParseInt(value, 10, 64)
	return err == nil || member.ResetPolicy(value) == consumer.Smallest || member.ResetPolicy(value) == consumer.Largest
}

// optionsOf returns the value of -o that fits, and the flag that means the same, as far as they are given.
func optionsOf(c *cli.Command, flag string, fits func(string) bool) (list []option) {
	for _, value := range c.StringSlice("output") {
		if fits(value) {
			list = []option{{"-o " + value, value}}
		}
	}
	if c.IsSet(flag) {
		list = append(list, option{"--" + flag, c.String(flag)})
	}
	return list
}

// ParsePlace reads --partition, --offset, --tail, --since and --until.
func ParsePlace(c *cli.Command, cfg consumer.Config) (*Place, error) {
	offsets := optionsOf(c, "offset", isOffset)
	sinces := optionsOf(c, "since", func(value string) bool { return strings.HasPrefix(value, "s@") })
	untils := optionsOf(c, "until", func(value string) bool { return strings.HasPrefix(value, "e@") })
	counted := slices.Clone(offsets) // the starts that are no times
	if c.IsSet("tail") {
		counted = append(counted, option{name: "--tail"})
	}
	needNames := slices.Clone(counted)
	_, inArguments, err := splitNames(topicArguments(c))
	if err != nil {
		return nil, err
	}
	if c.IsSet("partition") || len(inArguments) > 0 {
		needNames = append(needNames, option{name: "--partition"})
	}
	starts := slices.Concat(counted, sinces)
	switch given := slices.Concat(needNames, sinces, untils); {
	case len(given) == 0:
		return nil, nil
	case c.IsSet("group"):
		advice := "--from-beginning, --set auto.offset.reset=latest or muster offsets reset"
		if len(needNames) == 0 {
			advice = "muster offsets reset --to-time"
		}
		return nil, cmdline.WrongUse("%s cannot go with --group or MUSTER_GROUP, because a group has its own partitions and offsets: "+
			"leave out the group to look at records; to choose its start, use %s", given[0].name, advice)
	case len(starts) > 0 && c.Bool("from-beginning"):
		return nil, cmdline.WrongUse("want either %s or --from-beginning", starts[0].name)
	case len(starts) > 1:
		return nil, cmdline.WrongUse("want either %s or %s", starts[0].name, starts[1].name)
	case len(untils) > 1:
		return nil, cmdline.WrongUse("want either %s or %s", untils[0].name, untils[1].name)
	case len(cfg.Topics) == 0 && len(needNames) > 0:
		return nil, cmdline.WrongUse("%s needs topics by name, not --include or --exclude", needNames[0].name)
	}
	period, err := parsePeriod(c, cmp.Or(sinces...), cmp.Or(untils...))
	if err != nil {
		return nil, err
	}
	offset := cmp.Or(offsets...).value
	place := &Place{period: period}
	for _, value := range c.StringSlice("partition") {
		names, err := cmdline.ParsePartitions("--partition", value)
		if err != nil {
			return nil, err
		}
		place.names = append(place.names, names...)
	}
	switch n, err := strconv.ParseInt(offset, 10, 64); {
	case c.IsSet("tail"):
		place.tail = new(c.Int64("tail"))
	case len(counted) == 0:
	case member.ResetPolicy(offset) == consumer.Smallest:
		place.tail = new(wholeLog)
		return place, nil
	case member.ResetPolicy(offset) == consumer.Largest:
		place.tail = new(int64(0))
	case err != nil:
		return nil, cmdline.WrongUse("--offset %q: want an offset, -N for the last N records, beginning or end", offset)
	case strings.HasPrefix(offset, "-"):
		place.tail = new(-n)
	default:
		place.offset = &n
	}
	if place.tail != nil && (*place.tail < 0 || *place.tail > maxTail) {
		return nil, cmdline.WrongUse("%s: want the last 0 to %d records", starts[0].name, maxTail)
	}
	return place, nil
}

// Ignores reports whether the user has left p out.
func (place *Place) Ignores(p registry.Partition) bool {
	if place == nil || place.partitions[p.Topic] == nil {
		return false
	}
	_, chosen := slices.BinarySearch(place.partitions[p.Topic], p.Number)
	return !chosen
}

// Starts returns the offset at which each partition starts, or nil if auto.offset.reset decides.
func (place *Place) Starts(ctx context.Context, cl *connect.Client, w *waits.Watch, cfg consumer.Config) (map[registry.Partition]int64, error) {
	if place == nil {
		return nil, nil
	}
	logs, err := place.bounds(ctx, cl, w, cfg)
	if err != nil {
		return nil, err
	}
	var starts map[registry.Partition]int64
	if place.offset != nil {
		if starts, err = startAt(logs, *place.offset); err != nil {
			return nil, err
		}
	}
	if place.period != nil {
		timed, err := place.period.lookUp(ctx, cl, w, logs)
		if err != nil || len(timed) > 0 {
			return timed, err
		}
	}
	if place.tail != nil {
		return findTails(ctx, cl, w, cfg, logs, *place.tail, place.period)
	}
	return starts, nil
}

// bounds returns the logs of the chosen partitions.
func (place *Place) bounds(ctx context.Context, cl *connect.Client, w *waits.Watch, cfg consumer.Config) (map[registry.Partition]logBounds, error) {
	stable := place.offset == nil && cfg.Isolation != consumer.ReadUncommitted // an offset may lie in an open transaction
	if len(cfg.Topics) == 0 {
		return filteredBounds(ctx, cl, w, cfg, stable)
	}
	var partitions []registry.Partition
	for _, topic := range slices.Sorted(maps.Keys(cfg.Topics)) {
		list, err := place.partitionsOf(ctx, cl, topic)
		if err != nil {
			return nil, err
		}
		partitions = append(partitions, list...)
	}
	if place.offset != nil && len(partitions) > 1 {
		return nil, cmdline.WrongUse("offset %d of which of the %d partitions? Name one topic and one --partition", *place.offset, len(partitions))
	}
	return awaitBounds(ctx, cl, w, partitions, stable)
}

// startAt starts the only log at an offset, if it has that.
func startAt(logs map[registry.Partition]logBounds, offset int64) (map[registry.Partition]int64, error) {
	p := slices.Collect(maps.Keys(logs))[0]
	switch log := logs[p]; {
	case offset >= log.first && offset <= log.end:
		return map[registry.Partition]int64{p: offset}, nil
	case log.first == log.end:
		return nil, fmt.Errorf("%s has no offset %d: its log is empty, and the next record gets offset %d", safetext.Partition(p.Topic, p.Number), offset, log.end)
	case offset < log.first:
		return nil, fmt.Errorf("%s no longer has offset %d: its log has the offsets %d to %d", safetext.Partition(p.Topic, p.Number), offset, log.first, log.end-1)
	default:
		return nil, fmt.Errorf("%s has no offset %d yet: its log has the offsets %d to %d", safetext.Partition(p.Topic, p.Number), offset, log.first, log.end-1)
	}
}

// partitionsOf returns the chosen partitions of a topic.
func (place *Place) partitionsOf(ctx context.Context, cl *connect.Client, topic string) ([]registry.Partition, error) {
	kv, _, err := registry.GetKey(ctx, cl.Store, cl.Root.Topic(topic))
	var rec registry.TopicRecord
	if kv != nil {
		_, rec, _, err = cl.Root.ParseTopic(*kv)
	}
	switch {
	case err != nil:
		return nil, fmt.Errorf("read topic %s: %w", topic, err)
	case kv == nil || rec.Gone != "":
		return nil, ErrNoTopics(topic)
	case rec.NoLog:
		return nil, fmt.Errorf("topic %s: %w", topic, consumer.ErrNoLog)
	}
	for _, n := range place.partitions[topic] {
		if _, exists := rec.Partitions[n]; !exists {
			return nil, fmt.Errorf("topic %s has no partition %d, only %s", topic, n, safetext.Ranges(slices.Sorted(maps.Keys(rec.Partitions))))
		}
	}
	return slices.DeleteFunc(rec.List(topic), place.Ignores), nil
}

// ErrNoTopics returns the error for topics that do not exist.
func ErrNoTopics(names ...string) error {
	return fmt.Errorf("no such topic: %s; see: muster topics list", strings.Join(names, ", "))
}

// logBounds are the first offset of a log, and the offset after its last record.
type logBounds struct{ first, end int64 }

// awaitBounds asks until the brokers have told the bounds of all partitions. With stable, a log
// ends where its oldest open transaction begins.
func awaitBounds(ctx context.Context, cl *connect.Client, w *waits.Watch, partitions []registry.Partition, stable bool) (map[registry.Partition]logBounds, error) {
	var firsts, ends map[registry.TopicPartition]int64
	err := askUntilTold(ctx, cl, w, partitions, "ask where the logs begin and end", func(brokers *groupapi.Client, asked []registry.TopicPartition) (err error) {
		if firsts, err = brokers.ListOffsets(ctx, asked, groupapi.Earliest); err != nil {
			unanswered := slices.IndexFunc(asked, func(p registry.TopicPartition) bool { _, told := firsts[p]; return !told })
			if errors.Is(err, kerr.TopicAuthorizationFailed) && unanswered >= 0 {
				d := &denial{topic: asked[unanswered].Topic, err: kafkaclient.ExplainDenial(cl.Dialer, err)}
				return d.askKafka(ctx, cl)
			}
			return err
		}
		if stable {
			ends, err = brokers.StableEnds(ctx, asked)
		} else {
			ends, err = brokers.ListOffsets(ctx, asked, groupapi.Latest)
		}
		return err
	})
	if err != nil {
		return nil, err
	}
	logs := map[registry.Partition]logBounds{}
	for _, p := range partitions {
		logs[p] = logBounds{firsts[onTopic(p)], ends[onTopic(p)]}
	}
	return logs, nil
}

func onTopic(p registry.Partition) registry.TopicPartition {
	return p.TopicPartition()
}

// askUntilTold repeats a question about partitions while its failure may pass. w reports the wait.
func askUntilTold(ctx context.Context, cl *connect.Client, w *waits.Watch, partitions []registry.Partition, what string,
	ask func(*groupapi.Client, []registry.TopicPartition) error) error {
	if len(partitions) == 0 {
		return nil
	}
	var asked []registry.TopicPartition
	for _, p := range partitions {
		asked = append(asked, onTopic(p))
	}
	slices.SortFunc(asked, groupapi.ComparePartitions)
	w.Follow(&waits.Stage{Partitions: func() []registry.TopicPartition { return asked }, Summary: func() string { return "0 records printed" }})
	for {
		err := withBrokers(ctx, cl, func(brokers *groupapi.Client) error { return ask(brokers, asked) })
		if _, denied := errors.AsType[*denial](err); err == nil || denied {
			return err
		}
		if ctx.Err() == nil && !kafkaclient.Transient(err) && !errors.Is(err, registry.ErrNoBroker) {
			return fmt.Errorf("%s: %w", what, kafkaclient.ExplainDenial(cl.Dialer, err))
		}
		if !pause.Sleep(ctx, boundsPause) {
			return ctx.Err()
		}
	}
}

func withBrokers(ctx context.Context, cl *connect.Client, f func(*groupapi.Client) error) error {
	seeds, err := cl.Seeds(ctx)
	if err != nil {
		return err
	}
	brokers, err := groupapi.Open(cl.Dialer, seeds...)
	if err != nil {
		return err
	}
	defer brokers.Close()
	return f(brokers)
}

// OutputText is the output format in which --format applies.
const OutputText = "text"
