package broker

import (
	"cmp"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/api"
	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/registry"
)

// kafkaSettings returns the configuration under Kafka's names, for DescribeConfigs.
func (cfg *Config) kafkaSettings(listen, advertise, logDir string) []api.Setting {
	number := func(n int64) string { return strconv.FormatInt(n, 10) }
	ms := func(d time.Duration) string { return number(d.Milliseconds()) }
	list := []api.Setting{
		brokerSetting("advertised.listeners", kmsg.ConfigTypeList, "PLAINTEXT://"+advertise, "", "The address that clients are told: --advertise."),
		brokerSetting("auto.create.topics.enable", kmsg.ConfigTypeBoolean, strconv.FormatBool(cfg.AutoCreateTopics), "false",
			"Whether a topic that a client asks for is created: --auto-create-topics."),
		brokerSetting("broker.id", kmsg.ConfigTypeInt, number(int64(cfg.ID)), "", "The id of this broker: --broker-id."),
		brokerSetting("default.replication.factor", kmsg.ConfigTypeInt, "1", "1", "Replicas of the partitions of a new topic."),
		brokerSetting("group.initial.rebalance.delay.ms", kmsg.ConfigTypeInt, ms(cfg.GroupInitialRebalanceDelay), ms(group.DefaultInitialRebalanceDelay),
			"How long an empty group waits for more members after the first: --group-initial-rebalance-delay-ms."),
		brokerSetting("group.max.memory.bytes", kmsg.ConfigTypeLong, number(cfg.GroupMaxMemoryBytes), number(defaultGroupMemory()),
			"The memory of all classic and consumer groups of this broker: --group-max-memory-bytes."),
		brokerSetting("group.max.session.timeout.ms", kmsg.ConfigTypeInt, ms(cfg.GroupMaxSessionTimeout), ms(group.DefaultMaxSessionTimeout),
			"The longest session timeout that a member may ask for: --group-max-session-timeout-ms."),
		brokerSetting("group.max.size", kmsg.ConfigTypeInt, number(int64(cfg.GroupMaxSize)), number(group.DefaultMaxSize),
			"The maximum number of members of a classic group: --group-max-size."),
		brokerSetting("group.min.session.timeout.ms", kmsg.ConfigTypeInt, ms(cfg.GroupMinSessionTimeout), ms(group.DefaultMinSessionTimeout),
			"The shortest session timeout that a member may ask for: --group-min-session-timeout-ms."),
		brokerSetting("listeners", kmsg.ConfigTypeList, "PLAINTEXT://"+listen, "", "Where clients connect: --listen."),
		brokerSetting("log.dirs", kmsg.ConfigTypeString, logDir, "", "Where the logs are, in --data-dir."),
		brokerSetting("num.partitions", kmsg.ConfigTypeInt, number(int64(cfg.NumPartitions)), "1", "Partitions of a new topic for which no number is given: --num-partitions."),
		brokerSetting("offset.metadata.max.bytes", kmsg.ConfigTypeInt, number(int64(cfg.OffsetMetadataMaxBytes)), number(defaultOffsetMetadataMax),
			"The largest metadata of a committed offset: --offset-metadata-max-bytes."),
		brokerSetting("offsets.commit.timeout.ms", kmsg.ConfigTypeInt, ms(cfg.OffsetsCommitTimeout), ms(defaultOffsetsCommitTimeout),
			"How long a commit may take to become durable: --offsets-commit-timeout-ms."),
		brokerSetting("offsets.retention.check.interval.ms", kmsg.ConfigTypeLong, ms(cfg.OffsetsRetentionCheck), ms(defaultOffsetsRetentionCheck),
			"How often expired offsets are looked for: --offsets-retention-check-interval-ms."),
		brokerSetting("offsets.retention.minutes", kmsg.ConfigTypeInt, number(int64(cfg.OffsetsRetention.Minutes())), number(int64(defaultOffsetsRetention.Minutes())),
			"How long the offsets of a group without members are kept: --offsets-retention-minutes."),
		brokerSetting("offsets.topic.num.partitions", kmsg.ConfigTypeInt, number(int64(cfg.OffsetsTopicPartitions)), number(defaultOffsetsPartitions),
			"Partitions of __consumer_offsets when it is created: --offsets-topic-num-partitions."),
	}
	list = append(list, cfg.consumerSettings()...)
	topics := registry.TopicConfigs{Broker: cfg.TopicConfig}
	for s := range registry.TopicSettings() {
		if s.Synonym == "" || !s.Honoured {
			continue
		}
		value, _ := topics.Value(s.Name)
		list = append(list, brokerSetting(s.Synonym, kmsg.ConfigType(s.Type), value, s.Default, s.Doc+" For topics that do not set "+s.Name+": --topic-config."))
	}
	slices.SortFunc(list, func(a, b api.Setting) int { return cmp.Compare(a.Name, b.Name) })
	return list
}

// brokerSetting describes a read-only setting. standard is its default, or "" if it has
// none.
func brokerSetting(name string, kind kmsg.ConfigType, value, standard, doc string) api.Setting {
	s := api.Setting{Name: name, Value: value, Source: kmsg.ConfigSourceStaticBrokerConfig, Type: kind, ReadOnly: true, Documentation: doc}
	if value == standard {
		s.Source = kmsg.ConfigSourceDefaultConfig
	} else {
		s.Synonyms = append(s.Synonyms, api.Synonym{Name: name, Value: value, Source: s.Source})
	}
	if standard != "" {
		s.Synonyms = append(s.Synonyms, api.Synonym{Name: name, Value: standard, Source: kmsg.ConfigSourceDefaultConfig})
	}
	return s
}
