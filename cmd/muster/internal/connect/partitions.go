package connect

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/urfave/cli/v3"

	"github.com/muster-io/muster/cmd/muster/internal/cmdline"
	"github.com/muster-io/muster/cmd/muster/internal/output"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/registry"
)

// GroupTopics tells what the names of partitions mean in one group. It implements cmdline.Topics.
type GroupTopics struct {
	group string
	// exists returns the homes of a topic of the cluster, or nil.
	exists func(topic string) (map[int32]int32, error)
	// own returns the group's partitions: the homes by topic and number.
	own func() (map[string]map[int32]int32, error)
	// former has the partitions that only the group's history names.
	former map[string]map[int32]int32
}

// TopicsOf reads the group only if a name needs that, and then once. d is the group if the caller has it already.
func (cl *Client) TopicsOf(ctx context.Context, group string, d *groups.Description) *GroupTopics {
	t := &GroupTopics{group: group, former: map[string]map[int32]int32{}}
	t.exists = func(topic string) (map[int32]int32, error) { return cl.Homes(ctx, topic) }
	t.own = sync.OnceValues(func() (_ map[string]map[int32]int32, err error) {
		if d == nil {
			if d, err = cl.describeForNames(ctx, group); err != nil {
				return nil, err
			}
		}
		own := map[string]map[int32]int32{}
		for _, r := range d.Partitions {
			addHome(own, r.Topic, r.Partition, r.Broker)
		}
		return own, nil
	})
	return t
}

// ResolveForWrite resolves names for a command that changes a group. It takes orders-2 for a topic if the group's
// history has one of that name, because a repeated command would otherwise hit a partition of orders. Or else it
// says what it has understood.
func (cl *Client) ResolveForWrite(ctx context.Context, c *cli.Command, group string, names []cmdline.PartitionName) ([]cmdline.Partitions, error) {
	chosen, err := cmdline.ResolveAll(names, cl.TopicsOf(ctx, group, nil))
	readHistory := sync.OnceValues(func() ([]groups.Entry, error) {
		list, _, err := groups.History(ctx, cl.Store, cl.Root, group, groups.HistoryFilter{})
		return list, err
	})
	for i, p := range chosen {
		if !names[i].MayMeanTopic(p) {
			continue
		}
		past, err := readHistory()
		if err != nil && !errors.Is(err, groups.ErrNotFound) {
			return nil, err
		}
		if topic := names[i].String(); slices.ContainsFunc(past, func(e groups.Entry) bool { return e.HasTopic(topic) }) {
			chosen[i] = cmdline.Partitions{Topic: topic}
		} else {
			output.Notice(c, "--topic %s is no topic, and is taken as %s:%s", topic, p.Topic, safetext.Ranges(p.Numbers))
		}
	}
	return chosen, err
}

// describeForNames returns a group without partitions if there is no such group.
func (cl *Client) describeForNames(ctx context.Context, group string) (*groups.Description, error) {
	d, err := cl.Describe(ctx, group)
	switch {
	case errors.Is(err, groups.ErrNotFound):
		return &groups.Description{}, nil
	case err != nil || len(d.Partitions) > 0:
		return d, err
	case d.TopicError != nil:
		return nil, errors.New(*d.TopicError)
	case d.OwnersUnknown() != "":
		return nil, errors.New(d.OwnersUnknown())
	}
	return d, nil
}

func addHome(homes map[string]map[int32]int32, topic string, number, home int32) {
	if homes[topic] == nil {
		homes[topic] = map[int32]int32{}
	}
	homes[topic][number] = home
}

// AddFormer makes a partition count as the group's, although the group may have it no longer.
func (t *GroupTopics) AddFormer(topic string, number, home int32) {
	addHome(t.former, topic, number, home)
}

// Homes implements cmdline.Topics. A deleted topic counts while the group has its offsets.
func (t *GroupTopics) Homes(topic string) (map[int32]int32, error) {
	homes, err := t.exists(topic)
	if homes != nil || err != nil {
		return homes, err
	}
	if t.former[topic] != nil {
		return t.former[topic], nil
	}
	own, err := t.own()
	return own[topic], err
}

