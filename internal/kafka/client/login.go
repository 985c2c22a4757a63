package client

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// ErrClosed marks the error of a Raw connection that ended before a response began.
var ErrClosed = errors.New("the connection was closed")

// A Raw is a connection to a broker whose owner reads the responses itself, so that it decides
// where their bytes go. It has one request under way at a time, and is useless after an error.
// Only Close may be called concurrently.
type Raw struct {
	conn     conn
	clientID string
	in       *bufio.Reader
	patience time.Duration
	versions []kmsg.ApiVersionsResponseApiKey
	expires  time.Time // zero if the login does not
}

// Login learns the request versions of the broker on nc, which comes from DialContext, and logs in
// if d has a user. Kerberos needs the address that the broker advertises, for the name in it.
// Login takes over nc, and closes it after an error.
func (d Dialer) Login(ctx context.Context, nc net.Conn, address, clientID string) (*Raw, error) {
	r := &Raw{clientID: clientID, conn: conn{nc: nc, address: address, format: kmsg.NewRequestFormatter(kmsg.FormatterClientID(clientID))}}
	r.in = bufio.NewReader(patientReader{r})
	resp, err := r.conn.roundTrip(ctx, kmsg.NewPtrApiVersionsRequest(), dialLimit)
	if err == nil {
		versions := resp.(*kmsg.ApiVersionsResponse)
		r.versions, err = versions.ApiKeys, kerr.ErrorForCode(versions.ErrorCode)
	}
	if err == nil && d.UsesSASL() {
		err = d.authenticate(ctx, r)
	}
	if err != nil {
		r.Close()
		return nil, d.Explain(err)
	}
	return r, nil
}

func (d Dialer) authenticate(ctx context.Context, r *Raw) error {
	began := time.Now()
	resp, err := r.conn.roundTrip(ctx, &kmsg.SASLHandshakeRequest{Version: 1, Mechanism: d.security.SASL.Name()}, dialLimit)
	if err != nil {
		return err
	}
	if err := kerr.ErrorForCode(resp.(*kmsg.SASLHandshakeResponse).ErrorCode); err != nil {
		return err
	}
	session, out, err := d.security.SASL.Authenticate(ctx, r.conn.address)
	for done := false; err == nil && (!done || len(out) > 0); {
		resp, err = r.conn.roundTrip(ctx, &kmsg.SASLAuthenticateRequest{Version: 1, SASLAuthBytes: out}, dialLimit)
		if err != nil {
			return err
		}
		step := resp.(*kmsg.SASLAuthenticateResponse)
		if step.SessionLifetimeMillis > 0 {
			r.expires = began.Add(time.Duration(min(step.SessionLifetimeMillis, 1<<40)) * time.Millisecond / 10 * 8)
		}
		if err := kerr.ErrorForCode(step.ErrorCode); err != nil || done {
			return err
		}
		done, out, err = session.Challenge(step.SASLAuthBytes)
	}
	return err
}

// MaxVersion returns the newest version of a request that the broker serves, or -1.
func (r *Raw) MaxVersion(key kmsg.Key) int16 {
	for _, v := range r.versions {
		if v.ApiKey == key.Int16() {
			return v.MaxVersion
		}
	}
	return -1
}

// Supports reports whether the broker serves a version of a request, or a later one.
func (r *Raw) Supports(key kmsg.Key, version int16) bool { return r.MaxVersion(key) >= version }

// Expired reports whether the login is about to end (connections.max.reauth.ms), after which the
// broker closes the connection.
func (r *Raw) Expired() bool { return !r.expires.IsZero() && time.Now().After(r.expires) }

// Close ends the connection.
func (r *Raw) Close() { _ = r.conn.nc.Close() }

// Send sends a request in the version that it has, and returns when the response begins. The caller
// must read all of it before the next Send. patience bounds each wait for more bytes.
func (r *Raw) Send(req kmsg.Request, patience time.Duration) (*Body, error) {
	frame, err := r.conn.nextFrame(req)
	if err != nil {
		return nil, err
	}
	return r.exchange(net.Buffers{frame}, patience)
}

// exchange is Send for an encoded request.
func (r *Raw) exchange(frame net.Buffers, patience time.Duration) (*Body, error) {
	r.patience = patience
	_ = r.conn.nc.SetWriteDeadline(time.Now().Add(patience)) // if it fails, so does the write
	var head [8]byte
	_, err := frame.WriteTo(r.conn.nc)
	if err == nil {
		_, err = io.ReadFull(r.in, head[:])
	}
	size, id := int32(binary.BigEndian.Uint32(head[:])), int32(binary.BigEndian.Uint32(head[4:]))
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded):
		return nil, fmt.Errorf("no response within %v", patience)
	case err != nil:
		return nil, fmt.Errorf("%w: %w", ErrClosed, err)
	case size < 4 || id != r.conn.last:
		return nil, fmt.Errorf("a response of %d bytes to request %d, not %d", size, id, r.conn.last)
	}
	return &Body{io.LimitedReader{R: r.in, N: int64(size) - 4}}, nil
}

// A Body is what follows the correlation id in a response.
type Body struct{ io.LimitedReader }

// Len returns the number of bytes that are not read yet.
func (b *Body) Len() int { return int(b.N) }

// patientReader renews the deadline for each read, so that a large response may take its time.
type patientReader struct{ raw *Raw }

func (p patientReader) Read(b []byte) (int, error) {
	_ = p.raw.conn.nc.SetReadDeadline(time.Now().Add(p.raw.patience)) // if it fails, so does the read
	return p.raw.conn.nc.Read(b)
}
