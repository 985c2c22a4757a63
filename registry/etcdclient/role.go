package etcdclient

import (
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/muster-io/muster/registry"
)

// rolesLast is how long the user's roles count as known. Asking for them costs etcd as much as two writes.
const rolesLast = time.Minute

// knownRoles is what the Store has last learned about its user.
type knownRoles struct {
	mu     sync.Mutex
	at     time.Time
	names  []string // nil if etcd checks no permissions for the user
	warned bool
	// failing is set from a failure to read the roles, which is logged, until the next success.
	failing bool
}

// maxAdvisedKeys is the number of keys on one lease above which a Store warns.
const maxAdvisedKeys = 1000

// ChecksLeases reports whether etcd checks the permission for each key of a lease whenever this Store puts
// a key with that lease. It does so for a user without the role root. If keys, the number of keys that the
// caller is about to have on one lease, makes that costly, the Store logs a warning once.
func (s *Store) ChecksLeases(ctx context.Context, keys int) bool {
	user := s.user()
	if user == "" {
		return false
	}
	known := &s.roles
	known.mu.Lock()
	outdated := time.Since(known.at) > rolesLast
	known.mu.Unlock()
	var names []string
	var err error
	if outdated {
		names, err = s.readRoles(ctx, user)
	}
	known.mu.Lock()
	defer known.mu.Unlock()
	switch {
	case err != nil:
		if !known.failing && ctx.Err() == nil {
			known.failing = true
			s.options.Logger.Warn("cannot read the roles of the etcd user; writing in short transactions until that succeeds", "user", user, "error", err)
		}
		return true // short transactions do no harm
	case outdated:
		known.failing = false
		known.names = names
		known.at = time.Now()
	}
	if known.names == nil {
		return false
	}
	if keys > maxAdvisedKeys && !known.warned {
		known.warned = true
		s.options.Logger.Warn("a session has so many keys that etcd is slow to write them, because it checks them all at each write "+
			"unless the user has the role root; spread the partitions over more members, or give the user that role",
			"user", user, "role", strings.Join(known.names, ","), "keys", keys, "advised", maxAdvisedKeys)
	}
	return true
}

// user returns the name by which etcd knows this Store, or "". A profile is for the embedded etcd, which does not use roles.
func (s *Store) user() string {
	secrets := s.secrets.Load()
	switch {
	case s.options.Profile != "":
		return ""
	case s.options.User != "":
		return s.options.User
	case secrets != nil && len(secrets.Certificates) > 0 && secrets.Certificates[0].Leaf != nil:
		return secrets.Certificates[0].Leaf.Subject.CommonName
	}
	return ""
}

// readRoles returns the user's roles, or nil if etcd checks no permissions for the user.
func (s *Store) readRoles(ctx context.Context, user string) (names []string, _ error) {
	err := s.call(ctx, again, func(ctx context.Context, c *conn) error {
		// Some versions answer this only to root. Their refusal shows that authentication is enabled.
		if status, err := c.client.AuthStatus(ctx); err == nil && !status.Enabled {
			return nil
		}
		res, err := c.client.UserGet(ctx, user)
		if err == nil && !slices.Contains(res.Roles, "root") {
			names = res.Roles
		}
		return err
	})
	// etcd lets each user read its own roles, so only the embedded etcd denies that, to a profile's certificate.
	if errors.Is(err, registry.ErrPermission) || errors.Is(err, rpctypes.ErrUserNotFound) {
		return nil, nil
	}
	return names, err
}
