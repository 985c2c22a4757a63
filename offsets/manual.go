package offsets

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/internal/group/authority"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/registry"
)

// ErrFenced means that a fetch or commit was refused because its fencing token is not that of
// the partition's current owner.
var ErrFenced = errors.New("another owner has the partition")

// ErrOverwritten means that a commit was not stored because another writer kept changing the
// offset.
var ErrOverwritten = errors.New("another writer keeps changing the offset")

// New returns the [Store] for a group's offsets in the given storage. Closing it does not
// close o.Store.
func New(storage Storage, o TopicOptions) (Store, error) {
	inRegistry := NewRegistry(o.Store, o.Root.Group(o.Group))
	switch storage {
	case InRegistry:
		return inRegistry, nil
	case InTopic:
		return NewTopic(o), nil
	case InBoth:
		return NewDual(inRegistry, NewTopic(o)), nil
	}
	return nil, storage.check()
}

func (s Storage) check() error {
	if s != InRegistry && s != InBoth && s != InTopic {
		return fmt.Errorf("offsets in %q: want %s, %s or %s", s, InRegistry, InBoth, InTopic)
	}
	return nil
}

// Manual commits and fetches a group's offsets for a program that chooses its own partitions,
// like Kafka's simple consumer. It is safe for concurrent use.
//
// A program that is a partition's only reader needs no token. A program that shares
// partitions with others first calls [registry.Own] on the group's owner key
// ([registry.GroupPaths.Owner]), with TopicOptions.Member followed by "-0" as the value. It
// then fetches and commits with the ownership's token, so that a commit after the loss of the
// partition changes nothing.
//
// A Manual follows the group's migration: if the phase names another store than the program has, it
// commits to both. It is refused beside the members of a Kafka group. During a cut-over, Resume and
// Commit take an idle group from the old ZooKeeper, and fail while it has consumers there. From its
// first commit with a token, or the third of commits that are 2 s apart, the tools refuse to reset or
// delete the offsets until it is closed or has stopped committing.
type Manual struct {
	storage   Storage
	topic     *Topic
	backoff   time.Duration
	route     atomic.Pointer[route]
	committer *keys.Committer

	mu        sync.Mutex
	revisions map[registry.Partition]int64
}

// NewManual returns a Manual for the group in o. The caller must close it.
func NewManual(storage Storage, o TopicOptions) (*Manual, error) {
	if err := registry.ValidateGroupName(o.Group); err != nil {
		return nil, fmt.Errorf("group.id: %w", err)
	}
	if err := storage.check(); err != nil {
		return nil, err
	}
	host, _ := os.Hostname() // it only names the program
	m := &Manual{storage: storage, topic: NewTopic(o),
		backoff: cmp.Or(o.Backoff, DefaultBackoff), revisions: map[registry.Partition]int64{}}
	m.committer = keys.NewCommitter(o.Store, m.topic.o.Root, o.Group, host+" "+cmp.Or(o.Member, "offsets.Manual"))
	return m, nil
}

// Close releases the Manual's connections, and ends the calls that use them.
func (m *Manual) Close() error {
	m.committer.Close()
	return m.topic.Close()
}

// Fetch returns, for each partition, the offset of the next record to read, or [None]. It
// fails if any offset cannot be read. While the group's coordinator is unreachable, or an
// offset is pending in an open transaction, it retries until ctx ends.
//
// Fetch reads only the chosen storage; to find where to start, use
// [Manual.Resume].
func (m *Manual) Fetch(ctx context.Context, claims ...Claim) (map[registry.Partition]int64, error) {
	if err := m.checkRoot(ctx); err != nil {
		return nil, err
	}
	if m.storage != InTopic {
		if err := m.checkSide(ctx); err != nil {
			return nil, err
		}
	}
	return m.fetch(ctx, m.storage, claims)
}

func (m *Manual) fetch(ctx context.Context, from Storage, claims []Claim) (map[registry.Partition]int64, error) {
	found, err := m.awaitStable(ctx, func() ([]Fetched, error) { return m.storeOf(from, nil).Fetch(ctx, claims) })
	if err != nil {
		return nil, err
	}
	list := make(map[registry.Partition]int64, len(claims))
	m.mu.Lock()
	defer m.mu.Unlock()
	for i, c := range claims {
		if found[i].Err != nil {
			err = errors.Join(err, found[i].Err)
			continue
		}
		list[c.Partition], m.revisions[c.Partition] = found[i].Offset, found[i].Revision
	}
	if err != nil {
		return nil, err
	}
	return list, nil
}

