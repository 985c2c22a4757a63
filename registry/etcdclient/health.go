package etcdclient

import (
	"context"
	"fmt"
	"slices"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/muster-io/muster/registry"
)

// Health is the state of etcd itself. Alarms are those of the whole cluster; sizes and
// version are those of the member in use. What etcd does not tell is zero.
type Health struct {
	NoSpace  bool // the alarm NOSPACE is raised: etcd only reads and deletes
	Corrupt  bool // the alarm CORRUPT is raised: the members' data differ
	NoLeader bool // the member in use knows no leader

	Size  int64 // of the database file, in bytes
	InUse int64 // the part of Size that holds keys and their history
	Quota int64 // the Size at which etcd raises NOSPACE; negative if there is none

	Version string

	// Uncompacted reports that the history is long and has never been compacted.
	Uncompacted bool
	// Restricted reports that etcd tells its sizes and version only to the root role.
	Restricted bool
	// Open reports that this client reaches etcd over TCP without a login or a certificate.
	// If it can read keys, so can everybody who reaches that port.
	Open bool
}

// CompactionFlags are the flags that an external etcd needs. A longer history can fill its
// quota, because each commit of an offset adds to it.
const CompactionFlags = "--auto-compaction-mode=periodic --auto-compaction-retention=2m"

// upgradeAdvice names the first versions that count nested puts towards the quota.
const upgradeAdvice = "upgrade to etcd 3.5.33, 3.6.14, 3.7.1 or later"

const (
	// defaultQuota is etcd's default, which is assumed if etcd does not tell its quota.
	defaultQuota = 2 << 30
	warnPercent  = 80
	// longHistory is about twice the revisions that the embedded etcd keeps.
	longHistory = 1_000_000
	// longHistoryRestricted applies if no size can give a warning. So many commits of
	// 200 offsets fill half of the default quota.
	longHistoryRestricted = 100_000
	// largeHistory applies because one revision may hold hundreds of a coordinator's records.
	// The embedded etcd begins to compact at a quarter of it.
	largeHistory = 256 << 20
)

// Health asks etcd for its state. A missing permission is not an error: the result
// then has what the user may see. The only key read is below root.
func (s *Store) Health(ctx context.Context, root registry.Root) (Health, error) {
	var h Health
	var revision int64
	err := s.call(ctx, again, func(ctx context.Context, c *conn) (err error) {
		h, revision, err = c.health(ctx)
		h.Open = !h.Restricted && c.anonymous(ctx, s.options.Cert != "")
		return err
	})
	if err != nil {
		return Health{}, fmt.Errorf("ask etcd for its status: %w", err)
	}
	if revision > longHistory || h.InUse > largeHistory || h.Restricted && revision > longHistoryRestricted {
		_, err := s.Range(ctx, registry.RangeRequest{Key: root.ClusterID(), Revision: 1})
		h.Uncompacted = err == nil
	}
	return h, nil
}

// Members returns the number of etcd's voting members. Some versions of etcd tell that only
// to the root role.
func (s *Store) Members(ctx context.Context) (n int, err error) {
	err = s.call(ctx, again, func(ctx context.Context, c *conn) error {
		res, err := c.client.MemberList(ctx)
		if err == nil {
			n = len(slices.DeleteFunc(res.Members, (*pb.Member).GetIsLearner))
		}
		return err
	})
	if err != nil {
		return 0, fmt.Errorf("ask etcd for its members: %w", err)
	}
	return n, nil
}

// anonymous reports whether c is a TCP connection that proves no identity.
func (c *conn) anonymous(ctx context.Context, hasCert bool) bool {
	if strings.HasPrefix(c.endpoint, "unix") || strings.HasPrefix(c.endpoint, "https:") && hasCert {
		return false
	}
	if c.login == nil {
		return true
	}
	t, err := c.login.token(ctx, c.client.ActiveConnection(), nil)
	return err == nil && t.text == "" // etcd's authentication is off
}

func (c *conn) health(ctx context.Context) (h Health, revision int64, err error) {
	status, err := c.status(ctx)
	if denied(err) {
		return c.restrictedHealth(ctx)
	}
	if err != nil {
		return h, 0, err
	}
	// The status has the alarms only as text, but listing them takes a raft entry.
	alarms := strings.Join(status.Errors, " ")
	return Health{
		NoSpace:  strings.Contains(alarms, pb.AlarmType_NOSPACE.String()),
		Corrupt:  strings.Contains(alarms, pb.AlarmType_CORRUPT.String()),
		NoLeader: status.Leader == 0,
		Size:     status.DbSize,
		InUse:    status.DbSizeInUse,
		Quota:    status.DbSizeQuota,
		Version:  status.Version,
	}, status.Header.GetRevision(), nil
}

func (c *conn) restrictedHealth(ctx context.Context) (h Health, revision int64, err error) {
	h.Restricted = true
	res, err := c.client.AlarmList(ctx)
	if denied(err) {
		header, err := c.header(ctx)
		return h, header.GetRevision(), err
	}
	if err != nil {
		return h, 0, err
	}
	for _, a := range res.Alarms {
		h.NoSpace = h.NoSpace || a.Alarm == pb.AlarmType_NOSPACE
		h.Corrupt = h.Corrupt || a.Alarm == pb.AlarmType_CORRUPT
	}
	return h, res.Header.GetRevision(), nil
}

// status asks on this connection; the client's own Status opens another.
func (c *conn) status(ctx context.Context) (*pb.StatusResponse, error) {
	res, err := clientv3.RetryMaintenanceClient(c.client, c.client.ActiveConnection()).Status(ctx, &pb.StatusRequest{})
	return res, clientv3.ContextError(ctx, err)
}

// header returns the member's identity, term and revision. An empty transaction
// names no key, so every user may make it.
func (c *conn) header(ctx context.Context) (*pb.ResponseHeader, error) {
	res, err := c.client.Txn(ctx).Commit()
	if err != nil {
		return nil, err
	}
	if res.Header == nil {
		return nil, errIncomplete
	}
	return res.Header, nil
}

// Err returns [ErrCorrupt] or [ErrNoSpace] if that alarm is raised, and otherwise nil.
func (h Health) Err() error {
	switch {
	case h.Corrupt:
		return ErrCorrupt
	case h.NoSpace:
		return ErrNoSpace
	}
	return nil
}

// Warnings describes what needs attention before it stops the registry, with advice.
// The text of a warning stays the same while its cause lasts.
func (h Health) Warnings() []string {
	var list []string
	quota, name := h.Quota, "its quota"
	if quota == 0 {
		quota, name = defaultQuota, "the default quota (this etcd does not report its own)"
	}
	if !h.NoSpace && quota > 0 && h.Size > quota/100*warnPercent {
		list = append(list, fmt.Sprintf("etcd's database is over %d%% of %s, at which it stops taking writes: "+
			"run muster registry compact; an external etcd also needs %s", warnPercent, name, CompactionFlags))
	}
	if h.Uncompacted {
		list = append(list, "etcd has never compacted its history, and will grow until it stops taking writes: "+
			"start it with "+CompactionFlags)
	}
	if h.Restricted {
		list = append(list, "etcd tells its size only to the root role, so Muster cannot tell how full it is: "+
			upgradeAdvice)
	}
	if faults := knownFaults(h.Version); faults != "" {
		list = append(list, fmt.Sprintf("etcd %s may %s: %s", h.Version, faults, upgradeAdvice))
	}
	return list
}
