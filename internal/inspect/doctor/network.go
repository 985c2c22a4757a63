package doctor

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/inspect/watch"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// answerLimit is how long a broker has to accept a connection and answer.
const answerLimit = 5 * time.Second

// askedAtOnce bounds how many brokers are asked at a time.
const askedAtOnce = 16

// Network returns the Doctor.Ask that puts the questions to the brokers themselves, through d.
func Network(d groupapi.Dialer) func(context.Context, Questions) Probes {
	return func(ctx context.Context, q Questions) Probes { return askNetwork(ctx, d, q) }
}

func askNetwork(ctx context.Context, d groupapi.Dialer, q Questions) Probes {
	q.dialer = client.WithRegistry(d, q.store, q.root)
	q.timeouts = new(timeouts)
	p := Probes{Answers: map[int32]string{}, disks: map[int32]diskState{}, links: map[int32]*KafkaLink{}, foreign: map[int32]bool{}}
	var mu sync.Mutex
	alive, reaching := map[int32]registry.BrokerRecord{}, map[int32]registry.BrokerRecord{}
	ids := slices.Collect(maps.Keys(q.Brokers))
	contain.Each(len(ids), askedAtOnce, func(i int) {
		id, rec := ids[i], q.Brokers[ids[i]]
		var disk diskState
		_, err := ask(ctx, q.dialer, rec)
		if err == nil {
			disk, err = askDisk(ctx, q.dialer, rec, q.led[id], q.kafka != nil)
		}
		var link *KafkaLink
		if err == nil && q.kafka != nil {
			var failure error
			link, failure = askLink(ctx, q.dialer, rec)
			q.timeouts.note("Kafka", failure)
		}
		mu.Lock()
		defer mu.Unlock()
		p.disks[id], p.links[id] = disk, link
		if link != nil && link.Trouble == nil {
			reaching[id] = rec
		}
		if err != nil {
			p.Answers[id] = err.Error()
			p.foreign[id] = errors.Is(err, client.ErrOtherCluster)
			return
		}
		p.Answers[id] = ""
		alive[id] = rec
	})
	var work contain.Group
	work.Go(func() { p.certificates = askCertificates(ctx, alive, q) })
	work.Go(func() { p.advertised = askAdvertised(ctx, q.dialer, alive) })
	work.Go(func() { p.transactions = askTransactions(ctx, alive, q) })
	var keys []registry.KV
	for id := range alive {
		keys = append(keys, q.brokerKeys[id])
	}
	work.Go(func() {
		observed := watch.AskBrokers(ctx, q.dialer, q.root, keys, "")
		p.observed = observed.Groups
		if observed.Status != nil {
			p.troubles = observed.Status.Troubles
		}
		if observed.Late {
			q.timeouts.add("the progress of groups")
		}
	})
	p.Classic, p.protocols = askKafkaGroups(ctx, alive, q)
	work.Go(func() { p.kafka = askKafka(ctx, q.dialer, reaching, q.kafka, p.Classic, q.timeouts) })
	p.askOffsets(ctx, alive, q)
	work.Wait()
	p.timedOut = q.timeouts.subjects
	return p
}

