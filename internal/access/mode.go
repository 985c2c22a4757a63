package access

import (
	"context"
	"fmt"

	"github.com/muster-io/muster/registry"
)

// ModePath is the key that exists while the cluster has recorded ModeEnforce. Only its existence
// counts, so that a damaged record opens nothing.
func ModePath(root registry.Root) string { return Prefix(root) + "mode" }

// LaxerPrefix is the prefix of the keys of the daemons that wait for LowerMode. Each has a LaxerDaemon,
// and ends with its daemon's session.
func LaxerPrefix(root registry.Root) string { return root.Key("/cluster/laxer/") }

type modeRecord struct {
	Version int    `json:"version"`
	Mode    string `json:"mode"`
}

// A LaxerDaemon serves no client, because it does not enforce the ACLs although the cluster has recorded that.
type LaxerDaemon struct {
	Version int    `json:"version"`
	Broker  int32  `json:"broker"`
	Mode    string `json:"mode"`
}

// Error gives the cause and both cures.
func (d LaxerDaemon) Error() string {
	return fmt.Sprintf("daemon %d has --acls %.20s, but the cluster has recorded enforce, so it serves no client: "+
		"restart it with --acls enforce, or to open the cluster, run: muster acls lower-mode", d.Broker, d.Mode)
}

// RecordEnforcement records that all daemons have ModeEnforce. It reports false if the record existed.
func RecordEnforcement(ctx context.Context, st registry.Store, root registry.Root) (recorded bool, _ error) {
	value, err := registry.Encode(modeRecord{recordVersion, ModeEnforce})
	if err != nil {
		return false, err
	}
	key := ModePath(root)
	res, err := st.Txn(ctx, registry.Txn{If: []registry.Cond{registry.Absent(key)}, Then: []registry.Op{registry.Put(key, value, 0)}})
	if err != nil {
		return false, fmt.Errorf("write %s: %w", key, err)
	}
	return res.Succeeded, nil
}

// LowerMode deletes the record of ModeEnforce. It reports false if there was none.
func LowerMode(ctx context.Context, st registry.Store, root registry.Root) (lowered bool, _ error) {
	key := ModePath(root)
	res, err := st.Txn(ctx, registry.Txn{If: []registry.Cond{registry.Absent(key)}, Else: []registry.Op{registry.Delete(key)}})
	if err != nil {
		return false, fmt.Errorf("delete %s: %w", key, err)
	}
	return !res.Succeeded, nil
}
