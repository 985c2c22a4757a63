package offsets

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/registry"
)

// Defaults of TopicOptions.
const (
	DefaultBackoff       = time.Second
	DefaultSocketTimeout = 10 * time.Second
)

// TopicOptions describe the store of a group in the topic. Store and Group are
// required.
type TopicOptions struct {
	// Store holds the registry, which tells where brokers are.
	Store registry.Store
	Root  registry.Root
	Group string
	// Member is the consumer id that commits are made under. Empty is nobody: commits
	// without a token are then not held against any owner.
	Member string
	// Backoff is offsets.channel.backoff.ms: the pause before the coordinator is looked
	// up or asked again. Zero means 1 s.
	Backoff time.Duration
	// SocketTimeout is offsets.channel.socket.timeout.ms: how long the coordinator may
	// take to answer. Zero means 10 s.
	SocketTimeout time.Duration
	Logger        *slog.Logger // nil discards
	// Brokers lists the addresses of brokers that know the coordinator. Nil means those
	// that are in the registry.
	Brokers func(ctx context.Context) ([]string, error)
	// Dial connects to one. Nil means TCP.
	Dial func(ctx context.Context, address string) (net.Conn, error)
}

// Topic is the offsets of one group in the topic __consumer_offsets, by way of the
// group's coordinator. A token is only as good as the order of what is asked under it:
// one Topic must serve an ownership from its first fetch to its last commit.
type Topic struct {
	o       TopicOptions
	group   registry.GroupPaths
	since   *Registry
	channel *channel
	// of who holds the channel
	sequence int64 // of the last request
	begun    bool  // the group's Since is there
}

var _ Store = (*Topic)(nil)

// NewTopic returns the offsets of a group. Nothing is connected before it is needed.
func NewTopic(o TopicOptions) *Topic {
	o.Backoff, o.SocketTimeout = cmp.Or(o.Backoff, DefaultBackoff), cmp.Or(o.SocketTimeout, DefaultSocketTimeout)
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Brokers == nil {
		o.Brokers = registered(o.Store, o.Root)
	}
	if o.Dial == nil {
		o.Dial = func(ctx context.Context, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", address)
		}
	}
	c := &channel{group: o.Group, brokers: o.Brokers, dial: o.Dial, backoff: o.Backoff, limit: o.SocketTimeout, log: o.Logger, lock: make(chan struct{}, 1)}
	c.ctx, c.cancel = context.WithCancel(context.Background())
	group := o.Root.Group(o.Group)
	return &Topic{o: o, group: group, since: NewRegistry(o.Store, group), channel: c}
}

// Close implements Store. Calls that are under way end with an error.
func (t *Topic) Close() error {
	t.channel.close()
	return nil
}

// Coordinator is the address of the coordinator, which is looked up until it is found
// and connected to, or ctx ends.
func (t *Topic) Coordinator(ctx context.Context) (string, error) { return t.channel.address(ctx) }

// Fetch implements Store. While the coordinator loads, moves or cannot be reached it
// is asked again until ctx ends.
func (t *Topic) Fetch(ctx context.Context, claims []Claim) ([]Fetched, error) {
	list := make([]Fetched, len(claims))
	// A topic's tag has the fences of all its partitions that are asked for.
	var owned, free []int
	for i, c := range claims {
		if c.Token > 0 {
			owned = append(owned, i)
		} else {
			free = append(free, i)
		}
	}
	for _, part := range [][]int{owned, free} {
		for len(part) > 0 {
			err := t.fetchOnce(ctx, claims, part, list)
			if err == nil {
				break
			}
			if !passing(err) || !pause.Sleep(ctx, t.o.Backoff) {
				return nil, fmt.Errorf("fetch offsets of %d partitions of group %s: %w", len(part), t.o.Group, err)
			}
			t.o.Logger.Debug("offset coordinator does not serve, asking again", "group", t.o.Group, "error", err)
		}
	}
	return list, nil
}

