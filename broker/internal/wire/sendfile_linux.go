package wire

import (
	"io"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// sendsFiles says that this file is about the system at hand.
const sendsFiles = true

// sendMore writes to a socket, and tells it that more follows at once: the bytes go
// out in one packet with that, and wake the client once.
func sendMore(socket syscall.RawConn, b []byte) (int, error) {
	return whenWritable(socket, func(fd int) (int, error) {
		return unix.SendmsgN(fd, b, nil, nil, unix.MSG_MORE)
	})
}

// sendFile sends up to n bytes of a file from a position on, at least one if there is
// no error. An error of the file is told apart from one of the socket.
func sendFile(socket syscall.RawConn, f *os.File, at int64, n int) (sent int, fileErr, err error) {
	file := int(f.Fd())
	sent, err = whenWritable(socket, func(fd int) (int, error) {
		position := at // the file is shared, and has no position that could be relied on
		sent, err := unix.Sendfile(fd, file, &position, n)
		switch {
		case err == nil && sent == 0:
			fileErr = io.ErrUnexpectedEOF
		case sent > 0:
		case err == unix.EINVAL || err == unix.ENOSYS || err == unix.EOPNOTSUPP:
			fileErr = errNoSendfile
		case err == unix.EIO || err == unix.EOVERFLOW || err == unix.ENOMEM || err == unix.EBADF:
			fileErr = os.NewSyscallError("sendfile", err)
		default:
			return 0, err
		}
		return max(sent, 0), nil
	})
	return sent, fileErr, err
}

// whenWritable calls f until it does not say EAGAIN, and waits in between until the
// socket takes more, its write deadline has passed, or it is closed.
func whenWritable(socket syscall.RawConn, f func(fd int) (int, error)) (n int, err error) {
	waitErr := socket.Write(func(fd uintptr) bool {
		for {
			n, err = f(int(fd))
			if err != unix.EINTR {
				return err != unix.EAGAIN
			}
		}
	})
	if waitErr != nil {
		return 0, waitErr
	}
	return max(n, 0), err
}
