package connect

import (
	"context"
	"io"
	"strings"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// A DeletionReport collects what a command has deleted of its groups.
type DeletionReport struct {
	texts   []string
	lines   []string // the offsets that were deleted in Kafka
	notices []string
	// example is the first group that was deleted, and inTopic says that it had offsets in the topic.
	example string
	inTopic bool
}

// Add adds the sentences about one group.
func (r *DeletionReport) Add(group string, inTopic bool, kafka transfer.InKafka, texts ...string) {
	r.texts = append(r.texts, texts...)
	r.lines = append(r.lines, kafka.Lines...)
	if len(kafka.Left) > 0 {
		r.notices = append(r.notices, kafkagroup.LeftText(group, kafka.Left))
	}
	if r.example == "" && len(texts) > 0 {
		r.example, r.inTopic = group, inTopic
	}
}

// ShowDeletion prints a deletion and the way back. If offsets were deleted in Kafka, its output is a file that muster offsets import reads.
func (cl *Client) ShowDeletion(ctx context.Context, c *cli.Command, facts any, r DeletionReport) error {
	err := output.Show(c, facts, func(w io.Writer) {
		comment := ""
		if len(r.lines) > 0 {
			comment = "# "
			r.lines = append([]string{transfer.TopicMark}, r.lines...)
		}
		for _, text := range r.texts {
			output.Say(w, "%s%s", comment, text)
		}
		for _, line := range r.lines {
			output.Say(w, "%s", line)
		}
	})
	for _, text := range r.notices {
		output.Notice(c, "%s", text)
	}
	switch {
	case output.WantsData(c):
	case len(r.lines) > 0:
		output.Notice(c, "no backup has the offsets in Kafka; if that was a mistake, save the lines above, and run: muster offsets import FILE --store topic")
	case r.example == "":
	case !r.inTopic || cl.InKafka(ctx) || cl.hasOffsetsTopicInEtcd(ctx):
		output.Notice(c, "if that was a mistake, a backup of the registry may have the offsets: muster offsets import FILE.backup --group %s", safetext.ShellWord(r.example))
	}
	return err
}

// hasOffsetsTopicInEtcd reports false in doubt.
func (cl *Client) hasOffsetsTopicInEtcd(ctx context.Context) bool {
	kv, _, _ := registry.GetKey(ctx, cl.Store, cl.Root.TopicConfig(registry.OffsetsTopic))
	if kv == nil {
		return false
	}
	rec, _ := registry.ParseTopicConfig(*kv)
	return strings.TrimSpace(rec.Config[registry.SettingStore]) == registry.StoreEtcd
}