// passing tells whether it is worth while to ask again, the coordinator or its
// successor.
func passing(err error) bool {
	var code *kerr.Error
	if errors.As(err, &code) {
		return errors.Is(err, kerr.CoordinatorLoadInProgress) || errors.Is(err, kerr.CoordinatorNotAvailable) || errors.Is(err, kerr.NotCoordinator)
	}
	return !errors.Is(err, errClosed) && !errors.Is(err, context.Canceled) && !errors.Is(err, context.DeadlineExceeded)
}

// fetchOnce asks for the claims of the indexes. What the coordinator says of one
// partition is entered into list, unless it does not serve at all.
func (t *Topic) fetchOnce(ctx context.Context, claims []Claim, indexes []int, list []Fetched) error {
	answer, err := t.channel.exchange(ctx, func() kmsg.Request { return t.fetchRequest(claims, indexes) })
	if err != nil {
		return err
	}
	for _, i := range indexes {
		list[i] = Fetched{Position: Position{Offset: None}, Err: fmt.Errorf("offset of %s: the coordinator left it out", claims[i].Partition)}
	}
	at := byNumber(indexes, func(i int) registry.Partition { return claims[i].Partition })
	for _, g := range answer.(*kmsg.OffsetFetchResponse).Groups {
		if err := kerr.ErrorForCode(g.ErrorCode); err != nil {
			return err
		}
		for _, topic := range g.Topics {
			for _, p := range topic.Partitions {
				err := kerr.ErrorForCode(p.ErrorCode)
				if err != nil && passing(err) {
					return err
				}
				if errors.Is(err, kerr.IllegalGeneration) {
					err = ErrFenced
				}
				if err == nil && p.Offset < None {
					err = fmt.Errorf("%d is no offset", p.Offset)
				}
				for _, i := range at[number{topic.Topic, p.Partition}] {
					list[i] = Fetched{Position: Position{Offset: p.Offset}}
					if err != nil {
						// Not "none": to begin elsewhere would skip or repeat records.
						list[i] = Fetched{Position: Position{Offset: None}, Err: fmt.Errorf("offset of %s: %w", claims[i].Partition, err)}
					}
				}
			}
		}
	}
	return nil
}

// fetchRequest is made with the channel held, which puts sequences in order.
func (t *Topic) fetchRequest(claims []Claim, indexes []int) kmsg.Request {
	t.sequence++
	req := kmsg.NewPtrOffsetFetchRequest()
	req.Version = 8
	group := kmsg.NewOffsetFetchRequestGroup()
	group.Group = t.o.Group
	for topic, list := range byTopic(indexes, func(i int) registry.Partition { return claims[i].Partition }) {
		rt := kmsg.NewOffsetFetchRequestGroupTopic()
		rt.Topic = topic
		var fences []Fence
		for _, i := range list {
			rt.Partitions = append(rt.Partitions, claims[i].Partition.Number)
			if claims[i].Token > 0 {
				fences = append(fences, Fence{Token: claims[i].Token, Sequence: t.sequence})
			}
		}
		if len(fences) > 0 {
			SetFences(&rt.UnknownTags, fences...)
		}
		group.Topics = append(group.Topics, rt)
	}
	req.Groups = append(req.Groups, group)
	return req
}

// Commit implements Store: one attempt. An outcome whose Err is set may yet have been
// stored; a later commit of this Topic cannot be overtaken by it.
func (t *Topic) Commit(ctx context.Context, commits []Commit) ([]Outcome, error) {
	if len(commits) == 0 {
		return nil, nil
	}
	fail := func(err error) ([]Outcome, error) {
		return nil, fmt.Errorf("commit offsets of %d partitions of group %s: %w", len(commits), t.o.Group, err)
	}
	if err := t.begin(ctx); err != nil {
		return fail(err)
	}
	answer, err := t.channel.exchange(ctx, func() kmsg.Request { return t.commitRequest(commits) })
	if err != nil {
		return fail(err)
	}
	codes := map[number]error{}
	for _, topic := range answer.(*kmsg.OffsetCommitResponse).Topics {
		for _, p := range topic.Partitions {
			codes[number{topic.Topic, p.Partition}] = kerr.ErrorForCode(p.ErrorCode)
		}
	}
	outcomes := make([]Outcome, len(commits))
	for i, c := range commits {
		switch err, there := codes[number{c.Partition.Topic, c.Partition.Number}]; {
		case !there:
			outcomes[i] = Outcome{Now: Position{Offset: None}, Err: fmt.Errorf("commit %s: the coordinator left it out", c.Partition)}
		case err == nil:
			outcomes[i] = Outcome{Stored: true, Now: Position{Offset: c.Offset}}
		case errors.Is(err, kerr.IllegalGeneration):
			outcomes[i] = Outcome{Fenced: true, Now: Position{Offset: None}}
		default:
			outcomes[i] = Outcome{Now: Position{Offset: None}, Err: fmt.Errorf("commit %s: %w", c.Partition, err)}
		}
	}
	return outcomes, nil
}

