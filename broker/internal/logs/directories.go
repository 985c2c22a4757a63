package logs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/google/uuid"

	"github.com/muster-io/muster/broker/internal/disk"
	"github.com/muster-io/muster/broker/internal/storage"
	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/internal/base/retrylog"
	"github.com/muster-io/muster/registry"
)

// directories manages the directories of logs. A directory is renamed before it is
// removed, so that a crash cannot leave part of a log under a partition's name.
//
//	logs/       <topic>-<number>
//	stray/      <topic>-<number>.<milliseconds>: unknown to the registry, or moved to etcd; kept for a day, unless foreign
//	deleting/   <topic>-<number>.<nanoseconds>: of a topic that was deleted
type directories struct {
	path string
	log  *slog.Logger
	disk *disk.Budget  // may be nil
	kick chan struct{} // wakes sweepLoop
	// clusterID returns the id of the daemon's cluster; see foreign.go.
	clusterID func() string
	known     Known // belongs to the goroutine that opens logs
	// verifyCluster must succeed before stray logs are removed.
	verifyCluster func(ctx context.Context) error
	// forget, if set, is called for each stray log that is removed.
	forget func(storage.JournalID)

	mu       sync.Mutex
	strays   map[string][]string  // asideBase -> directories in stray/
	foreign  map[string]uuid.UUID // those that never expire, with their topics' ids
	failures *retrylog.Tracker
}

const (
	// strayRetention is how long the log of a deleted topic is kept if the daemon has not seen the deletion.
	strayRetention = 24 * time.Hour
	sweepInterval  = time.Hour
)

func newDirectories(path string, log *slog.Logger, clusterID func() string, verifyCluster func(ctx context.Context) error) *directories {
	return &directories{
		path:          path,
		log:           log,
		kick:          make(chan struct{}, 1),
		clusterID:     clusterID,
		verifyCluster: verifyCluster,
		strays:        map[string][]string{},
		foreign:       map[string]uuid.UUID{},
		failures:      retrylog.NewTracker(log),
	}
}

func (d *directories) logs() string     { return filepath.Join(d.path, "logs") }
func (d *directories) stray() string    { return filepath.Join(d.path, "stray") }
func (d *directories) deleting() string { return filepath.Join(d.path, "deleting") }

func (d *directories) partition(topic string, number int32) string {
	return filepath.Join(d.logs(), topic+"-"+strconv.Itoa(int(number)))
}

// parseLogDir reads the name of a partition's directory.
func parseLogDir(name string) (topic string, number int32, ok bool) {
	at := strings.LastIndexByte(name, '-')
	if at < 1 {
		return "", 0, false
	}
	n, err := strconv.ParseInt(name[at+1:], 10, 32)
	if err != nil || n < 0 || strconv.FormatInt(n, 10) != name[at+1:] {
		return "", 0, false
	}
	return name[:at], int32(n), true
}

// maxFileName is the limit of file systems; maxStamp is the longest timestamp suffix.
const (
	maxFileName = 255
	maxStamp    = len(".1796009568591000000")
)

// asideBase returns a partition's directory name, with the topic shortened to leave room
// for a timestamp. The topic id inside tells equal names apart.
func asideBase(topic string, number int32) string {
	tail := "-" + strconv.Itoa(int(number))
	return topic[:min(len(topic), maxFileName-maxStamp-len(tail))] + tail
}

// freeName returns base with the first unused suffix from stamp on.
func freeName(base string, stamp int64) string {
	for ; ; stamp++ {
		name := fmt.Sprintf("%s.%d", base, stamp)
		if _, err := os.Lstat(name); err != nil {
			return name
		}
	}
}

