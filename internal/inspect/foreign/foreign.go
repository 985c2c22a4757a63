// Package foreign finds the keys of other programs at the registry root "/". registry.IsForeign decides what those are.
package foreign

import (
	"context"
	"fmt"
	"strings"

	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// pageKeys is small, because etcd before 3.7 reads the values for a list of keys too.
const pageKeys = 200

// A Branch is a part of the key space that has foreign keys; see registry.KeyBranch.
type Branch struct {
	Path  string
	First string // its first foreign key
}

// Find returns the first branches with foreign keys, at most limit of them. It skips Muster's own branches and the
// rest of each branch that it has found, so the size of another program's data does not matter.
func Find(ctx context.Context, st registry.Store, root registry.Root, limit int) (found []Branch, _ error) {
	if root != "" {
		return nil, nil
	}
	s := newSearch(st, root.Prefix())
	reported := map[string]bool{}
	for from := root.Prefix(); len(found) < limit; {
		kv, ok, err := s.seek(ctx, &s.all, from)
		if err != nil || !ok {
			return found, err
		}
		branch, own := registry.KeyBranch(kv.Key)
		if !own && !reported[branch] {
			if reported[branch], err = s.isForeign(ctx, kv); err != nil {
				return nil, err
			}
			if reported[branch] {
				found = append(found, Branch{branch, kv.Key})
			}
		}
		from = kv.Key + "\x00"
		if (own || reported[branch]) && kv.Key != branch {
			from = max(from, branch+"/\xff\x00")
		}
	}
	return found, nil
}

// FindAt returns the first foreign key at or below key, or "" if there is none.
func FindAt(ctx context.Context, st registry.Store, root registry.Root, key string) (string, error) {
	if !registry.MayBeForeign(root, key) {
		return "", nil
	}
	s, below := newSearch(st, key), key+"/"
	for from := key; ; {
		kv, ok, err := s.seek(ctx, &s.all, from)
		switch {
		case err != nil || !ok:
			return "", err
		case kv.Key == key || strings.HasPrefix(kv.Key, below):
			if isForeign, err := s.isForeign(ctx, kv); err != nil || isForeign {
				return kv.Key, err
			}
			from = kv.Key + "\x00"
		case kv.Key < below: // A sibling such as key-2 sorts before the children.
			from = below
		default:
			return "", nil
		}
	}
}

// A search reads at one revision, so that a node that is deleted meanwhile does not seem to lack its metadata.
type search struct {
	store      registry.Store
	revision   int64
	all, stats cursor
}

// newSearch begins a search of the keys with a prefix, at the root "/".
func newSearch(st registry.Store, prefix string) *search {
	return &search{store: st, all: cursor{prefix: prefix}, stats: cursor{prefix: keys.ZooKeeperStat("", prefix)}}
}

// A cursor has a page of the keys with a prefix.
type cursor struct {
	prefix string
	page   []registry.KV
	done   bool // no page follows
}

func (s *search) isForeign(ctx context.Context, kv registry.KV) (bool, error) {
	c := registry.ForeignCandidate{Key: kv.Key, Created: kv.CreateRevision}
	statKey := keys.ZooKeeperStat("", kv.Key)
	stat, _, err := s.seek(ctx, &s.stats, statKey)
	if err != nil {
		return false, err
	}
	if stat.Key == statKey {
		c.Described = stat.ModRevision
	}
	if registry.IsForeign("", c) && registry.HasSpoutName(kv.Key) {
		res, err := s.read(ctx, registry.RangeRequest{Key: kv.Key})
		if err != nil || len(res.KVs) == 0 {
			return false, err
		}
		c.Value = res.KVs[0].Value
	}
	return registry.IsForeign("", c), nil
}

// seek returns the cursor's first key that is not before from. The calls must be in key order.
func (s *search) seek(ctx context.Context, c *cursor, from string) (_ registry.KV, ok bool, _ error) {
	after := from[:len(from)-1] // After itself is not read
	for {
		for ; len(c.page) > 0; c.page = c.page[1:] {
			if c.page[0].Key >= from {
				return c.page[0], true, nil
			}
			after = max(after, c.page[0].Key)
		}
		if c.done {
			return registry.KV{}, false, nil
		}
		request := registry.RangeRequest{Key: c.prefix, Prefix: true, KeysOnly: true, Limit: pageKeys}
		if after >= c.prefix {
			request.After = after
		}
		res, err := s.read(ctx, request)
		if err != nil {
			return registry.KV{}, false, err
		}
		c.page = res.KVs
		c.done = !res.More || len(res.KVs) == 0
	}
}

func (s *search) read(ctx context.Context, request registry.RangeRequest) (registry.RangeResult, error) {
	request.Revision = s.revision
	res, err := s.store.Range(ctx, request)
	if err != nil {
		return res, fmt.Errorf("look for the keys of other programs: %w", err)
	}
	if s.revision == 0 {
		s.revision = res.Revision
	}
	return res, nil
}
