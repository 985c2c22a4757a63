package groupregistry

import (
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/muster-io/muster/broker/internal/coord/group"
	"github.com/muster-io/muster/internal/group/keys"
	"github.com/muster-io/muster/registry"
)

// ClaimShare is like Claim, for a share group, which never mixes and has no offsets to settle. A fresh
// one, which does not exist yet, is also refused if the registry has offsets under its name.
func (w *Writer) ClaimShare(group string, fresh bool, done func(error)) {
	w.enqueue(&operation{group: group, step: stepClaim, share: true, fresh: fresh, done: done})
}

func (op *operation) shareClaim(paths registry.GroupPaths) registry.Txn {
	t := registry.Txn{
		If:   []registry.Cond{keys.None(paths.IDs())},
		Then: []registry.Op{registry.Put(paths.Protocol(), []byte(`{"version":1,"type":"`+registry.ProtocolShare+`"}`), 0)},
		Else: []registry.Op{{Kind: registry.OpGet, Key: paths.IDs(), Prefix: true}, registry.Nested(registry.Txn{If: []registry.Cond{keys.None(paths.Offsets())}})},
	}
	if op.fresh {
		t.If = append(t.If, keys.None(paths.Offsets()))
	}
	return t
}

var errHasOffsets = &group.Refusal{Code: kerr.InconsistentGroupProtocol,
	Message: "the group has offsets in the registry, so it is not a share group: use another group.id, or delete the group"}

func (w *Writer) advanceShareClaim(op *operation, res *registry.TxnResult) {
	switch {
	case res.Succeeded:
		w.complete(op, nil)
	case len(res.Items[0].KVs) > 0:
		w.complete(op, inTheWay(nameMembers(w.opts.Root.Group(op.group), res.Items[0].KVs)))
	case op.fresh && !res.Items[1].Txn.Succeeded:
		w.complete(op, errHasOffsets)
	default:
		w.fail(op, errRewritten)
	}
}

func isShareKey(found []registry.KV) bool {
	if len(found) == 0 {
		return false
	}
	rec, err := registry.ParseProtocol(found[0])
	return err == nil && rec.Type == registry.ProtocolShare
}
