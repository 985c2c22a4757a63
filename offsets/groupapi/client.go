// Package groupapi is not for users, except for [Dialer] and [NewDialer]. It asks Muster's daemons or
// Kafka's brokers about groups, about their offsets in the topic __consumer_offsets, and about where
// logs start and end. It also changes the offsets of groups that have no members.
package groupapi

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/contain"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/millis"
	"github.com/muster-io/muster/internal/kafka/private"
	"github.com/muster-io/muster/offsets"
	"github.com/muster-io/muster/registry"
)

// Errors that callers branch on.
var (
	ErrNotFound = errors.New("no such group") // no coordinator has it
	ErrInUse    = errors.New("group has members")
)

// Offset is what a group has committed for a partition.
type Offset struct {
	Offset   int64         // of the next record to read
	Epoch    offsets.Epoch // of the record before Offset
	Metadata string
	At       *time.Time // of the commit; nil where the broker does not tell
}

// PartialError reports the groups whose offsets Fetch could not read.
type PartialError struct {
	Groups []string // sorted
	Err    error    // the causes, which name the brokers
}

func (e *PartialError) Error() string {
	return fmt.Sprintf("fetch offsets of %s: %v", naming(e.Groups), e.Err)
}

func (e *PartialError) Unwrap() error { return e.Err }

// Client asks brokers. A read gives up on a broker that is down or silent, and returns
// what the others know. A write waits up to 15 s for the broker to return. Both wait up to a
// minute, or half of the context's time, for a coordinator that is loading or moving. A Client
// is safe for concurrent use.
type Client struct {
	cluster *client.Cluster
	hides   atomic.Bool
}

// A Dialer says how to reach brokers. Its field Dial opens a connection to host:port, and its
// field Redirects maps the advertised address of a broker to the one to dial instead. The zero
// value dials the advertised addresses over TCP.
type Dialer = client.Dialer

// NewDialer returns the Dialer for the daemons that are registered below root. It shows them the
// cluster key, which has all rights, unless st denies it that key. It prefers their inner addresses.
// It knows a daemon by its registered address ([registry.LiveBrokers]), and dials any other address
// like the zero Dialer, once st has shown that it is no daemon's. It is usable until st is closed.
func NewDialer(st registry.Store, root registry.Root) Dialer { return client.NewDialer(st, root) }

// Open returns a client of the cluster at seeds (host:port). It connects through d, on first use.
// Without seeds it fails with registry.ErrNoBroker. A cluster with ACLs needs a Dialer from [NewDialer].
func Open(d Dialer, seeds ...string) (*Client, error) { return open(d, seeds, false) }

// OpenKafka is like Open, but also works with Kafka 0.8.2 and 0.9, which cannot report
// their versions. It takes twice as long to give up on a silent broker.
func OpenKafka(d Dialer, seeds ...string) (*Client, error) { return open(d, seeds, true) }

func open(d Dialer, seeds []string, legacy bool) (*Client, error) {
	// Daemons serve this client id from the topic alone.
	cluster, err := d.NewCluster(seeds, private.ClientOffsets, legacy)
	if err != nil {
		return nil, err
	}
	return &Client{cluster: cluster}, nil
}

// Close ends the connections.
func (c *Client) Close() { c.cluster.Close() }

// askEach calls ask for each broker in work concurrently, and collect with one result at
// a time.
func askEach[W, R any](ctx context.Context, c *Client, work map[client.Node]W, ask func(*client.Broker, W) (R, error), collect func(W, R, error)) {
	var wg contain.Group // the daemon's observer asks too
	var mu sync.Mutex
	for node, w := range work {
		wg.Go(func() {
			var res R
			b, err := c.cluster.Connect(ctx, node)
			if err == nil {
				res, err = ask(b, w)
			}
			if _, ok := errors.AsType[*kerr.Error](err); ok {
				err = fmt.Errorf("%s: %w", node, err)
			}
			mu.Lock()
			defer mu.Unlock()
			collect(w, res, err)
		})
	}
	wg.Wait()
}

// retryGroups calls ask with batches of the groups, and again with those whose coordinator is moving.
func retryGroups(ctx context.Context, groups []string, batch int, ask func([]string), errOf func(group string) error) {
	pending := slices.Compact(slices.Sorted(slices.Values(groups)))
	_ = client.Retry(ctx, client.Moving, func() error { // each group keeps its own error
		for part := range slices.Chunk(pending, batch) {
			ask(part)
		}
		pending = slices.DeleteFunc(pending, func(group string) bool { return !client.Moving(errOf(group)) })
		if len(pending) == 0 {
			return nil
		}
		return errOf(pending[0])
	})
}

