package broker

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/registry"
)

// kafkaSettings returns the configuration under Kafka's names, for DescribeConfigs.
func (c *Config) kafkaSettings(listen, advertise, logDir string) []api.Setting {
	// These are facts about the running daemon, not fields of the Config.
	list := []api.Setting{
		brokerSetting("advertised.listeners", kmsg.ConfigTypeList, "PLAINTEXT://"+advertise, "", "The address at which clients reach this daemon: --advertise."),
		brokerSetting("default.replication.factor", kmsg.ConfigTypeInt, "1", "1", "Replicas of the partitions of a new topic."),
		brokerSetting("delete.topic.enable", kmsg.ConfigTypeBoolean, "true", "true", "Topics can always be deleted."),
		brokerSetting("listeners", kmsg.ConfigTypeList, "PLAINTEXT://"+listen, "", "Where clients connect: --listen."),
		brokerSetting("log.dirs", kmsg.ConfigTypeString, logDir, "", "Where the logs are, in --data-dir."),
	}
	for _, s := range c.Settings() {
		if s.kafka != "" {
			list = append(list, s.describe())
		}
	}
	topics := registry.TopicConfigs{Broker: c.TopicConfig}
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

// describe returns the setting's entry in DescribeConfigs.
func (s Setting) describe() api.Setting {
	kind, value, standard := kmsg.ConfigTypeString, fmt.Sprint(s.currentValue()), fmt.Sprint(s.defaultValue())
	switch v := s.currentValue().(type) {
	case bool:
		kind = kmsg.ConfigTypeBoolean
	case []string:
		kind, value, standard = kmsg.ConfigTypeList, strings.Join(v, ","), strings.Join(s.defaultValue().([]string), ",")
	case int64:
		kind = kmsg.ConfigTypeInt
		if s.long {
			kind = kmsg.ConfigTypeLong
		}
		if s.unsetInKafka != 0 {
			value, standard = fmt.Sprint(cmp.Or(v, s.unsetInKafka)), fmt.Sprint(s.unsetInKafka)
		}
		if s.noDefaultInKafka {
			standard = ""
		}
	}
	help := strings.ReplaceAll(s.Help, "`", "")
	return brokerSetting(s.kafka, kind, value, standard, strings.ToUpper(help[:1])+help[1:]+" (--"+s.Flag+").")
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
