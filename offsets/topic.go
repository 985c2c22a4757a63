package offsets

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// Defaults of TopicOptions.
const (
	DefaultBackoff       = time.Second
	DefaultSocketTimeout = 10 * time.Second
)

// TopicOptions are the settings of a Topic. Store and Group are required.
type TopicOptions struct {
	// Store holds the registry, which lists the brokers.
	Store registry.Store
	Root  registry.Root
	Group string
	// Member is the id of the member that commits. If it is empty, the coordinator accepts a
	// commit that has no fencing token without checking who owns the partition.
	Member string
	// Backoff is offsets.channel.backoff.ms: the pause before the Topic repeats a lookup of
	// the coordinator, or a fetch. Zero means 1 s.
	Backoff time.Duration
	// SocketTimeout is offsets.channel.socket.timeout.ms: how long the coordinator may
	// take to answer. Zero means 10 s.
	SocketTimeout time.Duration
	Logger        *slog.Logger // nil sends warnings and errors to slog.Default()
	// Brokers returns the addresses (host:port) of the brokers to ask for the coordinator.
	// Nil means the brokers in the registry.
	Brokers func(ctx context.Context) ([]string, error)
	// Dial connects to a broker. Nil means TCP. The Topic adds TLS with the cluster key, if the
	// address is the registered one of a daemon that takes it.
	Dial func(ctx context.Context, address string) (net.Conn, error)
}

// Topic is a Store that keeps the offsets of one group in the topic __consumer_offsets,
// through the group's coordinator.
//
// Use the same Topic for a partition from the first fetch after a claim to the last commit
// under that claim. A Topic numbers its requests, and the coordinator uses these numbers to
// refuse a commit that arrives after a later one.
type Topic struct {
	o     TopicOptions
	group registry.GroupPaths
	since *Registry

	flushLog func() // waits for the queued log records

	closed context.Context // done after Close
	cancel context.CancelFunc

	// lock guards the fields below. It is held for a whole request, so that requests leave
	// in the order of their sequence numbers.
	lock     chan struct{}
	channel  *client.Channel
	sequence int64 // of the last request
	begun    bool  // the group's Since key exists
}

var _ Store = (*Topic)(nil)

var errClosed = errors.New("the store is closed")

// NewTopic returns the store of a group. It connects on first use.
func NewTopic(o TopicOptions) *Topic {
	o.Backoff, o.SocketTimeout = cmp.Or(o.Backoff, DefaultBackoff), cmp.Or(o.SocketTimeout, DefaultSocketTimeout)
	var flushLog func()
	o.Logger, flushLog = logqueue.OrDefault(o.Logger)
	if o.Brokers == nil {
		o.Brokers = registered(o.Store, o.Root)
	}
	group := o.Root.Group(o.Group)
	t := &Topic{o: o, group: group, since: NewRegistry(o.Store, group), lock: make(chan struct{}, 1), flushLog: flushLog}
	dialer := client.WithRegistry(client.Dialer{Dial: o.Dial}, o.Store, o.Root)
	t.channel = &client.Channel{Group: o.Group, Brokers: o.Brokers, Dialer: dialer, Backoff: o.Backoff, Timeout: o.SocketTimeout, Logger: o.Logger}
	t.closed, t.cancel = context.WithCancel(context.Background())
	return t
}

// Close implements Store. Calls in progress return an error.
func (t *Topic) Close() error {
	t.cancel()
	t.lock <- struct{}{}
	t.channel.Disconnect()
	<-t.lock
	t.flushLog()
	return nil
}

// hangUp closes the connection to the coordinator, unless ctx ends first. The next request opens another.
func (t *Topic) hangUp(ctx context.Context) {
	select {
	case t.lock <- struct{}{}:
		t.channel.Disconnect()
		<-t.lock
	case <-ctx.Done():
	}
}

