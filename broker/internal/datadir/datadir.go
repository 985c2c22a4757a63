package datadir

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/base/atomicfile"
	"github.com/muster-io/muster/internal/base/forksafe"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// Dir is a locked data directory. Its identity file records the broker, the cluster and
// the last lease. Only the holder of the lock may revoke that lease.
//
//	lock          flock
//	muster.json   identity
//	reserve       space held back for a full disk
//	etcd/         the embedded server
//	revision      a revision that the embedded server has reached, for a recovery that has lost etcd/
//	access.json   the node's copy of the users and ACLs, for such a recovery too
//	backups/      backups of the registry
//	journal/      records of internal topics that their logs have not synced yet
//	logs/         a directory for each partition
//	stray/        logs of topics that the registry does not know
//	deleting/     logs of deleted topics
type Dir struct {
	// Spend runs each write of the identity; see disk.Budget.
	Spend func(bytes int64, write func() error) error

	path string
	lock *os.File
	mu   sync.Mutex // guards the lease of id, which changes while the daemon runs
	id   identity
	// fresh is true until a daemon has registered from here. A refused start must not claim
	// the directory, because the next attempt may use another broker id.
	fresh bool
}

// identity is the content of muster.json.
type identity struct {
	Version   int    `json:"version"`
	BrokerID  int32  `json:"broker_id"`
	ClusterID string `json:"cluster_id,omitempty"`
	Lease     string `json:"lease,omitempty"` // hexadecimal
}

// version is that of the directory. The versions from 1 on have the same layout, so each of them opens, and its next
// save raises it. Only Muster 0.1 and 0.2 then refuse the directory, whose records they might misread.
const version = 4

// Open locks the directory, creating it if needed. It refuses another broker's directory.
func Open(ctx context.Context, path string, brokerID int32) (*Dir, error) {
	if err := makeDir(filepath.Clean(path)); err != nil {
		return nil, fmt.Errorf("data directory %s cannot be made: %w: choose another --data-dir", path, cause(err))
	}
	lock, err := os.OpenFile(filepath.Join(path, "lock"), os.O_RDWR|os.O_CREATE, 0o640)
	if err != nil {
		return nil, fmt.Errorf("data directory %s cannot be written: %w: choose another --data-dir", path, cause(err))
	}
	pause.WhileHeld(ctx, func() bool { // a killed daemon may still be exiting
		err = syscall.Flock(int(lock.Fd()), syscall.LOCK_EX|syscall.LOCK_NB)
		return errors.Is(err, syscall.EWOULDBLOCK)
	})
	if err != nil {
		lock.Close()
		if errors.Is(err, syscall.EWOULDBLOCK) {
			return nil, fmt.Errorf("data directory %s is in use by another daemon: stop it, or choose another --data-dir", path)
		}
		return nil, fmt.Errorf("lock data directory %s: %w", path, err)
	}
	d := &Dir{path: path, lock: lock, id: identity{Version: version, BrokerID: brokerID}}
	d.Spend = func(_ int64, write func() error) error { return write() }
	if err = d.load(brokerID); err == nil && d.fresh {
		err = d.save()
	}
	if err != nil {
		return nil, errors.Join(err, forksafe.Unlock(lock))
	}
	return d, nil
}

// Inspect has the refusals of Open, but changes nothing, and reports whether a daemon has the lock.
// The Dir is only for reading, and needs no Close.
func Inspect(path string, brokerID int32) (_ *Dir, inUse bool, _ error) {
	existing := filepath.Clean(path)
	info, err := os.Stat(existing)
	for errors.Is(err, fs.ErrNotExist) && filepath.Dir(existing) != existing {
		existing = filepath.Dir(existing)
		info, err = os.Stat(existing)
	}
	if err == nil && !info.IsDir() {
		err = syscall.ENOTDIR
	}
	if err == nil {
		err = unix.Access(existing, unix.W_OK|unix.X_OK)
	}
	if err != nil {
		return nil, false, fmt.Errorf("data directory %s cannot be written: %w: choose another --data-dir", path, cause(err))
	}
	switch lock, err := os.OpenFile(filepath.Join(path, "lock"), os.O_RDWR, 0); {
	case err == nil:
		inUse = errors.Is(syscall.Flock(int(lock.Fd()), syscall.LOCK_SH|syscall.LOCK_NB), syscall.EWOULDBLOCK)
		_ = forksafe.Unlock(lock) // nothing was written
	case !errors.Is(err, fs.ErrNotExist):
		return nil, false, fmt.Errorf("data directory %s cannot be written: %w: choose another --data-dir", path, cause(err))
	}
	d := &Dir{path: path, id: identity{Version: version, BrokerID: brokerID}}
	return d, inUse, d.load(brokerID)
}

