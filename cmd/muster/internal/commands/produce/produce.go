// Package produce implements muster produce.
package produce

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/profile"
	"github.com/muster-io/muster/cmd/muster/internal/records"
	"github.com/muster-io/muster/cmd/muster/internal/waits"
	"github.com/muster-io/muster/internal/base/safetext"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/registry"
)

const inputText = "text"

// Command returns muster produce.
func Command() *cli.Command {
	flags := []cli.Flag{
		&cli.StringFlag{Name: "topic", Aliases: []string{"t"}, Usage: "same as the argument `TOPIC`"},
		&cli.StringFlag{Name: "input", Value: inputText, Usage: "`FORM` of the lines: text, or json as muster consume -o json prints it; a line of JSON needs only \"value\""},
		&cli.StringFlag{Name: "key-separator", Aliases: []string{"K"}, Usage: "`TEXT` between key and value in a line, with the escapes \\t, \\r and \\xNN; without it records have no key"},
		&cli.BoolFlag{Name: "null-empty", Aliases: []string{"Z"}, Usage: "write an empty key or value as null; in a compacted topic, a null value deletes its key"},
		&cli.StringFlag{Name: "partition", Aliases: []string{"p"}, DefaultText: "by the key", Usage: "write all records to partition `N`, such as 3 or orders:3"},
		&cli.BoolFlag{Name: "keep-partition", Usage: "with --input json, write each record to the partition that its line names"},
		&cli.StringSliceFlag{Name: "header", Config: cmdline.Trimmed(), Aliases: []string{"H"}, Usage: "add the header `NAME=VALUE` to each record; may be repeated"},
		&cli.BoolFlag{Name: "raw", Usage: "keep every byte but LF: do not remove a byte-order mark or the CR of CRLF, or convert UTF-16"},
		&cli.BoolFlag{Name: "allow-expired", Usage: "write records whose timestamps are older than the topic's retention, although the topic may delete them at once"},
		&cli.BoolFlag{Name: "no-idempotence", Usage: "write without sequence numbers, as a topic with a message format before 0.11 needs; a retry may then store a record twice"},
		&cli.DurationFlag{Name: "timeout", Value: waits.DefaultLimit, Usage: "give up with status 1 when a record has waited this long; 0 means never"},
	}
	return &cli.Command{
		Name:      "produce",
		Usage:     "write each line of stdin as a record",
		ArgsUsage: "TOPIC",
		Description: `The command needs no right but write. It does not compress; a topic's compression.type does.

With --input json, each line has one object, and blank lines are skipped. A bad line ends the command. The fields are:
  value           required; a string is stored as its characters, null as null, and all else as its JSON text
  key             read as value is; without it, the key is null
  key_encoding    base64 if the string is in Base64; value_encoding says the same of the value
  headers         a list of objects with the fields above, or one object such as {"source":"test"}
  timestamp       milliseconds since 1970, or -1 for none; without it, the current time
  partition       read only with --keep-partition
  topic, offset   ignored; any other field is an error`,
		Flags:  append(flags, profile.RegistryFlags(profile.DefaultEndpoint)...),
		Action: produce,
	}
}

func produce(ctx context.Context, c *cli.Command) error {
	name, partition, err := destination(c)
	if err != nil {
		return err
	}
	topics := []string{name}
	t := &topic{name: topics[0], idempotent: !c.Bool("no-idempotence")}
	copier, err := newCopier(c, newSender(t), partition)
	if err != nil {
		return err
	}
	options := append(copier.options(), kgo.AllowAutoTopicCreation(), kgo.ClientID(private.ClientProduce), kgo.MetadataMinAge(MetadataMinAge))
	if !t.idempotent {
		options = append(options, kgo.DisableIdempotentWrite(), kgo.WithHooks(&repeatWarner{notice: copier.notice}))
	}
	return waits.With(ctx, c, connect.Patience{}, topics, "Write", func(ctx context.Context, cl *connect.Client, w *waits.Watch) error {
		seeds, err := cl.Seeds(ctx)
		if err != nil {
			return err
		}
		if len(seeds) == 0 {
			return fmt.Errorf("%w: start this cluster's daemons", registry.ErrNoBroker)
		}
		before := countPartitions(ctx, cl, topics[0])
		if before == 0 && copier.keepPartition { // a new topic may have too few partitions, and the copy would stop halfway
			return fmt.Errorf("--keep-partition: topic %s does not exist; create it with the partitions of the original: muster topics create %[1]s --partitions N", topics[0])
		}
		if before > 0 && int(copier.partition) >= before {
			return fmt.Errorf("--partition %d: topic %s has %s", copier.partition, topics[0], safetext.Count(before, "partition"))
		}
		k, err := cl.Dialer.NewClient(seeds, options...)
		if err != nil {
			return err
		}
		defer k.Close()
		copier.client, t.brokers = k, k
		w.Follow(copier.sent.Stage())
		err = cl.UntilRevoked(ctx, copier.run)
		// Kafka denies a producer its id, with the cluster's code, if it may write to no topic.
		denied := kafkaclient.IsDenial(err) || errors.Is(err, kerr.ClusterAuthorizationFailed)
		if denied && cl.InKafka(ctx) {
			for _, text := range cl.KafkaTroubles(ctx, topics, "Write") {
				err = fmt.Errorf("%w; %s", err, text)
			}
		}
		if before == 0 { // its name may be a typo
			if now := countPartitions(context.WithoutCancel(ctx), cl, topics[0]); now > 0 {
				output.Notice(c, "created topic %s with %s", topics[0], safetext.Count(now, "partition"))
			}
		}
		return err
	})
}