// withLock calls f with t.lock held and a context that Close cancels.
func withLock[T any](ctx context.Context, t *Topic, f func(context.Context) (T, error)) (v T, err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(t.closed, cancel)()
	select {
	case t.lock <- struct{}{}:
		defer func() { <-t.lock }()
		if err = t.closed.Err(); err == nil {
			v, err = f(ctx)
		}
	case <-ctx.Done():
		err = ctx.Err()
	}
	if err != nil && t.closed.Err() != nil {
		err = errClosed
	}
	return v, err
}

// Coordinator connects to the group's coordinator and returns its address. It retries until
// ctx ends, or a daemon denies it the group.
func (t *Topic) Coordinator(ctx context.Context) (string, error) {
	return withLock(ctx, t, t.channel.Connect)
}

// Fetch implements Store. While the coordinator is loading, moving or unreachable, Fetch
// retries until ctx ends. A partition whose offset is pending in an open transaction has an
// error that wraps kerr.UnstableOffsetCommit, so that the others need not wait. Ask for it again.
func (t *Topic) Fetch(ctx context.Context, claims []Claim) ([]Fetched, error) {
	return t.fetch(ctx, claims, false)
}

// fetch is Fetch. peek says that the reader commits elsewhere; see client.TagPeek.
func (t *Topic) fetch(ctx context.Context, claims []Claim, peek bool) ([]Fetched, error) {
	list := make([]Fetched, len(claims))
	// In OffsetFetch, one tagged field holds the fencing tokens of all requested partitions of
	// a topic, so claims with and without a token need separate requests.
	var owned, free []int
	for i, c := range claims {
		if c.Token > 0 {
			owned = append(owned, i)
		} else {
			free = append(free, i)
		}
	}
	for _, part := range [][]int{owned, free} {
		var earlier error
		for len(part) > 0 {
			err := t.fetchOnce(ctx, claims, part, list, peek)
			if err == nil {
				break
			}
			if !passing(err) || !pause.Sleep(ctx, t.o.Backoff) {
				return nil, fmt.Errorf("fetch offsets of %d partitions of group %s: %w", len(part), t.o.Group, withEarlier(err, earlier))
			}
			earlier = err
			t.o.Logger.Debug("offset coordinator is unavailable, asking again", "group", t.o.Group, "error", err)
		}
	}
	return list, nil
}

// withEarlier adds the error of the attempt before, if the caller's deadline has cut the last attempt short.
// That deadline alone would blame a daemon that has answered each time.
func withEarlier(err, earlier error) error {
	if earlier == nil || !errors.Is(err, context.DeadlineExceeded) {
		return err
	}
	return fmt.Errorf("%w; the attempt before that: %v", err, earlier)
}

// passing reports whether err is temporary, so that a retry may succeed, with this coordinator
// or the next.
func passing(err error) bool {
	var code *kerr.Error
	if errors.As(err, &code) {
		return errors.Is(err, kerr.CoordinatorLoadInProgress) || errors.Is(err, kerr.CoordinatorNotAvailable) || errors.Is(err, kerr.NotCoordinator)
	}
	closed := errors.Is(err, errClosed) || errors.Is(err, registry.ErrStoreClosed)
	return !closed && !errors.Is(err, context.Canceled) && !errors.Is(err, context.DeadlineExceeded)
}

