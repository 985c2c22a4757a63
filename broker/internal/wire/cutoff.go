package wire

import (
	"encoding/binary"
	"errors"
	"io"
	"time"
)

// This file recognizes the connections that the server closes on a producer that may not notice.

const (
	keyMetadata = 3
	// headerWait is how long a refused client may take for the rest of its request's header.
	headerWait = 100 * time.Millisecond
)

// isOfOldProducer reports whether a request is one with which a producer of Kafka 0.8 begins. Other clients
// begin with ApiVersions, and report a closed connection.
func isOfOldProducer(key, version int16) bool {
	if key == keyProduce {
		return version <= lastOldVersion
	}
	return key == keyMetadata && version == 0
}

// refusePlain returns err, with which a login ends. It first looks whether the client is an old producer.
func (c *conn) refusePlain(in io.Reader, err error) error {
	var header [4 + 2 + 2]byte
	if c.srv.opts.Hooks.OnProducerCutOff == nil || c.armRead(headerWait) != nil {
		return err
	}
	if _, failed := io.ReadFull(in, header[:]); failed == nil && checkSize(int32(binary.BigEndian.Uint32(header[:]))) == nil {
		c.refusedProducer = isOfOldProducer(int16(binary.BigEndian.Uint16(header[4:])), int16(binary.BigEndian.Uint16(header[6:])))
	}
	return err
}

// reportCutOff tells the hook if the server has ended the connection without a Handler having seen the records.
func (c *conn) reportCutOff(err error) {
	hook := c.srv.opts.Hooks.OnProducerCutOff
	badFrame := errors.Is(err, ErrFrameSize) || errors.Is(err, ErrHeader) || errors.Is(err, ErrBody) || errors.Is(err, ErrUnsupported)
	loggedOut := errors.Is(err, errRevoked) || errors.Is(err, ErrSessionExpired)
	withoutAcks := c.producer.role.Load() == roleNoAcks && (badFrame || loggedOut)
	switch {
	case hook == nil:
	case withoutAcks:
		hook(c.remote, c.clientID, &c.client, err)
	case c.refusedProducer:
		hook(c.remote, c.clientID, nil, err)
	}
}
