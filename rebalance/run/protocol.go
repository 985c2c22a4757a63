package run

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"sync"
	"syscall"
	"time"

	"github.com/muster-io/muster/internal/base/pause"
	"github.com/muster-io/muster/registry"
)

// childVariable is the environment variable that marks a child's descendants. It identifies a
// process that has left its process group, lost its parent, and changed the limit of limitMark.
const childVariable = "MUSTER_CHILD"

// command is a message to the watchdog: one line of JSON, with one or more fields set.
type command struct {
	Start *startCommand `json:"start,omitempty"`
	Term  uint64        `json:"term,omitempty"`
	Kill  uint64        `json:"kill,omitempty"`
	// EndInput says that all input of that child is in its pipe.
	EndInput uint64 `json:"endInput,omitempty"`
	// Until sets the time, by boottime, at which each listed child must be killed. Other
	// children keep their times.
	Until map[uint64]time.Duration `json:"until,omitempty"`
	// Lease sets the lease under which the partitions are owned; -1 means none. If the pipe
	// closes while there is a lease, the watchdog kills all children and then revokes it.
	Lease registry.LeaseID `json:"lease,omitempty"`
	// Finish says that no child is left. The watchdog answers with Copied when it has written all
	// that the children printed to stdout.
	Finish bool `json:"finish,omitempty"`
	// Number, if not 0, asks the watchdog to answer with the same number.
	Number uint64 `json:"number,omitempty"`
}

// startCommand asks the watchdog to start a process. IDs begin at 1 and are never reused.
type startCommand struct {
	ID     uint64        `json:"id"`
	Path   string        `json:"path"`
	Args   []string      `json:"args"` // with the program's name
	Env    []string      `json:"env"`
	Until  time.Duration `json:"until"`
	Prefix string        `json:"prefix,omitempty"` // of each line that it prints
	// With one of these, a pipe waits on the watchdog's socket. It becomes stdin or descriptor 3.
	Input       bool `json:"input,omitempty"`
	Checkpoints bool `json:"checkpoints,omitempty"`
	// KeepStdout gives the child the watchdog's stdout even if its reader has left.
	KeepStdout bool `json:"keepStdout,omitempty"`
	// Signal asks the child to stop; 0 means SIGTERM. Unless Notice is 0, the watchdog sends it by
	// itself that long before Until.
	Signal syscall.Signal `json:"signal,omitempty"`
	Notice time.Duration  `json:"notice,omitempty"`
}

// report is a message from the watchdog. An empty one only shows that the watchdog is at work.
type report struct {
	Started *startedReport `json:"started,omitempty"`
	Failed  *failedReport  `json:"failed,omitempty"`
	Exited  *exitedReport  `json:"exited,omitempty"`
	Gone    uint64         `json:"gone,omitempty"`  // nothing is left of that child
	Asked   uint64         `json:"asked,omitempty"` // that child has got its signal, because its deadline is near
	// Entangled says that a child gets its signal or is killed, because it may have started a process that must end.
	Entangled *processReport `json:"entangled,omitempty"`
	// Job is a background process for which a batch's command has been waiting for a while.
	Job *processReport `json:"job,omitempty"`
	// Survivor is a process of a child that SIGKILL has not ended for a while.
	Survivor *processReport `json:"survivor,omitempty"`
	Copied   bool           `json:"copied,omitempty"`
	Dropped  lineCounts     `json:"dropped,omitzero"` // of the children's lines, since the watchdog's start
	Number   uint64         `json:"number,omitempty"`
}

// lineCounts has a number of lines for each stream.
type lineCounts struct {
	Stdout uint64 `json:"stdout,omitempty"`
	Stderr uint64 `json:"stderr,omitempty"`
}

// processReport names a process, and the child with which it is concerned.
type processReport struct {
	ID   uint64 `json:"id"`
	PID  int    `json:"pid"`
	Name string `json:"name"`
}

type startedReport struct {
	ID  uint64 `json:"id"`
	PID int    `json:"pid"`
	// These say that the child has got /dev/null, because the stream's reader has left.
	NoStdout bool `json:"noStdout,omitempty"`
	NoStderr bool `json:"noStderr,omitempty"`
}

// failedReport says that a child could not be started.
type failedReport struct {
	ID    uint64 `json:"id"`
	Error string `json:"error"`
	Late  bool   `json:"late,omitempty"`  // its deadline had passed, or something else is not the program's fault
	Fatal bool   `json:"fatal,omitempty"` // the program is missing or not executable
}

// exitedReport says that a child's own process has exited. If a child with input has exited with 0, its jobs have ended too.
type exitedReport struct {
	ID uint64 `json:"id"`
	// Failure says how, for example "exit status 3"; "" is status 0.
	Failure string `json:"failure,omitempty"`
	Status  int    `json:"status,omitempty"`  // as a shell gives it
	Overdue bool   `json:"overdue,omitempty"` // it was killed at its deadline
	Left    int    `json:"left,omitempty"`    // its processes that still run; counted only for a child with input
}

// lines writes one JSON value on each line. It never blocks the caller, because the reading
// process may be stopped.
type lines struct {
	mu     sync.Mutex
	queue  [][]byte
	queued chan struct{}
	closed bool
}

func newLines() *lines { return &lines{queued: make(chan struct{}, 1)} }

func (l *lines) send(v any) {
	line, err := json.Marshal(v)
	if err != nil {
		panic(fmt.Sprintf("encode %T: %v", v, err)) // our own types of plain fields
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.queue = append(l.queue, append(line, '\n'))
	pause.Signal(l.queued)
}

// close makes run return after it has written the queued lines.
func (l *lines) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	pause.Signal(l.queued)
}

// run writes until close, or until the other end is gone; then it closes w.
func (l *lines) run(w io.WriteCloser) {
	defer w.Close()
	for range l.queued {
		l.mu.Lock()
		queue, closed := l.queue, l.closed
		l.queue = nil
		l.mu.Unlock()
		for _, line := range queue {
			if _, err := w.Write(line); err != nil {
				return
			}
		}
		if closed {
			return
		}
	}
}

// readLines decodes each line of r and sends it on to. It closes to when r ends.
func readLines[T any](r io.Reader, to chan<- T, stop <-chan struct{}) {
	defer close(to)
	b := bufio.NewReader(r)
	for {
		line, err := b.ReadBytes('\n')
		if err != nil {
			return
		}
		var v T
		if json.Unmarshal(line, &v) != nil {
			return // treat it as the end: a peer that writes garbage cannot be trusted with processes
		}
		select {
		case to <- v: // a select with both cases could drop the last lines of a peer that has ended
			continue
		default:
		}
		select {
		case to <- v:
		case <-stop:
			return
		}
	}
}