// destination reads the topic and the partition, which may be anyPartition. Only --partition takes orders-3, because
// as a topic that name is created.
func destination(c *cli.Command) (topic string, partition int32, _ error) {
	topics, partitions := c.Args().Slice(), []string{}
	if c.IsSet("topic") {
		topics = append(topics, c.String("topic"))
	}
	if text := c.String("partition"); c.IsSet("partition") && text != "-1" { // -1 is kcat's word for any
		partitions = append(partitions, text)
	}
	if len(topics) == 0 && len(partitions) == 1 && strings.ContainsAny(partitions[0], ":/") {
		topics, partitions = partitions, nil
	}
	if len(topics) != 1 {
		return "", 0, cmdline.WrongUse("want one topic, as an argument or with --topic; see: %s --help", cmdline.FullName(c))
	}
	topic = topics[0]
	if i := strings.IndexAny(topic, ":/"); i >= 0 {
		topic, partitions = topic[:i], append(partitions, topic)
	}
	if err := registry.ValidateTopicName(topic); err != nil {
		return "", 0, cmdline.WrongUse("%w", err)
	}
	if len(partitions) == 0 {
		return topic, anyPartition, nil
	}
	number, ok := cmdline.ParseOnePartition(topic, partitions[0])
	if !ok || len(partitions) > 1 {
		return "", 0, cmdline.WrongUse("--partition %s: want one partition of topic %s, from 0 to %d", strings.Join(partitions, " and "), topic, registry.MaxPartitions-1)
	}
	return topic, number, nil
}

// newCopier reads the flags that say how lines become records.
func newCopier(c *cli.Command, s *sender, partition int32) (*copier, error) {
	copier := &copier{
		sender:        s,
		input:         c.Reader,
		raw:           c.Bool("raw"),
		notice:        func(format string, args ...any) { output.Notice(c, format, args...) },
		partition:     partition,
		keepPartition: c.Bool("keep-partition"),
		nullEmpty:     c.Bool("null-empty"),
		allowExpired:  c.Bool("allow-expired"),
	}
	switch form := strings.ToLower(c.String("input")); {
	case form != inputText && form != output.JSON:
		return nil, cmdline.WrongUse("--input %q: want text or json; the records come from stdin", c.String("input"))
	case form == inputText && copier.keepPartition:
		return nil, cmdline.WrongUse("--keep-partition needs --input json")
	case copier.keepPartition && partition != anyPartition:
		return nil, cmdline.WrongUse("want either --partition or --keep-partition")
	case form == output.JSON && c.IsSet("key-separator"):
		return nil, cmdline.WrongUse("want either --key-separator or --input json, whose lines have a field for the key")
	case form == inputText:
		copier.splitter = &records.LineSplitter{Separator: records.ParseSeparator(c.String("key-separator")), Raw: copier.raw, NullEmpty: copier.nullEmpty}
		if c.IsSet("key-separator") && len(copier.splitter.Separator) == 0 {
			output.Notice(c, "the key separator is empty, so records have no key")
		}
	}
	for _, text := range c.StringSlice("header") {
		name, value, hasValue := strings.Cut(text, "=")
		hasRpksForm := !hasValue && strings.Contains(name, ":")
		if name == "" || hasRpksForm {
			return nil, cmdline.WrongUse("--header %q: want NAME=VALUE, or NAME for a null value", text)
		}
		h := kgo.RecordHeader{Key: name}
		if hasValue {
			h.Value = []byte(value)
		}
		copier.headers = append(copier.headers, h)
	}
	return copier, nil
}

// A repeatWarner says once that a write has got no answer. Without sequence numbers, the client's retry may store its records twice.
type repeatWarner struct {
	notice func(format string, args ...any)
	once   sync.Once
}

// OnBrokerE2E implements kgo.HookBrokerE2E.
func (w *repeatWarner) OnBrokerE2E(_ kgo.BrokerMetadata, key int16, request kgo.BrokerE2E) {
	if key == kmsg.Produce.Int16() && request.WriteErr == nil && request.ReadErr != nil {
		w.once.Do(func() {
			w.notice("warning: a write has got no answer, so with --no-idempotence some lines may be stored twice: %v", request.ReadErr)
		})
	}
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
