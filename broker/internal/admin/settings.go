package admin

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/google/uuid"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/registry"
)

// settings returns all settings of a topic, given those that it sets itself.
func (a *Service) settings(topic string, id uuid.UUID, own map[string]string) []api.Setting {
	all := registry.TopicConfigs{Topic: topic, ID: id, Own: own, Broker: a.TopicDefaults}.All()
	list := make([]api.Setting, len(all))
	for i := range all {
		s := &all[i]
		list[i] = api.Setting{Name: s.Name, Value: s.Value, Source: kmsg.ConfigSource(s.Source), Type: kmsg.ConfigType(s.Type), Documentation: s.Doc}
		for _, v := range s.Synonyms {
			list[i].Synonyms = append(list[i].Synonyms, api.Synonym{Name: v.Name, Value: v.Value, Source: kmsg.ConfigSource(v.Source)})
		}
	}
	return list
}

// TopicSettings implements api.Admin. It reads the registry, so that a client sees its
// own change on every daemon.
func (a *Service) TopicSettings(ctx context.Context, topics []string) (map[string][]api.Setting, error) {
	root, found := a.Root, map[string][]api.Setting{}
	for part := range slices.Chunk(slices.Compact(slices.Sorted(slices.Values(topics))), registry.MaxNested/2) {
		var t registry.Txn
		for _, name := range part {
			t.Then = append(t.Then, registry.Get(root.Topic(name)), registry.Get(root.TopicConfig(name)))
		}
		res, err := a.Store.Txn(ctx, t)
		if err != nil {
			return nil, clientError(fmt.Errorf("read the settings of %d topics: %w", len(part), err))
		}
		for i, name := range part {
			record, config := res.Items[2*i].KVs, res.Items[2*i+1].KVs
			if len(record) == 0 {
				continue
			}
			_, rec, _, err := root.ParseTopic(record[0])
			if err == nil && (rec.NoLog || rec.Kafka) {
				continue // hidden from clients, or Kafka has its settings
			}
			var own registry.TopicConfig
			if len(config) > 0 {
				if own, err = registry.ParseTopicConfig(config[0]); err != nil {
					a.Logger.Warn("settings of a topic cannot be read", "topic", name, "error", err)
				}
			}
			found[name] = a.settings(name, rec.ID(), own.Config)
		}
	}
	return found, nil
}

// AlterTopic implements api.Admin.
func (a *Service) AlterTopic(ctx context.Context, alter api.AlterTopic) error {
	if err := a.checkWritable(); err != nil {
		return err
	}
	if a.hasNoLog(ctx, alter.Topic) {
		return kerr.UnknownTopicOrPartition
	}
	_, err := registry.ChangeTopicConfig(ctx, a.Store, a.Root, alter.Topic, alter.ValidateOnly, func(config map[string]string) error {
		before := registry.TopicConfigs{Topic: alter.Topic, Own: maps.Clone(config), Broker: a.TopicDefaults}
		if alter.Replace {
			clear(config)
		}
		for _, c := range alter.Changes {
			if err := applyChange(config, c, before); err != nil {
				return err
			}
		}
		fresh := maps.Clone(config)
		maps.DeleteFunc(fresh, func(name, value string) bool { was, set := before.Own[name]; return set && was == value })
		return checkPromises(fresh)
	})
	if err != nil || alter.ValidateOnly {
		return clientError(err)
	}
	a.Logger.Info("settings altered by a client", "topic", alter.Topic)
	written, _, err := registry.GetKey(ctx, a.Store, a.Root.TopicConfig(alter.Topic))
	if err != nil || written == nil { // nil: deleted meanwhile
		return clientError(err)
	}
	// Answer when the logs use the new settings.
	return awaitError(a.Cluster.AwaitRevision(ctx, written.ModRevision))
}

func applyChange(config map[string]string, c api.SettingChange, before registry.TopicConfigs) error {
	switch c.Op {
	case kmsg.IncrementalAlterConfigOpSet:
		config[c.Name] = c.Value
		return nil
	case kmsg.IncrementalAlterConfigOpDelete:
		delete(config, c.Name)
		return nil
	case kmsg.IncrementalAlterConfigOpAppend, kmsg.IncrementalAlterConfigOpSubtract:
	default:
		return &api.Refusal{Code: kerr.InvalidRequest, Message: fmt.Sprintf("setting %q: there is no operation %d", c.Name, c.Op)}
	}
	if s, known := registry.LookupTopicSetting(c.Name); !known || s.Type != registry.TypeList {
		return fmt.Errorf("%w %q: it is not a list", registry.ErrTopicConfig, c.Name)
	}
	value, _ := before.Value(c.Name)
	list := splitList(value)
	for _, e := range splitList(c.Value) {
		switch at := slices.Index(list, e); {
		case c.Op == kmsg.IncrementalAlterConfigOpAppend && at < 0:
			list = append(list, e)
		case c.Op == kmsg.IncrementalAlterConfigOpSubtract && at >= 0:
			list = slices.Delete(list, at, at+1)
		}
	}
	config[c.Name] = strings.Join(list, ",")
	return nil
}

// splitList returns the non-empty elements of a comma-separated list.
func splitList(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' || r == ' ' })
}

// checkPromises refuses the settings that Muster cannot keep. It accepts muster.store=disk,
// which is no default of a daemon, but is that of a topic.
func checkPromises(config map[string]string) error {
	config = maps.Clone(config)
	if strings.EqualFold(strings.TrimSpace(config[registry.SettingStore]), registry.StoreDisk) {
		delete(config, registry.SettingStore)
	}
	return registry.ValidateTopicDefaults(config)
}

// BrokerSettings implements api.Admin.
func (a *Service) BrokerSettings() []api.Setting { return slices.Clone(a.Settings) }
