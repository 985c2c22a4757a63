//go:build !linux

package run

import (
	"errors"
	"io"
	"syscall"
	"time"

	"github.com/muster-io/muster/registry"
)

// errPlatform is returned outside Linux, where process groups, subreapers or a clock that
// runs during suspend are missing.
var errPlatform = errors.New("muster run needs Linux, and so does muster consume --exec")

// Watchdog returns an error, because it needs Linux.
func Watchdog(func(registry.LeaseID) error) error { return errPlatform }

type keeper struct {
	reports chan report
	ended   chan struct{}
	dropped lineCounts
}

func startKeeper(*Config) (*keeper, error) { return nil, errPlatform }

func (*keeper) send(command) {}
func (*keeper) kill()        {}
func (*keeper) close() error { return nil }

type inputPipe struct{}

func (*inputPipe) unread() int { return 0 }
func (*inputPipe) close()      {}

func (*keeper) startWithInput(*startCommand, []byte, int) (*inputPipe, error) {
	return nil, errPlatform
}
func (*keeper) startWithCheckpoints(*startCommand, io.Writer) (func(), error) {
	return nil, errPlatform
}

func checkStopSignal(syscall.Signal) error { return nil }

func sweep() error { return errPlatform }

var processStart = time.Now()

func boottime() time.Duration { return time.Since(processStart) }
