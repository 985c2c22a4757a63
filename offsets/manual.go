package offsets

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/muster-io/muster/internal/pause"
	"github.com/muster-io/muster/registry"
)

// ErrFenced: an offset was not stored, since its token is not that of the partition's
// owner any more.
var ErrFenced = errors.New("another owner has the partition")

// ErrOverwritten: an offset was not stored, since somebody else writes it all the time.
var ErrOverwritten = errors.New("somebody else writes the offset all the time")

// New returns the store that offsets are kept in. Closing it does not close o.Store.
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
	return nil, fmt.Errorf("offsets in %q: want %s, %s or %s", storage, InRegistry, InBoth, InTopic)
}

// Manual commits and fetches given offsets of a group, for a program that assigns
// partitions to itself: a simple consumer. It is safe for concurrent use.
//
// A program that is the only one to read a partition needs no token. One that shares
// them with others owns a partition by registry.Own, with the group's owner key
// (GroupPaths.Owner) and its Member with "-0" behind as the value; it fetches after that
// under the token, and commits under it. So what it commits too late changes nothing.
type Manual struct {
	store    Store
	storage  Storage
	fallback *Topic // for Resume
	backoff  time.Duration

	mu        sync.Mutex
	revisions map[registry.Partition]int64
}

// NewManual returns the offsets of a group.
func NewManual(storage Storage, o TopicOptions) (*Manual, error) {
	if err := registry.ValidateGroupName(o.Group); err != nil {
		return nil, fmt.Errorf("group.id: %w", err)
	}
	store, err := New(storage, o)
	if err != nil {
		return nil, err
	}
	return &Manual{store: store, storage: storage, fallback: NewTopic(o),
		backoff: cmp.Or(o.Backoff, DefaultBackoff), revisions: map[registry.Partition]int64{}}, nil
}

// Close ends what is under way.
func (m *Manual) Close() error { return errors.Join(m.store.Close(), m.fallback.Close()) }

// Fetch reads offsets: of the next record to read, or None. It is an error if that of
// any partition cannot be read. While the group's coordinator cannot be reached it goes
// on until ctx ends. It reads only the chosen storage; to find where to start, use
// [Manual.Resume].
func (m *Manual) Fetch(ctx context.Context, claims ...Claim) (map[registry.Partition]int64, error) {
	found, err := m.store.Fetch(ctx, claims)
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

// manualTries bounds how often an offset is written again after another writer.
const manualTries = 3

// Commit stores offsets of the next record to read. It has one answer for each: nil if
// it is stored, wherever the group keeps its offsets; ErrFenced if the token is not the
// owner's any more; after any other error it may have been stored, and should be tried
// again. While the group's coordinator cannot be reached it goes on until ctx ends. An owner that
// has it stored has written over whatever others wrote there.
func (m *Manual) Commit(ctx context.Context, list map[Claim]int64) map[registry.Partition]error {
	answers := make(map[registry.Partition]error, len(list))
	var left []Commit
	m.mu.Lock()
	for c, offset := range list {
		if offset < 0 {
			answers[c.Partition] = fmt.Errorf("commit %s at %d: offsets begin at 0", c.Partition, offset)
			continue
		}
		left = append(left, Commit{Partition: c.Partition, Token: c.Token, Offset: offset, Previous: m.revisions[c.Partition]})
	}
	m.mu.Unlock()
	for tries := 0; tries < manualTries; {
		away := false
		if left, away = m.commitOnce(ctx, left, answers); len(left) == 0 {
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

// commitOnce returns those that have to be written again, and whether a coordinator that
// is away is why.
func (m *Manual) commitOnce(ctx context.Context, list []Commit, answers map[registry.Partition]error) (again []Commit, away bool) {
	outcomes, err := m.store.Commit(ctx, list)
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
			answers[c.Partition] = fmt.Errorf("commit %s: %w", c.Partition, ErrFenced)
		case out.Err != nil:
			if passing(out.Err) && !errors.Is(out.Err, registry.ErrPermission) {
				again, away = append(again, c), true
			}
		default:
			answers[c.Partition] = fmt.Errorf("commit %s: %w", c.Partition, ErrOverwritten) // unless it is written again
			c.Previous = out.Now.Revision
			again = append(again, c)
		}
	}
	return again, away
}

// Coordinator looks up the daemon that keeps the group's offsets in the topic; it is
// "" where they are kept in the registry alone.
func (m *Manual) Coordinator(ctx context.Context) (address string, err error) {
	switch store := m.store.(type) {
	case *Topic:
		return store.Coordinator(ctx)
	case *Dual:
		return store.topic.(*Topic).Coordinator(ctx)
	}
	return "", nil
}
