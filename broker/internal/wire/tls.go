package wire

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"time"
)

const (
	// tlsHandshake is the first byte of TLS. As the start of a frame's size it exceeds every limit.
	tlsHandshake = 0x16

	// maxLoginBytes bounds all that a client of TLS sends before it has logged in. Package tls would
	// take 256 KiB of certificates alone.
	maxLoginBytes = 48 << 10
)

// A tlsStream is a TLS connection that sends all records of a Write in one system call. Deadlines
// and Close go to the socket below it, which never waits for the client.
type tlsStream struct {
	*tls.Conn
	socket tlsSocket
	srv    *Server
}

// A tlsSocket is the connection below a tlsStream.
type tlsSocket struct {
	net.Conn
	login *io.LimitedReader // the input until the client has logged in; the reader's own

	mu      sync.Mutex // the reader writes too: alerts and key updates
	records *[]byte    // set during a Write of the tlsStream
}

// startTLS runs the handshake on the bytes of in.
func (c *conn) startTLS(in io.Reader, config *tls.Config) error {
	s := &tlsStream{socket: tlsSocket{Conn: c.nc, login: &io.LimitedReader{R: in, N: maxLoginBytes}}, srv: c.srv}
	s.Conn = tls.Server(&s.socket, config)
	err := s.Handshake()
	op, _ := errors.AsType[*net.OpError](err)
	switch {
	case err == nil:
		c.tls, c.stream = s, s
		return nil
	case s.socket.login.N == 0:
		return fmt.Errorf("the TLS handshake exceeds %d bytes", maxLoginBytes)
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF), op != nil && (op.Op == "read" || op.Op == "write"):
		return c.loginCut(err)
	}
	return fmt.Errorf("TLS handshake: %w", err)
}

// Read defers an error that comes with bytes, since package tls repeats it. Otherwise the last
// request before a close would count as cut off.
func (s *tlsStream) Read(b []byte) (int, error) {
	n, err := s.Conn.Read(b)
	if n > 0 {
		return n, nil
	}
	return 0, err
}

func (s *tlsStream) Write(b []byte) (int, error) {
	records := s.srv.buffer()
	defer s.srv.release(records)
	socket := &s.socket
	socket.mu.Lock()
	socket.records = records
	socket.mu.Unlock()

	_, err := s.Conn.Write(b)

	socket.mu.Lock()
	defer socket.mu.Unlock()
	socket.records = nil
	if err == nil {
		_, err = socket.Conn.Write(*records)
	}
	if err != nil {
		return 0, err
	}
	return len(b), socket.SetWriteDeadline(time.Time{}) // a key update may come at any time
}

func (s *tlsSocket) Read(b []byte) (int, error) {
	if s.login != nil {
		return s.login.Read(b)
	}
	return s.Conn.Read(b)
}

func (s *tlsSocket) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.records == nil {
		return s.Conn.Write(b)
	}
	*s.records = append(*s.records, b...)
	return len(b), nil
}
