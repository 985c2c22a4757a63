package etcdclient

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/muster-io/muster/internal/base/libtext"
	"github.com/muster-io/muster/registry"
)

const (
	// grpcOverhead is what etcd's gRPC server accepts beyond --max-request-bytes. A transaction
	// that only reads meets no other limit of size.
	grpcOverhead = 512 << 10
	// probeSlack leaves room for the encoding of a transaction with one key.
	probeSlack = 256
)

// CheckLimits returns an error that matches [registry.ErrTxnLimit] and names etcd's flags if the
// member in use takes smaller transactions than Muster sends. It writes nothing, so it needs no
// permission and works while etcd is full.
func (s *Store) CheckLimits(ctx context.Context, root registry.Root) error {
	key := root.ClusterID()
	many := slices.Repeat([]registry.Cond{registry.Absent(key)}, registry.MaxTxnOps)
	large := registry.Cond{Key: key, Field: registry.FieldValue, Value: make([]byte, max(0, registry.MaxTxnBytes+grpcOverhead-probeSlack-len(key)))}
	var flags []string
	for _, conds := range [][]registry.Cond{many, {large}} {
		req := txnRequest(registry.Txn{If: conds})
		err := s.call(ctx, again, func(ctx context.Context, c *conn) error {
			_, err := c.txn(ctx, req)
			return err
		})
		if limit, ok := errors.AsType[limitError](err); ok {
			flags = append(flags, limit.flags)
		} else if err != nil && !errors.Is(err, registry.ErrPermission) { // etcd checks its limits first
			return fmt.Errorf("test etcd's limits: %w", err)
		}
	}
	if len(flags) > 0 {
		return fmt.Errorf("etcd refuses large transactions: %w", limitError{strings.Join(flags, " and ")})
	}
	return nil
}

// limitError is a registry.ErrTxnLimit with the flags of etcd that Muster needs.
type limitError struct{ flags string }

func (e limitError) Error() string {
	return "Muster needs at least etcd's default of " + e.flags
}

func (limitError) Unwrap() error { return registry.ErrTxnLimit }

// exceededFlag returns the flag of the limit for which etcd has refused a request, with its
// default value, or "".
func exceededFlag(err error) string {
	switch known := rpctypes.Error(err); {
	case errors.Is(known, rpctypes.ErrTooManyOps):
		return fmt.Sprintf("--max-txn-ops=%d", registry.MaxTxnOps)
	case errors.Is(known, rpctypes.ErrRequestTooLarge),
		status.Code(err) == codes.ResourceExhausted && strings.Contains(err.Error(), libtext.TooLarge): // gRPC's own limit
		return fmt.Sprintf("--max-request-bytes=%d", registry.MaxTxnBytes)
	}
	return ""
}
