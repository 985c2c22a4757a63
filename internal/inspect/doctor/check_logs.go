package doctor

import (
	"context"
	"fmt"
	"slices"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

const offsetsTopic = registry.OffsetsTopic

// partitionsPerProbe keeps a request well below a broker's limits.
const partitionsPerProbe = 2000

// diskState is what a broker says about its logs.
type diskState struct {
	full    bool
	offline []registry.TopicPartition // sorted
}

// askDisk asks a broker whether it has room, and which of the partitions that it leads
// have no usable log.
func askDisk(ctx context.Context, d groupapi.Dialer, rec registry.BrokerRecord, led []registry.TopicPartition, inKafka bool) (state diskState, err error) {
	client, err := d.NewClient([]string{rec.Address()})
	if err != nil {
		return state, err
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	broker := client.SeedBrokers()[0]
	codes := map[registry.TopicPartition]int16{}
	led = slices.SortedFunc(slices.Values(led), groupapi.ComparePartitions)
	for part := range slices.Chunk(led, partitionsPerProbe) {
		res, err := logEndsRequest(part).RequestWith(ctx, broker)
		if err != nil {
			return state, fmt.Errorf("ask for its log ends: %w", err)
		}
		for _, t := range res.Topics {
			for _, p := range t.Partitions {
				codes[registry.TopicPartition{Topic: t.Topic, Number: p.Partition}] = p.ErrorCode
			}
		}
	}
	req := kmsg.NewPtrDescribeLogDirsRequest()
	if inKafka { // a question about all topics would also go to Kafka
		req.Topics = []kmsg.DescribeLogDirsRequestTopic{{Topic: offsetsTopic}}
		for _, p := range led {
			req.Topics[0].Partitions = append(req.Topics[0].Partitions, p.Number)
		}
	}
	res, err := req.RequestWith(ctx, broker)
	if err != nil {
		return state, fmt.Errorf("ask for its log directory: %w", err)
	}
	for _, dir := range res.Dirs[:min(len(res.Dirs), 1)] { // further directories are Kafka's
		state.full = state.full || dir.UsableBytes == 0
		for _, t := range dir.Topics {
			for _, p := range t.Partitions {
				delete(codes, registry.TopicPartition{Topic: t.Topic, Number: p.Partition})
			}
		}
	}
	// The directory lists only healthy logs. Of the others, a failed one can still be read,
	// and one that is merely being opened has another error.
	for _, p := range led {
		if code, unlisted := codes[p]; unlisted && (code == 0 || code == kerr.KafkaStorageError.Code) {
			state.offline = append(state.offline, p)
		}
	}
	return state, nil
}

func logEndsRequest(sorted []registry.TopicPartition) *kmsg.ListOffsetsRequest {
	req := kmsg.NewPtrListOffsetsRequest()
	for i, p := range sorted {
		if i == 0 || sorted[i-1].Topic != p.Topic {
			req.Topics = append(req.Topics, kmsg.ListOffsetsRequestTopic{Topic: p.Topic})
		}
		t, q := &req.Topics[len(req.Topics)-1], kmsg.NewListOffsetsRequestTopicPartition()
		q.Partition, q.Timestamp = p.Number, groupapi.Latest
		t.Partitions = append(t.Partitions, q)
	}
	return req
}

// checkDisk reports each kind of trouble once per broker, which may lead thousands of
// partitions.
func (c *checker) checkDisk(id int32, kv registry.KV) {
	state := c.probes.disks[id]
	if state.full {
		c.find(CodeDiskFull, kv, fmt.Sprintf("the disk of daemon %d is full", id))
	}
	byCode := map[Code][]registry.TopicPartition{}
	for _, p := range state.offline {
		code := CodeLogOffline
		if p.Topic == offsetsTopic {
			code = CodeCoordinatorOffline
		}
		byCode[code] = append(byCode[code], p)
	}
	for code, list := range byCode {
		what := safetext.More(fmt.Sprintf("daemon %d cannot use the log of %s", id, safetext.Partition(list[0].Topic, list[0].Number)), len(list)-1)
		moving := span{c.root.PartitionState(list[0].Topic, list[0].Number), false}
		f := c.suspect(code, kv, what, append(c.aroundTopic(list[0].Topic), moving)...)
		f.lease = 0 // the broker is alive
	}
}
