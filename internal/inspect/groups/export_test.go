package groups

import (
	"context"

	"github.com/muster-io/muster/internal/kafka/checkup"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// localBrokers are daemons without --kafka.
type localBrokers interface {
	Topic
	offsetLister
	Close()
}

type withoutKafka struct{ localBrokers }

func (b withoutKafka) Ends(ctx context.Context, partitions []registry.TopicPartition, _ func(registry.TopicPartition) []int64, _ *groupapi.Probes) (groupapi.Ends, error) {
	found, err := b.ListOffsets(ctx, partitions, groupapi.Latest)
	return groupapi.Ends{Offsets: found}, err
}

func (withoutKafka) Identify(context.Context, ...*groupapi.OpenTransaction) {}

// AskInstead makes the Observer ask client, and dial no broker.
func (o *Observer) AskInstead(client localBrokers) {
	o.connect = func(map[int32]registry.BrokerRecord, groupapi.Dialer) (brokerClient, error) {
		return withoutKafka{client}, nil
	}
	o.CheckWith(func(int32) (checkup.Report, error) { return checkup.Report{}, nil })
}

// CheckWith makes the Observer get the daemons' reports from ask.
func (o *Observer) CheckWith(ask func(id int32) (checkup.Report, error)) {
	o.examine = func(map[int32]registry.BrokerRecord, groupapi.Dialer) (examiner, error) {
		return examinerFunc(ask), nil
	}
}

type examinerFunc func(id int32) (checkup.Report, error)

func (examinerFunc) Close() {}

func (f examinerFunc) Ask(_ context.Context, id int32, _ registry.BrokerRecord) (checkup.Report, error) {
	return f(id)
}
