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
	"github.com/muster-io/muster/internal/cutover"
	"github.com/muster-io/muster/internal/cutover/extra"
	"github.com/muster-io/muster/internal/group/kafkagroup"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/internal/oldzk"
	"github.com/muster-io/muster/internal/zkport"
	"github.com/muster-io/muster/rebalance/groups"
	"github.com/muster-io/muster/registry"
)

// This file is about trees and clients that are not by the book.

// readPort reads the reports of the ZooKeeper ports, and what they have of the nodes outside Kafka's layout.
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

// extraWrittenAt returns the time of the last such write that Muster lacks. It counts as a commit.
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

func (s standing) ownLayout(g *Group) Obstacle {
	nodes := slices.Concat(s.old.extra.Live, s.unseenExtra())
	if len(nodes) == 0 {
		return Obstacle{}
	}
	take := s.command("cutover take")
	o := Obstacle{OwnLayout, "Muster lacks these nodes, which are outside Kafka's layout: " + extra.Paths(nodes),
		"stop their program, run " + take + ", which copies them unchanged, and start it at Muster", take}
	if g.ZooKeeper.inUse() {
		o.next = "stop all, then " + take
	}
	return o
}

// nodeDenied stops only the way to Muster. A group that is there can go on to Kafka.
func (s standing) nodeDenied(g *Group) Obstacle {
	if s.old.denial == nil || g.At == AtKafka {
		return Obstacle{}
	}
	o := Obstacle{NodeDenied, "a move, or the way back, must write " + s.old.denial.Error(),
		"as its owner, run setAcl -R on the group's node with world:anyone:cdrwa in ZooKeeper's shell; when a consumer with SASL moves, " + zkport.RemoveSASL, ""}
	if s.leaving(g) {
		o.next = "open the nodes' ACLs"
	}
	return o
}

// readSecondAddresses reads the keys of the few groups that may have such a member.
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

func (s standing) secondAddress(*Group) Obstacle {
	if s.here == nil {
		return Obstacle{}
	}
	if s.here.secondAddress != "" {
		return Obstacle{SecondAddress, s.here.secondAddress, kafkagroup.BothAddresses, kafkagroup.BothAddresses}
	}
	// Under a hold such commits leave no trace in Kafka, so the member only looks stalled.
	var stalled []string
	for _, m := range s.membersHere() {
		if mayHaveBrokerList(m) && slices.ContainsFunc(s.here.Stalls, func(stall groups.Stall) bool { return stall.Member == m.ID }) {
			stalled = append(stalled, m.ID)
		}
	}
	if !s.kafka.held || len(stalled) == 0 {
		return Obstacle{}
	}
	return Obstacle{SecondAddress, "member " + kafkagroup.Names(stalled) + " is stalled; if it sends its commits to Kafka itself, they are refused",
		"unless it hangs, " + kafkagroup.BothAddresses, kafkagroup.BothAddresses}
}

// mayHaveBrokerList reports whether m is a ZooKeeper member that need not find its brokers there.
func mayHaveBrokerList(m groups.Member) bool {
	return m.ZooKeeperClient != "" && m.ZooKeeperClient != keys.ClientJVM
}

// differentTopics finds groups in which the side that has the group would not read all topics.
func (s standing) differentTopics(*Group) Obstacle {
	kinds := map[string]bool{}
	add := func(topics map[string]int32) { kinds[strings.Join(slices.Sorted(maps.Keys(topics)), ",")] = true }
	for _, m := range s.old.members {
		add(m.registration.Subscription)
	}
	for _, m := range s.membersHere() {
		if m.Filter != nil {
			kinds[*m.Filter] = true
		} else {
			add(m.Subscription)
		}
	}
	delete(kinds, "") // some clients do not tell
	o := Obstacle{DifferentTopics, "", cutover.MoveTogether + ", because only one side reads", ""}
	switch unread := s.unread(); {
	case len(unread) > 0:
		o.What = cutover.UnreadText(unread)
		o.next = cutover.MoveTogether
	case len(kinds) > 1 && !s.facts.kafka.absent:
		o.What = "its consumers subscribe to different topics: " + safetext.Abridge(some(slices.Sorted(maps.Keys(kinds))), maxCause)
	default:
		return Obstacle{}
	}
	return o
}

// unread returns the topics that only waiting consumers want.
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

// lagHere also counts the topics that no member at Muster reads, since their consumers may be on the way.
func (s standing) lagHere() *int64 {
	lag := s.here.Lag
	for _, t := range s.here.Topics {
		if t.Unsubscribed && t.Lag != nil {
			lag = new(*cmp.Or(lag, new(int64)) + max(*t.Lag, 0))
		}
	}
	return lag
}
