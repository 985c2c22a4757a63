package groupapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// ErrNoKafka means that the group's coordinator is not a daemon in front of Kafka.
var ErrNoKafka = errors.New("the daemons do not run with --kafka")

// Hold describes the group of the same name in the Kafka behind the daemons. While the group's
// consumers read through Muster, its coordinator holds that group: it is a member that owns all
// partitions, so that clients of Kafka itself get none.
type Hold struct {
	Known  bool  // Kafka has the group
	Held   bool  // a daemon of this cluster is a member of it
	Holder int32 // that daemon's broker id, if Held
	// Others are the first 100 of the other members, sorted by id. If the group is held, they
	// wait for its release. If not, they have the group, and Muster's clients wait.
	Others []KafkaMember
	// Problem says why Kafka cannot be asked, or refuses the holder. The other fields may then be zero.
	Problem string
	// Unauthorized says that the Problem is a permission that the daemons' user lacks.
	Unauthorized bool
	// Passing says that the Problem may pass within seconds, as when Kafka's coordinator moves.
	Passing bool
	// Waiting names up to 100 clients at Muster that cannot join or commit until the group is held.
	Waiting []string
	// Topics has up to 1,000 of the topics to which the Others of a held group subscribe, sorted.
	Topics []string
	// Denied says that the daemons' user lacks the right Read on the group, and so could not hold it.
	Denied bool
	// Fragile says that the group has had members, and is kept alive by offsets from Muster. Once it has
	// been empty for offsets.retention.minutes, Kafka drops commits without membership within minutes.
	Fragile bool
	// Joined says that the group has had members in Kafka. A daemon that has held it counts as one.
	Joined bool
	// Group has all members with their partitions while the group is Taken. Its Err says why they are unknown.
	Group Classic
}

// KafkaMember is a client that has joined a group at Kafka itself.
type KafkaMember struct {
	ID       string
	ClientID string
	Host     string
}

// Wanted reports whether a client of Kafka waits for the release of the group.
func (h Hold) Wanted() bool { return h.Held && len(h.Others) > 0 }

// Taken reports whether clients of Kafka have the group.
func (h Hold) Taken() bool { return !h.Held && len(h.Others) > 0 }

// Holds has the coordinators ask Kafka about groups, which changes nothing. If a coordinator
// fails, it returns the groups of the others with an error. For daemons without --kafka that
// error is ErrNoKafka. A failure of Kafka is no error; see Hold.Problem.
func (c *Client) Holds(ctx context.Context, groups ...string) (map[string]Hold, error) {
	found, failed := map[string]Hold{}, map[string]error{}
	retryGroups(ctx, groups, fetchBatch, func(part []string) { c.holdsOnce(ctx, part, found, failed) }, func(group string) error { return failed[group] })
	if len(failed) > 0 {
		return found, fmt.Errorf("ask who holds %s: %w", naming(slices.Collect(maps.Keys(failed))), client.JoinErrors(slices.Collect(maps.Values(failed))...))
	}
	return found, nil
}

// holdsOnce updates found and failed for each of the groups.
func (c *Client) holdsOnce(ctx context.Context, groups []string, found map[string]Hold, failed map[string]error) {
	work, errs := c.cluster.Coordinators(ctx, groups...)
	maps.Copy(failed, errs)
	askEach(ctx, c, work, func(b *client.Broker, groups []string) (*kmsg.DescribeGroupsResponse, error) {
		req := &kmsg.DescribeGroupsRequest{Groups: groups}
		client.AskHold(&req.UnknownTags)
		return req.RequestWith(ctx, b)
	}, func(groups []string, res *kmsg.DescribeGroupsResponse, err error) {
		if err == nil && len(res.Groups) != len(groups) {
			err = client.ErrNoAnswer
		}
		for i, group := range groups {
			failed[group] = err
			if err != nil {
				continue
			}
			h, err := holdOf(&res.Groups[i])
			if err != nil {
				failed[group] = err
				continue
			}
			found[group] = h
			delete(failed, group)
		}
	})
}

func holdOf(g *kmsg.DescribeGroupsResponseGroup) (Hold, error) {
	in, ok := client.ReadHold[client.Hold](&g.UnknownTags)
	if !ok {
		return Hold{}, withoutAnswer(g.ErrorCode)
	}
	h := Hold{Known: in.Known, Held: in.Held, Holder: in.Holder, Problem: in.Problem, Passing: in.Passing, Waiting: in.Waiting, Fragile: in.Fragile,
		Topics: in.Topics, Denied: in.Denied, Joined: in.Joined, Unauthorized: in.Unauthorized}
	for _, m := range in.Others {
		h.Others = append(h.Others, KafkaMember(m))
	}
	if h.Taken() {
		h.Group = groupAtKafka(in.Assignment)
	}
	return h, nil
}

