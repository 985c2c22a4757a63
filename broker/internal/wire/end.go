package wire

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"strings"
	"time"

	"github.com/muster-io/muster/broker/internal/peerclosed"
	"github.com/muster-io/muster/internal/access"
)

// This file is about how a connection ends. Whichever side finds a reason first
// records it; it is reported once, when both goroutines have ended. There are two
// ways: abort cuts the connection off; otherwise the reader stops reading (a bad
// frame, a shutdown), the writer answers what was read before, and linger waits.

// setReason keeps the first reason.
func (c *conn) setReason(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.reason == nil {
		c.reason = err
	}
}

// abort ends the connection now: answers that wait are cancelled, reads and writes fail.
func (c *conn) abort(err error) {
	c.setReason(err)
	c.cancel(err)
	_ = c.nc.Close()
}

// drain makes the reader stop at the next frame.
func (c *conn) drain() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.draining = true
	_ = c.nc.SetReadDeadline(time.Now())
}

func (c *conn) isDraining() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.draining
}

// armRead gives the next read its time. The lock keeps it from undoing drain.
func (c *conn) armRead(wait time.Duration) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.draining {
		return errDraining
	}
	if at, moved := c.readDeadline.renew(wait); moved {
		if err := c.nc.SetReadDeadline(at); err != nil {
			return c.gone(err)
		}
	}
	return nil
}

// armFill is armRead for n bytes. It saves setting the deadline if the buffer has them.
func (c *conn) armFill(n int, wait time.Duration) error {
	if c.br.Buffered() >= n && !isClosed(c.srv.draining) {
		return nil
	}
	return c.armRead(wait)
}

// idle tells, when nothing was read for a whole idle timeout, whether nothing was
// written either and nobody waits for an answer.
func (c *conn) idle() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.pipeline.empty() && time.Since(c.lastWrite) >= c.srv.opts.IdleTimeout
}

// finish is the writer's last act: it tells the client that nothing more comes,
// and ends the reader's wait in linger.
func (c *conn) finish() {
	if c.tls != nil {
		_ = c.tls.CloseWrite() // without this alert, OpenSSL reports an error
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.finished = true
	wait := lingerTime
	if c.draining {
		wait = drainLingerTime
	}
	if closeWrite(c.nc) {
		_ = c.nc.SetReadDeadline(time.Now().Add(wait))
		return
	}
	_ = c.nc.Close()
}

// linger throws away what the client still sends while the writer finishes what
// was asked before the end, so that a client that goes away is noticed, and then
// gives it a moment to close its side.
func (c *conn) linger() {
	c.mu.Lock()
	if !c.finished {
		_ = c.nc.SetReadDeadline(time.Time{})
	}
	c.mu.Unlock()
	if _, err := io.Copy(io.Discard, c.nc); !errors.Is(err, os.ErrDeadlineExceeded) {
		c.cancel(errClientGone)
	}
}

// gone classifies an error of the socket.
func (c *conn) gone(err error) error {
	if errors.Is(err, os.ErrDeadlineExceeded) {
		return fmt.Errorf("the client has not read its responses for %s", c.srv.opts.IdleTimeout)
	}
	return fmt.Errorf("%w: %w", errClientGone, err)
}

// ended says why the context has ended, and never blames the client for what the
// owner of Serve did.
func (c *conn) ended() error {
	err := context.Cause(c.ctx)
	if blameless(err) {
		return err
	}
	return fmt.Errorf("%w: %w", errStopped, err)
}

// name puts what is known of the request around an error that is the client's
// fault. The client id is that of the request before: clients do not change it.
func (c *conn) name(err error, key, version int16) error {
	var known *FrameError
	if blameless(err) || errors.As(err, &known) {
		return err
	}
	return &FrameError{Key: key, Version: version, ClientID: c.clientID, Err: err}
}

// blameless tells whether a connection ended in the ordinary course of things.
func blameless(err error) bool {
	for _, e := range []error{errClientGone, errIdle, errDraining, errStopped, errRevoked, errMisdirected, access.ErrNewSalt} {
		if errors.Is(err, e) {
			return true
		}
	}
	return false
}

// report writes the one line about a connection that did not end in the ordinary
// course of things, and tells the hook.
func (c *conn) report() {
	c.mu.Lock()
	err := c.reason
	c.mu.Unlock()
	c.reportHangUp(err)
	c.reportCutOff(err)
	switch {
	case blameless(err):
	case c.endpoint != nil && !c.loggedIn:
		c.endpoint.OnLogin(c.client, err)
	default:
		c.warn("connection closed", err)
	}
	if errors.Is(err, errClientGone) || errors.Is(err, errIdle) {
		err = nil
	}
	if hook := c.srv.opts.Hooks.OnDisconnect; hook != nil {
		hook(c.remote, err)
	}
}

// warn logs a fault of the client, with what is known of its request.
func (c *conn) warn(message string, err error) {
	frame := &FrameError{Key: unknown, Version: unknown, ClientID: c.clientID, Err: err}
	_ = errors.As(err, &frame)
	c.srv.opts.Logger.Warn(message,
		"remote", c.remote,
		"client_id", strings.ToValidUTF8(frame.ClientID[:min(len(frame.ClientID), maxLoggedID)], "\uFFFD"),
		"key", frame.Key,
		"version", frame.Version,
		"error", frame.Err)
}

// Abandoned reports whether the request's connection has ended, even if the server has not read up
// to its end yet. It costs a system call.
func (r *Request) Abandoned() bool {
	return r.conn != nil && (r.conn.ctx.Err() != nil || peerclosed.Happened(r.conn.nc))
}