// askOffsets sets Committed, Starts and Ends. The logs come last, so that a valid commit never
// seems to be past the end.
func (p *Probes) askOffsets(ctx context.Context, alive map[int32]registry.BrokerRecord, q Questions) {
	names := slices.Clone(q.Groups)
	for name, protocol := range p.protocols {
		if protocol != registry.ProtocolShare {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	p.Committed = askCommitted(ctx, q.dialer, alive, slices.Compact(names), q.timeouts)
	partitions := slices.Clone(q.Partitions)
	for name := range p.protocols {
		for committed := range p.Committed[name] {
			if partition, ok := q.withHome(committed); ok {
				partitions = append(partitions, partition)
			}
		}
	}
	slices.SortFunc(partitions, registry.ComparePartitions)
	partitions = slices.Compact(partitions)
	var work contain.Group
	work.Go(func() { p.Starts = askLogs(ctx, alive, q, partitions, groupapi.Earliest) })
	p.Ends = askLogs(ctx, alive, q, partitions, groupapi.Latest)
	work.Wait()
}

// askLogs returns the offsets of the logs for a timestamp, as far as their leaders tell.
func askLogs(ctx context.Context, alive map[int32]registry.BrokerRecord, q Questions, partitions []registry.Partition, timestamp int64) map[registry.Partition]int64 {
	brokers, err := kafkagroup.Connect(q.dialer, alive)
	if err != nil {
		return nil
	}
	defer brokers.Close()
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	asked := make([]registry.TopicPartition, len(partitions))
	for i, p := range partitions {
		asked[i] = p.TopicPartition()
	}
	offsets, err := brokers.ListOffsets(ctx, asked, timestamp)
	q.timeouts.note("the offsets of logs", err)
	found := map[registry.Partition]int64{}
	for i, p := range partitions {
		if offset, known := offsets[asked[i]]; known {
			found[p] = offset
		}
	}
	return found
}

// askAdvertised tries the advertised addresses of the brokers that may have answered at their inner ones.
func askAdvertised(ctx context.Context, d groupapi.Dialer, alive map[int32]registry.BrokerRecord) map[int32]error {
	errs := map[int32]error{}
	var mu sync.Mutex
	var work contain.Group
	for id, rec := range alive {
		work.Go(func() {
			err := client.CheckAdvertised(ctx, d, rec.Address())
			mu.Lock()
			defer mu.Unlock()
			errs[id] = err
		})
	}
	work.Wait()
	return errs
}

// askCommitted asks the coordinators what groups have in the topic.
func askCommitted(ctx context.Context, d groupapi.Dialer, alive map[int32]registry.BrokerRecord, list []string, late *timeouts) map[string]map[registry.TopicPartition]int64 {
	if len(list) == 0 {
		return nil
	}
	client, err := kafkagroup.Connect(d, alive)
	if err != nil {
		return nil
	}
	defer client.Close()
	ctx, cancel := context.WithTimeout(ctx, silenceLimit)
	defer cancel()
	fetched, err := client.Fetch(ctx, list...)
	late.note("committed offsets", err)
	var failed []string
	if partial, ok := errors.AsType[*groupapi.PartialError](err); ok {
		failed = partial.Groups
	} else if err != nil {
		return nil
	}
	found := map[string]map[registry.TopicPartition]int64{}
	for _, group := range list {
		if _, unknown := slices.BinarySearch(failed, group); unknown {
			continue
		}
		found[group] = map[registry.TopicPartition]int64{}
		for p, o := range fetched[group] {
			found[group][p] = o.Offset
		}
	}
	return found
}

// ask returns how many kinds of requests a broker supports, or why it does not answer.
func ask(ctx context.Context, d groupapi.Dialer, rec registry.BrokerRecord) (int, error) {
	versions, err := askVersions(ctx, d, rec, kmsg.Tags{})
	if err != nil {
		return 0, err
	}
	return len(versions.ApiKeys), nil
}

// askVersions sends ApiVersions to a broker. tags may hold further questions.
func askVersions(ctx context.Context, d groupapi.Dialer, rec registry.BrokerRecord, tags kmsg.Tags) (*kmsg.ApiVersionsResponse, error) {
	ctx, cancel := context.WithTimeout(ctx, answerLimit)
	defer cancel()
	client, err := d.NewClient([]string{rec.Address()}, kgo.RequestRetries(0))
	if err != nil {
		return nil, err
	}
	defer client.Close()
	request := kmsg.NewPtrApiVersionsRequest()
	request.ClientSoftwareName, request.ClientSoftwareVersion = "muster", "0"
	request.UnknownTags = tags
	response, err := client.SeedBrokers()[0].Request(ctx, request)
	if err != nil {
		return nil, err
	}
	versions, ok := response.(*kmsg.ApiVersionsResponse)
	if !ok {
		return nil, fmt.Errorf("unexpected answer %T", response)
	}
	return versions, kerr.ErrorForCode(versions.ErrorCode)
}
