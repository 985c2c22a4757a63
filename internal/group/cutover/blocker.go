package cutover

import "strings"

// BlockerID returns the consumer id under which a group's blocker is registered in the old ZooKeeper.
// This id sorts before the ids of the real consumers, which begin with the group's name and "_".
func BlockerID(group string) string { return group + "!muster" }

// BlockerThread returns the thread id that the blocker writes into the owner nodes of the partitions that it claims in the old ZooKeeper.
func BlockerThread(group string) string { return BlockerID(group) + "-0" }

// BlockerName returns the value that Muster writes into a group's node "ids" in the old ZooKeeper, to say which Muster
// cluster has created the blocker. Earlier releases of Muster do not change this value, and no consumer reads it.
func BlockerName(cluster string) string { return "muster:" + cluster }

// IsForeign reports whether another Muster cluster has created a group's blocker. name is the value of the group's node "ids" in the
// old ZooKeeper. Earlier releases wrote no cluster name into a blocker, so such a blocker counts as this cluster's if state shows a take.
func IsForeign(name, cluster string, state State) bool {
	if strings.HasPrefix(name, BlockerName("")) {
		return name != BlockerName(cluster)
	}
	return state == There || state == ""
}

// ForeignText tells the operator that a group's blocker belongs to another Muster cluster.
const ForeignText = "another cluster of Muster has taken the group, or this one did before its data was lost"
