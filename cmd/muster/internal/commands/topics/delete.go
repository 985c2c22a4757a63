package topics

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/admin"
	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/topicadmin"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/offsets/transfer"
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

func deleteTopics(ctx context.Context, c *cli.Command) error {
	names := c.Args().Slice()
	if len(names) == 0 {
		return cmdline.WrongUse("want the names of topics; see: %s --help", cmdline.FullName(c))
	}
	if err := output.Check(c); err != nil {
		return err
	}
	return connect.WithClient(ctx, c, func(ctx context.Context, cl *connect.Client) error {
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

func deleteTopic(ctx context.Context, c *cli.Command, cl *connect.Client, name string) (DeletedTopic, error) {
	ctx, cancel := context.WithTimeout(ctx, deletionLimit)
	defer cancel()
	options := registry.DeleteOptions{KeepOffsets: c.Bool("keep-offsets")}
	if options.KeepOffsets {
		options.If = func(rec registry.TopicRecord) error { return checkOffsetsCanStay(ctx, cl, name, rec) }
	}
	d, err := registry.DeleteTopic(ctx, cl.Store, cl.Root, name, options)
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

// checkOffsetsCanStay fails unless all offsets of a topic are known to be in the registry. An offset in
// __consumer_offsets names its topic's id, so it never applies to a later topic, and the daemons delete it.
func checkOffsetsCanStay(ctx context.Context, cl *connect.Client, topic string, rec registry.TopicRecord) error {
	if rec.NoLog || rec.Kafka { // Kafka has deleted that topic already, or else the deletion is refused
		return nil
	}
	groups, err := groupsInOffsetsTopic(ctx, cl, topic)
	switch {
	case err != nil:
		return fmt.Errorf("--keep-offsets cannot keep offsets in __consumer_offsets, and it is unknown whether a group has any: %w", err)
	case len(groups) > 0:
		return fmt.Errorf("--keep-offsets cannot keep the offsets in __consumer_offsets of %s %s; save all offsets with: muster offsets export --format json, "+
			"then delete the topic without that flag, and import them for the next one with --out-of-range keep", "group"+onlyIf(len(groups) > 1, "s"), safetext.List(groups, 10))
	}
	return nil
}

// groupsInOffsetsTopic returns the groups that have an offset of a topic in __consumer_offsets, sorted.
func groupsInOffsetsTopic(ctx context.Context, cl *connect.Client, topic string) (found []string, err error) {
	err = cl.ReadStores(ctx, transfer.Which{Topic: true}, func(s connect.Stores) error {
		if s.Topic == nil { // nobody has committed there yet
			return nil
		}
		listed, err := s.Topic.Groups(ctx)
		if err != nil {
			return err
		}
		if s.Brokers.HidesGroups() {
			return errors.New("this user may not describe all groups")
		}
		var names []string
		for _, g := range listed {
			names = append(names, g.Name)
		}
		committed, err := s.Topic.Fetch(ctx, names...)
		for _, name := range names {
			for p := range committed[name] {
				if p.Topic == topic {
					found = append(found, name)
					break
				}
			}
		}
		return err
	})
	return found, err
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

func deleteThroughDaemon(ctx context.Context, c *cli.Command, cl *connect.Client, name string) (DeletedTopic, error) {
	if c.Bool("keep-offsets") {
		return DeletedTopic{}, fmt.Errorf("topic %s is not deleted: Kafka deletes a topic's offsets with it, so --keep-offsets cannot work; save them with: muster offsets export", name)
	}
	d, err := topicadmin.Read(ctx, cl, name)
	if err != nil {
		return DeletedTopic{}, err
	}
	err = topicadmin.WithKafka(cl, func(ctx context.Context, kafka admin.Client) error { return kafka.Delete(ctx, name) })
	if err != nil {
		return DeletedTopic{}, fmt.Errorf("delete topic %s%s: %w", name, onlyIf(d.Kafka, " in Kafka"), err)
	}
	return DeletedTopic{Topic: name, TopicID: d.TopicID, Partitions: len(d.Partitions), Kafka: d.Kafka, uncounted: true}, nil
}
