//go:build !linux

package deathwatch

import (
	"errors"
	"net"
)

type cgroup struct {
	id                 uint64
	emptied, abandoned chan struct{}
}

func openCgroup(int, uint64) (*cgroup, error) { return nil, errNoCgroup }

func (g *cgroup) awaitEmpty() bool { return false }

func (g *cgroup) recheck() {}

func (g *cgroup) close() {}

func isHungUp(*net.UnixConn) bool { return false }

type fileReader struct{ conn *net.UnixConn }

func (r *fileReader) Read(p []byte) (int, error) { return r.conn.Read(p) }

func (r *fileReader) takeFile() int { return -1 }

func (r *fileReader) close() {}

func (t *Tree) passCgroup(*net.UnixConn, []byte) error { return errors.ErrUnsupported }
