package deathwatch

import (
	"net"
	"os"
	"path/filepath"
	"sync"
	"testing"
	"time"
)

// Who is watched no more, as after every orderly leave, is no trouble to be told of.
func TestWaitEndsWithClose(t *testing.T) {
	ln, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(t.TempDir(), "s"), Net: "unix"})
	if err != nil {
		t.Fatal(err)
	}
	defer ln.Close()
	peer, err := net.DialUnix("unix", nil, ln.Addr().(*net.UnixAddr))
	if err != nil {
		t.Fatal(err)
	}
	defer peer.Close()
	c, err := ln.AcceptUnix()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	for _, early := range []bool{false, true} {
		p, err := peerProcess(c)
		if err != nil {
			t.Fatal(err)
		}
		if int(p.pid) != os.Getpid() {
			t.Fatalf("the peer is %d, want %d", p.pid, os.Getpid())
		}
		if early {
			p.close()
		}
		done, polled := make(chan error, 1), make(chan struct{})
		notePoll := sync.OnceFunc(func() { close(polled) })
		go func() {
			ended, err := p.waitUntil(func(fd int) bool {
				defer notePoll()
				return readable(fd)
			})
			if ended {
				t.Error("this process is told to have ended")
			}
			done <- err
		}()
		if !early {
			select {
			case <-polled:
			case err := <-done:
				t.Fatalf("the wait ended before the close: %v", err)
			}
			// After its first poll the wait blocks, if Go can poll the file. Only such a file has deadlines.
			if err := p.file.SetReadDeadline(time.Time{}); err != nil {
				t.Errorf("the wait cannot block: %v", err)
			}
			p.close()
		}
		if err := <-done; err != nil {
			t.Errorf("closed early %v: %v", early, err)
		}
	}
}
