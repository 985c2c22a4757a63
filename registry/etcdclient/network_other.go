//go:build !linux

package etcdclient

import (
	"net"
	"time"
)

// prepareSocket leaves it to gRPC's pings to notice a lost connection, and knows no round trip.
func prepareSocket(*net.TCPConn) (roundTrip time.Duration) { return 0 }
