package deathwatch

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// A cgroup is the control group of a process, as far as its file cgroup.events shows it.
type cgroup struct {
	events *os.File
	id     uint64 // of the process's group when it passed the file; 0 if unknown
	// One of these is closed when the group has become empty: by the end of the process, or by its move.
	emptied, abandoned chan struct{}
}

// openCgroup takes over fd, which is negative if none was passed. It accepts only the cgroup.events
// of a populated group, because any other file would seem to be empty sooner or later.
func openCgroup(fd int, id uint64) (*cgroup, error) {
	if fd < 0 {
		return nil, errNoCgroup
	}
	var fs unix.Statfs_t
	isCgroup := unix.Fstatfs(fd, &fs) == nil && fs.Type == unix.CGROUP2_SUPER_MAGIC
	if !isCgroup || !startsWith(fd, "populated 1\n") || unix.SetNonblock(fd, true) != nil {
		_ = unix.Close(fd)
		return nil, errNoCgroup
	}
	return &cgroup{events: os.NewFile(uintptr(fd), "cgroup.events"), id: id, emptied: make(chan struct{}), abandoned: make(chan struct{})}, nil
}

func startsWith(fd int, line string) bool {
	text, _ := readEvents(fd) // after an error it is empty
	return bytes.HasPrefix(text, []byte(line))
}

func readEvents(fd int) ([]byte, error) {
	text := make([]byte, 64)
	n, err := unix.Pread(fd, text, 0)
	return text[:max(n, 0)], err
}

// awaitEmpty reports true when the group is empty or gone, and false after close. The file is always
// readable, so Go's edge-triggered poller wakes exactly at the kernel's notifications.
func (g *cgroup) awaitEmpty() bool {
	raw, err := g.events.SyscallConn()
	if err != nil {
		return false
	}
	for {
		err := raw.Read(func(fd uintptr) bool {
			text, err := readEvents(int(fd))
			return errors.Is(err, unix.ENODEV) || bytes.HasPrefix(text, []byte("populated 0\n"))
		})
		if !errors.Is(err, os.ErrDeadlineExceeded) {
			return err == nil
		}
		_ = g.events.SetReadDeadline(time.Time{}) // if it fails, so does the read
	}
}

// recheck makes awaitEmpty read the file without a notification.
func (g *cgroup) recheck() { _ = g.events.SetReadDeadline(time.Unix(1, 0)) }

func (g *cgroup) close() { _ = g.events.Close() }

// isHungUp reports whether the peer has closed its end, even if there is still something to read.
func isHungUp(c *net.UnixConn) (yes bool) {
	if raw, err := c.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { yes = polls(int(fd), unix.POLLHUP) })
	}
	return yes
}

// A fileReader reads a connection, and keeps the first descriptor that comes with the bytes.
type fileReader struct {
	conn *net.UnixConn
	fds  []int // at most one
}

func (r *fileReader) Read(p []byte) (int, error) {
	oob := make([]byte, unix.CmsgSpace(4)) // the kernel closes the descriptors that do not fit
	n, oobn, _, _, err := r.conn.ReadMsgUnix(p, oob)
	messages, _ := unix.ParseSocketControlMessage(oob[:oobn])
	for _, m := range messages {
		fds, _ := unix.ParseUnixRights(&m)
		for _, fd := range fds {
			if len(r.fds) == 0 {
				r.fds = append(r.fds, fd)
			} else {
				_ = unix.Close(fd)
			}
		}
	}
	if errors.Is(err, io.EOF) {
		err = io.EOF // ReadMsgUnix wraps it, which a Reader must not
	}
	return max(n, 0), err
}

// takeFile returns the descriptor, which the caller must close, or -1.
func (r *fileReader) takeFile() int {
	if len(r.fds) == 0 {
		return -1
	}
	fd := r.fds[0]
	r.fds = nil
	return fd
}

func (r *fileReader) close() {
	if fd := r.takeFile(); fd >= 0 {
		_ = unix.Close(fd)
	}
}

// passCgroup writes a line together with a descriptor of the tree's cgroup.events.
func (t *Tree) passCgroup(c *net.UnixConn, line []byte) error {
	fd, err := unix.Open(t.events, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return fmt.Errorf("open %s: %w", t.events, err)
	}
	defer unix.Close(fd)
	n, _, err := c.WriteMsgUnix(line, unix.UnixRights(fd), nil)
	if err == nil && n < len(line) {
		_, err = c.Write(line[n:])
	}
	return err
}
