package registry_test

import (
	"slices"
	"strings"
	"testing"

	"github.com/muster-io/muster/registry"
)

// A topic's own setting counts before the broker's, and that before the default; the
// daemon's own topics have only what is harmless to it.
func TestEffectiveTopicConfig(t *testing.T) {
	for _, c := range []struct {
		topic, own, broker, name string // settings with semicolons
		value                    string
		source                   registry.ConfigSource
	}{
		{"t", "", "", "retention.ms", "604800000", registry.SourceDefault},
		{"t", "", "retention.ms=5", "retention.ms", "5", registry.SourceBroker},
		{"t", "retention.ms=6", "retention.ms=5", "retention.ms", "6", registry.SourceTopic},
		{"t", "", "", "flush.messages", "1", registry.SourceDefault},
		{"t", "flush.ms=1000", "", "flush.messages", "9223372036854775807", registry.SourceDefault},
		{"t", "flush.ms=1000;flush.messages=1", "", "flush.messages", "1", registry.SourceTopic},
		{"t", "flush.ms=1000", "flush.messages=7", "flush.messages", "7", registry.SourceBroker},
		{"t", "cleanup.policy=compact", "cleanup.policy=delete", "cleanup.policy", "compact", registry.SourceTopic},
		{"__consumer_offsets", "cleanup.policy=delete", "cleanup.policy=delete", "cleanup.policy", "compact", registry.SourceDefault},
		{"__consumer_offsets", "cleanup.policy=compact", "", "cleanup.policy", "compact", registry.SourceTopic},
		{"__consumer_offsets", "flush.messages=5", "flush.ms=7", "flush.messages", "1", registry.SourceDefault},
		{"__consumer_offsets", "", "segment.bytes=2000000", "segment.bytes", "2000000", registry.SourceBroker},
		{"t", "", "", "no.such", "", registry.SourceDefault},
	} {
		config := registry.TopicConfigs{Topic: c.topic, Own: settings(c.own), Broker: settings(c.broker)}
		if value, source := config.Value(c.name); value != c.value || source != c.source {
			t.Errorf("%+v: %q by %d", c, value, source)
		}
	}
}

func settings(text string) map[string]string {
	config := map[string]string{}
	for s := range strings.SplitSeq(text, ";") {
		if name, value, ok := strings.Cut(s, "="); ok {
			config[name] = value
		}
	}
	return config
}

func TestAllSettingsOfATopic(t *testing.T) {
	all := registry.TopicConfigs{Topic: "t", Own: settings("retention.ms=6"), Broker: settings("retention.ms=5")}.All()
	byName := func(a, b registry.EffectiveSetting) int { return strings.Compare(a.Name, b.Name) }
	if len(all) < 30 || !slices.IsSortedFunc(all, byName) {
		t.Errorf("%d settings, in order: %v", len(all), slices.IsSortedFunc(all, byName))
	}
	i := slices.IndexFunc(all, func(s registry.EffectiveSetting) bool { return s.Name == "retention.ms" })
	want := []registry.ConfigValue{
		{Name: "retention.ms", Value: "6", Source: registry.SourceTopic},
		{Name: "log.retention.ms", Value: "5", Source: registry.SourceBroker},
		{Name: "log.retention.ms", Value: "604800000", Source: registry.SourceDefault},
	}
	if got := all[i]; got.Value != "6" || got.Source != registry.SourceTopic || !slices.Equal(got.Synonyms, want) {
		t.Errorf("%+v", got)
	}
	old := func(config registry.TopicConfigs) bool {
		return slices.ContainsFunc(config.All(), func(s registry.EffectiveSetting) bool { return s.Name == "message.format.version" })
	}
	if old(registry.TopicConfigs{Topic: "t"}) || !old(registry.TopicConfigs{Topic: "t", Own: settings("message.format.version=0.8.2")}) {
		t.Error("what Kafka 4 has removed is to be shown only where it is set")
	}
}

// Every default is a value that the setting can have, and says what it is for.
func TestTableOfTopicSettings(t *testing.T) {
	last := ""
	for s := range registry.TopicSettings() {
		if err := registry.ValidateTopicConfig(map[string]string{s.Name: s.Default}); err != nil {
			t.Error(err)
		}
		if s.Name <= last || !strings.HasSuffix(s.Doc, ".") || s.Type == 0 {
			t.Errorf("%+v after %q", s, last)
		}
		last = s.Name
	}
}

func TestValuesThatKafkaAccepts(t *testing.T) {
	for _, c := range [][3]string{
		{"retention.ms", " 1000 ", "1000"},
		{"retention.bytes", "-5", "-5"},
		{"cleanup.policy", "", ""},
		{"compression.type", "\tgzip ", "gzip"},
		{"min.cleanable.dirty.ratio", " 0.1", "0.1"},
		{"preallocate", "FALSE", "false"},
	} {
		config := map[string]string{c[0]: c[1]}
		if err := registry.ValidateTopicConfig(config); err != nil {
			t.Error(err)
		}
		for _, configs := range []registry.TopicConfigs{{Own: config}, {Broker: config}} {
			if got, _ := configs.Value(c[0]); got != c[2] {
				t.Errorf("%s=%q has the value %q", c[0], c[1], got)
			}
		}
	}
}
