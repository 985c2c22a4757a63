//go:build !linux

package upstream

import "net"

func hungUp(net.Conn) (closed, known bool) { return false, false }