// fetchOnce fetches the offset of claims[i] into list[i] for each i in indexes. Either all of
// those claims have a fencing token or none has. It fails only if the coordinator does not
// serve the group.
func (t *Topic) fetchOnce(ctx context.Context, claims []Claim, indexes []int, list []Fetched, peek bool) error {
	partitions := make([]registry.TopicPartition, len(indexes))
	for n, i := range indexes {
		partitions[n] = claims[i].Partition.TopicPartition()
	}
	setFences := func(tags *kmsg.Tags, ofTopic []int) {
		if peek {
			client.SetPeek(tags)
		}
		client.SetTopicID(tags, claims[indexes[ofTopic[0]]].TopicID)
		var fences []Fence
		for _, n := range ofTopic {
			fences = append(fences, Fence{Token: claims[indexes[n]].Token, Sequence: t.sequence})
		}
		if fences[0].Token > 0 {
			SetFences(tags, fences...)
		}
	}
	found, err := withLock(ctx, t, func(ctx context.Context) ([]client.Fetched, error) {
		t.sequence++
		return client.Fetch(ctx, client.Stable(t.channel), t.o.Group, partitions, setFences)
	})
	if err != nil {
		return err
	}
	for n, i := range indexes {
		offset, err := found[n].Offset, found[n].Err
		switch {
		case err == nil && offset >= None:
			list[i] = Fetched{Position: Position{Offset: offset}, Epoch: EpochOf(found[n].Epoch)}
			continue
		case err == nil:
			err = fmt.Errorf("%d is no offset", offset)
		case errors.Is(err, kerr.IllegalGeneration):
			err = ErrFenced
		case errors.Is(err, kerr.UnstableOffsetCommit):
			err = client.ErrPending
		case passing(err) && !errors.Is(err, client.ErrNoAnswer):
			return err
		}
		// Report the error. A consumer that took it for "nothing committed" would start at
		// another offset, and skip or repeat records.
		list[i] = Fetched{Position: Position{Offset: None}, Err: fmt.Errorf("offset of %s: %w", safetext.Partition(claims[i].Partition.Topic, claims[i].Partition.Number), client.ExplainDenial(t.channel.Dialer, err))}
	}
	return nil
}

// Commit implements Store. It makes one attempt. An offset whose outcome has Err set may still
// have been stored. A commit with a fencing token cannot overwrite a later commit of this
// Topic.
func (t *Topic) Commit(ctx context.Context, commits []Commit) ([]Outcome, error) {
	if len(commits) == 0 {
		return nil, nil
	}
	errs, err := withLock(ctx, t, func(ctx context.Context) ([]error, error) {
		if err := t.recordSince(ctx); err != nil {
			return nil, err
		}
		t.sequence++
		list := make([]client.Offset, len(commits))
		for i, c := range commits {
			list[i] = client.NewOffset(c.Partition.Topic, c.Partition.Number, c.Offset)
			list[i].Epoch = c.Epoch.Number()
			if c.Token > 0 {
				SetFences(&list[i].Tags, Fence{Token: c.Token, Sequence: t.sequence})
			}
		}
		return client.Commit(ctx, t.channel, client.CommitRequest{Group: t.o.Group, Member: t.o.Member, Offsets: list})
	})
	if err != nil {
		return nil, fmt.Errorf("commit offsets of %d partitions of group %s: %w", len(commits), t.o.Group, err)
	}
	outcomes := make([]Outcome, len(commits))
	for i, c := range commits {
		switch err := errs[i]; {
		case err == nil:
			outcomes[i] = Outcome{Stored: true, Now: Position{Offset: c.Offset}}
		case errors.Is(err, kerr.IllegalGeneration):
			outcomes[i] = Outcome{Fenced: true, Now: Position{Offset: None}}
		default:
			outcomes[i] = Outcome{Now: Position{Offset: None}, Err: fmt.Errorf("commit %s: %w", safetext.Partition(c.Partition.Topic, c.Partition.Number), client.ExplainDenial(t.channel.Dialer, err))}
		}
	}
	return outcomes, nil
}

// recordSince writes the time of the group's first commit to the registry. It runs before that
// commit, so that no commit exists without the group's Since key. The caller holds t.lock.
func (t *Topic) recordSince(ctx context.Context) error {
	if t.begun {
		return nil
	}
	_, err := t.o.Store.Txn(ctx, t.group.BeginSince(time.Now()))
	if err != nil {
		return fmt.Errorf("note that the group begins: %w", err)
	}
	t.begun = true
	return nil
}

// Since implements Store. The registry has the group's age, wherever its offsets are.
func (t *Topic) Since(ctx context.Context) (int64, error) { return t.since.Since(ctx) }

// registered returns the default of TopicOptions.Brokers: a function that reads the brokers'
// addresses from the registry.
func registered(st registry.Store, root registry.Root) func(ctx context.Context) ([]string, error) {
	return func(ctx context.Context) ([]string, error) {
		seeds, _, err := client.Seeds(ctx, st, root)
		return seeds, err
	}
}
