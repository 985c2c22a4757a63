// Package produce implements muster produce.
package produce

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/cmd/muster/internal/records"
	"github.com/muster-io/muster/cmd/muster/internal/waits"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

// Command returns muster produce.
func Command() *cli.Command {
	flags := []cli.Flag{
		&cli.StringFlag{Name: "topic", Aliases: []string{"t"}, Usage: "same as the argument `TOPIC`"},
		&cli.StringFlag{Name: "key-separator", Aliases: []string{"K"}, Usage: "`TEXT` between key and value in a line, with the escapes \\t, \\r and \\xNN; without it records have no key"},
		&cli.IntFlag{Name: "partition", Aliases: []string{"p"}, Value: -1, DefaultText: "by the key", Usage: "write all records to partition `N`"},
		&cli.StringSliceFlag{Name: "header", Aliases: []string{"H"}, Usage: "add the header `NAME=VALUE` to each record; may be repeated"},
		&cli.BoolFlag{Name: "raw", Usage: "keep every byte but LF: do not remove a byte-order mark or the CR of CRLF, or convert UTF-16"},
		&cli.BoolFlag{Name: "no-idempotence", Usage: "write without sequence numbers, as a topic with a message format before 0.11 needs; a retry may then store a record twice"},
		&cli.DurationFlag{Name: "timeout", Value: waits.DefaultLimit, Usage: "give up with status 1 when a record has waited this long; 0 means never"},
	}
	return &cli.Command{
		Name:      "produce",
		Usage:     "write each line of stdin as a record",
		ArgsUsage: "TOPIC",
		Flags:     append(flags, profile.RegistryFlags(profile.DefaultEndpoint)...),
		Action:    produce,
	}
}

func produce(c *cli.Context) error {
	topics := c.Args().Slice()
	if c.IsSet("topic") {
		topics = append(topics, c.String("topic"))
	}
	if len(topics) != 1 {
		return cmdline.WrongUse("want one topic, as an argument or with --topic; see: %s --help", c.Command.HelpName)
	}
	if err := registry.ValidateTopicName(topics[0]); err != nil {
		return cmdline.WrongUse("%w", err)
	}
	s := &records.LineSplitter{Separator: records.ParseSeparator(c.String("key-separator")), Raw: c.Bool("raw")}
	if c.IsSet("key-separator") && len(s.Separator) == 0 {
		output.Notice(c, "the key separator is empty, so records have no key")
	}
	partition := c.Int("partition")
	if partition < -1 || partition >= registry.MaxPartitions {
		return cmdline.WrongUse("--partition %d: want 0 to %d", partition, registry.MaxPartitions-1)
	}
	options := []kgo.Opt{kgo.DefaultProduceTopic(topics[0]), kgo.AllowAutoTopicCreation(), kgo.ClientID(private.ClientProduce), kgo.MetadataMinAge(MetadataMinAge)}
	if partition >= 0 {
		options = append(options, kgo.RecordPartitioner(kgo.ManualPartitioner()))
	}
	if c.Bool("no-idempotence") {
		options = append(options, kgo.DisableIdempotentWrite())
	}
	template := kgo.Record{Partition: int32(max(partition, 0))}
	for _, text := range c.StringSlice("header") {
		name, value, hasValue := strings.Cut(text, "=")
		if name == "" || !hasValue && strings.Contains(name, ":") { // rpk's form
			return cmdline.WrongUse("--header %q: want NAME=VALUE, or NAME for a null value", text)
		}
		h := kgo.RecordHeader{Key: name}
		if hasValue {
			h.Value = []byte(value)
		}
		template.Headers = append(template.Headers, h)
	}
	return waits.With(c, topics, "Write", func(ctx context.Context, cl *connect.Client, w *waits.Watch) error {
		seeds, err := cl.Seeds(ctx)
		if err != nil {
			return err
		}
		if len(seeds) == 0 {
			return fmt.Errorf("%w: start this cluster's daemons", registry.ErrNoBroker)
		}
		before := countPartitions(ctx, cl, topics[0])
		if before > 0 && partition >= before {
			return fmt.Errorf("--partition %d: topic %s has %s", partition, topics[0], safetext.Count(before, "partition"))
		}
		sent := waits.NewSentLines(topics[0])
		k, err := cl.Dialer.NewClient(seeds, append(options, kgo.WithHooks(sent))...)
		if err != nil {
			return err
		}
		defer k.Close()
		w.Follow(sent.Stage())
		err = cl.UntilRevoked(ctx, func(ctx context.Context) error { return produceLines(ctx, c, k, s, template, sent) })
		if before == 0 { // its name may be a typo
			if now := countPartitions(context.WithoutCancel(ctx), cl, topics[0]); now > 0 {
				output.Notice(c, "created topic %s with %s", topics[0], safetext.Count(now, "partition"))
			}
		}
		return err
	})
}

