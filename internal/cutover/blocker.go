package cutover

import "strings"

// BlockerID returns the registration in the old ZooKeeper that keeps a group's consumers there
// without partitions. The id sorts before the consumers' ids, which begin with the group and "_".
func BlockerID(group string) string { return group + "!muster" }

// BlockerThread returns the value of the owner nodes that belong to the blocker.
func BlockerThread(group string) string { return BlockerID(group) + "-0" }

// BlockerName returns the value of a group's node "ids" that names the cluster of its blocker. Earlier
// releases leave that value alone, and no consumer reads it.
func BlockerName(cluster string) string { return "muster:" + cluster }

// IsForeign reports whether a blocker belongs to another cluster, given the value of "ids". A blocker
// without a name is from an earlier release, and belongs to the cluster that has a record of the take.
func IsForeign(name, cluster string, state State) bool {
	if strings.HasPrefix(name, BlockerName("")) {
		return name != BlockerName(cluster)
	}
	return state == There || state == ""
}

// ForeignText describes such a blocker.
const ForeignText = "another cluster of Muster has taken the group, or this one did before its data was lost"