// makeDir creates a directory and its parents so that they survive a loss of power.
func makeDir(path string) error {
	parent := filepath.Dir(path)
	if _, err := os.Stat(path); !errors.Is(err, os.ErrNotExist) || parent == path {
		return os.MkdirAll(path, 0o750) // fails unless it is a directory
	}
	if err := makeDir(parent); err != nil {
		return err
	}
	if err := os.MkdirAll(path, 0o750); err != nil {
		return err
	}
	return atomicfile.SyncDir(parent)
}

// cause strips the operation and path from an *os.PathError.
func cause(err error) error {
	if pathErr, ok := errors.AsType[*os.PathError](err); ok {
		return pathErr.Err
	}
	return err
}

func (d *Dir) file() string { return filepath.Join(d.path, "muster.json") }

func (d *Dir) load(brokerID int32) error {
	data, err := os.ReadFile(d.file())
	if errors.Is(err, os.ErrNotExist) {
		d.fresh = true
		return nil
	}
	if err != nil {
		return fmt.Errorf("read data directory: %w", err)
	}
	var id identity
	if err := json.Unmarshal(data, &id); err != nil {
		return fmt.Errorf("%s cannot be read: %w", d.file(), err)
	}
	if id.Version > version {
		return fmt.Errorf("data directory %s has version %d and this program knows up to %d: use a newer one", d.path, id.Version, version)
	}
	if id.Version > 0 && id.ClusterID == "" && id.Lease == "" { // a first start was killed before it found its cluster
		d.fresh = true
		return nil
	}
	if id.BrokerID != brokerID {
		return fmt.Errorf("data directory %s belongs to broker %d: start with --broker-id %d if that is this node; otherwise check its settings and its disk, or choose another --data-dir; "+
			"if the directory holds another cluster, such as a trial, move it away whole", d.path, id.BrokerID, id.BrokerID)
	}
	d.id = id
	d.id.Version = version
	return nil
}

// save writes the identity so that a crash leaves the old one or the new one.
func (d *Dir) save() error {
	data, err := json.Marshal(d.id)
	if err != nil {
		return fmt.Errorf("save data directory: %w", err)
	}
	data = append(data, '\n')
	return d.Spend(int64(len(data)), func() error { return atomicfile.WriteFile(d.file(), data, 0o640) })
}

// SetCluster records the cluster that the data belongs to, and refuses a different one.
func (d *Dir) SetCluster(id string) error {
	if d.id.ClusterID != "" {
		return d.CheckCluster(id)
	}
	d.id.ClusterID = id
	return d.save()
}

// CheckCluster refuses any other cluster than the recorded one.
func (d *Dir) CheckCluster(id string) error {
	if id == d.id.ClusterID {
		return nil
	}
	return fmt.Errorf("data directory %s holds another cluster: it belongs to cluster %s, the registry is that of cluster %s. "+
		"If this node is to join that registry, move the directory away whole, or choose another --data-dir; otherwise choose the right etcd",
		d.path, d.id.ClusterID, id)
}

// Lease returns the lease recorded last, or 0.
func (d *Dir) Lease() registry.LeaseID {
	d.mu.Lock()
	defer d.mu.Unlock()
	n, err := strconv.ParseUint(d.id.Lease, 16, 64)
	if err != nil {
		return 0
	}
	return registry.LeaseID(n)
}

// SetLease records a lease. Call it before registering anything under the lease.
func (d *Dir) SetLease(id registry.LeaseID) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.id.Lease = strings.TrimPrefix(registry.LeaseText(id), "-")
	return d.save()
}

