package groups

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/offsets/groupapi"
	"github.com/muster-io/muster/registry"
)

// ErrLiveMembers refuses to delete a group that has members, of either kind.
var ErrLiveMembers = errors.New("group has registered members")

// Deleted is what was removed of a group.
type Deleted struct {
	Keys    int64 // of the registry
	InTopic bool  // whether the topic had it
	// Kafka has what was deleted in Kafka, and what was left there. It is zero without --kafka.
	Kafka kafkagroup.Deletion
}

// Delete removes a group with all its keys, its settings included, and from the topic. With --kafka, the offsets
// that may be another application's stay.
// A group with members is refused and left as it is; one that does not exist is
// ErrNotFound.
//
// The topic is first, since it may refuse for reasons of its own; whoever registers
// meanwhile is refused by it too. What is in the registry goes in one transaction, whatever the number of keys:
// a member that registers meanwhile finds the group either whole or gone, never
// a part of its offsets, and a call that was cut off is simply made again.
func Delete(ctx context.Context, st registry.Store, root registry.Root, group string, topic Topic) (Deleted, error) {
	if err := registry.ValidateGroupName(group); err != nil {
		return Deleted{}, fmt.Errorf("delete group: %w", err)
	}
	var d Deleted
	permitted, err := permitDeletion(ctx, st, root, group)
	if err != nil {
		return d, err
	}
	if topic != nil {
		d, err = deleteFromTopic(ctx, st, root, group, topic)
		switch {
		case errors.Is(err, groupapi.ErrInUse):
			if c := askCoordinators(ctx, topic, group)[group]; len(c.Members) > 0 {
				return d, fmt.Errorf("delete group %s: %w", group, kafkaInUse{c.Members})
			}
			return d, fmt.Errorf("%w: %w", ErrLiveMembers, err)
		case err != nil && !errors.Is(err, groupapi.ErrNotFound):
			return d, err
		}
	}
	keys, err := deleteKeys(ctx, st, root, group, permitted)
	d.Keys = keys
	if err != nil {
		return d, err
	}
	switch {
	case keys > 0 || d.InTopic:
		return d, nil
	case len(d.Kafka.Left) > 0:
		return d, fmt.Errorf("nothing is deleted: %s", kafkagroup.LeftText(group, d.Kafka.Left))
	}
	return d, fmt.Errorf("%w: %s", ErrNotFound, group)
}

func deleteFromTopic(ctx context.Context, st registry.Store, root registry.Root, group string, topic Topic) (Deleted, error) {
	kafka, err := registry.KafkaClusterID(ctx, st, root)
	if err != nil {
		return Deleted{}, fmt.Errorf("delete group %s: %w", group, err)
	}
	if kafka == "" {
		err := topic.DeleteGroup(ctx, group)
		return Deleted{InTopic: err == nil}, err
	}
	// The coordinator would refuse only the offsets of the members' topics.
	if _, err := noKafkaMembers(ctx, st, root, group); err != nil {
		return Deleted{}, fmt.Errorf("delete group %s: %w", group, err)
	}
	in, err := topic.FetchFromKafka(ctx, group)
	if err != nil {
		return Deleted{}, err
	}
	if in.Hold.Taken() {
		return Deleted{}, fmt.Errorf("group %s: %w in Kafka: %s; %s", group, groupapi.ErrInUse, in.Hold.Clients(), client.StopAdvice)
	}
	kvs, _, err := registry.List(ctx, st, root.Group(group).Prefix(), 0)
	if err != nil {
		return Deleted{}, fmt.Errorf("read group %s: %w", group, err)
	}
	plan, err := kafkagroup.PlanDeletion(ctx, st, root, group, keys.Parse(root, group, kvs), in)
	if err != nil || !plan.ChangesKafka() {
		return Deleted{Kafka: plan}, err
	}
	if err := plan.Execute(ctx, topic, group); err != nil {
		return Deleted{}, err
	}
	return Deleted{InTopic: true, Kafka: plan}, nil
}

