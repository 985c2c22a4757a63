package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/google/uuid"
	"github.com/urfave/cli/v2"

	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/internal/safetext"
	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry"
)

func topicsCommand() *cli.Command {
	return &cli.Command{
		Name:  "topics",
		Usage: "create, show, change and delete topics",
		Subcommands: []*cli.Command{
			{
				Name: "create", Usage: "create a topic on the running daemons", ArgsUsage: "NAME",
				Flags: clientFlags(
					&cli.IntFlag{Name: "partitions", Value: 1, Usage: "number of partitions"},
					&cli.IntFlag{Name: "replication-factor", Value: 1, DefaultText: "1, or Kafka's default", Usage: "replicas of each partition; above 1 only if the daemons have --kafka"},
					&cli.StringSliceFlag{Name: "config", Usage: "`NAME=VALUE`, a setting of the topic; may be repeated"},
					&cli.BoolFlag{Name: "no-log", Usage: "create partitions for ownership only: they store no records and need no daemon"},
					&cli.StringFlag{Name: "topic-id", Usage: "`UUID` of a topic that a restore has lost; the daemons bring its logs back"},
				),
				Action: createTopic,
			},
			{Name: "list", Usage: "list topics", Flags: clientFlags(), Action: listTopics},
			{Name: "describe", Usage: "show a topic's partitions and settings", ArgsUsage: "NAME", Flags: clientFlags(), Action: describeTopic},
			{
				Name: "alter", Usage: "add partitions to a topic, change its settings", ArgsUsage: "NAME",
				Flags: clientFlags(
					&cli.IntFlag{Name: "partitions", Usage: "new number of partitions; it can only grow"},
					&cli.StringSliceFlag{Name: "config", Usage: "`NAME=VALUE`, a setting of the topic; may be repeated"},
					&cli.StringSliceFlag{Name: "delete-config", Usage: "`NAME` of a setting to remove; may be repeated"},
				),
				Action: alterTopic,
			},
			{
				Name: "delete", Usage: "delete topics with their records, owners and offsets", ArgsUsage: "NAME...",
				Flags:  clientFlags(&cli.BoolFlag{Name: "keep-offsets", Usage: "leave the offsets that groups have committed"}),
				Action: deleteTopics,
			},
		},
	}
}

func createTopic(c *cli.Context) error {
	name, err := oneArgument(c, "the topic's name")
	if err != nil {
		return err
	}
	config, err := topicConfig(c, name)
	if err != nil {
		return err
	}
	if n := c.Int("partitions"); n < 1 || n > registry.MaxPartitions {
		return wrongUse("--partitions %d: want 1 to %d", n, registry.MaxPartitions)
	}
	if n := c.Int("replication-factor"); n != 1 {
		if err := checkUnlessKafka(c, name, wrongUse("--replication-factor %d: %w", n, registry.ErrReplicationFactor)); err != nil {
			return err
		}
	}
	id, err := uuid.Parse(cmp.Or(c.String("topic-id"), uuid.Nil.String()))
	if err != nil {
		return wrongUse("--topic-id: %w: want the topic_id in the daemon's log", err)
	}
	if name == private.ShareStateTopic && id == uuid.Nil { // with an id, it restores a lost record
		say(c.App.ErrWriter, "warning: the daemons create %s as an internal topic, and refuse share groups while an ordinary one has that name", name)
	}
	noLog := c.Bool("no-log")
	if noLog && len(config) > 0 {
		return wrongUse("--no-log and --config: a topic without a log has no settings")
	}
	return withTool(c, func(ctx context.Context, cl *client) error {
		if !noLog && !registry.InternalTopic(name) && cl.inKafka(ctx) {
			return createKafkaTopic(c, cl, name, config)
		}
		brokers, bad, err := registry.LiveBrokers(ctx, cl.store, cl.root)
		if err != nil {
			return err
		}
		cl.warn(bad)
		_, chosen := config[registry.SettingStore]
		unasked := name == offsetsTopic && !chosen && cl.suitsEtcdStore(ctx, brokers)
		if unasked {
			config[registry.SettingStore] = registry.StoreEtcd
		}
		spec := registry.TopicSpec{Name: name, Partitions: int32(c.Int("partitions")), ReplicationFactor: 1, Config: config, NoLog: noLog, ID: id}
		rec, err := registry.CreateTopic(ctx, cl.store, cl.root, spec, slices.Collect(maps.Keys(brokers)))
		if errors.Is(err, registry.ErrNoBroker) {
			return fmt.Errorf("%w: start this cluster's daemons; or create a topic for ownership only: --no-log", err)
		}
		if err != nil {
			return err
		}
		cl.unhonoured(config)
		if unasked {
			notice(c, "set %s=%s, so that groups keep working when a daemon is lost", registry.SettingStore, registry.StoreEtcd)
		}
		facts := map[string]any{"topic": name, "topic_id": rec.TopicID, "partitions": len(rec.Partitions), "no_log": noLog}
		return show(c, facts, func(w io.Writer) {
			fmt.Fprintf(w, "created topic %s with %s%s\n", name, safetext.Count(len(rec.Partitions), "partition"), without(noLog))
		})
	})
}