func groupAtKafka(a *client.KafkaAssignment) Classic {
	switch {
	case a == nil:
		return Classic{Err: errors.New("the group's coordinator does not tell them; upgrade that daemon")}
	case a.Unknown != "":
		return Classic{Err: errors.New(a.Unknown)}
	}
	c := Classic{State: a.State, Assignor: a.Assignor, ProtocolType: ConsumerProtocol}
	for _, o := range a.Members {
		m := ClassicMember{ID: o.ID, ClientID: o.ClientID, Host: o.Host, InstanceID: o.InstanceID, Topics: o.Topics}
		for _, topic := range slices.Sorted(maps.Keys(o.Partitions)) {
			for _, number := range o.Partitions[topic] {
				m.Assigned = append(m.Assigned, registry.TopicPartition{Topic: topic, Number: number})
			}
		}
		c.Members = append(c.Members, m)
	}
	slices.SortFunc(c.Members, func(a, b ClassicMember) int { return strings.Compare(a.ID, b.ID) })
	return c
}

// withoutAnswer returns the error of a response that lacks client.TagHold.
func withoutAnswer(code int16) error {
	if err := kerr.ErrorForCode(code); kerr.IsRetriable(err) {
		return err
	}
	return ErrNoKafka
}

// KafkaOffsets are the offsets of a group in the Kafka behind the daemons.
type KafkaOffsets struct {
	Hold    Hold
	Offsets map[registry.TopicPartition]Offset // as Fetch returns them

	// Complete is false if the coordinator has not told the fields below.
	Complete bool
	Copies   []registry.TopicPartition // the partitions with copies of the registry's offsets
	Marked   []string                  // the topics of which Muster has written all Offsets
	Unserved []string                  // the topics with offsets that --kafka-topics leaves out
}

// FetchFromKafka is like Fetch for one group, but also tells what Fetch leaves out. It needs daemons with --kafka.
func (c *Client) FetchFromKafka(ctx context.Context, group string) (in KafkaOffsets, err error) {
	err = c.cluster.WithCoordinator(ctx, group, client.Transient, func(b *client.Broker) error {
		req := &kmsg.DescribeGroupsRequest{Groups: []string{group}}
		client.AskHoldWithOffsets(&req.UnknownTags)
		res, err := req.RequestWith(ctx, b)
		if err != nil || len(res.Groups) != 1 {
			return cmp.Or(err, client.ErrNoAnswer)
		}
		in = KafkaOffsets{}
		if hold, _ := client.ReadHold[client.Hold](&res.Groups[0].UnknownTags); hold.Offsets != nil {
			in = KafkaOffsets{Complete: true, Marked: hold.Offsets.Marked, Unserved: hold.Offsets.Unserved}
			for topic, numbers := range hold.Offsets.Copies {
				for _, number := range numbers {
					in.Copies = append(in.Copies, registry.TopicPartition{Topic: topic, Number: number})
				}
			}
		}
		in.Hold, err = holdOf(&res.Groups[0])
		return cmp.Or(err, in.Hold.err())
	})
	if err != nil {
		return in, fmt.Errorf("read group %s in Kafka: %w", group, err)
	}
	found, err := c.Fetch(ctx, group)
	in.Offsets = found[group]
	// A commit between the two requests may have replaced a copy.
	in.Copies = slices.DeleteFunc(in.Copies, func(p registry.TopicPartition) bool { _, replaced := in.Offsets[p]; return replaced })
	return in, err
}

// Release makes the holder leave the group in Kafka, so that clients of Kafka can go on at its
// offsets. It reports whether the group was held. While the group has members at Muster, the
// error is ErrInUse and names them. A client that joins or commits afterwards makes the
// daemon hold the group again, unless clients of Kafka have it by then.
func (c *Client) Release(ctx context.Context, group string) (wasHeld bool, err error) {
	var answer client.Release
	err = c.cluster.WithCoordinator(ctx, group, client.Transient, func(b *client.Broker) error {
		req := &kmsg.LeaveGroupRequest{Group: group}
		client.AskHold(&req.UnknownTags)
		res, err := req.RequestWith(ctx, b)
		if err != nil {
			return err
		}
		var ok bool
		if answer, ok = client.ReadHold[client.Release](&res.UnknownTags); !ok {
			return withoutAnswer(res.ErrorCode)
		}
		return nil
	})
	switch {
	case err != nil:
		return false, fmt.Errorf("release group %s: %w", group, err)
	case len(answer.Members) > 0:
		return false, fmt.Errorf("release group %s: %w: %s", group, ErrInUse, safetext.More(strings.Join(answer.Members, ", "), answer.More))
	case answer.Problem != "":
		return false, fmt.Errorf("release group %s: %s", group, answer.Problem)
	}
	return answer.WasHeld, nil
}