// commitRequest is made with the channel held. Each partition has its own tag.
func (t *Topic) commitRequest(commits []Commit) kmsg.Request {
	t.sequence++
	req := kmsg.NewPtrOffsetCommitRequest()
	req.Version, req.Group, req.Generation, req.MemberID = 8, t.o.Group, -1, t.o.Member
	indexes := make([]int, len(commits))
	for i := range indexes {
		indexes[i] = i
	}
	for topic, list := range byTopic(indexes, func(i int) registry.Partition { return commits[i].Partition }) {
		rt := kmsg.NewOffsetCommitRequestTopic()
		rt.Topic = topic
		for _, i := range list {
			p := kmsg.NewOffsetCommitRequestTopicPartition()
			p.Partition, p.Offset, p.Metadata = commits[i].Partition.Number, commits[i].Offset, new(string)
			if commits[i].Token > 0 {
				SetFences(&p.UnknownTags, Fence{Token: commits[i].Token, Sequence: t.sequence})
			}
			rt.Partitions = append(rt.Partitions, p)
		}
		req.Topics = append(req.Topics, rt)
	}
	return req
}

// begin notes in the registry since when the group commits, once. That comes before
// the first commit, so that there is none without it.
func (t *Topic) begin(ctx context.Context) error {
	select {
	case t.channel.lock <- struct{}{}:
		defer func() { <-t.channel.lock }()
	case <-ctx.Done():
		return ctx.Err()
	}
	if t.begun {
		return nil
	}
	key := t.group.Since()
	_, err := t.o.Store.Txn(ctx, registry.Txn{If: []registry.Cond{registry.Absent(key)},
		Then: []registry.Op{registry.Put(key, strconv.AppendInt(nil, time.Now().UnixMilli(), 10), 0)}})
	if err != nil {
		return fmt.Errorf("note that the group begins: %w", err)
	}
	t.begun = true
	return nil
}

// Since implements Store. What the group has committed to the registry, before it came
// to the topic, counts too.
func (t *Topic) Since(ctx context.Context) (int64, error) {
	kv, _, err := registry.GetKey(ctx, t.o.Store, t.group.Since())
	if err != nil {
		return 0, fmt.Errorf("look for the first commit: %w", err)
	}
	since, err := t.since.Since(ctx)
	if err != nil {
		return 0, err
	}
	if kv != nil && (since == 0 || kv.CreateRevision < since) {
		since = kv.CreateRevision
	}
	return since, nil
}

// number is what the coordinator calls a partition.
type number struct {
	topic string
	n     int32
}

// byNumber finds those of the indexes that are of a partition.
func byNumber(indexes []int, partition func(i int) registry.Partition) map[number][]int {
	m := make(map[number][]int, len(indexes))
	for _, i := range indexes {
		p := partition(i)
		m[number{p.Topic, p.Number}] = append(m[number{p.Topic, p.Number}], i)
	}
	return m
}

// byTopic sorts the indexes by topic.
func byTopic(indexes []int, partition func(i int) registry.Partition) map[string][]int {
	m := map[string][]int{}
	for _, i := range indexes {
		topic := partition(i).Topic
		m[topic] = append(m[topic], i)
	}
	return m
}
