// Package browse reads the registry as a tree. A path begins with a slash, and counts from the
// registry's root. It may be spelled as the key is, which wins, or as a ZooKeeper client spells it.
package browse

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sort"
	"strings"

	"github.com/muster-io/muster/internal/kafka/coordkeys"
	"github.com/muster-io/muster/registry"
)

// A Registry is the tree below Root.
type Registry struct {
	Store registry.Store
	Root  registry.Root
}

// Get returns the key at path. Without one it returns the path's children, which may be none.
func (r Registry) Get(ctx context.Context, path string) (kv *registry.KV, children []string, err error) {
	if path, _, err = r.resolve(ctx, path); err != nil {
		return nil, nil, err
	}
	if kv, _, err = registry.GetKey(ctx, r.Store, r.Root.Key(path)); kv != nil || err != nil {
		return kv, nil, err
	}
	if children, err = r.allChildren(ctx, path, ""); err != nil {
		return nil, nil, err
	}
	kv, _, err = registry.GetKey(ctx, r.Store, r.Root.Key(clientNode(path)))
	if kv != nil && len(kv.Value) == 0 && len(children) > 0 { // only a directory that a client has created
		kv = nil
	}
	return kv, children, unlessDenied(err)
}

// Below returns the keys at and below path, and the path at which they are stored. At the root
// the many records of coordinators are not read: one key without a revision stands for them.
func (r Registry) Below(ctx context.Context, path string) (stored string, kvs []registry.KV, err error) {
	path, found, err := r.resolve(ctx, path)
	if err != nil {
		return "", nil, err
	}
	kvs, err = r.list(ctx, path)
	if found && err == nil && len(kvs) == 0 {
		path = clientNode(path)
		kvs, err = r.list(ctx, path)
	}
	return path, kvs, err
}

func (r Registry) list(ctx context.Context, path string) ([]registry.KV, error) {
	key := r.Root.Key(strings.TrimSuffix(path, "/"))
	kvs, revision, err := registry.List(ctx, coordkeys.Skip(r.Store, r.Root), key+"/", 0)
	if err != nil {
		return nil, err
	}
	if path == "/" {
		return r.markCoordination(ctx, kvs, revision)
	}
	res, err := r.Store.Range(ctx, registry.RangeRequest{Key: key, Revision: revision})
	return append(res.KVs, kvs...), err
}

func (r Registry) markCoordination(ctx context.Context, sorted []registry.KV, revision int64) ([]registry.KV, error) {
	mark := registry.KV{Key: r.Root.Coordination()}
	res, err := r.Store.Range(ctx, registry.RangeRequest{Key: mark.Key, Prefix: true, Revision: revision, Limit: 1, KeysOnly: true})
	if err != nil {
		return nil, fmt.Errorf("list %s: %w", mark.Key, err)
	}
	if len(res.KVs) == 0 {
		return sorted, nil
	}
	i := sort.Search(len(sorted), func(i int) bool { return sorted[i].Key > mark.Key })
	return slices.Insert(sorted, i, mark), nil
}

// childrenPage is how many keys Children reads before it skips the rest of a child.
const childrenPage = 5000

// Children returns the names directly below a literal path that begin with prefix. A name ends
// with a slash if it stands for keys below.
func (r Registry) Children(ctx context.Context, path, prefix string) (names []string, _ error) {
	dir := r.Root.Key(strings.TrimSuffix(path, "/")) + "/"
	req := registry.RangeRequest{Key: dir + prefix, Prefix: true, KeysOnly: true, Limit: childrenPage}
	for {
		res, err := r.Store.Range(ctx, req)
		if err != nil {
			return nil, err
		}
		for _, kv := range res.KVs {
			name, _, deeper := strings.Cut(kv.Key[len(dir):], "/")
			req.After = kv.Key
			if deeper {
				name += "/"
				req.After = max(kv.Key, dir+name+"\xff")
			}
			names = append(names, name)
		}
		names = slices.Compact(names)
		if !res.More || len(res.KVs) == 0 {
			return names, nil
		}
	}
}

// ClientChildren is like Children for the nodes that only ZooKeeper clients see below path. It
// omits those that are among the known children.
func (r Registry) ClientChildren(ctx context.Context, path, prefix string, known []string) ([]string, error) {
	if clientNode(path) == path {
		return nil, nil
	}
	names, err := r.Children(ctx, clientNode(path), prefix)
	isKnown, all := map[string]bool{}, slices.Clone(names)
	for _, name := range known {
		isKnown[strings.TrimSuffix(name, "/")] = true
	}
	return slices.DeleteFunc(names, func(name string) bool {
		_, isParent := slices.BinarySearch(all, name+"/")
		return isParent || isKnown[strings.TrimSuffix(name, "/")]
	}), unlessDenied(err)
}

func (r Registry) allChildren(ctx context.Context, path, prefix string) ([]string, error) {
	names, err := r.Children(ctx, path, prefix)
	if err != nil {
		return nil, err
	}
	more, err := r.ClientChildren(ctx, path, prefix, names)
	return append(names, more...), err
}

// Complete returns the paths that continue typed to the end of its last element.
func (r Registry) Complete(ctx context.Context, typed string) (paths []string, _ error) {
	i := strings.LastIndexByte(typed, '/') + 1
	dir, prefix := typed[:i], typed[i:]
	path, _, err := r.resolve(ctx, "/"+strings.Trim(dir, "/"))
	if err != nil {
		return nil, err
	}
	names, err := r.allChildren(ctx, path, prefix)
	if err == nil && len(names) == 0 && inGroups(path) {
		names, err = r.allChildren(ctx, path, "")
		for i, name := range names {
			names[i] = wireName(path, name)
		}
	}
	for _, name := range names {
		if strings.HasPrefix(name, prefix) {
			paths = append(paths, dir+name)
		}
	}
	return paths, err
}

// unlessDenied drops the error of a read beside the path that was asked for. A role in etcd may
// cover only that path.
func unlessDenied(err error) error {
	if errors.Is(err, registry.ErrPermission) {
		return nil
	}
	return err
}
