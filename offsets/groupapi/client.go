// Package groupapi asks brokers, ours or Kafka's, about the offsets that groups keep
// in the topic __consumer_offsets, and about where logs start and end; and changes
// those offsets for groups that nobody is in.
//
//	client.go  the connection, groups, and their offsets
//	logs.go    topics and their logs
package groupapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/coordclient"
	"github.com/muster-io/muster/offsets"
)

// Errors that callers branch on.
var (
	ErrNotFound = errors.New("no such group") // no coordinator has it
	ErrInUse    = errors.New("group has members")
)

// Partition is a partition as brokers name it.
type Partition struct {
	Topic  string
	Number int32
}

func (p Partition) String() string { return fmt.Sprintf("%s/%d", p.Topic, p.Number) }

// Offset is what a group has committed for a partition.
type Offset struct {
	Offset   int64 // of the next record to read
	Metadata string
	At       *time.Time // of the commit; nil where the broker does not tell
}

// Client asks brokers. It is safe for concurrent use.
type Client struct{ kgo *kgo.Client }

// Open returns a client of the brokers that seeds, host:port each, lead to. It connects
// when it is first asked.
func Open(seeds ...string) (*Client, error) {
	client, err := coordclient.Open(seeds, kgo.ClientID("muster-offsets"), kgo.RetryTimeout(coordclient.RetryLimit))
	if err != nil {
		return nil, err
	}
	return &Client{client}, nil
}

// Close ends the connections.
func (c *Client) Close() { c.kgo.Close() }

// Group is a group that a coordinator has.
type Group struct {
	Name    string
	Members int    // of a rebalancing protocol; 0 for a group that only commits
	State   string // in the coordinator's words; empty where it is too old to tell
}

// Groups lists the groups of all coordinators, by name. Members is not told.
func (c *Client) Groups(ctx context.Context) ([]Group, error) {
	found, err := kadm.NewClient(c.kgo).ListGroups(ctx)
	if err != nil {
		return nil, fmt.Errorf("list groups: %w", firstFailure(err))
	}
	var list []Group
	for _, g := range found.Sorted() {
		list = append(list, Group{Name: g.Group, State: g.State})
	}
	return list, nil
}

// Describe tells of one group. A group that its coordinator does not know has the
// state "Dead".
func (c *Client) Describe(ctx context.Context, group string) (g Group, err error) {
	return coordclient.Retry(ctx, func() (Group, error) {
		found, err := kadm.NewClient(c.kgo).DescribeGroups(ctx, group)
		d, ok := found[group]
		if !ok {
			d.Err = cmp.Or(firstFailure(err), coordclient.ErrNoAnswer)
		}
		switch {
		case errors.Is(d.Err, kerr.GroupIDNotFound):
			return Group{Name: group, State: StateDead}, nil
		case d.Err != nil:
			return Group{}, fmt.Errorf("describe group %s: %w", group, d.Err)
		}
		return Group{Name: group, State: d.State, Members: len(d.Members)}, nil
	})
}

// States of a group that nobody is in.
const (
	StateEmpty = "Empty"
	StateDead  = "Dead"
)

// CheckUnused fails with ErrInUse if the group has members.
func (c *Client) CheckUnused(ctx context.Context, group string) error {
	g, err := c.Describe(ctx, group)
	if err != nil {
		return err
	}
	if g.Members > 0 || g.State != StateEmpty && g.State != StateDead {
		return fmt.Errorf("group %s: %w: its coordinator has %d, state %s", group, ErrInUse, g.Members, g.State)
	}
	return nil
}

// fetchBatch is how many groups one request asks for.
const fetchBatch = 200

// Fetch reads what groups have committed. A group without anything is not in the result.
func (c *Client) Fetch(ctx context.Context, groups ...string) (map[string]map[Partition]Offset, error) {
	found := map[string]map[Partition]Offset{}
	var tags kmsg.Tags
	offsets.AskTimes(&tags)
	for part := range slices.Chunk(groups, fetchBatch) {
		res, err := coordclient.Retry(ctx, func() (map[string][]coordclient.FetchedTopic, error) {
			return coordclient.FetchAll(ctx, c.kgo, part, tags)
		})
		if err != nil {
			return nil, fmt.Errorf("fetch offsets of %s: %w", naming(part), err)
		}
		for group, topics := range res {
			if list := offsetsOf(topics); len(list) > 0 {
				found[group] = list
			}
		}
	}
	return found, nil
}

func offsetsOf(topics []coordclient.FetchedTopic) map[Partition]Offset {
	list := map[Partition]Offset{}
	for _, t := range topics {
		times := offsets.Times(&t.Tags, len(t.Partitions))
		for i, p := range t.Partitions {
			if p.Offset < 0 {
				continue
			}
			o := Offset{Offset: p.Offset, Metadata: p.Metadata}
			if times != nil && times[i] >= 0 {
				o.At = new(time.UnixMilli(times[i]))
			}
			list[Partition(p.Partition)] = o
		}
	}
	return list
}

