package deathwatch

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"path/filepath"
	"sync"
	"syscall"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
)

// A listener does not notice that its file is removed or replaced. It only gets no more connections.
// So the server looks at the file regularly, and makes it again unless something else has the path.

const (
	// lookPause is the time between two looks at the socket file.
	lookPause = time.Second
	// lockLimit bounds a running server's wait for the lock of the directory, which any process that
	// may open the directory can hold.
	lockLimit = time.Second
)

// A socketFile is a listener with the file that it has made.
type socketFile struct {
	*net.UnixListener
	path string
	// made identifies the file. The open listener keeps the kernel from giving its inode to another.
	made fs.FileInfo
}

// listenPath makes a socket file. One that nobody listens on is replaced: its daemon
// is gone. The directory is locked meanwhile, so that of two daemons that find such a
// file the second does not take away what the first has just made.
func listenPath(ctx context.Context, path string, mode fs.FileMode) (_ *socketFile, err error) {
	defer func() {
		if err != nil {
			err = fmt.Errorf("listen on the local socket %s: %w", path, err)
		}
	}()
	unlock, err := lockDir(ctx, filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	defer unlock()
	info, err := os.Lstat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return nil, err
	case info.Mode().Type() != fs.ModeSocket:
		return nil, errors.New("it exists and is not a socket: choose another")
	default:
		c, err := net.Dial("unix", path) // which waits for nobody
		if err == nil {
			_ = c.Close()
		}
		if !errors.Is(err, syscall.ECONNREFUSED) {
			return nil, errors.New("it is in use: stop what listens there, or choose another")
		}
		if err := os.Remove(path); err != nil {
			return nil, err
		}
	}
	f := &socketFile{path: path}
	if f.UnixListener, err = net.ListenUnix("unix", &net.UnixAddr{Name: path, Net: "unix"}); err != nil {
		return nil, err
	}
	f.SetUnlinkOnClose(false) // package net would remove whatever has the path by then
	if f.made, err = os.Lstat(path); err == nil {
		err = os.Chmod(path, mode)
	}
	if err != nil {
		_ = f.remove() // a file that is left counts as that of a daemon that is gone
		_ = f.UnixListener.Close()
		return nil, err
	}
	return f, nil
}

// stands reports whether the path still leads to the listener.
func (f *socketFile) stands() bool {
	info, err := os.Lstat(f.path)
	return err == nil && os.SameFile(info, f.made)
}

// remove removes the file, unless another has taken its place. The caller has locked the directory.
func (f *socketFile) remove() error {
	if !f.stands() {
		return nil
	}
	return os.Remove(f.path)
}

// Close closes the listener, and removes the file if that is still its own. A file that it cannot
// remove is no error, since the next server replaces it.
func (f *socketFile) Close() error {
	ctx, cancel := context.WithTimeout(context.Background(), lockLimit)
	defer cancel()
	if unlock, err := lockDir(ctx, filepath.Dir(f.path)); err == nil {
		_ = f.remove()
		unlock()
	}
	if err := f.UnixListener.Close(); err != nil {
		return fmt.Errorf("close a local socket: %w", err)
	}
	return nil
}

func (s *Server) fileMode() fs.FileMode {
	if s.o.Relay != nil {
		return 0o666
	}
	return 0o660
}

// keepFile serves f, and each file that has to replace it, until stop closes the latest.
func (s *Server) keepFile(f *socketFile) (stop func() error) {
	s.serve(f.UnixListener)
	ctx, cancel := context.WithCancel(s.ctx)
	var looking sync.WaitGroup
	looking.Go(func() {
		for pause.UntilTick(ctx, s.o.look) {
			f = s.restoreFile(ctx, f)
		}
	})
	return sync.OnceValue(func() error {
		cancel()
		looking.Wait()
		return f.Close()
	})
}

// restoreFile returns f, or its successor if its file is gone. Without a successor f stays open,
// because its file may only have been moved away for a while.
func (s *Server) restoreFile(ctx context.Context, f *socketFile) *socketFile {
	if f.stands() {
		if s.fileLoss.Swap(nil) != nil {
			s.log.Info("the socket file is back", "socket", f.path)
		}
		return f
	}
	limited, cancel := context.WithTimeout(ctx, lockLimit)
	defer cancel()
	next, err := listenPath(limited, f.path, s.fileMode())
	if err != nil {
		err = fmt.Errorf("the socket file was removed or replaced, so members cannot ask to be watched: %w", err)
		if ctx.Err() == nil && s.fileLoss.Swap(&err) == nil {
			s.log.Warn("cannot make the socket file again; trying again", "error", err)
		}
		return f
	}
	s.log.Warn("the socket file was removed or replaced, and has been made again", "socket", f.path)
	_ = f.UnixListener.Close() // the processes that have connected stay watched
	s.serve(next.UnixListener)
	s.fileLoss.Store(nil)
	return next
}

// SocketError returns why members cannot reach the server at its Path, or nil. A nil Server has no error.
func (s *Server) SocketError() error {
	if s == nil {
		return nil
	}
	if err := s.fileLoss.Load(); err != nil {
		return *err
	}
	return nil
}
