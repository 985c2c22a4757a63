package api

import (
	"encoding/binary"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/muster-io/muster/broker/internal/wire"
	"github.com/muster-io/muster/internal/access"
	"github.com/muster-io/muster/internal/kafka/client"
	"github.com/muster-io/muster/internal/kafka/private"
)

// Sender is the client that has sent a commit, and its connection. A client may give a connection
// up while a commit is on its way, so commits on its newer connections take precedence.
type Sender struct {
	Client    string    // the member id, or else the host and the client id
	Connected time.Time // tells the client's connections apart, and orders them

	// Origin is set if this client is a daemon that forwards the commit of another.
	Origin *Sender

	request *wire.Request // nil for an Origin
}

// Abandoned reports whether the client has closed the connection by now.
func (s *Sender) Abandoned() bool { return s.request != nil && s.request.Abandoned() }

// ErrOldConnection refuses a commit that may have been overtaken by one on a newer connection.
// A client that is still alive retries after this code.
var ErrOldConnection = fmt.Errorf("%w: the client may have committed on a newer connection", kerr.NotCoordinator)

// Forward names s as the origin in the tags of a commit for another daemon.
func (s *Sender) Forward(tags *kmsg.Tags) {
	tags.Set(private.TagOrigin, append(binary.BigEndian.AppendUint64(nil, uint64(s.Connected.UnixNano())), s.Client...))
}

// senderOf returns nil for a request without a connection. Only a daemon may speak for another client.
func senderOf(may rights, r *wire.Request, req *kmsg.OffsetCommitRequest) *Sender {
	if r.Connected.IsZero() {
		return nil
	}
	s := &Sender{Client: req.MemberID, Connected: r.Connected, request: r}
	if s.Client == "" {
		s.Client = "/" + withoutPort(r.Remote) + " " + r.ClientID // as clientHost, in one allocation
	}
	if value, _ := client.Field(&req.UnknownTags, private.TagOrigin); len(value) >= 8 && may.gets(access.ClusterAction, access.Cluster()) {
		s.Origin = &Sender{Client: string(value[8:]), Connected: time.Unix(0, int64(binary.BigEndian.Uint64(value)))}
		if s.Origin.Connected.After(r.Received) { // a wrong clock must not shut out later connections
			s.Origin.Connected = r.Received
		}
	}
	return s
}

// onOldConnection reports whether any part of a commit has failed with ErrOldConnection.
func onOldConnection(whole error, list []OffsetCommit) bool {
	return errors.Is(whole, ErrOldConnection) || slices.ContainsFunc(list, func(c OffsetCommit) bool { return errors.Is(c.Err, ErrOldConnection) })
}
