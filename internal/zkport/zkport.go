// Package zkport has what each daemon publishes about its ZooKeeper port: the room in its tree, and the
// clients that it cannot serve.
package zkport

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/muster-io/muster/internal/base/safetext"
	"github.com/muster-io/muster/registry"
)

// MaxSessionTimeout is the longest session that the port grants. The wait after a restore relies on it.
const MaxSessionTimeout = 40 * time.Second

// PasswordPrefix begins the password of each session, by which Muster's own client of ZooKeeper recognizes the port.
const PasswordPrefix = "muster"

// NodeBytes returns about the memory of an empty node, in the tree and in etcd's index. Its path is in
// both, and so is that of its metadata.
func NodeBytes(path string) int64 { return 1024 + 4*int64(len(path)) }

// Prefix returns what the keys of all reports begin with. A broker id follows, whose lease the key has.
func Prefix(root registry.Root) string { return root.Key("/zookeeper/ports/") }

// An Account is a part of --zookeeper-max-bytes. Used is rounded up, and a few seconds old.
type Account struct {
	Used  int64 `json:"used"`
	Share int64 `json:"share"`
}

// ForNewGroups returns how much of the groups' share a new group may fill. The rest lets running groups
// commit to new partitions.
func ForNewGroups(share int64) int64 { return share / 4 * 3 }

// A Report is that of one daemon.
type Report struct {
	Version int32    `json:"version"`
	Broker  int32    `json:"broker"`
	Members Account  `json:"members"`
	Groups  Account  `json:"groups"`
	Other   Account  `json:"other"`
	SASL    []string `json:"sasl,omitempty"` // the hosts that have lately tried it
}

// RemoveSASL is the advice for a client that tries SASL.
const RemoveSASL = "remove the section Client from the JAAS file of java.security.auth.login.config"

// SASLText names the clients that try SASL, or is empty.
func (r Report) SASLText() string {
	if len(r.SASL) == 0 {
		return ""
	}
	return fmt.Sprintf("a client on %s tries SASL at the ZooKeeper port of daemon %d, which has none; %s", safetext.List(r.SASL, 10), r.Broker, RemoveSASL)
}

// FullText says what the tree has no room for, or is empty.
func (r Report) FullText() string {
	var full []string
	for what, a := range map[string]Account{"members": r.Members, "groups": {r.Groups.Used, ForNewGroups(r.Groups.Share)}, "other nodes": r.Other} {
		if a.Used >= a.Share-a.Share/50 {
			full = append(full, fmt.Sprintf("%s (%s of %s)", what, mebibytes(a.Used), mebibytes(a.Share)))
		}
	}
	if len(full) == 0 {
		return ""
	}
	slices.Sort(full)
	return fmt.Sprintf("the ZooKeeper port of daemon %d has no room for more %s", r.Broker, strings.Join(full, " and "))
}

func mebibytes(n int64) string { return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20)) }

// Read returns the reports of the running daemons. A user who may not read them gets none.
func Read(ctx context.Context, st registry.Store, root registry.Root) (reports []Report, _ error) {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	kvs, _, err := registry.List(ctx, st, Prefix(root), 0)
	if err != nil && !errors.Is(err, registry.ErrPermission) {
		return nil, fmt.Errorf("read the state of the ZooKeeper ports: %w", err)
	}
	for _, kv := range kvs {
		var r Report
		if json.Unmarshal(kv.Value, &r) == nil {
			reports = append(reports, r)
		}
	}
	return reports, nil
}

// A Need is the bytes that a bulk write adds to two accounts.
type Need struct{ Groups, Other int64 }

// CheckRoom fails if a bulk write would fill more than half of an account on some daemon. Consumers need
// the rest for their directories.
func CheckRoom(ctx context.Context, st registry.Store, root registry.Root, need Need) error {
	if need == (Need{}) {
		return nil
	}
	reports, err := Read(ctx, st, root)
	for _, r := range reports {
		var limit int64 // that would do; the groups get half of it, and other nodes a quarter
		if after := r.Groups.Used + need.Groups; need.Groups > 0 && after > r.Groups.Share/2 {
			limit = 4 * after
		}
		if after := r.Other.Used + need.Other; need.Other > 0 && after > r.Other.Share/2 {
			limit = max(limit, 8*after)
		}
		if limit > 0 {
			limit = (limit+limit/10)>>20 + 1
			return fmt.Errorf("the ZooKeeper port of daemon %d has no room for %s more, so nothing was written: give the daemons %d MiB of memory and --zookeeper-max-bytes %d",
				r.Broker, mebibytes(need.Groups+need.Other), 8*limit, limit<<20)
		}
	}
	return err
}
