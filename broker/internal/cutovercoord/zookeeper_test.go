package cutovercoord_test

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/oldzk"
)

// A tree is the old ZooKeeper, in memory. The world's lock covers it.
type tree struct {
	nodes   map[string]node
	zxid    int64
	watches map[string][]func()
	down    bool
	// unlistable is a node whose ACL hides its children.
	unlistable string
	acls       map[string][]zk.ACL // of the nodes that are not open to all
}

type node struct {
	value   string
	version int32
	mzxid   int64
	owner   int // the consumer whose ephemeral node it is, or 0
}

func parentOf(path string) string { return path[:strings.LastIndexByte(path, '/')] }

func (t *tree) children(path string) (names []string) {
	for p := range t.nodes {
		if p != "" && parentOf(p) == path {
			names = append(names, p[len(path)+1:])
		}
	}
	slices.Sort(names)
	return names
}

func (t *tree) has(path string) bool { _, exists := t.nodes[path]; return exists }

func (t *tree) fire(path string) {
	for _, f := range t.watches[path] {
		go f()
	}
	delete(t.watches, path)
}

// put creates or sets a node, and creates its parents.
func (t *tree) put(path, value string, owner int) {
	n, exists := t.nodes[path]
	if exists {
		n.version++
	} else {
		if !t.has(parentOf(path)) {
			t.put(parentOf(path), "", 0)
		}
		t.fire(parentOf(path))
		t.fire(path)
	}
	t.zxid++
	t.nodes[path] = node{value, n.version, t.zxid, owner}
}

func (t *tree) delete(path string) {
	delete(t.nodes, path)
	t.fire(parentOf(path))
	t.fire(path)
}

func (t *tree) multi(ops []oldzk.Op) error {
	trial := &tree{nodes: maps.Clone(t.nodes)}
	if err := trial.apply(ops); err != nil {
		return err
	}
	return t.apply(ops)
}

func (t *tree) apply(ops []oldzk.Op) error {
	for _, op := range ops {
		var err error
		switch n, exists := t.nodes[op.Path]; {
		case op.Kind == oldzk.Create && exists:
			err = zk.ErrNodeExists
		case op.Kind == oldzk.Create && !t.has(parentOf(op.Path)), op.Kind != oldzk.Create && !exists:
			err = zk.ErrNoNode
		case op.Kind == oldzk.Create, op.Kind == oldzk.Set:
			t.put(op.Path, string(op.Value), n.owner)
		case op.Kind == oldzk.Check && n.version != op.Version:
			err = zk.ErrBadVersion
		case op.Kind == oldzk.Check:
		case len(t.children(op.Path)) > 0:
			err = zk.ErrNotEmpty
		case op.Kind == oldzk.Delete:
			t.delete(op.Path)
		}
		if err != nil {
			return fmt.Errorf("write %s: %w", op.Path, err)
		}
	}
	return nil
}

// A session is a daemon's connection to the tree.
type session struct {
	d     *daemon
	ctx   context.Context
	close context.CancelFunc
}

var errNoSession = errors.New("connect to ZooKeeper: no session")

func (s *session) Close() { s.close() }

func (s *session) Unrooted() oldzk.Reader { return s }

// call runs f on the tree, through the daemon's network.
func (s *session) call(what string, f func(*tree) error) error {
	w := s.d.w
	w.mu.Lock()
	latency := w.latency
	w.mu.Unlock()
	time.Sleep(latency)
	return s.d.send(s.ctx, what, func() error {
		if w.old.down {
			return zk.ErrConnectionClosed
		}
		return f(w.old)
	})
}

func (s *session) Children(path string) ([]string, error) { return s.Watch(path, nil) }

func (s *session) Watch(path string, changed func()) ([]string, error) {
	var names []string
	err := s.call("", func(t *tree) error {
		if path == t.unlistable && path != "" {
			return zk.ErrNoAuth
		}
		if names = t.children(path); changed != nil {
			t.watches[path] = append(t.watches[path], func() {
				s.d.w.delay()
				changed()
			})
		} else if !t.has(path) {
			return zk.ErrNoNode
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return names, nil
}

func (s *session) Get(path string) ([]byte, *zk.Stat, error) {
	var n node
	err := s.call("", func(t *tree) error {
		if n = t.nodes[path]; !t.has(path) {
			return zk.ErrNoNode
		}
		if n.value == unreadable {
			return fmt.Errorf("%s: %w", path, zk.ErrNoAuth)
		}
		return nil
	})
	if err != nil {
		return nil, nil, err
	}
	return []byte(n.value), &zk.Stat{EphemeralOwner: int64(n.owner), Version: n.version, Mzxid: n.mzxid, Mtime: n.mzxid}, nil
}

func (s *session) ACL(path string) ([]zk.ACL, error) {
	// This is no named result, because a call that has failed may still arrive after the return.
	var acl []zk.ACL
	err := s.call("", func(t *tree) error {
		if acl = t.acls[path]; !t.has(path) {
			return zk.ErrNoNode
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	return acl, nil
}

// unreadable is the value of a node whose ACL keeps the daemons out.
const unreadable = "secret"

func (s *session) CheckRights(string, bool) error { return nil }

func (s *session) Touch(path string) (int32, error) {
	var version int32
	err := s.call("touch "+path, func(t *tree) error {
		if !t.has(path) {
			t.put(path, "", 0)
		}
		t.put(path, "", 0)
		version = t.nodes[path].version
		return nil
	})
	if err != nil {
		return 0, err
	}
	return version, nil
}

func (s *session) Multi(ops ...oldzk.Op) error {
	return s.call(fmt.Sprintf("multi of %d, %s", len(ops), ops[1].Path), func(t *tree) error {
		had := t.has(blockerPath)
		err := t.multi(ops)
		if err == nil {
			s.d.w.checkMulti(ops, had)
		}
		return err
	})
}
