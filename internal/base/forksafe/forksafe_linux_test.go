package forksafe

import (
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"
	"testing"

	"github.com/muster-io/muster/internal/base/freeport"
)

// In these tests, a duplicate stands for the copy of a child that has not reached its exec.

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestLockIsFreeDespiteACopy(t *testing.T) {
	dir := t.TempDir()
	for range 2 {
		f, err := os.Open(dir)
		must(t, err)
		must(t, syscall.Flock(int(f.Fd()), syscall.LOCK_EX|syscall.LOCK_NB))
		duplicate, err := syscall.Dup(int(f.Fd()))
		must(t, err)
		defer syscall.Close(duplicate)
		must(t, Unlock(f))
	}
}

func TestPortIsFreeDespiteACopy(t *testing.T) {
	address := freeport.Must()
	for range 2 {
		ln, err := Listen("tcp", address)
		must(t, err)
		duplicate, err := ln.(*Listener).File()
		must(t, err)
		defer duplicate.Close()
		accepted := make(chan error)
		go func() {
			_, err := ln.Accept()
			accepted <- err
		}()
		must(t, ln.Close())
		for _, err := range []error{<-accepted, ln.Close()} {
			if !errors.Is(err, net.ErrClosed) {
				t.Errorf("a closed listener returns %v", err)
			}
		}
	}
}

func TestAwaitClosedOutlastsACopy(t *testing.T) {
	for range 2 {
		ln, err := net.Listen("unix", fmt.Sprint("@", t.Name(), os.Getpid()))
		must(t, err)
		f, err := ln.(*net.UnixListener).File()
		must(t, err)
		duplicate, err := net.FileListener(f)
		must(t, errors.Join(err, f.Close(), ln.Close()))
		go func() { // the copy lasts for two probes
			defer duplicate.Close()
			for range 2 {
				if conn, err := duplicate.Accept(); err == nil {
					conn.Close()
				}
			}
		}()
		AwaitClosed(ln.Addr())
	}
}
