package admin

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/api"
	"github.com/muster-io/muster/broker/internal/coord/groupsettings"
	"github.com/muster-io/muster/registry"
)

// ConfiguredGroups returns the groups that have settings of their own.
func (a *Service) ConfiguredGroups() []string { return a.Groups.Groups() }

// GroupSettings returns the settings of groups as this daemon would use them. It reads the
// registry, so that a client sees its own change on every daemon.
func (a *Service) GroupSettings(ctx context.Context, groups []string) (map[string][]api.Setting, error) {
	found, inherited := map[string][]api.Setting{}, a.groupSettings(nil)
	for part := range slices.Chunk(slices.Compact(slices.Sorted(slices.Values(groups))), groupsPerRead) {
		var t registry.Txn
		for _, name := range part {
			t.Then = append(t.Then, registry.Get(a.Root.GroupConfig(name)))
		}
		res, err := a.Store.Txn(ctx, t)
		if err != nil {
			return nil, clientError(fmt.Errorf("read the settings of %d groups: %w", len(part), err))
		}
		for i, name := range part {
			found[name] = inherited
			if kvs := res.Items[i].KVs; len(kvs) > 0 {
				own, _ := a.Groups.Limits().Read(kvs[0]) // the table logs the error
				found[name] = a.groupSettings(own)
			}
		}
	}
	return found, nil
}

// groupsPerRead keeps a transaction within etcd's 1.5 MiB, although a key may have 96 KiB.
const groupsPerRead = 12

// groupSettings returns all settings of a group, given those that it sets itself.
func (a *Service) groupSettings(own groupsettings.Own) (list []api.Setting) {
	for _, s := range a.Groups.Limits().All() {
		setting := api.Setting{Value: s.Default, Source: kmsg.ConfigSourceDefaultConfig, Type: s.Type}
		brokerName := s.BrokerName("")
		if i := slices.IndexFunc(a.Settings, func(b api.Setting) bool { return b.Name == brokerName }); i >= 0 {
			setting = a.Settings[i]
		}
		setting.Name, setting.ReadOnly, setting.Documentation = s.Name, false, s.Doc+"."
		if value, set := own[s.Name]; set {
			setting.Value, setting.Source = value, kmsg.ConfigSourceGroupConfig
			setting.Synonyms = append([]api.Synonym{{Name: s.Name, Value: setting.Value, Source: setting.Source}}, setting.Synonyms...)
		}
		list = append(list, setting)
	}
	return list
}

// AlterGroup changes settings of a group, all of them or none, and returns when this daemon
// uses them. Whatever else is in the group's record stays, even with replace.
func (a *Service) AlterGroup(ctx context.Context, group string, changes []api.SettingChange, replace, validateOnly bool) error {
	if err := a.checkWritable(); err != nil {
		return err
	}
	key := a.Root.GroupConfig(group)
	for {
		before, revision, err := a.readGroupConfig(ctx, key)
		if err != nil {
			return err
		}
		config, err := changeGroupConfig(a.Groups.Limits(), before, changes, replace)
		if err != nil || validateOnly {
			return err
		}
		if maps.Equal(config, before) { // a write would make commits to the registry start again
			return awaitError(a.Groups.Await(ctx, revision))
		}
		write := registry.Delete(key)
		if len(config) > 0 {
			value, err := registry.Encode(registry.GroupConfig{Version: 1, Config: config})
			if err != nil {
				return err
			}
			write = registry.Put(key, value, 0)
		}
		res, err := a.Store.Txn(ctx, registry.Txn{If: []registry.Cond{registry.ModifiedAt(key, revision)}, Then: []registry.Op{write}})
		if err != nil {
			return clientError(fmt.Errorf("write the settings of a group: %w", err))
		}
		if res.Succeeded {
			a.Logger.Info("settings altered by a client", "group", group)
			return awaitError(a.Groups.Await(ctx, res.Revision))
		}
	}
}

// readGroupConfig returns the stored settings and their revision, which is 0 if there are none.
func (a *Service) readGroupConfig(ctx context.Context, key string) (map[string]string, int64, error) {
	kv, _, err := registry.GetKey(ctx, a.Store, key)
	if err != nil || kv == nil {
		return nil, 0, clientError(err)
	}
	rec, err := registry.ParseTopicConfig(*kv)
	if err != nil { // overwriting it might end dual commits
		return nil, 0, invalidConfig("%v; repair or delete that key", err)
	}
	return rec.Config, kv.ModRevision, nil
}

func changeGroupConfig(limits groupsettings.Limits, before map[string]string, changes []api.SettingChange, replace bool) (map[string]string, error) {
	config, known := map[string]string{}, map[string]groupsettings.Setting{}
	maps.Copy(config, before)
	for _, s := range limits.All() {
		known[s.Name] = s
		if replace {
			delete(config, s.Name)
		}
	}
	for _, c := range changes {
		s, ok := known[c.Name]
		_, stored := config[c.Name]
		switch {
		case c.Op < kmsg.IncrementalAlterConfigOpSet || c.Op > kmsg.IncrementalAlterConfigOpSubtract:
			return nil, &api.Refusal{Code: kerr.InvalidRequest, Message: fmt.Sprintf("setting %.80q: there is no operation %d", c.Name, c.Op)}
		case c.Op == kmsg.IncrementalAlterConfigOpDelete && (ok || !stored):
			delete(config, c.Name)
		case !ok:
			return nil, invalidConfig("setting %.80q cannot be altered: a group has %s", c.Name, strings.Join(slices.Sorted(maps.Keys(known)), ", "))
		case c.Op != kmsg.IncrementalAlterConfigOpSet:
			return nil, invalidConfig("%s is not a list", c.Name)
		default:
			value, _, err := s.Parse(c.Value)
			if err != nil {
				return nil, invalidConfig("%v", err)
			}
			config[c.Name] = value
		}
	}
	// Other faults of stored values do not stand in the way of this change.
	if _, err := limits.Resolve(config); errors.Is(err, groupsettings.ErrConflict) {
		return nil, invalidConfig("%v", err)
	}
	return config, nil
}

func invalidConfig(format string, args ...any) error {
	return &api.Refusal{Code: kerr.InvalidConfig, Message: fmt.Sprintf(format, args...)}
}
