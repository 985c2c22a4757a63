package transfer

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/group/position"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// target is a store that is written into.
type target interface {
	name() string
	// have reads what groups have in it, by partition with its home in our registry, or
	// without where that is of no matter.
	have(ctx context.Context, groups []string) (map[string]map[registry.TopicPartition]held, error)
	// check fails if one of the groups is in use.
	check(ctx context.Context, groups []string) error
	write(ctx context.Context, group string, list []entry) error
}

// held is an offset in a target; revision is that of its key, where it has one.
type held struct {
	offset, revision int64
	hasEpoch         bool
	inKey            int64 // a later offset in the registry that a write to the topic would replace, or 0
}

type registryTarget struct {
	Stores
	op        authority.Op
	permitted map[string][]registry.Cond // by group; check fills it
}

func (registryTarget) name() string { return registry.StorageRegistry }

// keysByGroup lists what is below the groups: each by itself, or if there are many all at once.
func (t registryTarget) keysByGroup(ctx context.Context, groups []string) (map[string][]registry.KV, error) {
	prefixes := []string{t.Root.Groups()}
	if len(groups) <= manyGroups {
		prefixes = nil
		for _, g := range groups {
			prefixes = append(prefixes, t.Root.Group(g).Prefix())
		}
	}
	all := map[string][]registry.KV{}
	for _, prefix := range prefixes {
		kvs, _, err := registry.List(ctx, t.Registry, prefix, 0)
		if err != nil {
			return nil, fmt.Errorf("list %s: %w", prefix, err)
		}
		for _, kv := range kvs {
			group := t.Root.Locate(kv.Key).Group
			all[group] = append(all[group], kv)
		}
	}
	return all, nil
}

const manyGroups = 50

func (t registryTarget) check(ctx context.Context, groups []string) error {
	permitted, refusals := make([][]registry.Cond, len(groups)), make([]error, len(groups))
	err := oldzk.Each(len(groups), func(i int) error {
		permitted[i], refusals[i] = t.permit(ctx, groups[i], t.op)
		return ctx.Err()
	})
	for i, name := range groups {
		t.permitted[name] = permitted[i]
	}
	return cmp.Or(err, cmp.Or(refusals...))
}

func set[T comparable](list []T) map[T]bool {
	m := make(map[T]bool, len(list))
	for _, item := range list {
		m[item] = true
	}
	return m
}

func (t registryTarget) have(ctx context.Context, groups []string) (map[string]map[registry.TopicPartition]held, error) {
	listed, err := t.keysByGroup(ctx, groups)
	if err != nil {
		return nil, err
	}
	topics, _, _, err := readTopics(ctx, t.Stores)
	if err != nil {
		return nil, err
	}
	found := map[string]map[registry.TopicPartition]held{}
	for _, group := range groups {
		g := keys.Parse(t.Root, group, listed[group])
		found[group] = map[registry.TopicPartition]held{}
		for _, k := range slices.Concat(g.Offsets, g.Empty) {
			h := held{offset: -1, revision: k.ModRevision} // what is no offset may be replaced
			if offset, err := registry.ParseOffset(k.KV); err == nil {
				h.offset = offset
				h.hasEpoch = g.EpochOf(k.Partition, offset, topics[k.Partition.Topic].ID()) >= 0
			}
			// Other keys are of a former topic. The home of a hidden one is 0.
			if p, _ := homeOf(topics, k.Partition.Topic, k.Partition.Number); p.Home == k.Partition.Home {
				found[group][onTopic(k.Partition)] = h
			}
		}
	}
	return found, nil
}

// write implements target: in one transaction, as long as nobody has registered in the
// group or written what is to be replaced.
func (t registryTarget) write(ctx context.Context, group string, list []entry) error {
	paths := t.Root.Group(group)
	txn := registry.Txn{If: slices.Clone(t.permitted[group])}
	for _, e := range list {
		key := paths.Offset(e.home)
		txn.If = append(txn.If, registry.ModifiedAt(key, e.before.revision))
		txn.Then = append(txn.Then, registry.Put(key, registry.FormatOffset(e.offset), 0), paths.SetEpoch(e.home, e.offset, e.epoch, e.topicID))
	}
	res, err := t.Registry.Txn(ctx, txn)
	if err != nil {
		return fmt.Errorf("write offsets of group %s: %w", group, err)
	}
	if res.Succeeded {
		return nil
	}
	return t.explain(ctx, group, t.op, errUsed)
}