// permitDeletion leaves Kafka members to noKafkaMembers, because a protocol key may be left over.
func permitDeletion(ctx context.Context, st registry.Store, root registry.Root, group string) ([]registry.Cond, error) {
	if err := root.Check(ctx, st, nil); err != nil {
		return nil, err
	}
	f, err := keys.ReadAuthority(ctx, st, root, group, authority.DeleteGroup)
	switch conds, objection := f.Decide(authority.DeleteGroup); {
	case objection == nil:
		return conds, err
	case objection.Cause == authority.ByMembers:
		return nil, fmt.Errorf("delete group %s: %w: %s", group, ErrLiveMembers, safetext.List(f.Members, 3))
	default:
		return nil, fmt.Errorf("delete group %s: %w", group, objection)
	}
}

func deleteKeys(ctx context.Context, st registry.Store, root registry.Root, group string, permitted []registry.Cond) (int64, error) {
	paths := root.Group(group)
	unclaimed, err := noKafkaMembers(ctx, st, root, group)
	if err != nil {
		return 0, fmt.Errorf("delete group %s: %w", group, err)
	}
	moves, err := cutover.DeleteMoves(ctx, st, root, group)
	if err != nil {
		return 0, fmt.Errorf("delete group %s: %w", group, err)
	}
	own := []registry.Op{{Kind: registry.OpDelete, Key: paths.Prefix(), Prefix: true}, registry.Delete(root.GroupConfig(group))}
	t := registry.Txn{If: append(permitted, unclaimed), Then: slices.Concat(keys.DeleteZooKeeperGroup(root, group), moves, own)}
	res, err := st.Txn(ctx, t)
	if errors.Is(err, registry.ErrPermission) { // a role may be limited to the group
		t.Then = own
		res, err = st.Txn(ctx, t)
	}
	if err != nil {
		return 0, fmt.Errorf("delete group %s: %w", group, err)
	}
	if !res.Succeeded {
		_, err := permitDeletion(ctx, st, root, group)
		return 0, cmp.Or(err, fmt.Errorf("delete group %s: %w", group, kafkaInUse{}))
	}
	var deleted int64
	for _, item := range res.Items {
		deleted += item.Deleted
	}
	return deleted, nil
}

// noKafkaMembers fails if the group has a protocol key that is in use, or may be. Otherwise
// it returns a condition that holds until the next join, which writes the key.
func noKafkaMembers(ctx context.Context, st registry.Store, root registry.Root, group string) (registry.Cond, error) {
	key := root.Group(group).Protocol()
	kv, _, err := registry.GetKey(ctx, st, key)
	if err != nil || kv == nil {
		return registry.Absent(key), err
	}
	switch c := kafkagroup.Describe(ctx, st, root, group); {
	case c.Err != nil:
		err = fmt.Errorf("its %w: %w", ErrUnknownMembers, c.Err)
	case len(c.Members) > 0 || c.Joining > 0:
		err = kafkaInUse{c.Members}
	}
	// The coordinator may remove the key meanwhile.
	return registry.Cond{Key: key, Field: registry.FieldModRevision, Relation: registry.Less, Number: kv.ModRevision + 1}, err
}

// kafkaInUse is ErrLiveMembers in the words that fit a Kafka group.
type kafkaInUse struct{ members []groupapi.ClassicMember }

func (e kafkaInUse) Error() string {
	if len(e.members) == 0 {
		return "a Kafka client is joining it"
	}
	var names []string
	for _, m := range e.members {
		names = append(names, m.ID+" on "+m.Host)
	}
	return "group has members: " + safetext.Escape(kafkagroup.Names(names)) + "; " + client.StopAdvice
}

func (kafkaInUse) Unwrap() []error { return []error{ErrLiveMembers, groupapi.ErrInUse} }
