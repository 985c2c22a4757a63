package oldzk

import (
	"cmp"
	"errors"
	"slices"

	"github.com/go-zookeeper/zk"
)

// CheckRights returns a zk.ErrNoAuth if the session could not write a group's blocker, or with offsets
// set, also its offsets. Consumers that log in with SASL let only their own user write there.
func (c *Conn) CheckRights(group string, offsets bool) error {
	const children = zk.PermCreate | zk.PermDelete
	err := cmp.Or(c.checkTree(group, children|zk.PermWrite), c.checkTree(group+"/ids", children|zk.PermWrite), c.checkTree(group+"/owners", zk.PermCreate, children))
	if err != nil || !offsets {
		return err
	}
	return c.checkTree(group+"/offsets", zk.PermCreate, zk.PermCreate, zk.PermWrite)
}

// checkTree takes the permissions for each level.
func (c *Conn) checkTree(path string, perms ...int32) error {
	if err := c.checkNode(path, perms[0]); err != nil || len(perms) == 1 {
		return unlessMissing(err)
	}
	names, err := List(c, path)
	errs := make([]error, len(names)) // so that the same node is named each time
	_ = Each(len(names), func(i int) error {
		errs[i] = c.checkTree(path+"/"+names[i], perms[1:]...)
		return errs[i]
	})
	return cmp.Or(err, cmp.Or(errs...))
}

// checkNode lets ZooKeeper judge an ACL that is not open, by a multi whose last operation always fails.
func (c *Conn) checkNode(path string, perms int32) error {
	return c.read(path, func() error {
		acl, err := c.getACL(path)
		if err != nil || slices.ContainsFunc(acl, func(a zk.ACL) bool { return a.Scheme == "world" && a.Perms&perms == perms }) {
			return err
		}
		var ops []any
		child := c.chroot + path + "/muster-probe"
		if perms&zk.PermCreate != 0 {
			ops = append(ops, &zk.CreateRequest{Path: child, Acl: zk.WorldACL(zk.PermAll)})
		}
		if perms&zk.PermDelete != 0 {
			ops = append(ops, &zk.DeleteRequest{Path: child, Version: -1})
		}
		const never = -2 // as a version
		if perms&zk.PermWrite != 0 {
			ops = append(ops, &zk.SetDataRequest{Path: c.chroot + path, Version: never})
		}
		_, err = c.conn.Multi(append(ops, &zk.CheckVersionRequest{Path: c.chroot + path, Version: never})...)
		if !errors.Is(err, zk.ErrBadVersion) {
			return err
		}
		if perms&zk.PermCreate == 0 {
			return nil
		}
		_, err = inherit(acl)
		return err
	})
}
