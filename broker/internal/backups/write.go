package backups

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"math"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/muster-io/muster/broker/internal/disk"
	"github.com/muster-io/muster/internal/base/atomicfile"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/inspect/backupinfo"
	"github.com/muster-io/muster/registry"
)

const (
	// A backup rests restFactor times as long as it works, but at most maxRest after one page.
	restFactor, maxRest = 7, time.Second
	// syncBytes bounds what one sync writes. etcd's own syncs would wait behind a large one.
	syncBytes = 4 << 20
)

var (
	errTooLarge = errors.New("the backups would take more than a tenth of the disk")
	errNoRoom   = errors.New("the disk has too little free space")
)

// write makes one backup, and deletes the backups that it pushes out.
func (k *Keeper) write(ctx context.Context, src Source, rests bool) error {
	old, err := k.prepareDir()
	if err != nil {
		return err
	}
	f := file{broker: k.opts.BrokerID, serial: 1, cluster: checksum(src.ClusterID)}
	if len(old) > 0 {
		f.serial = old[len(old)-1].serial + 1
	}
	handle, err := os.OpenFile(filepath.Join(k.opts.Dir, partName(f.broker, f.cluster)), os.O_RDWR|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	defer os.Remove(handle.Name()) // it fails after the rename
	part := &partFile{File: handle, stat: k.opts.Stat, limit: math.MaxInt64}
	if total, _ := k.opts.Stat(k.opts.Dir); total > 0 {
		part.limit = total / 10
	}
	began := time.Now()
	scan := &scanner{Store: src.Store, root: k.opts.Root, rests: rests, resumed: began}
	h, err := registry.StreamBackup(ctx, scan, k.opts.Root, part)
	if err == nil {
		err = part.Sync()
	}
	if err := errors.Join(err, part.Close()); err != nil {
		return err
	}
	if scan.contents.ClusterID != src.ClusterID {
		return fmt.Errorf("%s no longer names this daemon's cluster: has the registry lost its keys?", k.opts.Root.ClusterID())
	}
	f.time, f.size, f.grade = h.Time, part.size, scan.grade()
	fresh := false
	if scan.restored != "" {
		ms, _ := strconv.ParseInt(scan.restored, 10, 64) // an unreadable time counts as long ago
		f.restore, fresh = checksum(scan.restored), time.Since(time.UnixMilli(ms)) < freshFor
	}
	surplus, err := choose(old, f, fresh, k.opts.Keep, part.limit)
	if err != nil {
		return err
	}
	name := filepath.Join(k.opts.Dir, f.name())
	if err := os.Rename(part.Name(), name); err != nil {
		return err
	}
	if err := atomicfile.SyncDir(k.opts.Dir); err != nil {
		return fmt.Errorf("sync %s: %w", k.opts.Dir, err)
	}
	k.newest.Store(&began)
	// The backup has succeeded even if an old one stays, and another try would only add a file.
	for _, o := range surplus {
		if err := os.Remove(filepath.Join(k.opts.Dir, o.name())); err != nil && !errors.Is(err, fs.ErrNotExist) {
			k.opts.Logger.Warn("cannot delete an old backup", "error", err)
		}
	}
	if _, err := k.prepareDir(); err != nil {
		k.opts.Logger.Warn("cannot count the backups", "error", err)
	}
	k.opts.Logger.Info("backed up the registry", "file", name, "rev", h.Revision, "keys", h.Keys, "bytes", f.size, "took", time.Since(began).Round(time.Millisecond))
	return nil
}

// prepareDir creates the directory, deletes unfinished backups, and counts and returns the others.
func (k *Keeper) prepareDir() ([]file, error) {
	if err := os.MkdirAll(k.opts.Dir, 0o700); err != nil {
		return nil, err
	}
	files, parts, err := list(k.opts.Dir, k.opts.BrokerID)
	if err != nil {
		return nil, err
	}
	k.count.Store(int64(len(files)))
	k.bytes.Store(totalSize(files))
	for _, name := range parts {
		err = errors.Join(err, os.Remove(filepath.Join(k.opts.Dir, name)))
	}
	return files, err
}

// A partFile is an unfinished backup. It refuses a write that would take too much of the disk.
type partFile struct {
	*os.File
	stat     func(path string) (total, free int64)
	limit    int64 // a tenth of the disk
	size     int64
	unsynced int64
}

func (p *partFile) WriteAt(b []byte, at int64) (int, error) {
	end := at + int64(len(b))
	if end > p.limit {
		return 0, fmt.Errorf("%w, which is %d bytes: choose a larger disk with --backup-dir", errTooLarge, p.limit)
	}
	// Others write to the disk meanwhile, so each write measures it again.
	if total, free := p.stat(filepath.Dir(p.Name())); total > 0 && free-int64(len(b)) < disk.BackupFloor(total) {
		return 0, fmt.Errorf("%w, since a backup must leave %d bytes: make room, or choose another disk with --backup-dir", errNoRoom, disk.BackupFloor(total))
	}
	n, err := p.File.WriteAt(b, at)
	p.size = max(p.size, at+int64(n))
	p.unsynced += int64(n)
	if err == nil && p.unsynced >= syncBytes {
		p.unsynced = 0
		err = p.Sync()
	}
	return n, err
}

// A scanner is the store from which one backup reads. It rests between pages, so that commits
// keep their pace, and it notes what the pages hold.
type scanner struct {
	registry.Store
	root     registry.Root
	rests    bool
	resumed  time.Time // the end of the last rest
	contents backupinfo.Contents
	restored string // the value of the key Root.Restored
}

func (s *scanner) Range(ctx context.Context, r registry.RangeRequest) (registry.RangeResult, error) {
	if s.rests && r.Revision != 0 && !pause.Sleep(ctx, min(restFactor*time.Since(s.resumed), maxRest)) {
		return registry.RangeResult{}, ctx.Err()
	}
	s.resumed = time.Now()
	res, err := s.Store.Range(ctx, r)
	for _, kv := range res.KVs {
		switch {
		case r.KeysOnly || kv.Lease != 0:
		case kv.Key == s.root.Restored():
			s.restored = string(kv.Value)
		default:
			s.contents.Add(s.root, kv)
		}
	}
	return res, err
}

func (s *scanner) grade() grade {
	switch c := s.contents; {
	case c.Offsets() > 0:
		return complete
	case c.Topics > 0 || c.Users > 0:
		return noOffsets
	}
	return empty
}
