package topics

import (
	"context"
	"fmt"
	"io"
	"maps"
	"slices"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/topicadmin"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/registry"
)

func describeTopic(ctx context.Context, c *cli.Command) error {
	name, err := cmdline.OneArgument(c, "the topic's name")
	if err != nil {
		return err
	}
	return connect.WithTool(ctx, c, func(ctx context.Context, cl *connect.Client) error {
		d, err := topicadmin.Read(ctx, cl, name)
		if err != nil {
			return err
		}
		topicadmin.AddOffsets(ctx, cl, d)
		if d.LogError != "" && !output.WantsData(c) {
			defer output.Notice(c, "some log ends are unknown: %s", d.LogError)
		}
		if d.Kafka {
			if d.Gone == "" {
				topicadmin.AddKafkaState(ctx, cl, d)
			}
			return output.Show(c, d, func(w io.Writer) { printKafkaTopic(w, d) })
		}
		return output.Show(c, d, func(w io.Writer) {
			fmt.Fprintf(w, "topic %s, id %s, %s%s\n", d.Topic, d.TopicID, safetext.Count(len(d.Partitions), "partition"), without(d.NoLog))
			for _, k := range slices.Sorted(maps.Keys(d.Config)) {
				note := ""
				if slices.Contains(d.NotHonoured, k) {
					note = " (stored, not honoured yet)"
				}
				output.Say(w, "%s=%s%s", k, d.Config[k], note)
			}
			for _, id := range d.BrokersDown {
				fmt.Fprintf(w, "daemon %d is down\n", id)
			}
			printPartitions(w, d)
		})
	})
}

// printPartitions shows the store only for a topic that is in etcd, or has the setting.
func printPartitions(w io.Writer, d *topicadmin.Description) {
	header := []any{"PARTITION", "BROKER", "LEADER", "EPOCH", "REPLICAS", "ISR", "OFFLINE"}
	if n := d.InEtcd(); n > 0 || d.Config[registry.SettingStore] != "" {
		fmt.Fprintf(w, "%s in etcd, %d on disk\n", safetext.Count(n, "partition"), len(d.Partitions)-n)
		header = append(header, "STORE")
	}
	output.Row(w, append(header, "LOG-START", "LOG-END")...)
	for _, p := range d.Partitions {
		cells := []any{p.Partition, p.Broker, output.Or(p.Leader, "-"), output.Or(p.LeaderEpoch, "-"), output.Ints(p.Replicas), output.Ints(p.ISR), output.Ints(p.Offline), output.Or(p.Store, "-")}
		output.Row(w, append(cells[:len(header)], output.Or(p.LogStart, "-"), output.Or(p.LogEnd, "-"))...)
	}
}

// printKafkaTopic omits the home broker, which would pass for one of Kafka's.
func printKafkaTopic(w io.Writer, d *topicadmin.Description) {
	fmt.Fprintf(w, "topic %s, id %s, %s, in Kafka\n", d.Topic, d.TopicID, safetext.Count(len(d.Partitions), "partition"))
	if d.Gone != "" {
		fmt.Fprintf(w, "gone since %s: Kafka no longer has it, or --kafka-topics excludes it\n", output.When(millis.Parse(d.Gone)))
	}
	if d.KafkaError != "" {
		output.Say(w, "%s", d.KafkaError)
	}
	for _, right := range d.KafkaLacks {
		output.Say(w, "the daemons' user lacks the right %s on it", right)
	}
	for _, k := range slices.Sorted(maps.Keys(d.Config)) {
		output.Say(w, "%s=%s", k, d.Config[k])
	}
	for _, id := range d.BrokersDown {
		fmt.Fprintf(w, "Kafka's broker %d is down\n", id)
	}
	output.Row(w, "PARTITION", "LEADER", "EPOCH", "REPLICAS", "ISR", "OFFLINE", "LOG-START", "LOG-END")
	for _, p := range d.Partitions {
		output.Row(w, p.Partition, output.Or(p.Leader, "-"), output.Or(p.LeaderEpoch, "-"), output.Ints(p.Replicas), output.Ints(p.ISR), output.Ints(p.Offline), output.Or(p.LogStart, "-"), output.Or(p.LogEnd, "-"))
	}
}