// Path returns the path given to Open.
func (d *Dir) Path() string { return d.path }

// ClusterID returns the cluster that the data belongs to, or "" before SetCluster.
func (d *Dir) ClusterID() string { return d.id.ClusterID }

// Etcd returns the directory of the embedded etcd.
func (d *Dir) Etcd() string { return filepath.Join(d.path, "etcd") }

// RevisionFile returns the file in which the embedded etcd notes its revision.
func (d *Dir) RevisionFile() string { return filepath.Join(d.path, "revision") }

// SaveAccess replaces the node's copy of the users and ACLs.
func (d *Dir) SaveAccess(data []byte) error {
	return d.Spend(int64(len(data)), func() error { return atomicfile.WriteFile(filepath.Join(d.path, access.CopyFile), data, 0o600) })
}

// SetAccessAside renames that copy, if there is one.
func (d *Dir) SetAccessAside() error {
	file := filepath.Join(d.path, access.CopyFile)
	if err := os.Rename(file, file+".before"); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// FirstUsed returns when a daemon first opened the directory, or the zero time if that is unknown.
// That daemon created the lock, and nothing writes to it.
func (d *Dir) FirstUsed() time.Time {
	info, err := d.lock.Stat()
	if err != nil {
		return time.Time{}
	}
	return info.ModTime()
}

// HandOver gives the lock and etcd's files to the user who owns the lock or the directory. A
// recovery by root would otherwise leave files that the daemon cannot open.
func (d *Dir) HandOver() error {
	if os.Geteuid() != 0 {
		return nil
	}
	root, err := os.OpenRoot(d.path)
	if err != nil {
		return err
	}
	defer root.Close()
	var owner syscall.Stat_t
	if err := syscall.Fstat(int(d.lock.Fd()), &owner); err != nil {
		return fmt.Errorf("find the owner of %s: %w", d.path, err)
	}
	if owner.Uid == 0 { // the lock may be new
		if err := syscall.Stat(d.path, &owner); err != nil {
			return fmt.Errorf("find the owner of %s: %w", d.path, err)
		}
	}
	return errors.Join(chownTree(root, "lock", owner), chownTree(root, "revision", owner), chownTree(root, "etcd", owner))
}

// chownTree gives a tree to owner. It follows a link in the place of etcd's directory or its member's.
func chownTree(root *os.Root, top string, owner syscall.Stat_t) error {
	info, err := root.Lstat(top)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err == nil && info.Mode()&fs.ModeSymlink != 0 {
		return chownLinked(filepath.Join(root.Name(), top), owner)
	}
	return fs.WalkDir(root.FS(), top, func(path string, entry fs.DirEntry, err error) error {
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return nil
		case err == nil && entry.Type()&fs.ModeSymlink != 0 && entry.Name() == "member":
			return chownLinked(filepath.Join(root.Name(), path), owner)
		}
		return errors.Join(err, root.Lchown(path, int(owner.Uid), int(owner.Gid)))
	})
}

// chownLinked refuses a directory of another user, since the daemon's user may have made the link.
func chownLinked(link string, owner syscall.Stat_t) error {
	root, err := os.OpenRoot(link)
	if err != nil {
		return err
	}
	defer root.Close()
	info, err := root.Stat(".")
	if err != nil {
		return err
	}
	if stat, ok := info.Sys().(*syscall.Stat_t); !ok || stat.Uid != owner.Uid {
		return fmt.Errorf("%s leads to a directory that the daemon's user does not own: give that directory and its files to user %d", link, owner.Uid)
	}
	if filepath.Base(link) == "member" { // a link below it is not followed again
		return fs.WalkDir(root.FS(), ".", func(path string, _ fs.DirEntry, err error) error {
			return errors.Join(err, root.Lchown(path, int(owner.Uid), int(owner.Gid)))
		})
	}
	return chownTree(root, ".", owner)
}

// Keep makes the identity of a new directory permanent.
func (d *Dir) Keep() { d.fresh = false }

// Close releases the lock.
func (d *Dir) Close() error {
	var err error
	if d.fresh {
		err = os.Remove(d.file())
	}
	return errors.Join(err, forksafe.Unlock(d.lock))
}
