//go:build linux

package deathwatch

import (
	"bufio"
	"encoding/json"
	"errors"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/muster-io/muster/internal/testkit/locked"
	"github.com/muster-io/muster/internal/testkit/wait"
	"github.com/muster-io/muster/registry/memory"
)

// socketRig has the server of broker 1, at a path in a directory of its own.
type socketRig struct {
	t         *testing.T
	dir, path string
	server    *Server
	log       locked.Buffer
}

func newSocketRig(t *testing.T, look time.Duration) *socketRig {
	// A test's name could make the path too long for a socket.
	top, err := os.MkdirTemp("", "watch")
	must(t, err)
	t.Cleanup(func() { os.RemoveAll(top) })
	r := &socketRig{t: t, dir: filepath.Join(top, "d"), path: filepath.Join(top, "d", "s")}
	must(t, os.Mkdir(r.dir, 0o700))
	r.server = r.serve(1, r.path, look)
	return r
}

func (r *socketRig) serve(broker int32, path string, look time.Duration) *Server {
	s, err := Serve(ServerOptions{Store: memory.New(), ClusterID: NewSecret().Notice()[:16], Broker: broker, Path: path,
		Logger: slog.New(slog.NewTextHandler(&r.log, nil)), look: look})
	must(r.t, err)
	r.t.Cleanup(func() { s.Close() })
	return s
}

// greeter returns the broker that answers at the path, or 0.
func (r *socketRig) greeter() int32 {
	c, err := net.Dial("unix", r.path)
	if err != nil {
		return 0
	}
	defer c.Close()
	var g greeting
	line, _ := bufio.NewReader(c).ReadBytes('\n')
	_ = json.Unmarshal(line, &g) // without a greeting, the broker is 0
	return g.Broker
}

func (r *socketRig) awaitListening() {
	r.t.Helper()
	wait.Until(r.t, "the server listens again", func() bool { return r.greeter() == 1 && r.server.SocketError() == nil })
	if info, err := os.Stat(r.path); err != nil || info.Mode() != fs0660 {
		r.t.Errorf("the file is %v: %v", info, err)
	}
}

// An intruder takes the socket file away in one step, so that the server cannot come between. It returns
// a function that reports whether what it has put there is intact, and one that frees the path.
type intruder func(r *socketRig) (intact func() bool, leave func() error)

// intruders has them by the cause that the server must name.
var intruders = map[string]intruder{
	"is not a socket": func(r *socketRig) (func() bool, func() error) {
		must(r.t, os.WriteFile(r.path+"2", []byte("precious"), 0o600))
		must(r.t, os.Rename(r.path+"2", r.path))
		return func() bool {
			text, _ := os.ReadFile(r.path)
			return string(text) == "precious"
		}, func() error { return os.Remove(r.path) }
	},
	"is in use": func(r *socketRig) (func() bool, func() error) {
		other := r.serve(2, r.path+"2", lasting)
		must(r.t, os.Rename(r.path+"2", r.path))
		return func() bool { return r.greeter() == 2 }, other.Close // which leaves its file, as if it were killed
	},
	"no such file or directory": func(r *socketRig) (func() bool, func() error) {
		must(r.t, os.Rename(r.dir, r.dir+"2"))
		must(r.t, os.RemoveAll(r.dir+"2"))
		return func() bool {
			_, err := os.Lstat(r.dir)
			return errors.Is(err, os.ErrNotExist)
		}, func() error { return os.Mkdir(r.dir, 0o700) }
	},
}

func TestRemovedSocketFileIsMadeAgain(t *testing.T) {
	t.Parallel()
	r := newSocketRig(t, time.Millisecond)
	for range 3 {
		must(t, os.Remove(r.path))
		r.awaitListening()
	}
	must(t, r.server.Close())
	if _, err := os.Lstat(r.path); !errors.Is(err, os.ErrNotExist) || !r.log.HasLine("WARN", "made again", r.path) {
		t.Errorf("the file after Close: %v; the log:\n%s", err, r.log.String())
	}
}

func TestServerSaysWhyItHasNoSocketFile(t *testing.T) {
	t.Parallel()
	for cause, intrude := range intruders {
		t.Run(cause, func(t *testing.T) {
			t.Parallel()
			r := newSocketRig(t, time.Millisecond)
			intact, leave := intrude(r)
			wait.Until(t, "the server names the cause", func() bool {
				err := r.server.SocketError()
				return err != nil && strings.Contains(err.Error(), cause) && r.log.HasLine("WARN", r.path)
			})
			if !intact() {
				t.Error("the server has taken the path")
			}
			must(t, leave())
			r.awaitListening()
			if n := strings.Count(r.log.String(), "cannot make the socket file"); n != 1 {
				t.Errorf("the failure was logged %d times", n)
			}
		})
	}
}

func TestCloseRemovesOnlyItsOwnSocketFile(t *testing.T) {
	t.Parallel()
	for cause, intrude := range intruders {
		t.Run(cause, func(t *testing.T) {
			t.Parallel()
			r := newSocketRig(t, lasting)
			intact, _ := intrude(r)
			must(t, r.server.Close())
			if !intact() {
				t.Error("Close has removed what was not its own")
			}
		})
	}
}

func TestLockedDirectoryKeepsNoServerFromClosing(t *testing.T) {
	t.Parallel()
	r := newSocketRig(t, time.Millisecond)
	unlock, err := lockDir(t.Context(), r.dir)
	must(t, err)
	defer unlock()
	must(t, os.Remove(r.path))
	wait.Until(t, "the server names the lock", func() bool { return r.log.HasLine("WARN", "holds the lock") })
	must(t, r.server.Close())
}
