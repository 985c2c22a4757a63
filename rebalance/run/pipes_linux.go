package run

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"github.com/muster-io/muster/internal/base/outflow"
)

// The main process makes the pipe for a command's stdin or a child's checkpoints, and passes both ends
// to the watchdog over a socket. So no data goes through the watchdog, and none is lost with it.

// pipeEnds has the descriptors of a pipe.
type pipeEnds [2]int

const readEnd, writeEnd = 0, 1

// passPipe makes a pipe for the next start command. The end that this process uses does not block.
func (k *keeper) passPipe(ours int) (ends pipeEnds, err error) {
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC); err != nil {
		return ends, fmt.Errorf("make a pipe: %w", err)
	}
	if err = unix.SetNonblock(ends[ours], true); err == nil {
		// The socket has room, because at most maxStarting pipes are under way.
		_, _, err = k.pipes.WriteMsgUnix([]byte{0}, unix.UnixRights(ends[:]...), nil)
	}
	if err != nil {
		unix.Close(ends[readEnd])
		unix.Close(ends[writeEnd])
		return ends, fmt.Errorf("pass a pipe to the watchdog: %w", err)
	}
	return ends, nil
}

// receivePipe returns the pipe that the main process has passed ahead of a start command.
func receivePipe() (reader, writer *os.File, _ error) {
	control := make([]byte, unix.CmsgSpace(2*4))
	_, n, _, _, err := unix.Recvmsg(pipesFD, make([]byte, 1), control, unix.MSG_DONTWAIT|unix.MSG_CMSG_CLOEXEC)
	if err != nil {
		return nil, nil, fmt.Errorf("receive a pipe: %w", err)
	}
	var ends []int
	if messages, _ := unix.ParseSocketControlMessage(control[:n]); len(messages) == 1 {
		ends, _ = unix.ParseUnixRights(&messages[0])
	}
	if len(ends) != 2 {
		for _, fd := range ends {
			unix.Close(fd)
		}
		return nil, nil, errors.New("receive a pipe: too many open files")
	}
	return os.NewFile(uintptr(ends[readEnd]), "pipe"), os.NewFile(uintptr(ends[writeEnd]), "pipe"), nil
}

// bytesInPipe returns how much has been written to a pipe and not read.
func bytesInPipe(fd int) int { return outflow.PipeAt(fd).Unread() }

// maxInputPipe is the size that Linux lets any user give a pipe. A large pipe saves switches between the processes.
const maxInputPipe = 1 << 20

// An inputPipe feeds a command's stdin. This process keeps the reading end too, to count what is left.
type inputPipe struct {
	reader    int
	writer    *os.File
	cancel    context.CancelFunc // ends the wait for the command
	done      chan struct{}
	unwritten int // valid after done
}

// startWithInput sends a start command, and writes input to the command's stdin. The last record begins at the index last.
//
// The watchdog keeps the writing end open until the input is complete. If this process dies earlier, the
// command thus never sees the end of its input in the middle of a record.
func (k *keeper) startWithInput(s *startCommand, input []byte, last int) (*inputPipe, error) {
	ends, err := k.passPipe(writeEnd)
	if err != nil {
		return nil, err
	}
	_, _ = unix.FcntlInt(uintptr(ends[writeEnd]), unix.F_SETPIPE_SZ, min(len(input), maxInputPipe)) // any size works
	s.Input = true
	k.send(command{Start: s})
	ctx, cancel := context.WithCancel(context.Background())
	p := &inputPipe{reader: ends[readEnd], writer: os.NewFile(uintptr(ends[writeEnd]), "stdin"), cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(p.done)
		p.unwritten = len(input) - p.write(ctx, input, last)
		if p.unwritten == 0 {
			p.writer.Close()
			k.send(command{EndInput: s.ID})
		}
	}()
	return p, nil
}

// write returns how much of the input it has written. The last record follows only when the command has read all others.
// A command that fills its buffer and drops the rest, as head does, thus leaves that record unread. The record is held
// back whole, because commands that pass on each read, as cat does, would otherwise tear it in the output that they share.
func (p *inputPipe) write(ctx context.Context, input []byte, last int) int {
	n, err := p.writer.Write(input[:last])
	if err != nil || outflow.PipeAt(p.reader).AwaitTaken(ctx) > 0 {
		return n
	}
	rest, _ := p.writer.Write(input[last:]) // the count tells of a failure
	return n + rest
}

// stopWriting returns when the writing has ended.
func (p *inputPipe) stopWriting() {
	p.cancel()
	p.writer.Close()
	<-p.done
}

// unread stops the writing, and returns how many bytes the command has not read.
func (p *inputPipe) unread() int {
	p.stopWriting()
	return p.unwritten + bytesInPipe(p.reader)
}

func (p *inputPipe) close() {
	p.stopWriting()
	unix.Close(p.reader)
}

// startWithCheckpoints sends a start command, and copies the child's descriptor 3 to lines. finish returns
// when all that has been written so far is copied. It waits for no writer, since a stray process may be one.
func (k *keeper) startWithCheckpoints(s *startCommand, lines io.Writer) (finish func(), _ error) {
	ends, err := k.passPipe(readEnd)
	if err != nil {
		return nil, err
	}
	unix.Close(ends[writeEnd])
	s.Checkpoints = true
	k.send(command{Start: s})
	reader, done := os.NewFile(uintptr(ends[readEnd]), "checkpoints"), make(chan struct{})
	go func() {
		defer close(done)
		_, _ = io.Copy(lines, reader)
	}()
	return func() {
		defer reader.Close()
		_ = reader.SetReadDeadline(time.Now())
		<-done
		rest := make([]byte, bytesInPipe(ends[readEnd]))
		if n, _ := unix.Read(ends[readEnd], rest); n > 0 {
			_, _ = lines.Write(rest[:n])
		}
	}, nil
}
