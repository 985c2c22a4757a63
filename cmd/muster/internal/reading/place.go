// Package reading finds where muster consume begins and ends in each partition, and lets it read
// without a group.
package reading

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/member"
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
	partitions []int32 // nil means all
	// At most one of these is set.
	offset, tail *int64
}

// SplitOutput separates the format from the offset, which kcat's users give with the same -o.
func SplitOutput(c *cli.Context) (format, offset string) {
	format = OutputText
	for _, value := range c.StringSlice("output") {
		if _, err := strconv.ParseInt(value, 10, 64); err == nil || member.ResetPolicy(value) == consumer.Smallest || member.ResetPolicy(value) == consumer.Largest {
			offset = value
		} else {
			format = value
		}
	}
	return format, offset
}

// ParsePlace reads --partition, --offset and --tail.
func ParsePlace(c *cli.Context, cfg consumer.Config) (*Place, error) {
	_, offset := SplitOutput(c)
	var starts []string
	if offset != "" {
		starts = append(starts, "-o "+offset)
	}
	if c.IsSet("offset") {
		offset, starts = c.String("offset"), append(starts, "--offset")
	}
	if c.IsSet("tail") {
		starts = append(starts, "--tail")
	}
	given := starts
	if c.IsSet("partition") {
		given = append(slices.Clip(given), "--partition")
	}
	switch {
	case len(given) == 0:
		return nil, nil
	case c.IsSet("group"):
		return nil, cmdline.WrongUse("%s cannot go with --group or MUSTER_GROUP, because a group has its own partitions and offsets: "+
			"leave out the group to look at records; to choose its start, use --from-beginning or muster offsets reset", given[0])
	case len(starts) > 0 && c.Bool("from-beginning"):
		return nil, cmdline.WrongUse("want either %s or --from-beginning", starts[0])
	case len(starts) > 1:
		return nil, cmdline.WrongUse("want either %s or %s", starts[0], starts[1])
	case len(cfg.Topics) == 0:
		return nil, cmdline.WrongUse("%s needs topics by name, not --include or --exclude", given[0])
	}
	place := &Place{}
	for _, value := range c.StringSlice("partition") {
		for text := range strings.SplitSeq(value, ",") {
			n, err := strconv.ParseUint(strings.TrimSpace(text), 10, 31)
			if err != nil {
				return nil, cmdline.WrongUse("--partition %q: want the number of a partition, from 0", value)
			}
			place.partitions = append(place.partitions, int32(n))
		}
	}
	switch n, err := strconv.ParseInt(offset, 10, 64); {
	case c.IsSet("tail"):
		place.tail = new(c.Int64("tail"))
	case len(starts) == 0:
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
		return nil, cmdline.WrongUse("%s: want the last 0 to %d records", starts[0], maxTail)
	}
	return place, nil
}

// Ignores reports whether the user has left p out.
func (place *Place) Ignores(p registry.Partition) bool {
	return place != nil && place.partitions != nil && !slices.Contains(place.partitions, p.Number)
}

// Starts returns the offset at which each partition starts, or nil if auto.offset.reset decides.
func (place *Place) Starts(ctx context.Context, cl *connect.Client, w *waits.Watch, cfg consumer.Config) (map[registry.Partition]int64, error) {
	if place == nil {
		return nil, nil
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
	logs, err := awaitBounds(ctx, cl, w, partitions, place.tail != nil && cfg.Isolation != consumer.ReadUncommitted)
	switch {
	case err != nil:
		return nil, err
	case place.tail != nil:
		return findTails(ctx, cl, w, cfg, logs, *place.tail)
	case place.offset == nil:
		return nil, nil
	}
	p, offset := partitions[0], *place.offset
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
	for _, n := range place.partitions {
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
	var asked []groupapi.Partition
	for _, p := range partitions {
		asked = append(asked, groupapi.Partition{Topic: p.Topic, Number: p.Number})
	}
	slices.SortFunc(asked, groupapi.ComparePartitions)
	w.Follow(&waits.Stage{Partitions: func() []groupapi.Partition { return asked }, Summary: func() string { return "0 records printed" }})
	for {
		firsts, ends, err := askBounds(ctx, cl, asked, stable)
		if err == nil {
			logs := map[registry.Partition]logBounds{}
			for _, p := range partitions {
				key := groupapi.Partition{Topic: p.Topic, Number: p.Number}
				logs[p] = logBounds{firsts[key], ends[key]}
			}
			return logs, nil
		}
		unanswered := slices.IndexFunc(asked, func(p groupapi.Partition) bool { _, told := firsts[p]; return !told })
		if errors.Is(err, kerr.TopicAuthorizationFailed) && unanswered >= 0 {
			d := &denial{topic: asked[unanswered].Topic, err: kafkaclient.ExplainDenial(cl.Dialer, err)}
			return nil, d.askKafka(ctx, cl)
		}
		if ctx.Err() == nil && !kafkaclient.Transient(err) && !errors.Is(err, registry.ErrNoBroker) {
			return nil, fmt.Errorf("ask where the logs begin and end: %w", kafkaclient.ExplainDenial(cl.Dialer, err))
		}
		if !pause.Sleep(ctx, boundsPause) {
			return nil, ctx.Err()
		}
	}
}

func askBounds(ctx context.Context, cl *connect.Client, partitions []groupapi.Partition, stable bool) (firsts, ends map[groupapi.Partition]int64, err error) {
	seeds, err := cl.Seeds(ctx)
	if err != nil {
		return nil, nil, err
	}
	brokers, err := groupapi.OpenWith(cl.Dialer, seeds...)
	if err != nil {
		return nil, nil, err
	}
	defer brokers.Close()
	if firsts, err = brokers.ListOffsets(ctx, partitions, groupapi.Earliest); err != nil {
		return firsts, nil, err
	}
	if stable {
		ends, err = brokers.StableEnds(ctx, partitions)
	} else {
		ends, err = brokers.ListOffsets(ctx, partitions, groupapi.Latest)
	}
	return firsts, ends, err
}

// OutputText is the output format in which --format applies.
const OutputText = "text"
