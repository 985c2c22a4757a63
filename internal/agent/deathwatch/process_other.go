//go:build !linux

package deathwatch

import (
	"context"
	"errors"
	"net"
)

const supported = false

type process struct {
	pid int32
	uid uint32
}

func peerProcess(*net.UnixConn) (*process, error) { return nil, errors.ErrUnsupported }

func (p *process) wait() (bool, error) { return false, errors.ErrUnsupported }

func (p *process) cgroupID() uint64 { return 0 }

func (p *process) close() {}

func lockDir(context.Context, string) (func(), error) { return nil, errors.ErrUnsupported }
