package etcdclient

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/libtext"
)

var (
	errKafkaPort = errors.New("that is a Kafka port; use etcd's client port, usually 2379")
	errHTTPPort  = errors.New("that is an HTTP port; use etcd's client port, usually 2379")
)

// wrongPort names the service at an endpoint whose handshake failed with err. It
// returns nil if that may still be etcd.
func wrongPort(ctx context.Context, endpoint string, err error) error {
	switch {
	case strings.Contains(err.Error(), libtext.GotHTTP1):
		return errHTTPPort
	case failedAfterDial(err) && speaksKafka(ctx, endpoint):
		return errKafkaPort
	}
	return nil
}

// speaksKafka sends an ApiVersions request and looks for its correlation id in the response.
func speaksKafka(ctx context.Context, endpoint string) bool {
	const (
		correlationID = "etcd"
		request       = "\x00\x00\x00\x10" + "\x00\x12\x00\x00" + correlationID + "\x00\x06muster" // size, key 18, version 0, …, client id
	)
	scheme, address, _ := strings.Cut(endpoint, "://")
	if scheme != "http" && scheme != "https" {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, kafkaProbeLimit)
	defer cancel()
	c, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return false
	}
	context.AfterFunc(ctx, func() { c.Close() })
	if _, err := io.WriteString(c, request); err != nil {
		return false
	}
	var head [8]byte
	_, err = io.ReadFull(c, head[:])
	return err == nil && string(head[4:]) == correlationID
}

// kafkaProbeLimit is short, because an etcd that has come up meanwhile does not answer.
const kafkaProbeLimit = 500 * time.Millisecond
