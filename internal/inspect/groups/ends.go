package groups

import (
	"context"
	"time"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// endsLimit bounds the question to the brokers: a description without log ends is
// better than none.
const endsLimit = 5 * time.Second

// AskLogs asks the given brokers where the logs of partitions start and end. It leaves out those that no broker tells in time.
func AskLogs(ctx context.Context, d groupapi.Dialer, brokers map[int32]registry.BrokerRecord, partitions []registry.Partition) (starts, ends map[registry.Partition]int64) {
	ctx, cancel := context.WithTimeout(ctx, endsLimit)
	defer cancel()
	found := askLogs(ctx, d, brokers, partitions, groupapi.Earliest, groupapi.Latest)
	return found[0], found[1]
}

// askLogs returns the offsets for each timestamp. It asks concurrently, so that a silent
// broker does not use up the time of the later questions.
func askLogs(ctx context.Context, d groupapi.Dialer, brokers map[int32]registry.BrokerRecord, partitions []registry.Partition, timestamps ...int64) []map[registry.Partition]int64 {
	found := make([]map[registry.Partition]int64, len(timestamps))
	if len(partitions) == 0 {
		return found
	}
	client, err := kafkagroup.Connect(d, brokers)
	if err != nil {
		return found
	}
	defer client.Close()
	var wg contain.Group
	for i, timestamp := range timestamps {
		wg.Go(func() { found[i], _ = listOffsets(ctx, client, partitions, timestamp) })
	}
	wg.Wait()
	return found
}

type offsetLister interface {
	ListOffsets(ctx context.Context, partitions []registry.TopicPartition, timestamp int64) (map[registry.TopicPartition]int64, error)
}

func listOffsets(ctx context.Context, client offsetLister, partitions []registry.Partition, timestamp int64) (map[registry.Partition]int64, error) {
	asked := allOnBroker(partitions)
	logs, err := client.ListOffsets(ctx, asked, timestamp)
	found := make(map[registry.Partition]int64, len(logs))
	for i, p := range partitions { // more than one of a number if offsets are kept under several homes
		if offset, ok := logs[asked[i]]; ok {
			found[p] = offset
		}
	}
	return found, err
}

func allOnBroker(partitions []registry.Partition) []registry.TopicPartition {
	list := make([]registry.TopicPartition, len(partitions))
	for i, p := range partitions {
		list[i] = onBroker(p)
	}
	return list
}
