package run

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-io/muster/internal/base/logqueue"
	"github.com/muster-io/muster/internal/base/outflow"
)

const (
	// maxLine is the length at which a long line is split.
	maxLine = 64 << 10
	// maxBacklog is how many children of one partition may have lines that wait for the reader.
	// Without it, a child that restarts while nobody reads would use up the watchdog's files.
	maxBacklog = 8
)

var errBacklog = errors.New("the output of the partition's earlier children has not been read")

// A copier stands between the children and the readers of their output. It gives each line its
// prefix, and keeps a blocked or closed log from stopping a child. A slow reader holds up the children
// that write, but never the watchdog.
type copier struct {
	stdout, stderr *outlet
	null           *os.File // replaces a stream whose reader has left
	relays         bool     // children without a prefix write their stderr to relay
	relay          *os.File // one pipe for all of them; nil before the first
}

// An outlet is the watchdog's stdout or stderr, with the pipes that are copied to it.
type outlet struct {
	file  *os.File
	turn  *sync.Mutex     // keeps lines from mixing
	queue *logqueue.Queue // in front of stderr; nil for stdout

	writes    atomic.Int64  // to file, that have returned
	taken     atomic.Uint64 // lines that were read from the pipes
	passed    atomic.Uint64 // of them, those that file or queue has taken
	refused   atomic.Uint64 // and those that file has refused
	abandoned atomic.Bool   // the remaining lines are only counted

	mu    sync.Mutex
	pipes map[*pipe]struct{}
}

// A pipe is the watchdog's end of a child's stdout or stderr.
type pipe struct {
	file    *os.File
	prefix  string
	writing atomic.Bool   // one of its lines waits for the outlet
	copied  chan struct{} // closed after its last line

	reading sync.Mutex // guards the fields below
	buffer  *bufio.Reader
	midLine bool // the last text that was taken did not end its line
	ending  bool // outlet.finish has been noticed
	rest    int  // from then on, the bytes that remain
}

func newCopier(stdout, stderr, null *os.File) *copier {
	c := &copier{stdout: newOutlet(stdout), stderr: newOutlet(stderr), null: null}
	c.stderr.queue = logqueue.New(c.stderr)
	// Two files take turns apart, so that a blocked log does not hold up stdout.
	a, _ := stdout.Stat()
	b, err := stderr.Stat()
	if os.SameFile(a, b) {
		c.stderr.turn = c.stdout.turn
	} else if err == nil {
		// A child must still see its terminal. And if both streams are one file, a relay would
		// change the order of the child's lines.
		c.relays = b.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0
	}
	return c
}

func newOutlet(file *os.File) *outlet {
	return &outlet{file: file, turn: new(sync.Mutex), pipes: map[*pipe]struct{}{}}
}

// output is a file to which a child writes.
type output struct {
	child *os.File
	ours  bool // the watchdog closes its copy after the start
}

func (o output) close() {
	if o.ours {
		o.child.Close()
	}
}

// outputs returns the stdout and stderr for the child that s describes.
func (c *copier) outputs(s *startCommand) (out, errOut output, err error) {
	if s.Prefix == "" {
		// A stdout of its own may carry records, which a child must not take for delivered.
		out = output{child: c.stdout.file}
		if isLog := c.stdout.turn == c.stderr.turn; isLog && !s.KeepStdout {
			out = c.inherit(c.stdout)
		}
		errOut, err = c.plainStderr()
		return out, errOut, err
	}
	if out, err = c.stdout.open(s.Prefix); err != nil {
		return out, errOut, err
	}
	if errOut, err = c.stderr.open(s.Prefix); err != nil {
		out.close()
	}
	return out, errOut, err
}

// plainStderr returns the stderr of a child without a prefix.
func (c *copier) plainStderr() (output, error) {
	if !c.relays {
		return c.inherit(c.stderr), nil
	}
	if c.relay == nil {
		relay, err := c.stderr.open("")
		if err != nil {
			return output{}, err
		}
		c.relay = relay.child
	}
	return output{child: c.relay}, nil
}

// inherit returns the outlet's own file, unless its reader has left. Then each child would die of
// SIGPIPE. To ignore that signal is no cure, because the pipelines of a shell script depend on it.
func (c *copier) inherit(o *outlet) output {
	if outflow.ReaderLeft(o.file) {
		return output{child: c.null}
	}
	return output{child: o.file}
}

// dropped returns how many lines have been dropped so far.
func (c *copier) dropped() lineCounts {
	return lineCounts{Stdout: c.stdout.refused.Load(), Stderr: c.stderr.queue.Dropped()}
}

// flush waits for the last lines as an exit waits for its log, and calls alive meanwhile. It
// returns how many lines were not written, with those that were dropped earlier.
func (c *copier) flush(alive func()) lineCounts {
	stdout, stderr, both := c.stdout.finish(), c.stderr.finish(), make(chan struct{})
	go func() { // ends with the process at the latest
		<-stdout
		<-stderr
		c.stderr.queue.Wait(context.Background())
		close(both)
	}()
	logqueue.AwaitReader(both, func() int64 {
		alive()
		return c.stdout.writes.Load() + c.stderr.writes.Load()
	})
	return lineCounts{Stdout: c.stdout.abandon(), Stderr: c.stderr.abandon() + c.stderr.queue.Unwritten()}
}