// Commit stores offsets as a program does that is in no group, so that the coordinator
// refuses while the group has members. The error names the partitions that it did not take.
func (c *Client) Commit(ctx context.Context, group string, list map[Partition]Offset) error {
	_, err := c.Replace(ctx, group, list, nil)
	return err
}

// Replace is Commit to the topic alone, and only where the offset that was seen still
// stands, offsets.None for none. It returns the partitions where another one does; that may
// be this one, from an attempt whose answer was lost. Only our daemons compare.
func (c *Client) Replace(ctx context.Context, group string, list map[Partition]Offset, seen map[Partition]int64) (changed []Partition, err error) {
	var failed []error
	for part := range slices.Chunk(slices.SortedFunc(maps.Keys(list), ComparePartitions), coordclient.CommitBatch) {
		req := coordclient.CommitRequest{Group: group}
		if seen != nil { // or a daemon would write to the registry even what the topic refuses
			req.Tags.Set(offsets.TagEcho, nil)
		}
		for _, p := range part {
			o := coordclient.NewOffset(p.Topic, p.Number, list[p].Offset)
			o.Metadata = list[p].Metadata
			if expected, ok := seen[p]; ok {
				offsets.SetExpected(&o.Tags, expected)
			}
			req.Offsets = append(req.Offsets, o)
		}
		errs, err := coordclient.Retry(ctx, func() ([]error, error) {
			errs, err := coordclient.Commit(ctx, c.kgo, req)
			if i := slices.IndexFunc(errs, kerr.IsRetriable); i >= 0 {
				err = errs[i]
			}
			return errs, err
		})
		if errs == nil { // no response; refused partitions do not stop the other batches
			return changed, fmt.Errorf("commit offsets of group %s: %w", group, err)
		}
		for i, err := range errs {
			if seen != nil && errors.Is(err, kerr.IllegalGeneration) {
				changed = append(changed, part[i])
			} else if err != nil {
				failed = append(failed, fmt.Errorf("%s: %w", part[i], inUse(err)))
			}
		}
	}
	if len(failed) > 0 {
		return changed, fmt.Errorf("commit offsets of group %s: %w", group, errors.Join(failed...))
	}
	return changed, nil
}

// inUse translates what a coordinator answers because the group has members.
func inUse(err error) error {
	for _, code := range []error{kerr.NonEmptyGroup, kerr.GroupSubscribedToTopic, kerr.UnknownMemberID, kerr.RebalanceInProgress} {
		if errors.Is(err, code) {
			return fmt.Errorf("%w: %w", ErrInUse, err)
		}
	}
	return err
}

// DeleteOffsets removes what the group has committed for partitions.
func (c *Client) DeleteOffsets(ctx context.Context, group string, list []Partition) error {
	var set kadm.TopicsSet
	for _, p := range list {
		set.Add(p.Topic, p.Number)
	}
	res, err := kadm.NewClient(c.kgo).DeleteOffsets(ctx, group, set)
	if errors.Is(err, kerr.GroupIDNotFound) {
		return fmt.Errorf("%w: %s", ErrNotFound, group)
	}
	if err != nil {
		return fmt.Errorf("delete offsets of group %s: %w", group, inUse(err))
	}
	for _, p := range list {
		if err := res[p.Topic][p.Number]; err != nil {
			return fmt.Errorf("delete offset of group %s, %s: %w", group, p, inUse(err))
		}
	}
	return nil
}

// DeleteGroup removes a group with all its offsets. One that its coordinator does not
// know is ErrNotFound, one with members ErrInUse.
func (c *Client) DeleteGroup(ctx context.Context, group string) error {
	_, err := coordclient.Retry(ctx, func() (kadm.DeleteGroupResponse, error) {
		res, err := kadm.NewClient(c.kgo).DeleteGroup(ctx, group)
		return res, firstFailure(err)
	})
	switch {
	case errors.Is(err, kerr.GroupIDNotFound):
		return fmt.Errorf("%w: %s", ErrNotFound, group)
	case err != nil:
		return fmt.Errorf("delete group %s: %w", group, inUse(err))
	}
	return nil
}

// firstFailure replaces kadm's summary of the brokers that failed with the first cause.
func firstFailure(err error) error {
	e, ok := errors.AsType[*kadm.ShardErrors](err)
	if !ok {
		return err
	}
	if host := e.Errs[0].Broker.Host; host != "" {
		return fmt.Errorf("broker %s: %w", host, e.Errs[0].Err)
	}
	return e.Errs[0].Err
}

func naming(groups []string) string {
	if len(groups) == 1 {
		return "group " + groups[0]
	}
	return fmt.Sprintf("%d groups", len(groups))
}
