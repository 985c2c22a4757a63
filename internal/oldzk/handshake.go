package oldzk

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"time"

	"github.com/muster-io/muster/internal/zkport"
)

// The library shows neither the password nor the timeout that a server grants, so this file reads the handshake's answer.

// The positions of fields in a handshake, and in its answer. Both begin with their size.
const (
	handshakeTimeout = 16
	handshakeSize    = 48
	grantTimeout     = 8
	grantPassword    = 24
	grantSize        = 40
)

const (
	opCloseSession = -11
	// closeLimit is how long a server gets to confirm the end of a session that was never used.
	closeLimit = time.Second
)

// ErrDaemon refuses an address that leads to Muster's own ZooKeeper port.
var ErrDaemon = errors.New("this address is a daemon of Muster, not the old ZooKeeper; use the address of ZooKeeper's own servers")

// refuseDaemon runs for each connection, because a name or a balancer may begin to lead to a daemon at any time.
func (g *greeted) refuseDaemon() error {
	grant, err := g.in.Peek(grantSize)
	if err == nil && bytes.HasPrefix(grant[grantPassword:], []byte(zkport.PasswordPrefix)) {
		g.closeSession()
		return ErrDaemon
	}
	return err
}

// closeSession ends a session before its first request. After a failure the session expires.
func (g *greeted) closeSession() {
	defer g.conn.Close()
	request, _ := binary.Append(nil, binary.BigEndian, []int32{8, 1, opCloseSession}) // its size, and an xid
	_ = g.conn.SetDeadline(time.Now().Add(closeLimit))
	if _, err := g.conn.Write(request); err == nil {
		_, _ = io.CopyN(io.Discard, g.in, grantSize+answerHeadSize)
	}
}

// LongestSession returns ZooKeeper's maxSessionTimeout, up to an hour. It asks for a session
// of that length, because most servers do not answer the word conf.
func (c *Conn) LongestSession() (time.Duration, error) {
	handshake := make([]byte, handshakeSize)
	binary.BigEndian.PutUint32(handshake, handshakeSize-4)
	binary.BigEndian.PutUint32(handshake[handshakeTimeout:], uint32(time.Hour.Milliseconds()))
	binary.BigEndian.PutUint32(handshake[handshakeSession+8:], 16) // the size of an empty password
	g, err := c.newDialer().greetAny(handshake)
	if err != nil {
		return 0, err
	}
	defer g.closeSession()
	grant, err := g.in.Peek(grantSize)
	if err != nil {
		return 0, err
	}
	return time.Duration(int32(binary.BigEndian.Uint32(grant[grantTimeout:]))) * time.Millisecond, nil
}
