package groupregistry

import (
	"context"
	"fmt"
	"strings"

	"github.com/muster-io/muster/registry"
)

const (
	// Bounds of the keys that Survey reads at a time. Before 3.7, etcd reads their values too.
	minPage, maxPage = 100, 1000
	// keysPerCall take etcd about as long as one more call, which can jump over them.
	keysPerCall = 50
)

// Traces are the keys that a coordinator has written for a group.
type Traces struct {
	Group   string
	Claimed bool // it has a protocol key
	// Tidy reports that it has a migration record, marks of lost logs or a coordinator's history
	// entries, and no members, offsets or resets in the registry. See Writer.Tidy.
	Tidy bool

	Migrated bool // it has a migration record
	Mixed    bool // it has stand-ins, or a request to join
}

// Survey returns the groups that have Traces. It may miss concurrent changes. Each call of the
// store has its own time limit.
func (w *Writer) Survey(ctx context.Context) ([]Traces, error) {
	s := &survey{opts: &w.opts, page: minPage}
	if err := s.scan(ctx, w.opts.Root.Groups()); err != nil {
		return nil, fmt.Errorf("list the keys of groups: %w", err)
	}
	s.endGroup()
	return s.found, nil
}

// survey is a walk over the keys of all groups, in their order.
type survey struct {
	opts  *Options
	after string // where it goes on
	page  int64
	found []Traces

	current Traces
	inUse   bool // by others than the coordinator
}

// scan reads the remaining keys with a prefix. etcd counts all of them for each page, so small
// pages of one range would take quadratic time. After each page, scan therefore finishes the
// narrower range in which the page has ended.
func (s *survey) scan(ctx context.Context, prefix string) error {
	for {
		more, err := s.readPage(ctx, prefix)
		if err != nil || !more {
			return err
		}
		if len(s.after) <= len(prefix) || strings.Contains(prefix[len(s.opts.Root.Groups()):], "/") {
			continue // one group is narrow enough
		}
		if err := s.scan(ctx, s.after[:len(prefix)+1]); err != nil {
			return err
		}
	}
}

func (s *survey) readPage(ctx context.Context, prefix string) (more bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	res, err := s.opts.Store.Range(ctx, registry.RangeRequest{Key: prefix, Prefix: true, After: s.after, KeysOnly: true, Limit: s.page})
	if err != nil || len(res.KVs) == 0 {
		return false, err
	}
	groups := int64(1)
	for _, kv := range res.KVs {
		if kv.Key <= s.after {
			continue
		}
		at := s.opts.Root.Locate(kv.Key)
		if at.Group != s.current.Group {
			s.endGroup()
			s.current.Group, groups = at.Group, groups+1
		}
		s.after = s.note(kv.Key, at)
	}
	if res.More {
		s.page = min(max(groups*keysPerCall, minPage), maxPage)
	}
	return res.More, nil
}

// note takes in a key of the current group, and returns the last key that can add nothing to it.
func (s *survey) note(key string, at registry.Location) (after string) {
	if at.Group == "" {
		return key
	}
	const end = "\xff" // escaped names are ASCII
	paths := s.opts.Root.Group(at.Group)
	// A malformed key in such a directory counts too, so its kind does not tell.
	if dir, _, isDir := strings.Cut(strings.TrimPrefix(key, paths.Prefix()), "/"); isDir && registry.LayoutOfName(dir).InUse {
		s.inUse = true
		return paths.Prefix() + dir + "/" + end
	}
	switch entries := paths.History() + entryMark; {
	case strings.HasPrefix(key, entries):
		s.current.Tidy = true
		return entries + end
	case strings.HasPrefix(key, paths.History()) && key < entries:
		return entries
	case at.Kind == registry.KindLostLog:
		s.current.Tidy = true
		return paths.LostLogs() + end
	case key == paths.Migration():
		s.current.Tidy, s.current.Migrated = true, true
	case at.Kind == registry.KindMixed || at.Kind == registry.KindJoining:
		s.current.Mixed = true
	case key == paths.Protocol():
		s.current.Claimed = true
	}
	return key
}

func (s *survey) endGroup() {
	s.current.Tidy = s.current.Tidy && !s.inUse
	if s.current.Claimed || s.current.Tidy || s.current.Mixed {
		s.found = append(s.found, s.current)
	}
	s.current, s.inUse = Traces{}, false
}