// setAside moves a partition's directory, if any, to stray/ or, if Deleted, to deleting/.
func (d *directories) setAside(topic string, number int32, why Reason) error {
	to, stamp, keep := d.deleting(), time.Now().UnixNano(), why != Deleted
	if keep {
		to, stamp = d.stray(), time.Now().UnixMilli()
	}
	from := d.partition(topic, number)
	if _, err := os.Stat(from); errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	id, _ := storage.ReadIdentity(storage.OS{}, from) // only for the message
	base := asideBase(topic, number)
	to = freeName(filepath.Join(to, base), stamp)
	if err := d.move(from, to); err != nil {
		return fmt.Errorf("move %s aside: %w", from, err)
	}
	kept := "24 hours"
	if keep {
		d.mu.Lock()
		d.addStray(base, to)
		if _, isForeign := d.foreign[to]; isForeign {
			kept = "until you delete it, because it may be of another cluster, or newer than a restored registry"
		}
		d.mu.Unlock()
	}
	switch why {
	case Moved:
		d.log.Info("log of a partition in etcd was moved aside", "topic", topic, "partition", number, "to", to, "kept", kept)
	case Vanished:
		d.log.Warn("log was moved aside: its topic is not in the registry", "topic", topic, "partition", number, "topic_id", uuid.UUID(id), "to", to, "kept", kept)
	}
	d.wake()
	return nil
}

func (d *directories) wake() {
	pause.Signal(d.kick)
}

// move renames a directory without a sync. If a crash undoes the rename, the next start
// repeats it, because each log stores its topic id.
func (d *directories) move(from, to string) error {
	return d.disk.Spend(0, func() error {
		if err := (storage.OS{}).MkdirAll(filepath.Dir(to)); err != nil {
			return err
		}
		return os.Rename(from, to)
	})
}

// setAsideStrays moves the logs for which stray returns true to stray/.
func (d *directories) setAsideStrays(stray func(topic string, number int32, id uuid.UUID) bool) error {
	names, err := readNames(d.logs())
	if err != nil {
		return fmt.Errorf("look for logs: %w", err)
	}
	for _, name := range names {
		topic, number, ok := parseLogDir(name)
		if !ok {
			continue
		}
		id, err := storage.ReadIdentity(storage.OS{}, filepath.Join(d.logs(), name))
		if err != nil && !errors.Is(err, storage.ErrNotExist) {
			d.log.Warn("cannot tell to which topic a log belongs; keeping it", "error", err)
			continue
		}
		if !stray(topic, number, uuid.UUID(id)) {
			continue
		}
		if err := d.setAside(topic, number, Vanished); err != nil {
			return err
		}
	}
	return d.findStrays()
}

