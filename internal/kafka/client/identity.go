package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// A registered address such as 127.0.0.1:9092 means something else on each host. So a connection
// carries no request before it has proved its cluster, by the cluster key or by the cluster id.

// ErrOtherCluster marks the error of an address at which a broker of another cluster answers.
var ErrOtherCluster = errors.New("belongs to another cluster")

var (
	errOtherDaemon = errors.New("another daemon answers")
	errNoListing   = errors.New("cannot check the daemon's cluster, because the registry does not answer")
)

// OtherCluster returns the errors of the daemons whose addresses last led d to another cluster.
// franz-go keeps such errors to itself while it retries.
func OtherCluster(d Dialer) error {
	if d.directory == nil {
		return nil
	}
	d.directory.mu.Lock()
	defer d.directory.mu.Unlock()
	var errs []error
	for _, address := range slices.Sorted(maps.Keys(d.directory.foreign)) {
		errs = append(errs, d.directory.foreign[address])
	}
	return errors.Join(errs...)
}

// noteIdentity records the result of an attempt to reach the daemon that advertises address.
func (d *directory) noteIdentity(address string, err error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	switch {
	case errors.Is(err, ErrOtherCluster):
		d.foreign[address] = err
	case err == nil, errors.Is(err, errOtherDaemon), errors.Is(err, syscall.ECONNREFUSED): // an attempt that is cut short shows nothing
		delete(d.foreign, address)
	}
}

// identify checks that the daemon of r answers on nc, which leads to target.
func identify(ctx context.Context, nc net.Conn, r route, target string) error {
	c := newConn(nc, target)
	req := &kmsg.ApiVersionsRequest{Version: 5, ClientSoftwareName: "muster", ClientSoftwareVersion: "unknown", ClusterID: &r.clusterID, NodeID: r.id}
	res, err := c.roundTrip(ctx, whoRequest{req}, dialLimit)
	if err != nil {
		return err
	}
	code := res.(*whoResponse).ErrorCode
	if code == 0 {
		return nil
	}
	// Every daemon serves that version, but a proxy or a Kafka may not. Kafka 1.0 to 4 serve this one.
	res, err = c.roundTrip(ctx, &kmsg.MetadataRequest{Version: 4, Topics: []kmsg.MetadataRequestTopic{}}, dialLimit)
	if err != nil {
		return fmt.Errorf("ask %s for its cluster id: %w", target, err)
	}
	switch id := cmp.Or(res.(*kmsg.MetadataResponse).ClusterID, new(string)); {
	case *id != r.clusterID:
		return fmt.Errorf("%s %w: its cluster id is %.64q, not %q; daemon %d needs an --advertise address that leads to it from here",
			target, ErrOtherCluster, *id, r.clusterID, r.id)
	case code == kerr.RebootstrapRequired.Code:
		return errOtherDaemon
	case target == r.inner:
		return kerr.ErrorForCode(code)
	}
	return nil
}

// whoRequest reads only the error code of its response, whose rest has version 0 after a refusal of
// the version. The header has no tagged fields in any version.
type (
	whoRequest  struct{ *kmsg.ApiVersionsRequest }
	whoResponse struct{ kmsg.ApiVersionsResponse }
)

func (whoRequest) ResponseKind() kmsg.Response { return &whoResponse{} }

func (*whoResponse) IsFlexible() bool { return false }

func (w *whoResponse) ReadFrom(body []byte) error {
	r := kbin.Reader{Src: body}
	w.ErrorCode = r.Int16()
	return r.Complete()
}

// A checkedConn compares the cluster id before its first write. The write's deadline covers that, so
// a silent daemon costs its caller no more time than the caller allows for a request.
type checkedConn struct {
	net.Conn
	check func() error // runs once

	mu           sync.Mutex
	checked      bool
	readDeadline time.Time // is restored after the check
}

func (d *directory) checkBeforeUse(nc net.Conn, r route) net.Conn {
	c := &checkedConn{Conn: nc}
	c.check = sync.OnceValue(func() error {
		err := identify(context.Background(), fixedDeadline{nc}, r, r.address)
		d.noteIdentity(r.address, err)
		// Another daemon of this cluster refuses what it does not lead.
		if err != nil && !errors.Is(err, errOtherDaemon) {
			nc.Close()
			return err
		}
		c.mu.Lock()
		defer c.mu.Unlock()
		c.checked = true
		return nc.SetReadDeadline(c.readDeadline)
	})
	return c
}

// Write must not be concurrent with a Read the first time.
func (c *checkedConn) Write(p []byte) (int, error) {
	if err := c.check(); err != nil {
		return 0, err
	}
	return c.Conn.Write(p)
}

func (c *checkedConn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetWriteDeadline(t), c.SetReadDeadline(t))
}

func (c *checkedConn) SetReadDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.readDeadline = t
	return c.Conn.SetReadDeadline(t)
}

func (c *checkedConn) SetWriteDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.checked {
		return c.Conn.SetWriteDeadline(t)
	}
	return c.Conn.SetDeadline(t)
}

// fixedDeadline keeps a round trip from replacing the deadline that the connection has.
type fixedDeadline struct{ net.Conn }

func (fixedDeadline) SetDeadline(time.Time) error { return nil }
