package registry

import (
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"

	"github.com/google/uuid"
)

// ConfigSource says where a value was set. It uses Kafka's codes from DescribeConfigs.
type ConfigSource int8

// The sources of a topic's settings, in order of precedence.
const (
	SourceTopic   ConfigSource = 1 // the topic
	SourceBroker  ConfigSource = 4 // the daemon's default for topics that do not set it
	SourceDefault ConfigSource = 5
)

// A ConfigValue is the value of a setting in one source.
type ConfigValue struct {
	Name   string // the name of the topic setting, or its synonym
	Value  string
	Source ConfigSource
}

// An EffectiveSetting is a setting with the value that applies to a topic.
type EffectiveSetting struct {
	TopicSetting
	Value  string
	Source ConfigSource
	// Synonyms lists the setting's values in all sources, in order of precedence.
	Synonyms []ConfigValue
}

// TopicSettings returns all known topic settings, sorted by name.
func TopicSettings() iter.Seq[TopicSetting] { return slices.Values(topicSettings) }

// LookupTopicSetting returns the setting of that name.
func LookupTopicSetting(name string) (TopicSetting, bool) {
	i, ok := slices.BinarySearchFunc(topicSettings, name, func(s TopicSetting, name string) int { return strings.Compare(s.Name, name) })
	if !ok {
		return TopicSetting{}, false
	}
	return topicSettings[i], true
}

// TopicConfigs computes the effective settings of a topic.
type TopicConfigs struct {
	Topic string
	Own   map[string]string // the topic's own settings
	// Broker holds the daemon's defaults, keyed by the names of the topic settings.
	Broker map[string]string
	// ID is the topic's id. It may be zero, except for __share_group_state; see [IsInternal].
	ID uuid.UUID
}

// Value returns the effective value of a setting and its source. The value of an unknown
// setting is empty.
//
// Internal topics ignore the settings that could harm the daemon.
func (c TopicConfigs) Value(name string) (string, ConfigSource) {
	s, _ := LookupTopicSetting(name)
	return c.value(&s)
}

func (c TopicConfigs) value(s *TopicSetting) (string, ConfigSource) {
	internal := IsInternal(c.Topic, c.ID)
	own, set := c.Own[s.Name]
	if s.Name == cleanupPolicy && internal {
		// Internal topics are always compacted, or they would grow forever.
		if set && Compacted(own) {
			return onlyCompact, SourceTopic
		}
		return onlyCompact, SourceDefault
	}
	if set && (!internal || s.appliesToInternal(own)) {
		return s.normalize(own), SourceTopic
	}
	if value, set := c.Broker[s.Name]; set && (!internal || s.appliesToInternal(value)) {
		return s.normalize(value), SourceBroker
	}
	if s.Name == flushMessages && !internal {
		if flush, _ := c.Value(flushMS); flush != maxInt64 {
			return maxInt64, SourceDefault // a topic that sets flush.ms does not want a sync after each record
		}
	}
	return s.Default, SourceDefault
}

const (
	cleanupPolicy = "cleanup.policy"
	onlyCompact   = "compact"
	flushMessages = "flush.messages"
	flushMS       = "flush.ms"
	minInSync     = "min.insync.replicas"
)

// All returns the topic's effective settings, sorted by name, for display.
func (c TopicConfigs) All() []EffectiveSetting {
	list := make([]EffectiveSetting, 0, len(topicSettings))
	for i := range topicSettings {
		s := &topicSettings[i]
		own, set := c.Own[s.Name]
		if !set && (s.Removed || s.Name == SettingStore) {
			continue
		}
		e := EffectiveSetting{TopicSetting: *s}
		e.Value, e.Source = c.value(s)
		if set {
			e.Synonyms = append(e.Synonyms, ConfigValue{s.Name, own, SourceTopic})
		}
		if s.Synonym != "" {
			if value, set := c.Broker[s.Name]; set {
				e.Synonyms = append(e.Synonyms, ConfigValue{s.Synonym, value, SourceBroker})
			}
			e.Synonyms = append(e.Synonyms, ConfigValue{s.Synonym, s.Default, SourceDefault})
		}
		list = append(list, e)
	}
	return list
}

// ValidateTopicDefaults checks a daemon's default settings for topics. It is like
// [ValidateTopicConfig], but also refuses values that ask for a feature that Muster lacks, such
// as remote.storage.enable=true. It accepts default values and settings that only tune Kafka,
// because some tools send every setting that they know.
func ValidateTopicDefaults(config map[string]string) error {
	if err := ValidateTopicConfig(config); err != nil {
		return err
	}
	if _, set := config[SettingStore]; set {
		return fmt.Errorf("%w %q: it has no default; set it on %s", ErrTopicConfig, SettingStore, OffsetsTopic)
	}
	for _, name := range slices.Sorted(maps.Keys(config)) {
		if s, _ := LookupTopicSetting(name); s.unmet != "" && s.normalize(config[name]) != s.Default {
			return fmt.Errorf("%w %q: %s", ErrTopicConfig, name, s.unmet)
		}
	}
	return nil
}

// checkCopies refuses a change of a topic's settings that promises more copies than its log has.
// A value that is stored already stays, so that the topic's other settings can still be changed.
func checkCopies(before, after map[string]string) error {
	value, set := after[minInSync]
	if !set || value == before[minInSync] {
		return nil
	}
	return ValidateTopicDefaults(map[string]string{minInSync: value})
}
