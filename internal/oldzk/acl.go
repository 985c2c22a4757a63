package oldzk

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/go-zookeeper/zk"

	"github.com/muster-io/muster/internal/base/safetext"
)

// ACL reads a node's ACL. The entries of other users of the scheme digest may be masked.
func (c *Conn) ACL(path string) (acl []zk.ACL, err error) {
	err = c.read(path, func() (err error) {
		acl, err = c.getACL(path)
		return err
	})
	return acl, err
}

func (c *Conn) getACL(path string) ([]zk.ACL, error) {
	acl, _, err := c.conn.GetACL(cmp.Or(c.chroot+path, "/"))
	for i, entry := range acl {
		if IsMasked(entry) && entry.ID == c.user+":x" && c.digestID != "" {
			acl[i].ID = c.digestID
		}
	}
	return acl, err
}

// IsMasked reports whether ZooKeeper has hidden the digest of an entry, as it does from a session without
// the right ADMIN. Written back, the entry would lock its user out.
func IsMasked(entry zk.ACL) bool {
	return entry.Scheme == "digest" && strings.HasSuffix(entry.ID, ":x")
}

// permUse is what a program needs to work with a node.
const permUse = zk.PermAll &^ zk.PermAdmin

var errMasked = fmt.Errorf("%w: its ACL hides a user's digest, which new nodes must inherit; give Muster's user the right ADMIN there", zk.ErrNoAuth)

// inherit returns the ACL for a new child of a node. Whoever may create children may also use this one, as if they had
// created it. Otherwise a parent that only lets programs create their nodes would lock out both them and Muster.
func inherit(parent []zk.ACL) ([]zk.ACL, error) {
	acl := slices.Clone(parent)
	var ofAll int32
	for i := range acl {
		if acl[i].Perms&zk.PermCreate != 0 {
			acl[i].Perms |= permUse
		}
		if acl[i].Scheme == "world" {
			ofAll |= acl[i].Perms
		}
	}
	if slices.ContainsFunc(acl, func(entry zk.ACL) bool { return IsMasked(entry) && entry.Perms&permUse&^ofAll != 0 }) {
		return nil, errMasked
	}
	return slices.DeleteFunc(acl, IsMasked), nil
}

// inheritedACLs has the ACL for the new children of each node, for one multi.
type inheritedACLs map[string][]zk.ACL

// aclOfNew returns the ACL for a node that the multi creates.
func (c *Conn) aclOfNew(path string, known inheritedACLs) ([]zk.ACL, error) {
	parent := path[:max(0, strings.LastIndexByte(path, '/'))]
	if known[parent] == nil {
		acl, err := c.ACL(parent)
		if err != nil {
			return nil, fmt.Errorf("write %s: %w", safetext.Name(c.chroot+path), err)
		}
		if known[parent], err = inherit(acl); err != nil {
			return nil, fmt.Errorf("write below %s: %w", safetext.Name(cmp.Or(c.chroot+parent, "/")), err)
		}
	}
	known[path] = known[parent]
	return known[path], nil
}
