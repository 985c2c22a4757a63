// Package topicadmin describes topics, and reaches those in Kafka through a daemon.
package topicadmin

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/cmd/muster/internal/admin"
	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/internal/kafka/upstreaminfo"
	"github.com/muster-io/muster/registry"
)

// Creator returns the function with which an import creates topics in the Kafka behind the daemons.
func Creator(cl *connect.Client) func(context.Context, string, int32) error {
	return func(_ context.Context, topic string, partitions int32) error {
		return WithKafka(cl, func(ctx context.Context, kafka admin.Client) error {
			_, err := kafka.Create(ctx, kmsg.CreateTopicsRequestTopic{Topic: topic, NumPartitions: partitions, ReplicationFactor: -1})
			return err
		})
	}
}

// SuitsEtcdStore reports whether a new offsets topic belongs in etcd. If etcd has two members,
// the loss of either would stop all groups.
func SuitsEtcdStore(ctx context.Context, cl *connect.Client, brokers map[int32]registry.BrokerRecord) bool {
	if len(brokers) < 2 {
		return false
	}
	members, _ := cl.Store.Members(ctx) // an etcd that hides them is external, and has no daemon inside
	return members != 2
}

// WithKafka runs f with its own time limit, because Kafka may take longer than the registry.
// A worker's profile changes all topics in this way, since only the daemons can apply its ACLs to them.
func WithKafka(cl *connect.Client, f func(context.Context, admin.Client) error) error {
	ctx, cancel := cl.NewLimit(2 * admin.ChangeLimit)
	defer cancel()
	report, address, err := chooseDaemon(ctx, cl)
	switch {
	case errors.Is(err, registry.ErrNoBroker):
		return fmt.Errorf("%w: only a daemon can reach Kafka; start this cluster's daemons", err)
	case err != nil:
		return err
	case report.Trouble != "":
		return connect.UnreachableKafka(report)
	}
	kafka, err := admin.Open(cl.Dialer, address)
	if err != nil {
		return err
	}
	defer kafka.Close()
	return f(ctx, kafka)
}

func chooseDaemon(ctx context.Context, cl *connect.Client) (upstreaminfo.Report, string, error) {
	if !cl.IsWorker(ctx) { // the report needs a right on the cluster
		return cl.AskAboutKafka(ctx)
	}
	seeds, err := cl.Seeds(ctx)
	if len(seeds) == 0 {
		return upstreaminfo.Report{}, "", cmp.Or(err, registry.ErrNoBroker)
	}
	return upstreaminfo.Report{}, seeds[0], nil
}
