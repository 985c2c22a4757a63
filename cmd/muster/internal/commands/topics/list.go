package topics

import (
	"context"
	"fmt"
	"io"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/topicadmin"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

type topicSummary struct {
	Topic      string `json:"topic"`
	Partitions int    `json:"partitions"`
	TopicID    string `json:"topic_id"`
	NoLog      bool   `json:"no_log"`
	Kafka      bool   `json:"kafka,omitempty"`
}

func listTopics(ctx context.Context, c *cli.Command) error {
	if err := cmdline.NoArguments(c); err != nil {
		return err
	}
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		kvs, _, err := registry.List(ctx, cl.Store, cl.Root.Topics(), 0)
		if err != nil {
			return fmt.Errorf("list topics: %w", err)
		}
		list := []topicSummary{}
		var gone []string
		for _, kv := range kvs {
			name, rec, ok, err := cl.Root.ParseTopic(kv)
			switch {
			case err != nil:
				cl.Warn([]error{err})
			case ok && rec.Gone != "":
				gone = append(gone, name)
			case ok:
				list = append(list, topicSummary{name, len(rec.Partitions), rec.TopicID, rec.NoLog, rec.Kafka})
			}
		}
		if len(gone) > 0 && !output.WantsData(c) {
			defer output.Notice(c, "gone from Kafka: %s; see: muster doctor", safetext.List(gone, output.ShownTroubles))
		}
		if len(list) == 0 && !output.WantsData(c) {
			defer output.Notice(c, "none yet: muster topics create NAME")
		}
		return output.Show(c, list, func(w io.Writer) {
			output.Row(w, "TOPIC", "PARTITIONS", "ID", "LOG")
			for _, t := range list {
				log := "yes"
				if t.NoLog {
					log = "no"
				} else if t.Kafka {
					log = topicadmin.StoreKafka
				}
				output.Row(w, t.Topic, t.Partitions, t.TopicID, log)
			}
		})
	})
}
