//go:build !linux

package wire

import (
	"os"
	"syscall"
)

// sendsFiles says that everything goes through a buffer here, so that the functions
// below are not called.
const sendsFiles = false

func sendMore(syscall.RawConn, []byte) (int, error) { return 0, errNoSendfile }

func sendFile(syscall.RawConn, *os.File, int64, int) (sent int, fileErr, err error) {
	return 0, errNoSendfile, nil
}