// fetchBatch is how many groups one request asks for.
const fetchBatch = 200

// Fetch reads what groups have committed. A group without anything is not in the result.
// If some groups cannot be read, it returns the others with a *PartialError.
func (c *Client) Fetch(ctx context.Context, groups ...string) (map[string]map[registry.TopicPartition]Offset, error) {
	f, err := c.fetch(ctx, groups, false)
	return f.found, err
}

// fetching gathers the answers about groups.
type fetching struct {
	stable  bool // it requires stable offsets
	found   map[string]map[registry.TopicPartition]Offset
	pending map[string]Pending
	failed  map[string]error
}

func (c *Client) fetch(ctx context.Context, groups []string, stable bool) (*fetching, error) {
	f := &fetching{stable, map[string]map[registry.TopicPartition]Offset{}, map[string]Pending{}, map[string]error{}}
	retryGroups(ctx, groups, fetchBatch, func(part []string) { c.fetchOnce(ctx, part, f) }, func(group string) error { return f.failed[group] })
	if len(f.failed) > 0 {
		return f, &PartialError{slices.Sorted(maps.Keys(f.failed)), client.JoinErrors(slices.Collect(maps.Values(f.failed))...)}
	}
	return f, nil
}

// fetchOnce updates f for each of the groups.
func (c *Client) fetchOnce(ctx context.Context, groups []string, f *fetching) {
	work, errs := c.cluster.Coordinators(ctx, groups...)
	maps.Copy(f.failed, errs)
	askEach(ctx, c, work, func(b *client.Broker, groups []string) (map[string]client.FetchedGroup, error) {
		var tags kmsg.Tags
		offsets.AskTimes(&tags)
		tags.Set(private.TagPending, nil)
		res, err := client.FetchAll(ctx, b, groups, tags, f.stable)
		return res, cmp.Or(kafkaProblem(ctx, b, groups, err), err)
	}, func(groups []string, res map[string]client.FetchedGroup, err error) {
		for _, group := range groups {
			delete(f.failed, group)
			if err != nil {
				f.failed[group] = err
			} else {
				f.add(group, res[group])
			}
		}
	})
}

func (f *fetching) add(group string, g client.FetchedGroup) {
	if list := offsetsOf(g.Topics); len(list) > 0 {
		f.found[group] = list
	}
	for _, p := range g.Unstable {
		put(f.pending, group, p, &OpenTransaction{ProducerID: noProducer})
	}
	slices.SortFunc(g.Pending, func(a, b private.PendingOffset) int { return cmp.Compare(a.AgeMs, b.AgeMs) })
	for _, o := range g.Pending {
		put(f.pending, group, registry.TopicPartition{Topic: o.Topic, Number: o.Partition}, openTransaction(o.Open))
	}
}

// kafkaProblem returns the cause of a fetch's error if that is the Kafka behind daemon b, and
// else nil. The error itself is only a code.
func kafkaProblem(ctx context.Context, b *client.Broker, groups []string, err error) error {
	if _, answered := errors.AsType[*kerr.Error](err); !answered || errors.Is(err, kerr.NotCoordinator) {
		return nil
	}
	req := &kmsg.DescribeGroupsRequest{Groups: groups}
	client.AskHold(&req.UnknownTags)
	res, err := req.RequestWith(ctx, b)
	for i := 0; err == nil && i < len(res.Groups); i++ {
		if h, _ := holdOf(&res.Groups[i]); h.Problem != "" {
			return h.err()
		}
	}
	return nil
}

func offsetsOf(topics []client.FetchedTopic) map[registry.TopicPartition]Offset {
	list := map[registry.TopicPartition]Offset{}
	for _, t := range topics {
		times := offsets.Times(&t.Tags, len(t.Partitions))
		for i, p := range t.Partitions {
			if p.Offset < 0 {
				continue
			}
			o := Offset{Offset: p.Offset, Epoch: offsets.EpochOf(p.Epoch), Metadata: p.Metadata}
			if times != nil {
				o.At = millis.Time(times[i])
			}
			list[p.TopicPartition] = o
		}
	}
	return list
}

// Commit stores offsets as a program does that is in no group, so that the coordinator
// refuses while the group has members. The error names the partitions that it did not take.
func (c *Client) Commit(ctx context.Context, group string, list map[registry.TopicPartition]Offset) error {
	_, err := c.Replace(ctx, group, list, nil)
	return err
}

