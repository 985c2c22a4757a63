package oldzk

import "github.com/muster-io/muster/internal/group/cutover"

// HideWriteBacks clears the zxid and the time of the offset nodes that Muster has written, so that they do
// not pass for commits. Muster sets such a node in one multi with the blocker's owner node. Nodes that
// were written up to the zxid since stay as they are.
func HideWriteBacks(r Reader, group string, nodes []PartitionNode, since int64) error {
	return Each(len(nodes), func(i int) error {
		n := &nodes[i]
		if n.Stat.Mzxid <= since {
			return nil
		}
		owner, err := Read(r, "/consumers/"+group+"/owners/"+n.Topic+"/"+n.Name())
		writtenAgain := owner.Stat.Version > 0 && owner.Stat.Mzxid > n.Stat.Mzxid // since n was read
		if string(owner.Value) == cutover.BlockerThread(group) && (owner.Stat.Mzxid == n.Stat.Mzxid || writtenAgain) {
			n.Stat.Mzxid, n.Stat.Mtime = 0, 0
		}
		return err
	})
}
