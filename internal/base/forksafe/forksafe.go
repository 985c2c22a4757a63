// Package forksafe closes locks and listeners so that they are free afterwards.
//
// Between fork and exec, a child process has a copy of each of its parent's descriptors. The kernel
// frees a lock or an address only with the last copy. So in a program that starts processes, a plain
// Close may leave them taken, and a server that starts again at once is refused.
package forksafe

import (
	"context"
	"errors"
	"net"
	"os"
	"sync"
	"syscall"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
)

// Unlock releases the flock of f for all copies, and closes f.
func Unlock(f *os.File) error {
	return errors.Join(os.NewSyscallError("flock", syscall.Flock(int(f.Fd()), syscall.LOCK_UN)), f.Close())
}

// A Listener is a TCP listener whose port is free when Close returns.
type Listener struct {
	*net.TCPListener
	closing sync.Mutex // a second Close must not return before the first
}

// Listen is net.Listen for TCP. It returns a *Listener.
func Listen(network, address string) (net.Listener, error) {
	ln, err := net.Listen(network, address)
	if err != nil {
		return nil, err
	}
	return &Listener{TCPListener: ln.(*net.TCPListener)}, nil
}

// Close stops all copies of the socket from listening.
func (l *Listener) Close() error {
	l.closing.Lock()
	defer l.closing.Unlock()
	// The shutdown follows the close, on a duplicate, so that Accept fails with net.ErrClosed.
	duplicate, failure := l.File()
	err := l.TCPListener.Close()
	if failure == nil {
		failure = errors.Join(syscall.Shutdown(int(duplicate.Fd()), syscall.SHUT_RDWR), duplicate.Close())
	}
	if err == nil && failure != nil { // macOS cannot shut a listener down
		AwaitClosed(l.Addr())
	}
	return err
}

// AwaitClosed waits until no copy of a closed listener is left. It is for those that a library has
// opened, and for abstract sockets, which keep their names after a shutdown.
func AwaitClosed(address net.Addr) {
	Await(func() bool {
		// A probe that listened could be copied in turn.
		conn, err := net.DialTimeout(address.Network(), address.String(), time.Second)
		if err == nil {
			_ = conn.Close() // nothing was sent
		}
		return err == nil
	})
}

// Await waits while held reports that something which this process has closed is still taken. It gives
// up about a second after the forks that are under way, because the holder is then somebody else.
// It does not work in virtual time.
func Await(held func() bool) {
	if !held() {
		return
	}
	WithoutForks(func() {})
	pause.WhileHeld(context.Background(), held)
}

// WithoutForks calls f while no process starts, so that no child copies what f opens and closes.
// f must not use package net, which takes the same lock on macOS.
func WithoutForks(f func()) {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	f()
}
