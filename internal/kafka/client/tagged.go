package client

import (
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/internal/kafka/private"
)

// Field returns the value of a tagged field, and whether it is there.
func Field(tags *kmsg.Tags, tag uint32) (value []byte, found bool) {
	tags.Each(func(key uint32, v []byte) {
		if key == tag {
			value, found = v, true
		}
	})
	return value, found
}

// HasField reports whether a tagged field is there.
func HasField(tags *kmsg.Tags, tag uint32) bool {
	_, found := Field(tags, tag)
	return found
}

// ErrNoOverview is why a daemon keeps back what it knows of other clients and their groups.
var ErrNoOverview = errors.New("permission denied: that needs the right describe on the cluster, or a viewer's profile")

// SetDenied tells one of Muster's tools that a response lacks something for the reason of ErrNoOverview.
// Otherwise the tool would take the gap for absence, or for a daemon of an earlier release.
func SetDenied(tags *kmsg.Tags) { tags.Set(private.TagDenied, []byte{}) }

// IsDenied reports whether SetDenied has marked a response.
func IsDenied(tags *kmsg.Tags) bool { return HasField(tags, private.TagDenied) }

// AskTagged sends ApiVersions with a tagged field, and returns the fields of the response.
func (c *Cluster) AskTagged(ctx context.Context, node Node, tag uint32, value []byte) (*kmsg.Tags, error) {
	b, err := c.Connect(ctx, node)
	if err != nil {
		return nil, err
	}
	res, err := taggedRequest(tag, value).RequestWith(ctx, b)
	if err != nil {
		return nil, err
	}
	return &res.UnknownTags, nil
}

func taggedRequest(tag uint32, value []byte) *kmsg.ApiVersionsRequest {
	req := kmsg.NewPtrApiVersionsRequest()
	req.Version = 3 // the first with tagged fields
	req.ClientSoftwareName, req.ClientSoftwareVersion = "muster", "unknown"
	req.UnknownTags.Set(tag, value)
	return req
}

// A TaggedConn is one connection to one daemon, for callers to whom its lifetime matters. It is
// not safe for concurrent use, and useless after an error.
type TaggedConn struct{ conn *conn }

// DialTagged connects to the daemon that advertises address.
func (d Dialer) DialTagged(ctx context.Context, address, clientID string) (*TaggedConn, error) {
	nc, err := d.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return &TaggedConn{&conn{nc: nc, address: address, format: kmsg.NewRequestFormatter(kmsg.FormatterClientID(clientID))}}, nil
}

// Ask is like Cluster.AskTagged.
func (c *TaggedConn) Ask(ctx context.Context, tag uint32, value []byte, timeout time.Duration) (*kmsg.Tags, error) {
	res, err := c.conn.roundTrip(ctx, taggedRequest(tag, value), timeout)
	if err != nil {
		return nil, err
	}
	versions := res.(*kmsg.ApiVersionsResponse)
	return &versions.UnknownTags, kerr.ErrorForCode(versions.ErrorCode)
}

// Idle waits for wake or the end of ctx. It returns an error at once if the daemon closes the connection.
func (c *TaggedConn) Idle(ctx context.Context, wake <-chan struct{}) error {
	c.conn.watchIdle()
	select {
	case <-c.conn.idle:
		return errClosedByDaemon
	case <-wake:
	case <-ctx.Done():
	}
	if c.conn.closedWhileIdle() {
		return errClosedByDaemon
	}
	return nil
}

var errClosedByDaemon = errors.New("the connection has ended")

// Close closes the connection.
func (c *TaggedConn) Close() { _ = c.conn.nc.Close() }