// Replace is Commit to the topic alone, and only where the offset that was seen still
// stands, offsets.None for none. It returns the partitions where another one does; that may
// be this one, from an attempt whose answer was lost. Only our daemons compare.
func (c *Client) Replace(ctx context.Context, group string, list map[registry.TopicPartition]Offset, seen map[registry.TopicPartition]int64) (changed []registry.TopicPartition, err error) {
	var failed []error
	for part := range slices.Chunk(slices.SortedFunc(maps.Keys(list), ComparePartitions), client.CommitBatch) {
		req := client.CommitRequest{Group: group}
		if seen != nil { // or a daemon would write to the registry even what the topic refuses
			req.Tags.Set(offsets.TagEcho, nil)
		}
		for _, p := range part {
			o := client.NewOffset(p.Topic, p.Number, list[p].Offset)
			o.Epoch, o.Metadata = list[p].Epoch.Number(), list[p].Metadata
			if expected, ok := seen[p]; ok {
				offsets.SetExpected(&o.Tags, expected)
			}
			req.Offsets = append(req.Offsets, o)
		}
		var errs []error
		err := c.cluster.WithCoordinator(ctx, group, client.Transient, func(b *client.Broker) (err error) {
			errs, err = client.Commit(ctx, b, req)
			if i := slices.IndexFunc(errs, kerr.IsRetriable); i >= 0 {
				err = errs[i]
			}
			return err
		})
		if errs == nil { // no response; refused partitions do not stop the other batches
			return changed, fmt.Errorf("commit offsets of group %s: %w", group, err)
		}
		for i, err := range errs {
			if seen != nil && errors.Is(err, kerr.IllegalGeneration) {
				changed = append(changed, part[i])
			} else if err != nil {
				failed = append(failed, fmt.Errorf("%s: %w", safetext.Partition(part[i].Topic, part[i].Number), inUse(err)))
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
func (c *Client) DeleteOffsets(ctx context.Context, group string, list []registry.TopicPartition) error {
	req := &kmsg.OffsetDeleteRequest{Group: group}
	for topic, numbers := range byTopic(list) {
		t := kmsg.OffsetDeleteRequestTopic{Topic: topic}
		for _, n := range numbers {
			t.Partitions = append(t.Partitions, kmsg.OffsetDeleteRequestTopicPartition{Partition: n})
		}
		req.Topics = append(req.Topics, t)
	}
	if len(list) == 0 {
		return nil
	}
	var res *kmsg.OffsetDeleteResponse
	err := c.cluster.WithCoordinator(ctx, group, client.Transient, func(b *client.Broker) (err error) {
		if res, err = req.RequestWith(ctx, b); err != nil {
			return err
		}
		return kerr.ErrorForCode(res.ErrorCode)
	})
	if errors.Is(err, kerr.GroupIDNotFound) {
		return fmt.Errorf("%w: %s", ErrNotFound, group)
	}
	if err != nil {
		return fmt.Errorf("delete offsets of group %s: %w", group, inUse(err))
	}
	for _, t := range res.Topics {
		for _, p := range t.Partitions {
			if err := kerr.ErrorForCode(p.ErrorCode); err != nil {
				return fmt.Errorf("delete offset of group %s, %s: %w", group, safetext.Partition(t.Topic, p.Partition), inUse(err))
			}
		}
	}
	return nil
}

// DeleteGroup removes a group with all its offsets. One that its coordinator does not
// know is ErrNotFound, one with members ErrInUse.
func (c *Client) DeleteGroup(ctx context.Context, group string) error {
	err := c.cluster.WithCoordinator(ctx, group, client.Transient, func(b *client.Broker) error {
		res, err := (&kmsg.DeleteGroupsRequest{Groups: []string{group}}).RequestWith(ctx, b)
		if err != nil || len(res.Groups) != 1 {
			return cmp.Or(err, client.ErrNoAnswer)
		}
		return kerr.ErrorForCode(res.Groups[0].ErrorCode)
	})
	switch {
	case errors.Is(err, kerr.GroupIDNotFound):
		return fmt.Errorf("%w: %s", ErrNotFound, group)
	case err != nil:
		return fmt.Errorf("delete group %s: %w", group, inUse(err))
	}
	return nil
}

func naming(groups []string) string {
	if len(groups) == 1 {
		return "group " + groups[0]
	}
	return fmt.Sprintf("%d groups", len(groups))
}
