package offsetsource

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/connect"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/cmd/muster/internal/settings"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/oldzk/extra"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/offsets/transfer"
	"github.com/muster-io/muster/registry"
)

// ReadZooKeeper reads the source of an import from --zookeeper.
func ReadZooKeeper(ctx context.Context, c *cli.Command, cl *connect.Client, groups []string) (Source, error) {
	behind, err := registry.KafkaClusterID(ctx, cl.Store, cl.Root)
	if err != nil {
		return Source{}, err
	}
	login, err := settings.ZooKeeperLogin(c)
	if err != nil {
		return Source{}, err
	}
	found, err := transfer.FromZooKeeper(ctx, c.String("zookeeper"), login, output.EverySecond(c, "%d nodes read"), groups...)
	if missing, ok := errors.AsType[*transfer.NotInZooKeeperError](err); ok {
		if advice := describeAsSpout(ctx, c.String("zookeeper"), login, missing.Group); advice != "" {
			err = fmt.Errorf("%w; %s", err, advice)
		} else if behind != "" {
			err = fmt.Errorf("%w; %s", err, describeInKafka(ctx, cl, missing))
		}
	}
	if len(groups) == 0 && (err == nil || errors.Is(err, transfer.ErrNotFound)) {
		noticeLeftBehind(ctx, c, login)
	}
	if err != nil {
		return Source{}, err
	}
	from := Source{Lines: found.Lines, Partitions: found.Partitions, Bad: found.Bad, SameLogs: behind != "" && found.ClusterID == behind}
	if behind != "" && found.ClusterID != "" && !from.SameLogs {
		output.Notice(c, "this ZooKeeper belongs to Kafka cluster %s, but the daemons are in front of %s: the offsets may name other records there", found.ClusterID, behind)
	}
	from.Running, from.serialized = found.Running, found.Serialized
	return from, nil
}

// describeInKafka says what the Kafka behind the daemons has of a group without offsets in ZooKeeper.
func describeInKafka(ctx context.Context, cl *connect.Client, missing *transfer.NotInZooKeeperError) string {
	ctx, cancel := context.WithTimeout(ctx, 2*connect.CallLimit)
	defer cancel()
	var found map[string]map[registry.TopicPartition]groupapi.Offset
	err := cl.OpenStores(ctx, transfer.Which{}, false, func(s connect.Stores) (err error) {
		if s.Brokers == nil {
			return registry.ErrNoBroker
		}
		found, err = s.Brokers.Fetch(ctx, missing.Group)
		return err
	})
	switch n := len(found[missing.Group]); {
	case err != nil:
		return fmt.Sprintf("whether Kafka has its offsets is unknown: %v", err)
	case n == 0:
		return "Kafka shows no offsets of it either: check the group's name and the chroot"
	default:
		return fmt.Sprintf("Kafka has %s of it, so with offsets.storage=kafka it needs no import", safetext.Count(n, "offset"))
	}
}

// HiddenTopics returns the source's topics that the daemons do not serve, unless the Kafka behind
// them is known to lack them.
func HiddenTopics(ctx context.Context, s connect.Stores, from Source) (map[string]bool, error) {
	if id, err := registry.KafkaClusterID(ctx, s.Registry, s.Root); err != nil || id == "" {
		return nil, err
	}
	hidden := map[string]bool{}
	for _, l := range from.Lines {
		if _, asked := hidden[l.Topic]; asked || l.NoLog { // Kafka never has a topic without a log
			continue
		}
		var err error
		if hidden[l.Topic], err = isHidden(ctx, s, from, l.Topic); err != nil {
			return nil, fmt.Errorf("find out whether Kafka has topic %s: %w", l.Topic, err)
		}
	}
	return hidden, nil
}

func isHidden(ctx context.Context, s connect.Stores, from Source, topic string) (bool, error) {
	kv, _, err := registry.GetKey(ctx, s.Registry, s.Root.Topic(topic))
	if err != nil {
		return false, err
	}
	if kv != nil {
		if _, rec, _, err := s.Root.ParseTopic(*kv); err != nil || rec.Gone == "" {
			return false, err
		}
	}
	if from.SameLogs { // Kafka itself denies a deleted topic just like one that exists
		_, exists := from.Partitions[topic]
		return exists, nil
	}
	daemons, _, err := registry.LiveBrokers(ctx, s.Registry, s.Root)
	if err != nil || s.Brokers == nil {
		return false, cmp.Or(err, registry.ErrNoBroker)
	}
	for _, d := range daemons {
		if served, _ := regexp.MatchString(`^(?:`+cmp.Or(d.KafkaTopics, ".*")+`)$`, topic); !served {
			return true, nil
		}
	}
	_, err = s.Brokers.Topics(ctx, topic) // if Kafka has it, this makes the daemon mirror it
	if errors.Is(err, kerr.TopicAuthorizationFailed) {
		return true, nil
	}
	return false, err
}

// CreateGroupDirectories gives groups from a ZooKeeper the directories that their consumers have left
// there. Tools that watch or walk a group fail without them. It also keeps the encoding of serialized offsets.
func CreateGroupDirectories(ctx context.Context, s connect.Stores, from Source, result []transfer.Imported) error {
	var ops []registry.Op
	seen, serialized := map[string]bool{}, map[string]map[registry.TopicPartition]bool{}
	for _, r := range result {
		if r.Action == transfer.Skipped || r.Into != registry.StorageRegistry {
			continue
		}
		paths := s.Root.Group(r.Group)
		if from.serialized[r.Source] {
			if serialized[r.Group] == nil {
				serialized[r.Group] = map[registry.TopicPartition]bool{}
			}
			serialized[r.Group][registry.TopicPartition{Topic: r.Topic, Number: r.Partition}] = true
		}
		for _, dir := range []string{paths.IDs(), paths.Owners() + r.Topic} {
			if key := keys.ZooKeeperNode(s.Root, strings.TrimSuffix(dir, "/")); !seen[key] {
				seen[key] = true
				ops = append(ops, registry.Nested(registry.Txn{If: []registry.Cond{registry.Absent(key)}, Then: []registry.Op{registry.Put(key, nil, 0)}}))
			}
		}
	}
	for group, partitions := range serialized {
		more, err := extra.KeepEncodings(ctx, s.Registry, s.Root, group, partitions)
		if err != nil {
			return err
		}
		ops = append(ops, more...)
	}
	for part := range slices.Chunk(ops, registry.MaxNested) {
		if _, err := s.Registry.Txn(ctx, registry.Txn{Then: part}); err != nil {
			return fmt.Errorf("the offsets are written, but not the groups' directories: %w", err)
		}
	}
	return nil
}
