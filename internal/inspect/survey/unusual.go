package survey

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/cutover"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/inspect/groups"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/oldzk/extra"
	"github.com/muster-io/muster/internal/zkport"
	"github.com/muster-io/muster/registry"
)

// This file handles unusual groups, such as those with ZooKeeper nodes outside Kafka's layout, or with
// members at Muster that commit directly to Kafka.

// readPort reads the daemons' reports about their ZooKeeper ports. It also reads Muster's copies of
// the groups' ZooKeeper nodes outside Kafka's layout.
func (f *facts) readPort(ctx context.Context, o Options) (err error) {
	if f.ports, err = zkport.Read(ctx, o.Store, o.Root); err != nil {
		return err
	}
	for name, g := range f.muster {
		if g.inRegistry > 0 || g.Members > 0 || f.estate.Records[name].State != cutover.Here {
			continue
		}
		copies, err := extra.ReadCopies(ctx, o.Store, o.Root, name)
		if err != nil && !errors.Is(err, registry.ErrPermission) {
			return err
		}
		g.ownLayout = err == nil && slices.ContainsFunc(copies.Nodes(), func(n extra.Node) bool { return len(n.Value) > 0 })
	}
	if f.old == nil {
		return nil
	}
	all := slices.Collect(maps.Values(f.old.groups))
	return oldzk.Each(len(all), func(i int) (err error) {
		if g := all[i]; len(g.extra.Nodes) > 0 {
			g.copies, err = extra.ReadCopies(ctx, o.Store, o.Root, g.name)
		}
		return err
	})
}

func (f *facts) portWarnings(r *Result) (list []string) {
	for _, p := range f.ports {
		list = append(list, p.SASLText(), p.FullText())
	}
	var own []string
	for _, name := range f.estate.Extra {
		i, listed := slices.BinarySearchFunc(r.Groups, name, func(g Group, name string) int { return strings.Compare(g.Name, name) })
		remain := f.old == nil || len(f.standingOf(name).old.extra.Nodes) > 0
		if listed && remain && r.Groups[i].At == AtMuster {
			own = append(own, name)
		}
	}
	if len(own) > 0 {
		list = append(list, "group "+safetext.List(own, 10)+" has nodes outside Kafka's layout, which are not copied to Kafka; "+
			"its program needs Muster until it keeps them elsewhere")
	}
	return slices.DeleteFunc(list, func(text string) bool { return text == "" })
}

func (s standing) unseenExtra() []extra.Node { return s.old.copies.Unseen(s.old.extra.Nodes) }

// extraWrittenAt returns the time of the newest write to the group's ZooKeeper nodes outside Kafka's
// layout that Muster has not copied, or nil. The survey counts that write as a commit.
func (s standing) extraWrittenAt() *time.Time {
	var last int64
	for _, n := range s.unseenExtra() {
		last = max(last, n.Stat.Mtime)
	}
	if last == 0 {
		return nil
	}
	return millis.Time(last)
}

func (s standing) addExtra(g *Group) {
	if at := s.extraWrittenAt(); at != nil && (g.LastCommit == nil || at.After(*g.LastCommit)) {
		g.LastCommit = at
	}
	g.Room.Other = extra.Bytes(s.root, s.unseenExtra())
	if stored := s.inRegistry(); !s.taken() {
		for p := range s.old.offsets {
			if _, has := stored[p]; !has && s.facts.old.topics[p.Topic] {
				g.Room.Groups += zkport.NodeBytes(s.root.Group(s.name).Offset(registry.Partition{Topic: p.Topic, Number: p.Number}))
			}
		}
	}
}

// readSecondAddresses looks for ZooKeeper members at Muster that commit their offsets directly to
// Kafka. It reads the registry only for the few groups that may have such a member.
func (f *facts) readSecondAddresses(ctx context.Context, o Options) error {
	sessions := sync.OnceValues(func() ([]registry.KV, error) {
		kvs, _, err := registry.List(ctx, o.Store, keys.ZooKeeperSessionPrefix(o.Root), 0)
		return kvs, err
	})
	for name, g := range f.muster {
		s := f.standingOf(name)
		if s.kafka.hold == nil || len(s.inKafka()) == 0 || !slices.ContainsFunc(s.membersHere(), mayHaveBrokerList) {
			continue
		}
		kvs, _, err := registry.List(ctx, o.Store, o.Root.Group(name).Prefix(), 0)
		all, errSessions := sessions()
		if err := cmp.Or(err, errSessions); err != nil {
			return fmt.Errorf("read the members of group %s: %w", safetext.Name(name), err)
		}
		g.secondAddress = kafkagroup.SecondAddress(keys.Parse(o.Root, name, append(kvs, all...)), *s.kafka.hold, s.inKafka())
	}
	return nil
}

// mayHaveBrokerList reports whether the member m may be configured with its own list of Kafka brokers, and so commit to
// Kafka without going through Muster. Among ZooKeeper clients, only the JVM consumer always finds its brokers in ZooKeeper.
func mayHaveBrokerList(m groups.Member) bool {
	return m.ZooKeeperClient != "" && m.ZooKeeperClient != keys.ClientJVM
}

// unread returns the group's topics that nobody reads, because their only subscribers are on a side that waits for the group.
func (s standing) unread() []string {
	topics := slices.Clone(s.estate.Reports[s.name].Unread)
	if s.kafka.hold != nil && len(s.membersHere()) > 0 {
		for _, topic := range s.kafka.hold.Topics {
			mayRead := func(m groups.Member) bool {
				_, named := m.Subscription[topic]
				return named || len(m.Subscription) == 0
			}
			if !slices.ContainsFunc(s.membersHere(), mayRead) {
				topics = append(topics, topic)
			}
		}
	}
	return topics
}

// lagHere returns the total lag of a group that runs at Muster. It counts a topic that the members at
// Muster do not read only if consumers that wait on another side subscribe to the topic.
func (s standing) lagHere() (lag *int64) {
	wanted := s.unread()
	for _, t := range s.here.Topics {
		if t.Lag == nil {
			continue
		}
		lag = cmp.Or(lag, new(int64))
		if givenUp := t.Unsubscribed || s.isFormer(t.Topic); !givenUp || slices.Contains(wanted, t.Topic) {
			*lag += max(*t.Lag, 0)
		}
	}
	return lag
}
