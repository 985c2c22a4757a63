package etcdclient

import (
	"context"
	"errors"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/mod/semver"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/muster-io/muster/registry/internal/extension"
)

// oldestVersion has the fixes that a registry stands on: progress answers that
// never overtake events (3.5.8), no event lost in a compaction and no lease revoked
// by a leader that lost its place (3.5.13). Nothing older is trusted with ownership.
const oldestVersion = "3.5.13"

// ErrVersion refuses an etcd that is too old.
var ErrVersion = errors.New("etcd is too old")

// checkVersion asks without the client's own retries, which hide why they are needed. A daemon's etcd may
// answer the first question with it; see extension.HelloHeader. Otherwise the answer is nil.
func (c *conn) checkVersion(ctx context.Context) (*answer, error) {
	var header metadata.MD
	ctx = metadata.AppendToOutgoingContext(ctx, extension.HelloHeader, "")
	status, err := pb.NewMaintenanceClient(c.client.ActiveConnection()).Status(ctx, &pb.StatusRequest{}, grpc.Header(&header))
	if denied(err) {
		return nil, nil // only versions after oldestVersion keep the status for the root role
	}
	if err != nil {
		return nil, rpctypes.Error(err)
	}
	if semver.Compare("v"+status.Version, "v"+oldestVersion) < 0 {
		return nil, fmt.Errorf("%w: %s; need %s or later, because older versions can lose watch events and leases", ErrVersion, status.Version, oldestVersion)
	}
	var members pb.MemberListResponse
	hello := header[extension.HelloHeader]
	if len(hello) == 0 || proto.Unmarshal([]byte(hello[0]), &members) != nil || members.Header == nil {
		return nil, nil
	}
	c.greeted.Store(status.Header.GetRevision())
	c.isMember.Store(true)
	c.raftTerm.Store(members.Header.RaftTerm)
	return c.answerOf(&members), nil
}

// knownFaults describes the faults of an accepted version that affect a registry, or
// returns "". They cannot break fencing, which etcd checks when it applies a write.
func knownFaults(version string) string {
	in := func(first, fixed string) bool {
		return semver.Compare("v"+version, first) >= 0 && semver.Compare("v"+version, fixed) < 0
	}
	switch {
	case in("v3.5.0", "v3.5.23"), in("v3.6.0", "v3.6.5"):
		return "confirm the renewal of a revoked lease and return stale reads"
	case in("v3.5.0", "v3.5.28"), in("v3.6.0", "v3.6.9"):
		return "return stale reads"
	}
	return ""
}