// suitsEtcdStore reports whether a new offsets topic belongs in etcd. If etcd has two members,
// the loss of either would stop all groups.
func (cl *client) suitsEtcdStore(ctx context.Context, brokers map[int32]registry.BrokerRecord) bool {
	if len(brokers) < 2 || len(registry.OldBrokers(brokers)) > 0 {
		return false
	}
	members, _ := cl.store.Members(ctx) // an etcd that hides them is external, and has no daemon inside
	return members != 2
}

// without says what a topic lacks.
func without(noLog bool) string {
	if noLog {
		return ", no log"
	}
	return ""
}

type topicSummary struct {
	Topic      string `json:"topic"`
	Partitions int    `json:"partitions"`
	TopicID    string `json:"topic_id"`
	NoLog      bool   `json:"no_log"`
	Kafka      bool   `json:"kafka,omitempty"`
}

func listTopics(c *cli.Context) error {
	if err := noArguments(c); err != nil {
		return err
	}
	return withTool(c, func(ctx context.Context, cl *client) error {
		kvs, _, err := registry.List(ctx, cl.store, cl.root.Topics(), 0)
		if err != nil {
			return fmt.Errorf("list topics: %w", err)
		}
		list := []topicSummary{}
		var gone []string
		for _, kv := range kvs {
			name, rec, ok, err := cl.root.ParseTopic(kv)
			switch {
			case err != nil:
				cl.warn([]error{err})
			case ok && rec.Gone != "":
				gone = append(gone, name)
			case ok:
				list = append(list, topicSummary{name, len(rec.Partitions), rec.TopicID, rec.NoLog, rec.Kafka})
			}
		}
		if len(gone) > 0 && !wantsData(c) {
			defer notice(c, "gone from Kafka: %s; see: muster doctor", safetext.List(gone, shownTroubles))
		}
		if len(list) == 0 && !wantsData(c) {
			defer notice(c, "none yet: muster topics create NAME")
		}
		return show(c, list, func(w io.Writer) {
			row(w, "TOPIC", "PARTITIONS", "ID", "LOG")
			for _, t := range list {
				log := "yes"
				if t.NoLog {
					log = "no"
				} else if t.Kafka {
					log = storeKafka
				}
				row(w, t.Topic, t.Partitions, t.TopicID, log)
			}
		})
	})
}

type partitionRow struct {
	Partition   int32   `json:"partition"`
	Broker      int32   `json:"broker"` // home
	Leader      *int32  `json:"leader"` // null without a log
	LeaderEpoch *int32  `json:"leader_epoch"`
	Replicas    []int32 `json:"replicas"`
	ISR         []int32 `json:"isr"`
	Offline     []int32 `json:"offline"` // replicas on brokers that are not registered
	Store       *string `json:"store"`   // disk, etcd or kafka; null without a log
	// These are null if no daemon has told them.
	LogStart *int64 `json:"log_start"`
	LogEnd   *int64 `json:"log_end"`
}

