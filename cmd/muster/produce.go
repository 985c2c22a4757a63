package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

func produceCommand() *cli.Command {
	flags := []cli.Flag{
		&cli.StringFlag{Name: "topic", Aliases: []string{"t"}, Usage: "same as the argument `TOPIC`"},
		&cli.StringFlag{Name: "key-separator", Aliases: []string{"K"}, Usage: "`TEXT` between key and value in a line, with the escapes \\t, \\r and \\xNN; without it records have no key"},
		&cli.BoolFlag{Name: "raw", Usage: "keep every byte but LF: do not remove a byte-order mark or the CR of CRLF, or convert UTF-16"},
		&cli.DurationFlag{Name: "timeout", Value: defaultWaitLimit, Usage: "give up with status 1 when a record has waited this long; 0 means never"},
	}
	return &cli.Command{
		Name:      "produce",
		Usage:     "write each line of stdin as a record",
		ArgsUsage: "TOPIC",
		Flags:     append(flags, registryFlags(defaultEndpoint)...),
		Action:    produce,
	}
}

func produce(c *cli.Context) error {
	topics := c.Args().Slice()
	if c.IsSet("topic") {
		topics = append(topics, c.String("topic"))
	}
	if len(topics) != 1 {
		return wrongUse("want one topic, as an argument or with --topic; see: %s --help", c.Command.HelpName)
	}
	if err := registry.ValidateTopicName(topics[0]); err != nil {
		return wrongUse("%w", err)
	}
	s := &lineSplitter{separator: parseSeparator(c.String("key-separator")), raw: c.Bool("raw")}
	if c.IsSet("key-separator") && len(s.separator) == 0 {
		notice(c, "the key separator is empty, so records have no key")
	}
	return withWatch(c, topics, "Write", func(ctx context.Context, cl *client, w *waitWatch) error {
		seeds, err := cl.seeds(ctx)
		if err != nil {
			return err
		}
		if len(seeds) == 0 {
			return fmt.Errorf("%w: start this cluster's daemons", registry.ErrNoBroker)
		}
		sent := newSentLines(topics[0])
		k, err := cl.dialer.NewClient(seeds, kgo.DefaultProduceTopic(topics[0]), kgo.WithHooks(sent),
			kgo.AllowAutoTopicCreation(), kgo.ClientID(private.ClientProduce), kgo.MetadataMinAge(metadataMinAge))
		if err != nil {
			return err
		}
		defer k.Close()
		w.follow(sent.awaited())
		return produceLines(ctx, c, k, s, sent)
	})
}

// metadataMinAge: a topic just created is looked for this often. The client's own
// 5 s is how long it would wait where the first answer named no leader yet.
const metadataMinAge = 250 * time.Millisecond

// produceLines returns when every line is acknowledged, or at the first that is not.
func produceLines(ctx context.Context, c *cli.Context, k *kgo.Client, s *lineSplitter, sent *sentLines) error {
	sending, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	var unread error
	allRead := false
	lines := readLines(sending, c.App.Reader, s.raw)
	for sending.Err() == nil {
		var line inputLine
		more := false
		select {
		case line, more = <-lines:
			allRead = !more && sending.Err() == nil
		case <-sending.Done():
		}
		if !more {
			break
		}
		if line.note != "" {
			notice(c, "%s", line.note)
		}
		n := s.lines + 1
		if line.err != nil {
			unread = fmt.Errorf("line %d: %w", n, line.err)
			break
		}
		r := s.record(line.data)
		sent.add(r, n)
		k.Produce(sending, r, func(_ *kgo.Record, err error) {
			switch {
			case err == nil:
				sent.acknowledge(r)
			case errors.Is(err, kerr.UnknownTopicOrPartition):
				stop(fmt.Errorf("line %d: topic %s does not exist or has no log; see: muster topics list: %w", n, sent.topic, err))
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
	for _, warning := range s.warnings() {
		notice(c, "%s", warning)
	}
	if err := cmp.Or(context.Cause(sending), unread); err != nil {
		return fmt.Errorf("produce: %w (%s)", err, sent.summary(allRead || sending.Err() == nil))
	}
	return nil
}

// lastFlushLimit is short if the user or the timeout has ended the command.
func lastFlushLimit(ctx context.Context) time.Duration {
	if ctx.Err() != nil {
		return time.Second
	}
	return callLimit
}
