package topics

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/cmd/muster/internal/admin"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/topicadmin"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// DeletedTopic is the result of deleting one topic.
type DeletedTopic struct {
	Topic       string `json:"topic"`
	TopicID     string `json:"topic_id"`
	Partitions  int    `json:"partitions"`
	Groups      int    `json:"groups"`
	Owners      int64  `json:"owners"`
	Offsets     int64  `json:"offsets"`
	OffsetsKept bool   `json:"offsets_kept"`
	Resumed     bool   `json:"resumed"` // the deletion had been begun before
	// Kafka reports that Kafka has deleted the topic. The daemon does not count groups, owners and offsets.
	Kafka bool `json:"kafka,omitempty"`

	uncounted bool // a daemon has deleted the owners and offsets
}

// deletionLimit bounds the deletion of one topic: it visits every group.
const deletionLimit = 2 * time.Minute

func deleteTopics(c *cli.Context) error {
	names := c.Args().Slice()
	if len(names) == 0 {
		return cmdline.WrongUse("want the names of topics; see: %s --help", c.Command.HelpName)
	}
	if err := output.Check(c); err != nil {
		return err
	}
	return connect.WithClient(c, func(ctx context.Context, cl *connect.Client) error {
		list := []DeletedTopic{}
		var failed error
		for _, name := range names {
			d, err := deleteTopic(ctx, c, cl, name)
			if err != nil {
				// What was deleted before is told all the same.
				failed = err
				break
			}
			list = append(list, d)
		}
		err := output.Show(c, list, func(w io.Writer) {
			for _, d := range list {
				printDeleted(w, d)
			}
		})
		return errors.Join(failed, err)
	})
}

func deleteTopic(ctx context.Context, c *cli.Context, cl *connect.Client, name string) (DeletedTopic, error) {
	ctx, cancel := context.WithTimeout(ctx, deletionLimit)
	defer cancel()
	d, err := registry.DeleteTopic(ctx, cl.Store, cl.Root, name, registry.DeleteOptions{KeepOffsets: c.Bool("keep-offsets")})
	byACL := errors.Is(err, registry.ErrPermission) && !c.Bool("keep-offsets") && cl.IsWorker(ctx)
	if byACL || errors.Is(err, registry.ErrInKafka) {
		return deleteThroughDaemon(ctx, c, cl, name)
	}
	if errors.Is(err, registry.ErrNoTopic) {
		return DeletedTopic{}, fmt.Errorf("no topic %s: list the topics with: muster topics list", name)
	}
	return DeletedTopic{Topic: d.Topic, TopicID: d.TopicID, Partitions: d.Partitions, Groups: d.Groups, Owners: d.Owners,
		Offsets: d.Offsets, OffsetsKept: d.OffsetsKept, Resumed: d.Resumed}, err
}

func printDeleted(w io.Writer, d DeletedTopic) {
	if d.uncounted {
		fmt.Fprintf(w, "deleted topic %s%s: %s, with their owners and offsets\n", d.Topic, onlyIf(d.Kafka, " in Kafka"), safetext.Count(d.Partitions, "partition"))
		return
	}
	what := "deleted topic"
	if d.Resumed {
		what = "finished the deletion of topic"
	}
	offsets := safetext.Count(d.Offsets, "offset")
	if d.OffsetsKept {
		offsets = "no offsets (they are kept)"
	}
	fmt.Fprintf(w, "%s %s: %s, and in %s %s and %s\n", what, d.Topic, safetext.Count(d.Partitions, "partition"), safetext.Count(d.Groups, "group"), safetext.Count(d.Owners, "owner"), offsets)
}

func deleteThroughDaemon(ctx context.Context, c *cli.Context, cl *connect.Client, name string) (DeletedTopic, error) {
	if c.Bool("keep-offsets") {
		return DeletedTopic{}, fmt.Errorf("topic %s is not deleted: Kafka deletes a topic's offsets with it, so --keep-offsets cannot work; save them with: muster offsets export", name)
	}
	d, err := topicadmin.Read(ctx, cl, name)
	if err != nil {
		return DeletedTopic{}, err
	}
	err = topicadmin.WithKafka(c, cl, func(ctx context.Context, kafka admin.Client) error { return kafka.Delete(ctx, name) })
	if err != nil {
		return DeletedTopic{}, fmt.Errorf("delete topic %s%s: %w", name, onlyIf(d.Kafka, " in Kafka"), err)
	}
	return DeletedTopic{Topic: name, TopicID: d.TopicID, Partitions: len(d.Partitions), Kafka: d.Kafka, uncounted: true}, nil
}