type topicDescription struct {
	Topic       string            `json:"topic"`
	TopicID     string            `json:"topic_id"`
	NoLog       bool              `json:"no_log"`
	Config      map[string]string `json:"config"`
	NotHonoured []string          `json:"not_honoured"` // names in config on which no daemon acts yet
	Partitions  []partitionRow    `json:"partitions"`
	BrokersDown []int32           `json:"brokers_down"`
	// For a topic in Kafka, the leaders, replicas and brokers above are Kafka's.
	Kafka      bool     `json:"kafka,omitempty"`
	Gone       string   `json:"gone,omitempty"`        // as in the topic's record
	KafkaError string   `json:"kafka_error,omitempty"` // why Kafka's part is unknown or old
	KafkaLacks []string `json:"kafka_lacks,omitempty"` // the rights on it that the daemons' user lacks
}

func describeTopic(c *cli.Context) error {
	name, err := oneArgument(c, "the topic's name")
	if err != nil {
		return err
	}
	return withTool(c, func(ctx context.Context, cl *client) error {
		d, err := readTopic(ctx, cl, name)
		if err != nil {
			return err
		}
		cl.addOffsets(ctx, d)
		if d.Kafka {
			if d.Gone == "" {
				cl.addKafkaState(ctx, d)
			}
			return show(c, d, func(w io.Writer) { printKafkaTopic(w, d) })
		}
		return show(c, d, func(w io.Writer) {
			fmt.Fprintf(w, "topic %s, id %s, %s%s\n", d.Topic, d.TopicID, safetext.Count(len(d.Partitions), "partition"), without(d.NoLog))
			for _, k := range slices.Sorted(maps.Keys(d.Config)) {
				note := ""
				if slices.Contains(d.NotHonoured, k) {
					note = " (stored, not honoured yet)"
				}
				say(w, "%s=%s%s", k, d.Config[k], note)
			}
			for _, id := range d.BrokersDown {
				fmt.Fprintf(w, "daemon %d is down\n", id)
			}
			printPartitions(w, d)
		})
	})
}

// addOffsets asks the daemons where the logs start and end.
func (cl *client) addOffsets(ctx context.Context, d *topicDescription) {
	brokers, _, err := registry.LiveBrokers(ctx, cl.store, cl.root)
	if err != nil || d.NoLog || d.Gone != "" {
		return
	}
	partitions := make([]registry.Partition, len(d.Partitions))
	for i, r := range d.Partitions {
		partitions[i] = registry.Partition{Topic: d.Topic, Home: r.Broker, Number: r.Partition}
	}
	starts, ends := groups.AskLogsWith(ctx, cl.dialer, brokers, partitions)
	for i, p := range partitions {
		if offset, known := starts[p]; known {
			d.Partitions[i].LogStart = &offset
		}
		if offset, known := ends[p]; known {
			d.Partitions[i].LogEnd = &offset
		}
	}
}

// inEtcd counts the partitions whose records are in etcd.
func (d *topicDescription) inEtcd() (n int) {
	for _, p := range d.Partitions {
		if or(p.Store, "") == registry.StoreEtcd {
			n++
		}
	}
	return n
}

// printPartitions shows the store only for a topic that is in etcd, or has the setting.
func printPartitions(w io.Writer, d *topicDescription) {
	header := []any{"PARTITION", "BROKER", "LEADER", "EPOCH", "REPLICAS", "ISR", "OFFLINE"}
	if n := d.inEtcd(); n > 0 || d.Config[registry.SettingStore] != "" {
		fmt.Fprintf(w, "%s in etcd, %d on disk\n", safetext.Count(n, "partition"), len(d.Partitions)-n)
		header = append(header, "STORE")
	}
	row(w, append(header, "LOG-START", "LOG-END")...)
	for _, p := range d.Partitions {
		cells := []any{p.Partition, p.Broker, or(p.Leader, "-"), or(p.LeaderEpoch, "-"), ints(p.Replicas), ints(p.ISR), ints(p.Offline), or(p.Store, "-")}
		row(w, append(cells[:len(header)], or(p.LogStart, "-"), or(p.LogEnd, "-"))...)
	}
}

