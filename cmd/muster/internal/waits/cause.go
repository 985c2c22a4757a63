package waits

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/internal/base/safetext"
	kafkaclient "github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

const (
	// ProbeLimit bounds each question with which the watch looks for the cause of a wait.
	ProbeLimit = 2 * time.Second
	// shownCauses is how many causes a message names.
	shownCauses = 4
)

// cause completes the sentence "waiting for …".
func (w *Watch) cause(ctx context.Context, stage *Stage) string {
	cl := w.Client.Load()
	if cl == nil {
		return "etcd at " + w.c.String("etcd-endpoints") + ", which does not answer yet"
	}
	var partitions []registry.TopicPartition
	if stage.Partitions != nil {
		partitions = stage.Partitions()
	}
	var causes, atBrokers []string
	limited, cancel := context.WithTimeout(ctx, ProbeLimit)
	err := w.readBrokers(limited, cl)
	inKafka := err == nil && cl.InKafka(limited)
	cancel()
	switch {
	case errors.Is(err, registry.ErrNoLeader):
		causes = append(causes, "etcd, which has no quorum")
	case errors.Is(err, registry.ErrUnreachable):
		causes = append(causes, "etcd, which cannot be reached")
	case err != nil:
		causes = append(causes, "etcd, which does not answer in time")
	}
	var asking sync.WaitGroup
	asking.Go(func() { atBrokers = w.brokerCauses(ctx, cl, partitions) })
	if inKafka {
		limited, cancel := context.WithTimeout(ctx, 2*ProbeLimit)
		defer cancel()
		for _, text := range cl.KafkaTroubles(limited, w.topics, w.right) {
			causes = append(causes, "Kafka: "+text)
		}
	}
	asking.Wait()
	if !inKafka || causes == nil { // the daemons' errors would only repeat Kafka's
		causes = append(causes, atBrokers...)
	}
	if len(causes) > 0 {
		return safetext.More(strings.Join(causes[:min(len(causes), shownCauses)], ", and "), len(causes)-shownCauses)
	}
	if retried := w.retried.Load(); retried != nil {
		if failure, ok := strings.CutPrefix(*retried, "handler failed, trying again: "); ok { // only --exec retries its handler
			return "the command of --exec to succeed: " + failure
		}
		return "the cluster: " + strings.Replace(*retried, ", trying again", "", 1)
	}
	if stage.Otherwise == nil {
		return "the cluster, which is slow to answer"
	}
	return stage.Otherwise()
}

func (w *Watch) readBrokers(ctx context.Context, cl *connect.Client) error {
	brokers, _, err := registry.LiveBrokers(ctx, cl.Store, cl.Root) // the command reports bad records
	if err == nil {
		w.brokers.Store(&brokers)
	}
	return err
}

// brokerCauses returns what keeps the brokers from serving the partitions, which are sorted.
func (w *Watch) brokerCauses(ctx context.Context, cl *connect.Client, partitions []registry.TopicPartition) (causes []string) {
	if len(partitions) == 0 {
		return nil
	}
	brokers := *w.brokers.Load()
	cluster, err := cl.Dialer.NewCluster(kafkaclient.SeedsOf(brokers), private.ClientOffsets, false)
	if err != nil {
		return []string{"a daemon: all are down"}
	}
	defer cluster.Close()
	var topics []string
	for _, p := range partitions {
		topics = append(topics, p.Topic)
	}
	limited, cancel := context.WithTimeout(ctx, ProbeLimit)
	defer cancel()
	m, err := cluster.Metadata(limited, slices.Compact(topics)...)
	led := map[kafkaclient.Node][]registry.TopicPartition{}
	if err == nil {
		led, causes = leadersOf(m, partitions)
	} else {
		for id, b := range brokers {
			led[kafkaclient.Node{ID: id, Address: b.Address()}] = partitions
		}
	}
	causes = append(causes, w.askBrokers(ctx, cluster, led)...)
	if len(causes) == 0 { // clients ask any broker for metadata, so each silent one delays them
		clear(led)
		for _, node := range m.Nodes {
			led[node] = nil
		}
		causes = w.askBrokers(ctx, cluster, led)
	}
	slices.Sort(causes)
	return slices.Compact(causes)
}

func (w *Watch) askBrokers(ctx context.Context, cluster *kafkaclient.Cluster, led map[kafkaclient.Node][]registry.TopicPartition) []string {
	nodes := slices.Collect(maps.Keys(led))
	found := make([]string, len(nodes))
	var asking sync.WaitGroup
	for i, node := range nodes {
		asking.Go(func() {
			if what := w.askBroker(ctx, cluster, node, led[node]); what != "" {
				found[i] = fmt.Sprintf("daemon %d, %s", node.ID, what)
			}
		})
	}
	asking.Wait()
	return slices.DeleteFunc(found, func(text string) bool { return text == "" })
}

