package wire

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// This file reads and answers frames one at a time until a client has logged in with SASL. Such a
// client has no writer, no queue and no share of the memory for requests.

const (
	maxLoginFrame = 16 << 10
	// maxLoginFrames leaves room for a client that tries several versions of ApiVersions.
	maxLoginFrames = 12
)

var errLoginFrame = fmt.Errorf("%w: a login's frames have at most %d bytes", ErrFrameSize, maxLoginFrame)

func (c *conn) loginWithSASL(in io.Reader) error {
	for range maxLoginFrames {
		frame, err := c.readLoginFrame(in)
		if err != nil {
			return err
		}
		answer := c.answerLoginRequest
		if c.session.bare {
			answer = c.answerBareToken
		}
		reply, err := answer(frame)
		_, unsent := c.writeBytes(reply, false)
		if err := cmp.Or(err, unsent); err != nil {
			return err
		}
		if c.loggedIn {
			c.repeatGreeting()
			return nil
		}
	}
	return fmt.Errorf("the client has not logged in within %d requests", maxLoginFrames)
}

// repeatGreeting lets the Handler of ApiVersions record the client's software.
func (c *conn) repeatGreeting() {
	if r := c.greeting; r != nil {
		c.greeting, r.BeforeLogin, r.Client = nil, false, c.client
		c.srv.table.entries[keyApiVersions].handler(c.ctx, r)
	}
}

func (c *conn) readLoginFrame(in io.Reader) ([]byte, error) {
	var size [4]byte
	if _, err := io.ReadFull(in, size[:]); err != nil {
		return nil, c.loginCut(err)
	}
	n := binary.BigEndian.Uint32(size[:])
	switch {
	case size[0] == tlsHandshake && c.tls == nil:
		return nil, errors.New("the client uses TLS, and the listener does not")
	case n > maxLoginFrame:
		return nil, errLoginFrame
	}
	frame := make([]byte, n)
	if _, err := io.ReadFull(in, frame); err != nil {
		return nil, c.loginCut(err)
	}
	return frame, nil
}

func (c *conn) answerBareToken(frame []byte) ([]byte, error) {
	token, err := c.takeToken(frame)
	if err != nil {
		return nil, err
	}
	return append(binary.BigEndian.AppendUint32(nil, uint32(len(token))), token...), nil
}

func (c *conn) answerLoginRequest(frame []byte) (reply []byte, err error) {
	table := &c.srv.table
	h, req, body, cost, err := table.measure(frame)
	handler := table.entries[keyApiVersions].handler
	switch {
	case errors.Is(err, ErrUnsupported) && table.apiVersionsTooNew(h):
		req, handler = kmsg.NewPtrApiVersionsRequest(), table.downgrade
	case err != nil || cost > 2*maxLoginFrame || h.read(req, body) != nil:
		// The details would quote the frame, which may be a password.
		return nil, errors.New("malformed or unsupported request before the login")
	}
	var resp kmsg.Response
	if versions, ok := req.(*kmsg.ApiVersionsRequest); ok && c.session.exchange == nil {
		versions.UnknownTags = kmsg.Tags{} // they ask for what needs rights
		c.noteSoftware(versions)
		c.greeting = &Request{Body: req, ClientID: h.clientID, Remote: c.remote, Received: time.Now(), BeforeLogin: true}
		resp, err = handler(c.ctx, c.greeting)(c.ctx)
	} else {
		resp, err = c.stepSASL(req)
	}
	if resp != nil {
		resp.SetVersion(req.GetVersion())
		var unencoded error
		reply, _, unencoded = appendResponse(nil, h.correlationID, resp)
		err = cmp.Or(err, unencoded)
	}
	return reply, err
}