// findStrays indexes the contents of stray/.
func (d *directories) findStrays() error {
	names, err := readNames(d.stray())
	if err != nil {
		return fmt.Errorf("look for stray logs: %w", err)
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	clear(d.strays)
	clear(d.foreign)
	for _, name := range names {
		if base, _, ok := parseStrayName(name); ok {
			d.addStray(base, filepath.Join(d.stray(), name))
		}
	}
	return nil
}

// addStray indexes a directory in stray/. The caller holds mu.
func (d *directories) addStray(base, dir string) {
	d.strays[base] = append(d.strays[base], dir)
	if _, own := d.readMark(dir); !own {
		d.markForeign(dir)
	}
}

// restoreStray moves a stray log back if its topic id matches and the partition has no
// directory. It reports whether it has.
func (d *directories) restoreStray(topic string, number int32, id uuid.UUID) (bool, error) {
	to := d.partition(topic, number)
	d.mu.Lock()
	defer d.mu.Unlock()
	base := asideBase(topic, number)
	for i, from := range d.strays[base] {
		have, err := storage.ReadIdentity(storage.OS{}, from)
		if err != nil || uuid.UUID(have) != id {
			continue // of another topic of that name, or removed by now
		}
		if _, err := os.Stat(to); !errors.Is(err, fs.ErrNotExist) {
			return false, nil
		}
		if err := d.move(from, to); err != nil {
			return false, fmt.Errorf("bring back %s: %w", from, err)
		}
		d.strays[base] = slices.Delete(d.strays[base], i, i+1)
		delete(d.foreign, from)
		d.log.Info("log that had been moved aside is back: its topic is in the registry again", "topic", topic, "partition", number)
		return true, nil
	}
	return false, nil
}

// topicID returns the topic id stored with a partition's log, or "".
func (d *directories) topicID(topic string, number int32) string {
	if registry.ValidateTopicName(topic) != nil {
		return ""
	}
	id, err := storage.ReadIdentity(storage.OS{}, d.partition(topic, number))
	if err != nil {
		return ""
	}
	return uuid.UUID(id).String()
}

// parseStrayName parses the name of a directory in stray/.
func parseStrayName(name string) (base string, since time.Time, ok bool) {
	at := strings.LastIndexByte(name, '.')
	if at < 1 {
		return "", time.Time{}, false
	}
	ms, err := strconv.ParseInt(name[at+1:], 10, 64)
	return name[:at], time.UnixMilli(ms), err == nil
}

func readNames(dir string) ([]string, error) {
	names, err := storage.OS{}.ReadDir(dir)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return names, err
}

// sweepLoop sweeps until ctx ends.
func (d *directories) sweepLoop(ctx context.Context) {
	tick := time.NewTicker(sweepInterval)
	defer tick.Stop()
	for {
		var retry <-chan time.Time
		if !d.sweep(ctx, time.Now()) {
			retry = time.After(minCleanRetry)
		}
		select {
		case <-retry:
		case <-ctx.Done():
			return
		case <-d.kick:
		case <-tick.C:
		}
	}
}

// sweep removes the logs of deleted topics and expired strays. It reports whether all those are gone.
func (d *directories) sweep(ctx context.Context, now time.Time) bool {
	errStrays := d.removeStrays(ctx, now)
	d.failures.Note(retrylog.Work("removing stray logs"), errStrays, now)
	names, failure := readNames(d.deleting())
	for _, name := range names {
		if ctx.Err() != nil {
			return false
		}
		failure = cmp.Or(failure, os.RemoveAll(filepath.Join(d.deleting(), name)))
	}
	d.failures.Note(retrylog.Work("removing the logs of deleted topics"), failure, now)
	return failure == nil && errStrays == nil
}

// removeStrays expires strays, unless the registry has lost its keys.
func (d *directories) removeStrays(ctx context.Context, now time.Time) error {
	if !d.anyExpired(now) {
		return nil
	}
	if err := d.verifyCluster(ctx); err != nil {
		// The next regular sweep asks again.
		d.log.Error("stray logs cannot be removed, trying again later", "error", err)
		return nil
	}
	return d.expireStrays(now)
}

// hasExpired reports whether a stray may be removed. The caller holds mu.
func (d *directories) hasExpired(stray string, now time.Time) bool {
	_, since, _ := parseStrayName(filepath.Base(stray))
	_, isForeign := d.foreign[stray]
	return !isForeign && now.Sub(since) >= strayRetention
}

func (d *directories) anyExpired(now time.Time) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, dirs := range d.strays {
		if slices.ContainsFunc(dirs, func(dir string) bool { return d.hasExpired(dir, now) }) {
			return true
		}
	}
	return false
}

// expireStrays moves expired strays to deleting/, so that restoreStray never finds a
// partly removed log.
func (d *directories) expireStrays(now time.Time) error {
	d.mu.Lock()
	defer d.mu.Unlock()
	for base, dirs := range d.strays {
		for _, from := range slices.Clone(dirs) {
			if !d.hasExpired(from, now) {
				continue
			}
			id, idErr := storage.ReadIdentity(storage.OS{}, from)
			if err := d.move(from, filepath.Join(d.deleting(), filepath.Base(from))); err != nil && !errors.Is(err, fs.ErrNotExist) {
				return err
			}
			d.strays[base] = slices.DeleteFunc(d.strays[base], func(dir string) bool { return dir == from })
			if _, number, ok := parseLogDir(base); ok && idErr == nil && d.forget != nil {
				d.forget(storage.JournalID{Topic: id, Partition: number})
			}
			d.log.Info("stray log is removed", "directory", filepath.Base(from))
		}
	}
	return nil
}