// leadersOf sorts partitions by their leader, and says why the others have none.
func leadersOf(m kafkaclient.Metadata, partitions []registry.TopicPartition) (led map[kafkaclient.Node][]registry.TopicPartition, causes []string) {
	led = map[kafkaclient.Node][]registry.TopicPartition{}
	for run := range safetext.Runs(partitions, func(a, b registry.TopicPartition) bool { return a.Topic == b.Topic }) {
		name := run[0].Topic
		topic, exists := m.Topics[name]
		if !exists {
			causes = append(causes, "topic "+name+", which does not exist")
		} else if topic.ErrorCode != 0 {
			causes = append(causes, fmt.Sprintf("topic %s, for which the brokers answer %s", name, kerr.TypedErrorForCode(topic.ErrorCode).Message))
		}
		for _, info := range topic.Partitions {
			p := registry.TopicPartition{Topic: name, Number: info.Partition}
			if _, wanted := slices.BinarySearchFunc(run, p, groupapi.ComparePartitions); !wanted && run[0].Number >= 0 {
				continue
			}
			switch node, err := m.Leader(info); {
			case err == nil:
				led[node] = append(led[node], p)
			case errors.Is(err, kafkaclient.ErrUnreachable):
				causes = append(causes, fmt.Sprintf("daemon %d, which is down", info.Replicas[0]))
			default:
				causes = append(causes, "a leader in topic "+name)
			}
		}
	}
	return led, causes
}

// askBroker returns a clause about what is wrong with a broker and the partitions that it leads, or "".
func (w *Watch) askBroker(ctx context.Context, cluster *kafkaclient.Cluster, node kafkaclient.Node, led []registry.TopicPartition) string {
	ctx, cancel := context.WithTimeout(ctx, ProbeLimit)
	defer cancel()
	b, err := cluster.Connect(ctx, node)
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return "which is down"
	case err != nil:
		return "which does not answer at " + node.Address
	case len(led) == 0:
		return ""
	}
	ends, dirs := kmsg.NewPtrListOffsetsRequest(), kmsg.NewPtrDescribeLogDirsRequest()
	for run := range safetext.Runs(led, func(a, b registry.TopicPartition) bool { return a.Topic == b.Topic }) {
		end, dir := kmsg.ListOffsetsRequestTopic{Topic: run[0].Topic}, kmsg.DescribeLogDirsRequestTopic{Topic: run[0].Topic}
		for _, p := range run {
			q := kmsg.NewListOffsetsRequestTopicPartition()
			q.Partition, q.Timestamp = p.Number, groupapi.Latest
			end.Partitions, dir.Partitions = append(end.Partitions, q), append(dir.Partitions, p.Number)
		}
		ends.Topics, dirs.Topics = append(ends.Topics, end), append(dirs.Topics, dir)
	}
	res, err := ends.RequestWith(ctx, b)
	if err != nil {
		return "which does not answer at " + node.Address
	}
	var refusal, disk string
	for _, t := range res.Topics {
		for _, p := range t.Partitions {
			if p.ErrorCode == kerr.KafkaStorageError.Code {
				refusal = fmt.Sprintf("which cannot use the log of %s", safetext.Partition(t.Topic, p.Partition))
			} else if p.ErrorCode != 0 {
				refusal = fmt.Sprintf("which answers %s for %s", kerr.TypedErrorForCode(p.ErrorCode).Message, safetext.Partition(t.Topic, p.Partition))
			}
		}
	}
	if w.right == "Write" { // a log that cannot be written still tells its end
		if res, err := dirs.RequestWith(ctx, b); err == nil {
			disk = diskTrouble(res, led, refusal == "")
		}
	}
	return cmp.Or(disk, refusal)
}

// diskTrouble returns a clause about why a broker cannot write, or "". A broker lists only healthy
// logs, so one that is open and not listed has failed.
func diskTrouble(res *kmsg.DescribeLogDirsResponse, led []registry.TopicPartition, open bool) string {
	listed := map[registry.TopicPartition]bool{}
	for _, dir := range res.Dirs {
		if dir.ErrorCode == 0 && dir.UsableBytes == 0 {
			return "whose disk is full"
		}
		for _, t := range dir.Topics {
			for _, p := range t.Partitions {
				listed[registry.TopicPartition{Topic: t.Topic, Number: p.Partition}] = true
			}
		}
	}
	if i := slices.IndexFunc(led, func(p registry.TopicPartition) bool { return !listed[p] }); i >= 0 && open && len(res.Dirs) == 1 {
		return fmt.Sprintf("which cannot write the log of %s", safetext.Partition(led[i].Topic, led[i].Number))
	}
	return ""
}
