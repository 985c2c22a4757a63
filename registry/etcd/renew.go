package etcd

import (
	"context"

	"go.etcd.io/etcd/server/v3/lease"

	"github.com/muster-io/muster/registry"
)

// Renew is st.Renew without the connection, as long as this member leads and has no
// authentication.
func (s *Server) Renew(ctx context.Context, st *Store, id registry.LeaseID) error {
	server := s.etcd.Server
	if !s.IsLeader() || server.AuthStore().IsAuthEnabled() {
		return st.Renew(ctx, id)
	}
	// For an expired lease, etcd ignores ctx and waits for the revocation or its own stop.
	result := make(chan error, 1)
	go func() {
		_, err := server.LeaseRenew(ctx, lease.LeaseID(id))
		result <- err
	}()
	select {
	case <-ctx.Done():
		return ctx.Err()
	case err := <-result:
		if err != nil {
			return st.Renew(ctx, id) // finds the new leader, or explains the failure
		}
		return nil
	}
}
