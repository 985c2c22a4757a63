package disk

import (
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/muster-io/muster/broker/internal/storage"
)

var errReserved = fmt.Errorf("%w (the rest is reserved)", syscall.ENOSPC)

// FS returns a file system for the logs of internal topics, or of others, whose writes
// respect the levels. A nil base means the machine's file system.
func (g *Budget) FS(base storage.FS, internal bool) storage.FS {
	if base == nil {
		base = storage.OS{}
	}
	switch {
	case g == nil:
		return base
	case internal:
		return budgetedFS{base, g, commits}
	}
	return budgetedFS{base, g, records}
}

type budgetedFS struct {
	storage.FS
	budget   *Budget
	segments level
}

// levelOf returns the level of writes to a file of package storage.
func (fs budgetedFS) levelOf(name string) level {
	switch filepath.Ext(name) {
	case ".log":
		return fs.segments
	case ".journal":
		return records
	case ".cleaned":
		return compaction
	}
	if strings.HasPrefix(filepath.Base(name), "log-start-offset") {
		return essential
	}
	return metadata
}

func (fs budgetedFS) Open(name string) (storage.File, error) {
	f, err := fs.FS.Open(name)
	if err != nil {
		return nil, err
	}
	return &budgetedFile{f, fs.budget, fs.levelOf(name)}, nil
}

func (fs budgetedFS) Create(name string) (storage.File, error) {
	f := &budgetedFile{budget: fs.budget, level: fs.levelOf(name)}
	err := fs.budget.write(min(f.level, metadata), 0, func() (err error) {
		f.File, err = fs.FS.Create(name)
		return err
	})
	if err != nil {
		return nil, err
	}
	return f, nil
}

func (fs budgetedFS) Rename(from, to string) error {
	return fs.budget.write(essential, 0, func() error { return fs.FS.Rename(from, to) })
}

// MkdirAll refuses a new log that could take no records, because thousands of empty logs
// would use up the reserve.
func (fs budgetedFS) MkdirAll(name string) error {
	const emptyLogBytes = 16 << 10
	if !fs.budget.admit(fs.segments, emptyLogBytes) {
		if _, err := fs.ReadDir(name); errors.Is(err, storage.ErrNotExist) {
			return errReserved
		}
	}
	return fs.budget.write(metadata, 0, func() error { return fs.FS.MkdirAll(name) })
}

type budgetedFile struct {
	storage.File
	budget *Budget
	level  level
}

// Unwrap lets fetches use sendfile.
func (f *budgetedFile) Unwrap() storage.File { return f.File }

func (f *budgetedFile) WriteAt(b []byte, at int64) (n int, err error) {
	err = f.budget.write(f.level, int64(len(b)), func() (err error) {
		n, err = f.File.WriteAt(b, at)
		return err
	})
	return n, err
}

// Sync is never repeated: the kernel may have dropped the data of a failed sync.
func (f *budgetedFile) Sync() error {
	f.budget.syncs.begin()
	defer f.budget.syncs.end()
	return f.File.Sync()
}

// write runs a repeatable operation that needs n bytes, if its level allows that.
func (g *Budget) write(l level, n int64, op func() error) error {
	g.writes.begin()
	defer g.writes.end()
	if !g.admit(l, n) {
		return errReserved
	}
	return g.spend(l, n, op)
}

// activity detects operations that do not complete.
type activity struct {
	mu       sync.Mutex
	pending  int
	progress time.Time
}

func (a *activity) begin() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.pending++
	if a.pending == 1 {
		a.progress = time.Now()
	}
}

func (a *activity) end() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.pending--
	if a.pending > 0 {
		a.progress = time.Now()
	}
}

func (a *activity) stalled() time.Duration {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.pending == 0 {
		return 0
	}
	return time.Since(a.progress)
}
