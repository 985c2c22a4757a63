package consume

import (
	"strings"
	"time"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/reading"
	"github.com/muster-io/muster/cmd/muster/internal/waits"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/rebalance/consumer"
	"github.com/muster-io/muster/registry"
)

// noticeOpen says where -e has ended at an open transaction. The records behind it would otherwise
// seem lost. It says nothing if the brokers do not tell.
func noticeOpen(c *cli.Command, cl *connect.Client, positions []consumer.Position) {
	ctx, cancel := cl.NewLimit(2 * waits.ProbeLimit)
	defer cancel()
	live, _, _ := registry.LiveBrokers(ctx, cl.Store, cl.Root)
	brokers, err := kafkagroup.Connect(cl.Dialer, live)
	if err != nil {
		return
	}
	defer brokers.Close()
	partitions := make([]registry.TopicPartition, len(positions))
	for i, at := range positions {
		partitions[i] = at.Partition.TopicPartition()
	}
	ends, _ := brokers.Ends(ctx, partitions, func(registry.TopicPartition) []int64 { return nil }, nil)
	var held []string
	var oldest *groupapi.OpenTransaction
	for i, p := range partitions {
		if t, first := ends.Open(p); t != nil && first == positions[i].End {
			held = append(held, safetext.Partition(p.Topic, p.Number))
			if oldest == nil || t.Age > oldest.Age {
				oldest = t
			}
		}
	}
	if oldest != nil && oldest.Age >= time.Second {
		brokers.Identify(ctx, oldest)
		output.Notice(c, "stopped at an open transaction in %s (%s, for %v); --isolation-level read_uncommitted reads on",
			safetext.List(held, reading.ShownUnread), oldest.Producer(), oldest.Age.Round(time.Second))
	}
}

// noticeReserved says that -e has left out the partitions of stopped members, which nobody reads now.
func noticeReserved(c *cli.Command, cl *connect.Client, group string) {
	ctx, cancel := cl.NewLimit(waits.ProbeLimit)
	defer cancel()
	prefix := cl.Root.Group(group).IDs()
	members, _, _ := registry.List(ctx, cl.Store, prefix, 0) // the reading has succeeded, so a failure only costs the notice
	for _, kv := range members {
		id := strings.TrimPrefix(kv.Key, prefix)
		if rec, err := registry.ParseConsumer(kv); err == nil && rec.Reserved != "" && id != c.String("id") {
			output.Notice(c, "member %s has stopped, and its partitions are reserved, so this command has not read them", safetext.Name(id))
		}
	}
}