// open returns a pipe whose lines are copied until nobody holds it, or until finish.
func (o *outlet) open(prefix string) (output, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	backlog := 0
	for p := range o.pipes {
		if p.prefix == prefix && p.writing.Load() {
			backlog++
		}
	}
	if backlog >= maxBacklog {
		return output{}, errBacklog
	}
	r, child, err := os.Pipe()
	if err != nil {
		return output{}, err
	}
	p := &pipe{file: r, prefix: prefix, copied: make(chan struct{})}
	p.buffer = bufio.NewReaderSize(p, maxLine)
	o.pipes[p] = struct{}{}
	go func() {
		o.copyLines(p)
		o.mu.Lock()
		defer o.mu.Unlock()
		delete(o.pipes, p)
		r.Close()
		close(p.copied)
	}()
	return output{child: child, ours: true}, nil
}

func (o *outlet) copyLines(p *pipe) {
	var to io.Writer = o
	if o.queue != nil {
		to = o.queue.Paced()
	}
	for line, begins := o.takeLine(p); line != nil; line, begins = o.takeLine(p) {
		if o.abandoned.Load() {
			continue
		}
		p.writing.Store(true)
		if _, err := to.Write(line); err != nil {
			o.refused.Add(1) // a reader that has left stops no child
		} else if begins {
			o.passed.Add(1)
		}
		p.writing.Store(false)
	}
}

// takeLine returns the next line of p with its prefix, or nil at the end. Without a prefix, the bytes
// stay as they are, and the start of a line does not wait for its end. Only the piece that begins a line is counted.
func (o *outlet) takeLine(p *pipe) (line []byte, begins bool) {
	p.reading.Lock()
	defer p.reading.Unlock()
	if _, err := p.buffer.Peek(1); err != nil {
		return nil, false
	}
	begins = !p.midLine
	if begins {
		o.taken.Add(1)
	}
	if p.prefix != "" {
		line, _ = p.buffer.ReadSlice('\n') // the next Peek meets the end again
		return append(append([]byte(p.prefix), bytes.TrimSuffix(line, []byte("\n"))...), '\n'), begins
	}
	line, _ = p.buffer.Peek(p.buffer.Buffered()) // the bytes are there, so nothing can fail
	if end := bytes.IndexByte(line, '\n'); end >= 0 {
		line = line[:end+1]
	}
	_, _ = p.buffer.Discard(len(line))
	p.midLine = line[len(line)-1] != '\n'
	return bytes.Clone(line), begins
}

// Write writes a whole line to the file.
func (o *outlet) Write(line []byte) (int, error) {
	o.turn.Lock()
	defer o.turn.Unlock()
	defer o.writes.Add(1)
	if err := logqueue.WriteAll(o.file, line); err != nil {
		return 0, err
	}
	return len(line), nil
}

// abandon empties the pipes after finish, and returns how many of all their lines were not passed on.
func (o *outlet) abandon() uint64 {
	o.abandoned.Store(true)
	o.mu.Lock()
	defer o.mu.Unlock()
	for p := range o.pipes {
		for {
			if line, _ := o.takeLine(p); line == nil {
				break
			}
		}
	}
	return o.taken.Load() - o.passed.Load()
}

// finish makes each pipe end after what is in it, because a process that has escaped the watchdog
// may hold it for ever. The channel is closed when all of that has been written.
func (o *outlet) finish() <-chan struct{} {
	o.mu.Lock()
	defer o.mu.Unlock()
	var pipes []*pipe
	for p := range o.pipes {
		_ = p.file.SetReadDeadline(time.Now()) // a pipe supports deadlines
		pipes = append(pipes, p)
	}
	copied := make(chan struct{})
	go func() { // ends with the process at the latest
		defer close(copied)
		for _, p := range pipes {
			<-p.copied
		}
	}()
	return copied
}

// Read reads the pipe. After the deadline that finish sets, it reads only what the pipe has then.
func (p *pipe) Read(b []byte) (int, error) {
	n, err := p.file.Read(b)
	if !errors.Is(err, os.ErrDeadlineExceeded) {
		return n, err
	}
	raw, err := p.file.SyscallConn()
	if err != nil {
		return 0, err
	}
	err = raw.Control(func(fd uintptr) {
		if !p.ending {
			p.ending = true
			p.rest, _ = unix.IoctlGetInt(int(fd), unix.TIOCINQ) // a pipe always tells
		}
		n, _ = unix.Read(int(fd), b[:min(len(b), p.rest)]) // the bytes are there, so nothing can fail
	})
	if err != nil || n <= 0 {
		return 0, io.EOF
	}
	p.rest -= n
	return n, nil
}
