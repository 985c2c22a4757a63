package oldzk

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/base/safetext"
)

// An Op is one operation of a multi.
type Op struct {
	Kind    OpKind
	Path    string
	Value   []byte // of Create and Set
	Version int32  // of Check
}

// OpKind is the kind of an Op.
type OpKind int

const (
	Create OpKind = iota // a persistent node that is as protected as its parent
	Set
	Delete
	Check
	// RequireEmpty fails if the node has children. ZooKeeper has no such check, so the node is
	// deleted and created again. If that would change its ACL, the children are only listed before
	// the multi, so one that comes just then is not noticed.
	RequireEmpty
)

// Multi applies all operations or none. If the connection is lost, it may have applied them.
func (c *Conn) Multi(ops ...Op) error {
	var requests []any
	var paths []string // of the requests
	inherited := inheritedACLs{}
	for _, op := range ops {
		path := c.chroot + op.Path
		switch op.Kind {
		case Create:
			acl, err := c.aclOfNew(op.Path, inherited)
			if err != nil {
				return err
			}
			requests = append(requests, &zk.CreateRequest{Path: path, Data: op.Value, Acl: acl})
		case Set:
			requests = append(requests, &zk.SetDataRequest{Path: path, Data: op.Value, Version: -1})
		case Delete:
			requests = append(requests, &zk.DeleteRequest{Path: path, Version: -1})
		case Check:
			requests = append(requests, &zk.CheckVersionRequest{Path: path, Version: op.Version})
		case RequireEmpty:
			acl, _, err := c.conn.GetACL(path)
			if err != nil {
				return fmt.Errorf("read the ACL of %s: %w", safetext.Name(path), c.explain(err))
			}
			if slices.ContainsFunc(acl, IsMasked) {
				if err := c.checkEmpty(op.Path); err != nil {
					return err
				}
				continue
			}
			requests = append(requests, &zk.DeleteRequest{Path: path, Version: -1}, &zk.CreateRequest{Path: path, Acl: acl})
			paths = append(paths, path)
		}
		paths = append(paths, path)
	}
	results, err := c.conn.Multi(requests...)
	for i, r := range results[:min(len(results), len(paths))] {
		if r.Error != nil {
			return fmt.Errorf("write %s: %w", safetext.Name(paths[i]), c.explain(r.Error))
		}
	}
	if err != nil {
		return fmt.Errorf("write %s: %w", safetext.Name(paths[len(paths)-1]), c.explain(err))
	}
	return nil
}

func (c *Conn) checkEmpty(path string) error {
	names, err := c.Children(path)
	if err == nil && len(names) > 0 {
		return fmt.Errorf("write %s: %w", safetext.Name(c.chroot+path), zk.ErrNotEmpty)
	}
	return err
}

// Touch raises the version of a node, and returns the new one. It creates a missing node.
func (c *Conn) Touch(path string) (version int32, err error) {
	value, stat, err := c.Get(path)
	if errors.Is(err, zk.ErrNoNode) {
		if parent := path[:strings.LastIndexByte(path, '/')]; parent != "" {
			_ = c.Multi(Op{Kind: Create, Path: parent}) // it usually exists
		}
		stat, err = &zk.Stat{}, c.Multi(Op{Kind: Create, Path: path})
	}
	if err != nil {
		return 0, err
	}
	if stat, err = c.conn.Set(c.chroot+path, value, stat.Version); err != nil {
		return 0, fmt.Errorf("write %s: %w", safetext.Name(c.chroot+path), c.explain(err))
	}
	return stat.Version, nil
}

// Watch lists a node's children, of which a missing node has none. Unless it fails, it calls changed
// once: when they change, or the session ends. A new connection may also cause that call.
func (c *Conn) Watch(path string, changed func()) (names []string, err error) {
	var event <-chan zk.Event
	err = c.read(path, func() (err error) {
		names, _, event, err = c.conn.ChildrenW(c.chroot + path)
		if errors.Is(err, zk.ErrNoNode) {
			var exists bool
			if exists, _, event, err = c.conn.ExistsW(c.chroot + path); exists {
				return zk.ErrConnectionClosed // makes read try again
			}
		}
		return err
	})
	if err == nil {
		go func() { // the library ends each watch when the session is closed
			<-event
			changed()
		}()
	}
	return names, err
}