// topicTarget is the topic of our daemons, or of a Kafka.
type topicTarget struct {
	client Topic // nil: nothing is in it
	label  string
}

func (t topicTarget) name() string { return t.label }

func (t topicTarget) check(ctx context.Context, groups []string) error {
	if t.client == nil {
		return nil
	}
	// The list only saves requests. A failure may concern the brokers of other groups.
	if list, err := t.client.Groups(ctx); err == nil {
		asked := set(groups)
		groups = nil
		for _, g := range list {
			if asked[g.Name] && g.State != groupapi.StateEmpty && g.State != groupapi.StateDead {
				groups = append(groups, g.Name)
			}
		}
	}
	return t.checkEach(ctx, groups)
}

func (t topicTarget) checkEach(ctx context.Context, groups []string) error {
	for _, group := range groups {
		if err := t.client.CheckUnused(ctx, group); err != nil {
			return err
		}
	}
	return nil
}

func (t topicTarget) have(ctx context.Context, groups []string) (map[string]map[registry.TopicPartition]held, error) {
	if t.client == nil {
		return map[string]map[registry.TopicPartition]held{}, nil
	}
	got, err := stable(t.client).Fetch(ctx, groups...)
	if err != nil {
		return nil, err
	}
	found := map[string]map[registry.TopicPartition]held{}
	for group, list := range got {
		found[group] = map[registry.TopicPartition]held{}
		for p, o := range list {
			found[group][p] = held{offset: o.Offset, hasEpoch: o.Epoch.Number() >= 0}
		}
	}
	return found, nil
}

func (t topicTarget) write(ctx context.Context, group string, list []entry) error {
	m := map[registry.TopicPartition]groupapi.Offset{}
	for _, e := range list {
		m[onTopic(e.home)] = groupapi.Offset{Offset: e.offset, Epoch: offsets.EpochOf(e.epoch), Metadata: e.metadata}
	}
	return t.client.Commit(ctx, group, m)
}

// ourTopicTarget is the topic of our daemons, whose groups have their members in the
// registry: coordinators do not know of them.
type ourTopicTarget struct {
	topicTarget
	members registryTarget
	inKafka bool
	copied  map[string]bool // the groups whose commits the coordinator copies to their keys; have fills it
}

// have counts a later offset in a key that the write would replace too.
func (t ourTopicTarget) have(ctx context.Context, groups []string) (map[string]map[registry.TopicPartition]held, error) {
	found, err := t.topicTarget.have(ctx, groups)
	if err != nil {
		return nil, err
	}
	listed, err := t.members.keysByGroup(ctx, groups)
	if err != nil {
		return nil, err
	}
	topics, mirrored, _, err := readTopics(ctx, t.members.Stores)
	if err != nil {
		return nil, err
	}
	for _, name := range groups {
		g := t.members.newGroupOffsets(name)
		g.mirrored = mirrored
		g.addKeys(keys.Parse(t.members.Root, name, listed[name]))
		if !g.keysFollowTopic() {
			continue
		}
		t.copied[name] = true
		if found[name] == nil {
			found[name] = map[registry.TopicPartition]held{}
		}
		for p, key := range g.registry {
			h, ok := found[name][onTopic(p)]
			if !ok {
				h.offset = position.None
			}
			if home, _ := homeOf(topics, p.Topic, p.Number); home == p && key.Offset > h.offset {
				h.inKey, _ = g.positions.Rule(p, h.offset).Apply(key.Offset, h.offset)
				found[name][onTopic(p)] = h
			}
		}
	}
	return found, nil
}

func (t ourTopicTarget) check(ctx context.Context, groups []string) error {
	if err := t.members.check(ctx, groups); err != nil {
		return err
	}
	if t.inKafka && t.client != nil { // the daemons do not list the groups that clients of Kafka have
		return t.checkEach(ctx, groups)
	}
	return t.topicTarget.check(ctx, groups)
}
