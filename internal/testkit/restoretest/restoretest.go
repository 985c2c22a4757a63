// Package restoretest restores backups for tests whose subject is not the safety of a restore.
package restoretest

import (
	"context"
	"io"

	"github.com/muster-io/muster/registry"
)

// Unguarded is [registry.Restore] without the wait for former owners, and into a store of any revision.
func Unguarded(ctx context.Context, st registry.Store, root registry.Root, r io.Reader) (registry.BackupHeader, error) {
	o := registry.RestoreOptions{Wait: registry.RecoveryWait{For: registry.NoWait}, AllowLowerTokens: true}
	return o.Restore(ctx, st, root, r)
}