// newPartitionRow gives a partition in etcd its leader as the only replica, as Kafka's metadata does.
func newPartitionRow(p registry.Partition, state registry.PartitionState, replicas []int32, live map[int32]registry.BrokerRecord) partitionRow {
	r := partitionRow{p.Number, p.Home, &state.Leader, &state.LeaderEpoch, replicas, state.ISR, []int32{}, new(cmp.Or(state.Store, registry.StoreDisk)), nil, nil}
	if state.InEtcd() {
		r.Replicas = slices.DeleteFunc([]int32{state.Leader}, func(id int32) bool { return id < 0 })
		r.ISR = r.Replicas
	}
	for _, id := range r.Replicas {
		if _, ok := live[id]; !ok {
			r.Offline = append(r.Offline, id)
		}
	}
	return r
}

func readTopic(ctx context.Context, cl *client, name string) (*topicDescription, error) {
	if err := registry.ValidateTopicName(name); err != nil {
		return nil, err
	}
	kvs, revision, err := registry.List(ctx, cl.store, cl.root.Topic(name), 0)
	if err != nil {
		return nil, fmt.Errorf("describe topic %s: %w", name, err)
	}
	states := map[int32]registry.PartitionState{}
	var d *topicDescription
	var record registry.TopicRecord
	for _, kv := range kvs {
		topic, rec, ok, err := cl.root.ParseTopic(kv)
		if ok && topic == name {
			record = rec
			d = &topicDescription{Topic: name, TopicID: rec.TopicID, NoLog: rec.NoLog, Config: map[string]string{}, NotHonoured: []string{},
				Partitions: []partitionRow{}, BrokersDown: []int32{}, Kafka: rec.Kafka, Gone: rec.Gone}
		}
		owner, number, state, isState, errState := cl.root.ParsePartitionState(kv)
		if isState && owner == name {
			states[number] = state
		}
		if err := errors.Join(err, errState); err != nil {
			cl.warn([]error{err})
		}
	}
	if d == nil {
		return nil, fmt.Errorf("no topic %s: create it with: muster topics create %s", name, name)
	}
	brokers, bad, err := registry.LiveBrokers(ctx, cl.store, cl.root)
	if err != nil {
		return nil, err
	}
	cl.warn(bad)
	for _, p := range record.List(name) {
		if record.NoLog || record.Kafka {
			r := partitionRow{Partition: p.Number, Broker: p.Home, Replicas: []int32{}, ISR: []int32{}, Offline: []int32{}}
			if record.Kafka {
				r.Store = new(storeKafka)
			}
			d.Partitions = append(d.Partitions, r)
			continue
		}
		state, ok := states[p.Number]
		if !ok {
			state = registry.InitialState(record.Partitions[p.Number])
		}
		r := newPartitionRow(p, state, record.Partitions[p.Number], brokers)
		d.Partitions, d.BrokersDown = append(d.Partitions, r), append(d.BrokersDown, r.Offline...)
	}
	slices.Sort(d.BrokersDown)
	d.BrokersDown = slices.Compact(d.BrokersDown)
	d.Config, err = readTopicConfig(ctx, cl, name, revision)
	d.NotHonoured = append(d.NotHonoured, registry.UnhonouredConfig(d.Config)...)
	return d, err
}

func readTopicConfig(ctx context.Context, cl *client, name string, revision int64) (map[string]string, error) {
	res, err := cl.store.Range(ctx, registry.RangeRequest{Key: cl.root.TopicConfig(name), Revision: revision})
	if err != nil {
		return nil, fmt.Errorf("read settings of topic %s: %w", name, err)
	}
	config := map[string]string{}
	for _, kv := range res.KVs {
		rec, err := registry.ParseTopicConfig(kv)
		if err != nil {
			cl.warn([]error{err})
			continue
		}
		maps.Copy(config, rec.Config)
	}
	return config, nil
}

func ints(list []int32) string {
	text := make([]string, len(list))
	for i, n := range list {
		text[i] = fmt.Sprint(n)
	}
	return strings.Join(text, ",")
}