// Default implements cmdline.Topics.
func (t *GroupTopics) Default() (string, error) {
	own, err := t.own()
	if len(own) == 0 {
		own = t.former
	}
	switch topics := slices.Sorted(maps.Keys(own)); {
	case err != nil:
		return "", err
	case len(topics) == 1:
		return topics[0], nil
	}
	return "", errors.New(t.text(own))
}

func (t *GroupTopics) text(own map[string]map[int32]int32) string {
	if len(own) == 0 {
		return "group " + safetext.Name(t.group) + " does not exist, or has no topic"
	}
	var list []string
	for _, topic := range slices.Sorted(maps.Keys(own)) {
		list = append(list, topic+":"+safetext.Ranges(slices.Sorted(maps.Keys(own[topic]))))
	}
	return "group " + safetext.Name(t.group) + " has " + safetext.List(list, 10)
}

// Select resolves the names, and fails if one has a topic or a partition that is not the group's.
func (t *GroupTopics) Select(names []cmdline.PartitionName) ([]cmdline.Partitions, error) {
	list, err := cmdline.ResolveAll(names, t)
	for i := 0; i < len(list) && err == nil; i++ {
		err = t.Check(list[i])
	}
	return list, err
}

// Check fails if p has a topic or a partition that is not the group's.
func (t *GroupTopics) Check(p cmdline.Partitions) error {
	lacks := func(homes map[int32]int32) (missing []int32, lacking bool) {
		missing = slices.DeleteFunc(slices.Clone(p.Numbers), func(n int32) bool {
			_, has := homes[n]
			_, had := t.former[p.Topic][n]
			return has || had
		})
		lacksTopic := homes == nil && t.former[p.Topic] == nil
		return missing, len(missing) > 0 || lacksTopic
	}
	if _, lacking := lacks(nil); !lacking {
		return nil
	}
	own, err := t.own()
	if err != nil {
		return err
	}
	homes := own[p.Topic]
	if homes != nil { // a partition of the group's topic need not have an owner or an offset yet
		all, err := t.exists(p.Topic)
		if err != nil {
			return err
		}
		homes = maps.Clone(homes)
		maps.Copy(homes, all)
	}
	switch missing, lacking := lacks(homes); {
	case !lacking:
		return nil
	case homes == nil:
		return fmt.Errorf("topic %s is not in the group: %s", p.Topic, t.text(own))
	default:
		return fmt.Errorf("%s:%s is not in the group: %s", p.Topic, safetext.Ranges(missing), t.text(own))
	}
}

// Homes returns the home broker of each partition of a topic, or nil if there is no such topic.
func (cl *Client) Homes(ctx context.Context, topic string) (map[int32]int32, error) {
	kv, _, err := registry.GetKey(ctx, cl.Store, cl.Root.Topic(topic))
	if err != nil {
		return nil, fmt.Errorf("read topic %s: %w", topic, err)
	}
	if kv == nil {
		return nil, nil
	}
	_, rec, _, err := cl.Root.ParseTopic(*kv)
	homes := map[int32]int32{}
	for _, p := range rec.List(topic) {
		homes[p.Number] = p.Home
	}
	return homes, err
}

// ClusterTopics tells what the names of partitions mean outside a group. It implements cmdline.Topics.
type ClusterTopics struct {
	homes func(topic string) (map[int32]int32, error)
}

// Topics returns those of the cluster.
func (cl *Client) Topics(ctx context.Context) ClusterTopics {
	return ClusterTopics{func(topic string) (map[int32]int32, error) { return cl.Homes(ctx, topic) }}
}

// Homes implements cmdline.Topics.
func (t ClusterTopics) Homes(topic string) (map[int32]int32, error) { return t.homes(topic) }

// Default implements cmdline.Topics.
func (t ClusterTopics) Default() (string, error) {
	return "", errors.New("no single topic or group is named")
}

// Check fails unless the topic and the partitions exist.
func (t ClusterTopics) Check(p cmdline.Partitions) error {
	homes, err := t.homes(p.Topic)
	switch {
	case err != nil:
		return err
	case homes == nil:
		return fmt.Errorf("topic %s does not exist", p.Topic)
	}
	for _, n := range p.Numbers {
		if _, exists := homes[n]; !exists {
			return fmt.Errorf("topic %s has %s, and no number %d", p.Topic, safetext.Count(len(homes), "partition"), n)
		}
	}
	return nil
}