// countPartitions returns 0 for a topic that does not exist, and -1 if that is unknown.
func countPartitions(ctx context.Context, cl *connect.Client, topic string) int {
	ctx, cancel := context.WithTimeout(ctx, connect.CallLimit)
	defer cancel()
	kv, _, err := registry.GetKey(ctx, cl.Store, cl.Root.Topic(topic))
	if err != nil {
		return -1
	}
	if kv == nil {
		return 0
	}
	_, rec, _, err := cl.Root.ParseTopic(*kv)
	if err != nil || rec.Gone != "" {
		return -1
	}
	return len(rec.Partitions)
}

// MetadataMinAge: a topic just created is looked for this often. The client's own
// 5 s is how long it would wait where the first answer named no leader yet.
const MetadataMinAge = 250 * time.Millisecond

// produceLines returns when every line is acknowledged, or at the first that is not.
func produceLines(ctx context.Context, c *cli.Context, k *kgo.Client, s *records.LineSplitter, template kgo.Record, sent *waits.SentLines) error {
	sending, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var unread error
	allRead := false
	lines := records.ReadLines(sending, c.App.Reader, s.Raw)
	for sending.Err() == nil {
		var line records.InputLine
		more := false
		select {
		case line, more = <-lines:
			allRead = !more && sending.Err() == nil
		case <-sending.Done():
		}
		if !more {
			break
		}
		if line.Note != "" {
			output.Notice(c, "%s", line.Note)
		}
		n := s.Lines + 1
		if line.Err != nil {
			unread = fmt.Errorf("line %d: %w", n, line.Err)
			break
		}
		r := s.Record(line.Data)
		r.Partition, r.Headers = template.Partition, template.Headers
		sent.Add(r, n)
		k.Produce(sending, r, func(_ *kgo.Record, err error) {
			switch {
			case err == nil:
				sent.Acknowledge(r)
			case errors.Is(err, kerr.UnknownTopicOrPartition):
				stop(fmt.Errorf("line %d: topic %s does not exist or has no log; see: muster topics list: %w", n, sent.Topic, err))
			case errors.Is(err, kerr.UnsupportedForMessageFormat) && !c.Bool("no-idempotence"):
				stop(fmt.Errorf("line %d: topic %s has a message format before 0.11; add --no-idempotence: %w", n, sent.Topic, err))
			default:
				stop(fmt.Errorf("line %d: %w", n, err))
			}
		})
	}
	if k.Flush(sending) != nil {
		// Records that are on their way still count. The first failure is the one to report.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastFlushLimit(ctx))
		defer cancel()
		_ = k.Flush(ctx)
	}
	for _, warning := range s.Warnings() {
		output.Notice(c, "%s", warning)
	}
	if err := cmp.Or(context.Cause(sending), unread); err != nil {
		return fmt.Errorf("produce: %w (%s)", err, sent.Summary(allRead || sending.Err() == nil))
	}
	return nil
}

// lastFlushLimit is short if the user or the timeout has ended the command.
func lastFlushLimit(ctx context.Context) time.Duration {
	if ctx.Err() != nil {
		return time.Second
	}
	return connect.CallLimit
}