// awaitStable repeats fetch until each partition has had an answer other than a pending offset, or
// ctx ends.
func (m *Manual) awaitStable(ctx context.Context, fetch func() ([]Fetched, error)) ([]Fetched, error) {
	isPending := func(f Fetched) bool { return errors.Is(f.Err, client.ErrPending) }
	found, err := fetch()
	for err == nil && slices.ContainsFunc(found, isPending) && pause.Sleep(ctx, m.backoff) {
		var later []Fetched
		later, err = fetch()
		for i := range later {
			if isPending(found[i]) {
				found[i] = later[i]
			}
		}
	}
	return found, err
}

// manualTries bounds how often a commit is tried when another writer keeps changing the
// offset.
const manualTries = 3

// Commit stores, for each claim, the offset of the next record to read. It overwrites offsets
// that others have written. While the group's coordinator is unreachable, it retries until
// ctx ends.
//
// Commit returns one result for each partition. Nil means that all stores in use have the
// offset. [ErrFenced] means that the token is no longer the owner's. After any other error
// the offset may or may not be stored, and the caller should try again.
func (m *Manual) Commit(ctx context.Context, list map[Claim]int64) map[registry.Partition]error {
	answers := make(map[registry.Partition]error, len(list))
	if err := m.checkRoot(ctx); err != nil {
		for c := range list {
			answers[c.Partition] = err
		}
		return answers
	}
	var left []Commit
	m.mu.Lock()
	for c, offset := range list {
		if offset < 0 {
			answers[c.Partition] = fmt.Errorf("commit %s at %d: offsets begin at 0", safetext.Partition(c.Partition.Topic, c.Partition.Number), offset)
			continue
		}
		left = append(left, Commit{Partition: c.Partition, Token: c.Token, Offset: offset, Previous: m.revisions[c.Partition]})
	}
	m.mu.Unlock()
	for tries := 0; tries < manualTries; {
		away := false
		left, away = m.commitOnce(ctx, left, answers)
		if len(left) == 0 {
			return answers
		}
		if !away {
			tries++
		} else if !pause.Sleep(ctx, m.backoff) {
			return answers
		}
	}
	return answers
}

// commitOnce tries the commits once and returns those that must be tried again. away reports
// whether one failed because the coordinator is unavailable.
func (m *Manual) commitOnce(ctx context.Context, list []Commit, answers map[registry.Partition]error) (again []Commit, away bool) {
	outcomes, err := m.commitByRoute(ctx, list)
	if i := slices.IndexFunc(outcomes, func(o Outcome) bool { return o.Stored }); i >= 0 {
		m.committer.Committed(ctx, list[i].Token != 0)
	}
	_, refused := errors.AsType[*authority.Objection](err)
	m.mu.Lock()
	defer m.mu.Unlock()
	for i, c := range list {
		out := Outcome{Now: Position{Offset: None}, Err: err}
		if i < len(outcomes) {
			out = outcomes[i]
		}
		if out.Now.Revision != 0 || out.Stored {
			m.revisions[c.Partition] = out.Now.Revision
			c.Previous = out.Now.Revision
		}
		answers[c.Partition] = out.Err
		switch {
		case out.Stored:
		case out.Fenced:
			answers[c.Partition] = fmt.Errorf("commit %s: %w", safetext.Partition(c.Partition.Topic, c.Partition.Number), ErrFenced)
		case out.Err != nil:
			if passing(out.Err) && !refused && !errors.Is(out.Err, registry.ErrPermission) {
				again, away = append(again, c), true
			}
		default:
			answers[c.Partition] = fmt.Errorf("commit %s: %w", safetext.Partition(c.Partition.Topic, c.Partition.Number), ErrOverwritten) // unless a retry succeeds
			c.Previous = out.Now.Revision
			again = append(again, c)
		}
	}
	return again, away
}

// Coordinator returns the address of the group's coordinator, or "" if the offsets are only
// in the registry.
func (m *Manual) Coordinator(ctx context.Context) (address string, err error) {
	if m.storage != InRegistry {
		return m.topic.Coordinator(ctx)
	}
	return "", nil
}
