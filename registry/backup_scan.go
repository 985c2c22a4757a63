package registry

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"
)

// scanBackup calls emit for each key that belongs into a backup, in order, and returns the header.
func scanBackup(ctx context.Context, st Store, root Root, emit func(KV) error) (BackupHeader, error) {
	if err := root.Check(ctx, st, nil); err != nil {
		return BackupHeader{}, err
	}
	fail := func(err error) (BackupHeader, error) { return BackupHeader{}, fmt.Errorf("back up %s: %w", root, err) }
	all := newCursor(st, RangeRequest{Key: root.Prefix()})
	if err := all.readPage(ctx); err != nil {
		return fail(err)
	}
	h := BackupHeader{Version: backupVersion, Root: root.String(), Revision: all.request.Revision, Time: time.Now().UTC().Truncate(time.Second)}
	nodes := []*cursor{
		newCursor(st, RangeRequest{Key: root.Prefix(), Revision: h.Revision, KeysOnly: true}),
		newCursor(st, RangeRequest{Key: root.Key(zooKeeperNodes), Revision: h.Revision, KeysOnly: true}),
	}
	stats := newCursor(st, RangeRequest{Key: root.Key(zooKeeperStats), Revision: h.Revision, KeysOnly: true})
	enrollments, _, err := List(ctx, st, root.Key(EnrollmentsPath), h.Revision)
	if err != nil {
		return fail(err)
	}
	shared := !slices.ContainsFunc(enrollments, func(kv KV) bool { return MayEmbedEtcd(kv.Value) })
	for {
		kv, ok, err := all.next(ctx)
		foreign := false
		if ok && shared {
			foreign, err = isForeign(ctx, root, kv, stats)
		}
		switch {
		case err != nil:
			return fail(err)
		case !ok:
			return h, nil
		case foreign:
			continue
		case showsViewer(kv):
			return fail(fmt.Errorf("the users would lose their passwords: %w", ErrPermission))
		case root.MarksRestore(kv):
			return BackupHeader{}, fmt.Errorf("back up %s: a restore there is unfinished: run it again first", root)
		}
		ofProcess := kv.Lease != 0 || root.Locate(kv.Key).Kind == KindProtocol
		ofRestore := kv.Key == root.Restored() || kv.Key == root.Restoring()
		ofDisk := strings.HasPrefix(kv.Key, root.Key(openedLogsPath))
		if ofProcess || ofRestore || ofDisk || isClusterKey(kv.Key) {
			continue
		}
		stale, err := isStaleStat(ctx, root, kv, nodes)
		if err == nil && !stale {
			h.Keys++
			err = emit(kv)
		}
		if err != nil {
			return fail(err)
		}
	}
}

// The daemons serve ZooKeeper's protocol. They keep each node's metadata (Stat) under
// zooKeeperStats, and nodes that have no registry key of their own under zooKeeperNodes.
// Metadata that is older than its node's key is invalid. These paths belong to package keys,
// which cannot be imported here because it imports this package.
const zooKeeperStats, zooKeeperNodes = "/zookeeper/stats/", "/zookeeper/nodes/"

// isForeign reports whether kv belongs to another program. stats is a cursor of the ZooKeeper metadata, so the
// calls must be in key order.
func isForeign(ctx context.Context, root Root, kv KV, stats *cursor) (bool, error) {
	if !MayBeForeign(root, kv.Key) {
		return false, nil
	}
	c := ForeignCandidate{Key: kv.Key, Value: kv.Value, Created: kv.CreateRevision}
	stat, found, err := stats.find(ctx, stats.request.Key+strings.TrimPrefix(kv.Key, root.Prefix()))
	if found {
		c.Described = stat.ModRevision
	}
	return IsForeign(root, c), err
}

// isStaleStat reports whether kv is ZooKeeper metadata that is left over from an earlier node with
// the same path. A backup must omit it: a restore would write it after the node, which would make
// it valid again. nodes has a cursor for each place of nodes, so the calls must be in key order.
func isStaleStat(ctx context.Context, root Root, kv KV, nodes []*cursor) (bool, error) {
	path, ok := strings.CutPrefix(kv.Key, root.Key(zooKeeperStats))
	if !ok {
		return false, nil
	}
	for _, place := range nodes {
		node, found, err := place.find(ctx, place.request.Key+path)
		if err != nil {
			return false, err
		}
		if found && node.CreateRevision > kv.ModRevision {
			return true, nil
		}
	}
	return false, nil
}

// A store limits a page only by its keys. A cursor therefore begins with a short page, and
// chooses each further limit so that keys like the last ones would take cursorPageBytes.
const cursorFirstPage, cursorPageBytes = 64, 2 << 20

// A cursor reads the keys under a prefix in order, at one revision, a page at a time.
type cursor struct {
	store   Store
	request RangeRequest // for the next page
	page    []KV         // the rest of the current page
	done    bool         // no page follows
}

func newCursor(st Store, request RangeRequest) *cursor {
	request.Prefix, request.Limit = true, cursorFirstPage
	return &cursor{store: st, request: request}
}

func (c *cursor) readPage(ctx context.Context) error {
	res, err := c.store.Range(ctx, c.request)
	if err != nil {
		return err
	}
	if c.request.Revision == 0 {
		c.request.Revision = res.Revision
	}
	c.page = res.KVs
	c.done = !res.More || len(res.KVs) == 0
	if c.done {
		return nil
	}
	largest := 1
	for _, kv := range res.KVs {
		largest = max(largest, len(kv.Key)+len(kv.Value))
	}
	c.request.After = res.KVs[len(res.KVs)-1].Key
	c.request.Limit = min(max(int64(cursorPageBytes/largest), cursorFirstPage/4), 4*c.request.Limit, listPage)
	return nil
}

// next returns the next key, or false at the end.
func (c *cursor) next(ctx context.Context) (kv KV, ok bool, err error) {
	if len(c.page) == 0 && !c.done {
		err = c.readPage(ctx)
	}
	if len(c.page) == 0 {
		return KV{}, false, err
	}
	kv, c.page = c.page[0], c.page[1:]
	return kv, true, nil
}

// find skips the keys before key, and returns that key if it exists.
func (c *cursor) find(ctx context.Context, key string) (kv KV, found bool, err error) {
	for {
		for len(c.page) > 0 && c.page[0].Key < key {
			c.page = c.page[1:]
		}
		if len(c.page) > 0 {
			return c.page[0], c.page[0].Key == key, nil
		}
		if c.done {
			return KV{}, false, nil
		}
		c.request.After = max(c.request.After, key[:len(key)-1]) // After itself is not read
		if err := c.readPage(ctx); err != nil {
			return KV{}, false, err
		}
	}
}
